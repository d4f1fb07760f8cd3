//! Rotary angles (Su et al., RoFormer, 2104.09864).
//!
//! Frequencies are computed in f64. Frequencies and angles are then rounded to f32, as transformers does, because models are trained like
//! that: at position 200 the exact angles differ by 1e-5.

use ballast_basemodel::{Rotary, RotaryScaling};
use std::f64::consts::TAU;

/// cos and sin of every angle, `[positions, head_dim / 2]` each, row-major.
pub(super) fn tables(rotary: Rotary, head_dim: usize, positions: usize) -> (Vec<f32>, Vec<f32>) {
    let frequencies = frequencies(rotary, head_dim);
    let angles = (0..positions)
        .flat_map(|position| frequencies.iter().map(move |frequency| f64::from(position as f32 * frequency)));
    angles.map(|angle| (angle.cos() as f32, angle.sin() as f32)).unzip()
}

/// Radians per position, for each pair of channels.
fn frequencies(rotary: Rotary, head_dim: usize) -> Vec<f32> {
    (0..head_dim / 2)
        .map(|pair| rotary.theta.powf(-2.0 * pair as f64 / head_dim as f64))
        .map(|frequency| scaled(frequency, &rotary.scaling) as f32)
        .collect()
}

/// Scales a frequency; the `Llama3` ramp is that of transformers' `rope_type = "llama3"`.
fn scaled(frequency: f64, scaling: &RotaryScaling) -> f64 {
    match *scaling {
        RotaryScaling::Default => frequency,
        RotaryScaling::Linear { factor } => frequency / factor,
        RotaryScaling::Llama3 { factor, low_freq_factor, high_freq_factor, original_max_positions } => {
            let turns = original_max_positions as f64 * frequency / TAU;
            if turns < low_freq_factor {
                frequency / factor
            } else if turns > high_freq_factor {
                frequency
            } else {
                let kept = (turns - low_freq_factor) / (high_freq_factor - low_freq_factor);
                (1.0 - kept) * frequency / factor + kept * frequency
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LLAMA3: RotaryScaling = RotaryScaling::Llama3 {
        factor: 8.0,
        low_freq_factor: 1.0,
        high_freq_factor: 4.0,
        original_max_positions: 8192,
    };

    #[test]
    fn linear_scaling_divides_every_frequency() {
        assert_eq!(scaled(0.5, &RotaryScaling::Linear { factor: 4.0 }), 0.125);
        assert_eq!(scaled(0.5, &RotaryScaling::Default), 0.5);
    }

    /// Frequencies with less than 1 turn over the original context are divided, those with more than 4 are kept, and 2.5 turns are half way
    /// between.
    #[test]
    fn llama3_keeps_high_frequencies_and_divides_low_ones() {
        let of_turns = |turns: f64| turns * TAU / 8192.0;
        assert_eq!(scaled(of_turns(5.0), &LLAMA3), of_turns(5.0));
        assert_eq!(scaled(of_turns(0.5), &LLAMA3), of_turns(0.5) / 8.0);
        let middle = scaled(of_turns(2.5), &LLAMA3);
        assert!((middle / (of_turns(2.5) * (1.0 + 1.0 / 8.0) / 2.0) - 1.0).abs() < 1e-12, "{middle}");
    }
}
