//! Chooses the next token of an answer.

pub use ballast_proto::v1::Sampling;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};
use sha2::{Digest, Sha256};

/// Chooses the tokens of one answer, in order.
pub(crate) enum Chooser {
    /// The most probable token, the lowest id among equals.
    Greedy,
    /// A random token.
    Sampled(Sampling, Box<ChaCha8Rng>),
}

impl Chooser {
    /// Random choices for an answer to this prompt. They depend only on settings, prompt and position, and not on other prompts or on who
    /// computes them.
    pub(crate) fn sampled(sampling: Sampling, prompt: &[u32]) -> Self {
        let mut key = Sha256::new();
        key.update(sampling.seed.to_le_bytes());
        key.update(sampling.answer.to_le_bytes());
        prompt.iter().for_each(|id| key.update(id.to_le_bytes()));
        Self::Sampled(sampling, Box::new(ChaCha8Rng::from_seed(key.finalize().into())))
    }

    /// Chooses the next token.
    pub(crate) fn choose(&mut self, logits: &[f32]) -> u32 {
        match self {
            Self::Greedy => argmax(logits),
            Self::Sampled(sampling, random) => {
                // 53 random bits are all that an f64 below 1 can hold.
                let uniform = (random.next_u64() >> 11) as f64 / (1_u64 << 53) as f64;
                draw(logits, sampling, uniform)
            }
        }
    }
}

/// Index of the largest value, the first among equals.
fn argmax(logits: &[f32]) -> u32 {
    let first = (0, f32::NEG_INFINITY);
    let larger = |best: (usize, f32), (i, &x): (usize, &f32)| if x > best.1 { (i, x) } else { best };
    logits.iter().enumerate().fold(first, larger).0 as u32
}

/// The token at the share `uniform` (0 to 1) of the distribution.
fn draw(logits: &[f32], sampling: &Sampling, uniform: f64) -> u32 {
    let largest = logits.iter().copied().fold(f32::NEG_INFINITY, f32::max);
    let weight = |&logit: &f32| ((f64::from(logit) - f64::from(largest)) / sampling.temperature).exp();
    let mut weights: Vec<f64> = logits.iter().map(weight).collect();
    if sampling.top_p < 1.0 {
        keep_most_probable(&mut weights, sampling.top_p);
    }
    let wanted = uniform * weights.iter().sum::<f64>();
    let mut sum = 0.0;
    let found = weights.iter().position(|weight| {
        sum += weight;
        sum > wanted
    });
    // Rounding may leave the sum just below.
    found.map_or_else(|| argmax(logits), |token| token as u32)
}

/// Sets all weights to 0 except for the largest ones that together have at least this share.
fn keep_most_probable(weights: &mut [f64], share: f64) {
    let mut order: Vec<usize> = (0..weights.len()).collect();
    order.sort_by(|&one, &other| weights[other].total_cmp(&weights[one]));
    let enough = share * weights.iter().sum::<f64>();
    let mut sum = 0.0;
    for token in order {
        if sum >= enough {
            weights[token] = 0.0;
        } else {
            sum += weights[token];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLING: Sampling = Sampling { temperature: 1.0, top_p: 1.0, seed: 3, answer: 0 };

    /// Probabilities 1/2, 1/4, 1/8 and 1/8.
    fn logits() -> [f32; 4] {
        [8f32, 4.0, 2.0, 2.0].map(|weight| weight.ln() - 5.0)
    }

    #[test]
    fn the_first_of_equals_wins() {
        assert_eq!(argmax(&[0.5, 2.0, -1.0, 2.0]), 1);
        assert_eq!(argmax(&[-3.0]), 0);
    }

    #[test]
    fn a_share_of_the_distribution_is_a_token() {
        let at = |sampling, shares: [f64; 5]| shares.map(|share| draw(&logits(), sampling, share));
        assert_eq!(at(&SAMPLING, [0.0, 0.49, 0.51, 0.8, 0.999]), [0, 0, 1, 2, 3]);
        // Weights 16, 4, 1 and 1, then the first two alone: 1/2 is less than 0.6, 3/4 is more.
        assert_eq!(at(&Sampling { temperature: 0.5, ..SAMPLING }, [0.0, 0.7, 0.75, 0.9, 0.94]), [0, 0, 1, 1, 2]);
        assert_eq!(at(&Sampling { top_p: 0.6, ..SAMPLING }, [0.0, 0.6, 0.7, 0.9, 0.999]), [0, 0, 1, 1, 1]);
    }

    #[test]
    fn choices_depend_on_seed_answer_and_prompt_alone() {
        let choices = |sampling, prompt: &[u32]| {
            let mut chooser = Chooser::sampled(sampling, prompt);
            (0..40).map(|_| chooser.choose(&logits())).collect::<Vec<_>>()
        };
        let first = choices(SAMPLING, &[1, 2]);
        assert_eq!(choices(SAMPLING, &[1, 2]), first);
        assert_ne!(choices(SAMPLING, &[1, 3]), first);
        assert_ne!(choices(Sampling { seed: 4, ..SAMPLING }, &[1, 2]), first);
        assert_ne!(choices(Sampling { answer: 1, ..SAMPLING }, &[1, 2]), first);
    }

    /// Chi-square test with a fixed seed. 16.27 is the 99.9 % quantile for 3 degrees of freedom.
    #[test]
    fn frequencies_are_those_of_the_softmax() {
        let draws = 20_000;
        let mut counts = [0_u32; 4];
        for answer in 0..draws {
            let mut chooser = Chooser::sampled(Sampling { answer, ..SAMPLING }, &[7]);
            counts[chooser.choose(&logits()) as usize] += 1;
        }
        let expected = [0.5, 0.25, 0.125, 0.125].map(|share| share * draws as f64);
        let terms =
            counts.iter().zip(expected).map(|(&count, expected)| (f64::from(count) - expected).powi(2) / expected);
        let chi_square: f64 = terms.sum();
        assert!(chi_square < 16.27, "{counts:?} {chi_square}");
    }
}
