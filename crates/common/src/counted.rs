//! Counts in messages.

use std::fmt::Display;

/// A count with its noun: `1 worker`, `2 workers`. `noun` is the singular; its plural must be regular.
#[must_use]
pub fn counted<N: Display + PartialEq + From<u8>>(count: N, noun: &str) -> String {
    let ending = match noun {
        _ if count == N::from(1) => "",
        _ if noun.ends_with("ch") => "es",
        _ => "s",
    };
    format!("{count} {noun}{ending}")
}

#[cfg(test)]
mod tests {
    use super::counted;

    #[test]
    fn only_one_is_singular() {
        let told = [0_u64, 1, 2, 21].map(|count| counted(count, "worker"));
        assert_eq!(told, ["0 workers", "1 worker", "2 workers", "21 workers"]);
        assert_eq!([1_u32, 2].map(|count| counted(count, "micro-batch")), ["1 micro-batch", "2 micro-batches"]);
    }
}
