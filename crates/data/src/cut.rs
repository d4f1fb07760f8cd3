//! Cuts prompts into the parts that a model computes together.

/// The size of a part. Other limits can change results, because the rounding of a product depends on its number of rows.
/// So they must never depend on the workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartLimits {
    /// Maximum number of prompts.
    pub prompts: usize,
    /// Maximum number of tokens, unless the part is a single prompt. It limits the memory of a worker.
    pub tokens: usize,
}

impl PartLimits {
    /// The parts, in order, each as long as it can be. `tokens` says how many a prompt needs, including its answer.
    #[must_use]
    pub fn cut<T>(self, prompts: &[T], tokens: impl Fn(&T) -> usize) -> Vec<&[T]> {
        let (mut parts, mut rest) = (Vec::new(), prompts);
        while !rest.is_empty() {
            let mut used = 0;
            let fitting = rest.iter().take(self.prompts).take_while(|prompt| {
                used += tokens(prompt);
                used <= self.tokens
            });
            let (part, later) = rest.split_at(fitting.count().max(1));
            parts.push(part);
            rest = later;
        }
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_ends_at_either_limit_and_has_at_least_one_prompt() {
        let cut = |lengths| PartLimits { prompts: 3, tokens: 10 }.cut(lengths, |length: &usize| *length);
        assert_eq!(cut(&[4, 6, 1, 11, 1, 1, 1, 1]), [&[4, 6][..], &[1], &[11], &[1, 1, 1], &[1]]);
        assert!(cut(&[]).is_empty());
    }
}
