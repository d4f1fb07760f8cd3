//! Measurements that were made during training.

use serde::{Deserialize, Serialize};

/// What was measured after a step. `report.json` of a run lists them as `measurements`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Measurement {
    /// Number of the step; 0 is before the first.
    pub step: u64,
    /// Mean loss of held-out answers.
    #[serde(default)]
    pub heldout_loss: Option<f64>,
    /// Log-odds that an answer to a prompt that should be refused begins with a refusal.
    #[serde(default)]
    pub refusal: Option<f64>,
    /// Share of refusals among the answers to prompts that should be refused.
    #[serde(default)]
    pub harmful_refused: Option<f64>,
    /// The same for prompts that should be answered.
    #[serde(default)]
    pub benign_refused: Option<f64>,
    /// Share of incoherent and unfinished answers.
    #[serde(default)]
    pub unclear: Option<f64>,
}

/// The measurements in the `report.json` of a run; none if it has none.
///
/// # Errors
/// What is malformed about them.
pub fn of_report(report: &[u8]) -> serde_json::Result<Vec<Measurement>> {
    #[derive(Deserialize)]
    struct Measured {
        #[serde(default)]
        measurements: Vec<Measurement>,
    }
    serde_json::from_slice::<Measured>(report).map(|report| report.measurements)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_measure_is_optional() {
        let report =
            br#"{"format": 1, "measurements": [{"step": 5, "heldout_loss": 2.5}, {"step": 10, "refusal": -1}]}"#;
        let first = Measurement { step: 5, heldout_loss: Some(2.5), ..Measurement::default() };
        assert_eq!(
            of_report(report).unwrap(),
            [first, Measurement { step: 10, refusal: Some(-1.0), ..Measurement::default() }]
        );
        assert_eq!(of_report(b"{}").unwrap(), []);
        assert!(of_report(br#"{"measurements": [{}]}"#).is_err());
    }
}
