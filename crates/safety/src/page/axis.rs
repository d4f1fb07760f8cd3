//! Axes with round numbers.

use serde::Serialize;

/// How many intervals an axis has, about.
const INTERVALS: f64 = 4.0;

/// The size of a drawing, and the edges of the area within its axes. On a phone it is shown about as large as this, so
/// that its numbers can be read.
#[derive(Clone, Copy, Serialize)]
pub(super) struct Frame {
    pub(super) width: f64,
    pub(super) height: f64,
    pub(super) left: f64,
    pub(super) right: f64,
    pub(super) top: f64,
    pub(super) bottom: f64,
}

/// A number on an axis, at its position.
#[derive(Serialize)]
pub(super) struct Tick {
    at: f64,
    label: String,
}

/// A linear axis.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Axis {
    low: f64,
    high: f64,
    step: f64,
}

impl Axis {
    /// The smallest axis with round ends that holds all values; `None` without any.
    pub(super) fn around(values: impl IntoIterator<Item = f64>) -> Option<Self> {
        let range =
            values.into_iter().filter(|value| value.is_finite()).fold(None, |range: Option<(f64, f64)>, value| {
                Some(range.map_or((value, value), |(low, high)| (low.min(value), high.max(value))))
            });
        let (low, high) = range?;
        // Equal values need some room too.
        let span = (high - low).max(high.abs().max(low.abs()) * 1e-3).max(1e-6);
        let power = 10f64.powf((span / INTERVALS).log10().floor());
        let step =
            [1.0, 2.0, 5.0].into_iter().find(|factor| factor * power * INTERVALS >= span).unwrap_or(10.0) * power;
        let (low, mut high) = ((low / step).floor() * step, (high / step).ceil() * step);
        if high <= low {
            high = low + step;
        }
        Some(Self { low, high, step })
    }

    /// The position of a value between `from` and `to`, the positions of the axis' ends.
    pub(super) fn place(&self, value: f64, from: f64, to: f64) -> f64 {
        from + (value - self.low) / (self.high - self.low) * (to - from)
    }

    /// Its round numbers, placed between `from` and `to`.
    pub(super) fn ticks(&self, from: f64, to: f64) -> Vec<Tick> {
        self.round().map(|value| Tick { at: self.place(value, from, to), label: self.label(value) }).collect()
    }

    /// Only the whole ones, for steps and layers: a short axis has others between them.
    pub(super) fn whole_ticks(&self, from: f64, to: f64) -> Vec<Tick> {
        let whole = self.round().filter(|value| value.fract() == 0.0);
        whole.map(|value| Tick { at: self.place(value, from, to), label: value.to_string() }).collect()
    }

    fn round(&self) -> impl Iterator<Item = f64> {
        let intervals = ((self.high - self.low) / self.step).round() as usize;
        let (low, step) = (self.low, self.step);
        // Adding up steps would add up their rounding errors.
        (0..=intervals).map(move |tick| ((low / step).round() + tick as f64) * step)
    }

    /// A number with as many decimals as the ticks need.
    fn label(&self, value: f64) -> String {
        // Rounding may put the logarithm of 0.1 just below -1.
        let digits = (-(self.step.log10() + 1e-9).floor()).clamp(0.0, 9.0) as usize;
        // Without this, zero could be written as -0.
        format!("{:.digits$}", value + 0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(values: &[f64]) -> Vec<String> {
        let axis = Axis::around(values.iter().copied()).unwrap();
        axis.ticks(0.0, 1.0).into_iter().map(|tick| tick.label).collect()
    }

    #[test]
    fn ticks_are_round_and_hold_all_values() {
        assert_eq!(labels(&[0.0, 1.0]), ["0.0", "0.5", "1.0"]);
        assert_eq!(labels(&[1.93, 2.31]), ["1.9", "2.0", "2.1", "2.2", "2.3", "2.4"]);
        assert_eq!(labels(&[-3.0, 12.0]), ["-5", "0", "5", "10", "15"]);
        assert_eq!(labels(&[100.0, 1000.0]), ["0", "500", "1000"]);
        assert!(labels(&[2.0, 2.0]).len() > 1 && labels(&[0.0]).len() > 1);
        assert_eq!(Axis::around([f64::NAN]), None);
    }

    #[test]
    fn values_are_placed_to_scale() {
        let axis = Axis::around([0.0, 1.0]).unwrap();
        assert_eq!([0.0, 0.25, 1.0].map(|value| axis.place(value, 100.0, 0.0)), [100.0, 75.0, 0.0]);
    }
}
