//! Decides whether a repeated step must reproduce its earlier state.

/// Everything that determines the state after a step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Provenance {
    /// Hash of run file and inputs; empty when the state depends on something else too, such as the number of workers.
    pub recipe: String,
    /// Version and source revision of the binary; empty for older versions.
    pub build: String,
}

impl Provenance {
    /// Whether a step that was trained with this must lead to the same state when it is repeated with `other`.
    pub(super) fn must_match(&self, other: &Self) -> bool {
        self == other && !self.recipe.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_recipe_and_build_must_match() {
        let provenance = |recipe: &str, build: &str| Provenance { recipe: recipe.into(), build: build.into() };
        assert!(provenance("r", "b").must_match(&provenance("r", "b")));
        assert!(provenance("r", "").must_match(&provenance("r", "")), "one binary wrote all of an older ledger");
        assert!(!provenance("r", "b").must_match(&provenance("r", "c")));
        assert!(!provenance("r", "b").must_match(&provenance("s", "b")));
        assert!(!provenance("", "b").must_match(&provenance("", "b")));
    }
}
