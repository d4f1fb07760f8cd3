//! Reads rotary frequencies: from `rope_parameters` (transformers 5), or `rope_theta` and `rope_scaling` (earlier
//! versions).

use super::Fields;
use crate::{Error, Rotary, RotaryScaling};
use serde_json::Value;

impl Fields<'_> {
    /// The frequencies of a model whose layers all have the same.
    pub(crate) fn rotary(&self) -> Result<Rotary, Error> {
        // In a file with both objects, transformers replaces `rope_parameters` by `rope_scaling`.
        let scaling = self.object("rope_scaling")?.filter(|scaling| !scaling.map.is_empty());
        let parameters = if scaling.is_some() { scaling } else { self.object("rope_parameters")? };
        rotary(parameters.as_slice(), self.number("rope_theta")?.unwrap_or(10_000.0))
    }
}

/// The frequencies that objects of parameters describe. Where several have a field, the first one counts. `theta` is
/// the base if none has it.
pub(crate) fn rotary(objects: &[Fields<'_>], theta: f64) -> Result<Rotary, Error> {
    let Some(first) = objects.first() else { return Ok(Rotary { theta, scaling: RotaryScaling::Default }) };
    let with = |key: &str| objects.iter().find(|object| object.value(key).is_some()).unwrap_or(first);
    let number = |key| with(key).required_number(key);
    objects.iter().try_for_each(refuse_partial)?;
    let kind = match with("rope_type").text("rope_type")? {
        Some(kind) => Some(kind),
        None => with("type").text("type")?,
    };
    let scaling = match kind.unwrap_or("default") {
        "default" if first.map.values().any(Value::is_object) => {
            return Err(first.unsupported(format!("{} per layer type", first.name())));
        }
        "default" => RotaryScaling::Default,
        "linear" => RotaryScaling::Linear { factor: number("factor")? },
        "llama3" => {
            let original = "original_max_position_embeddings";
            RotaryScaling::Llama3 {
                factor: number("factor")?,
                low_freq_factor: number("low_freq_factor")?,
                high_freq_factor: number("high_freq_factor")?,
                original_max_positions: with(original).required_size(original)?,
            }
        }
        other => return Err(first.unsupported(format!("{} of type {other}", first.name()))),
    };
    Ok(Rotary { theta: with("rope_theta").number("rope_theta")?.unwrap_or(theta), scaling })
}

/// Refuses a rotation of only some channels of each head.
pub(super) fn refuse_partial(fields: &Fields<'_>) -> Result<(), Error> {
    match fields.number("partial_rotary_factor")?.filter(|&factor| factor != 1.0) {
        Some(factor) => Err(fields.unsupported(format!("partial_rotary_factor {factor}"))),
        None => Ok(()),
    }
}
