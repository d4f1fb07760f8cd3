//! Reads the architecture from GGUF metadata, with llama.cpp's key names.

use super::{Gguf, Metadata};
use crate::architecture::check_layer_count;
use crate::family::llama::LLAMA;
use crate::tensor::Encoding;
use crate::{Activation, Architecture, Error, Family, Hyperparameters, Norms, Rotary, RotaryScaling};

const WINDOW: &str = "attention.sliding_window";

/// Reads and validates the architecture. `bytes` is the whole file, which is needed for the tensor of rotary factors.
pub(crate) fn parse(gguf: &Gguf, bytes: &[u8]) -> Result<Architecture, Error> {
    let (metadata, file) = (&gguf.metadata, gguf.metadata.file());
    let key = "general.architecture";
    let named = metadata.text(key)?.ok_or_else(|| missing(metadata, key))?;
    let readable = || Family::all().filter_map(|family| Some((family, family.gguf.read?)));
    let (family, implied) = readable()
        .find(|(family, _)| family.gguf.architecture == named)
        .ok_or_else(|| Error::model_type(file, named, readable().map(|(family, _)| family.gguf.architecture)))?;
    let keys = Keys { metadata, family: family.gguf.architecture };
    refuse_variants(&keys, family)?;

    let (hidden_size, heads) = (keys.required_size("embedding_length")?, keys.required_size("attention.head_count")?);
    let has = |tensor: &str| gguf.tensors.contains_key(tensor);
    let epsilon = "attention.layer_norm_rms_epsilon";
    let mut model = implied(Hyperparameters {
        family,
        hidden_size,
        intermediate_size: keys.required_size("feed_forward_length")?,
        layers: check_layer_count(keys.required_size("block_count")?, file)?,
        heads,
        kv_heads: keys.size("attention.head_count_kv")?.unwrap_or(heads),
        head_dim: head_dim(&keys, hidden_size, heads)?,
        vocab_size: vocab_size(gguf)?,
        max_positions: keys.required_size("context_length")?,
        norm_epsilon: keys.number(epsilon)?.ok_or_else(|| keys.missing(epsilon))? as f32,
        norm_unit_offset: false,
        norms: Norms::Before,
        qk_norm: None,
        rotary: Rotary { theta: keys.number("rope.freq_base")?.unwrap_or(10_000.0), scaling: RotaryScaling::Default },
        sliding_window: keys.size(WINDOW)?,
        activation: Activation::Silu,
        embedding_scale: 1.0,
        qkv_bias: has("blk.0.attn_q.bias"),
        output_bias: has("blk.0.attn_output.bias"),
        mlp_bias: has("blk.0.ffn_gate.bias"),
        tied_embeddings: !has("output.weight"),
    });
    // The scaling is derived from sizes, which must be valid for that.
    model.describe().checked(file)?;
    model.rotary.scaling = rotary_scaling(gguf, bytes, &keys, &model)?;
    model.describe().checked(file)
}

fn missing(metadata: &Metadata, key: &str) -> Error {
    Error::malformed(metadata.file(), format!("metadata key {key} is missing"))
}

/// Metadata keys of a family, which have its name as a prefix.
struct Keys<'a> {
    metadata: &'a Metadata,
    family: &'static str,
}

impl Keys<'_> {
    fn key(&self, name: &str) -> String {
        format!("{}.{name}", self.family)
    }

    fn size(&self, name: &str) -> Result<Option<usize>, Error> {
        self.metadata.size(&self.key(name))
    }

    fn required_size(&self, name: &str) -> Result<usize, Error> {
        self.size(name)?.ok_or_else(|| self.missing(name))
    }

    fn number(&self, name: &str) -> Result<Option<f64>, Error> {
        self.metadata.number(&self.key(name))
    }

    fn missing(&self, name: &str) -> Error {
        missing(self.metadata, &self.key(name))
    }

    fn unsupported(&self, what: impl Into<String>) -> Error {
        Error::unsupported(self.metadata.file().display().to_string(), what)
    }
}

fn refuse_variants(keys: &Keys<'_>, family: &Family) -> Result<(), Error> {
    if let Some(experts) = keys.size("expert_count")?.filter(|&n| n > 0) {
        return Err(keys.unsupported(format!("a mixture of {experts} experts")));
    }
    // Only in `llama`, which includes Mistral, does a window mean that all layers have it.
    let window = (family != &LLAMA).then_some(WINDOW);
    let known = ["logit_scale", "residual_scale", "embedding_scale", "attention.scale"].into_iter().chain(window);
    match known.map(|name| keys.key(name)).find(|key| keys.metadata.contains(key)) {
        Some(key) => Err(keys.unsupported(format!("metadata key {key}"))),
        None => Ok(()),
    }
}

fn head_dim(keys: &Keys<'_>, hidden_size: usize, heads: usize) -> Result<usize, Error> {
    let head_dim = match keys.size("attention.key_length")? {
        Some(given) => given,
        None if heads > 0 && hidden_size.is_multiple_of(heads) => hidden_size / heads,
        None => {
            let (hidden, count) = (keys.key("embedding_length"), keys.key("attention.head_count"));
            let what = format!("{hidden} {hidden_size} is not a multiple of {count} {heads}");
            return Err(Error::malformed(keys.metadata.file(), what));
        }
    };
    for name in ["attention.value_length", "rope.dimension_count"] {
        if let Some(other) = keys.size(name)?.filter(|&n| n != head_dim) {
            return Err(keys.unsupported(format!("{} {other} with heads of {head_dim} channels", keys.key(name))));
        }
    }
    Ok(head_dim)
}

/// The embedding table determines the size, because many older files do not have the metadata key.
fn vocab_size(gguf: &Gguf) -> Result<usize, Error> {
    match gguf.tensors.get("token_embd.weight").and_then(|t| t.shape.first()) {
        Some(&rows) => Ok(rows),
        None => Err(Error::tensor(gguf.metadata.file(), "model.embed_tokens.weight", "is missing")),
    }
}

fn rotary_scaling(gguf: &Gguf, bytes: &[u8], keys: &Keys<'_>, model: &Hyperparameters) -> Result<RotaryScaling, Error> {
    let file = gguf.metadata.file();
    let factor = match keys.number("rope.scaling.factor")? {
        Some(factor) => Some(factor),
        // The key of early llama.cpp releases, only for linear scaling.
        None => keys.number("rope.scale_linear")?,
    };
    let kind = gguf.metadata.text(&keys.key("rope.scaling.type"))?;
    let kind = kind.unwrap_or(if factor.is_some() { "linear" } else { "none" });
    let tensor = gguf.tensors.get("rope_freqs.weight");
    match (kind, factor, tensor) {
        ("none", _, None) => Ok(RotaryScaling::Default),
        ("none", _, Some(tensor)) => {
            if tensor.encoding != Encoding::F32 || tensor.shape != [model.head_dim / 2] {
                return Err(keys.unsupported("the form of tensor rope_freqs.weight"));
            }
            let stored = bytes.get(tensor.range.clone());
            let stored =
                stored.ok_or_else(|| Error::malformed(file, "tensor rope_freqs.weight lies beyond its end"))?;
            let factors: Vec<f32> = stored.as_chunks().0.iter().copied().map(f32::from_le_bytes).collect();
            let original = keys.size("rope.scaling.original_context_length")?.unwrap_or(8192);
            derive_llama3(&factors, model.rotary.theta, original)
                .ok_or_else(|| keys.unsupported("tensor rope_freqs.weight with other factors than Llama 3's"))
        }
        ("linear", Some(factor), None) => Ok(RotaryScaling::Linear { factor }),
        ("linear", None, None) => Err(keys.missing("rope.scaling.factor")),
        (other, _, _) => Err(keys.unsupported(format!("rotary scaling {other}"))),
    }
}

/// Derives the scaling parameters, because Llama 3 files only contain the divisor of each frequency. The largest
/// divisor is the factor, and the limits of the ramp are 1 and 4 in all these models. The result is only accepted if it
/// reproduces all divisors.
fn derive_llama3(divisors: &[f32], theta: f64, original_max_positions: usize) -> Option<RotaryScaling> {
    if divisors.iter().all(|&d| d == 1.0) {
        return Some(RotaryScaling::Default);
    }
    let factor = divisors.iter().copied().fold(1.0, f32::max);
    let (factor, low, high) = (factor.to_string().parse::<f64>().ok().filter(|f| f.is_finite())?, 1.0, 4.0);
    let expected = llama3_divisors(divisors.len(), theta, factor, [low, high], original_max_positions);
    let agrees =
        expected.zip(divisors).all(|(expected, &stored)| (f64::from(stored) - expected).abs() <= 1e-4 * expected);
    agrees.then_some(RotaryScaling::Llama3 {
        factor,
        low_freq_factor: low,
        high_freq_factor: high,
        original_max_positions,
    })
}

/// What [`RotaryScaling::Llama3`] divides each of `count` frequencies by.
pub(super) fn llama3_divisors(
    count: usize,
    theta: f64,
    factor: f64,
    [low, high]: [f64; 2],
    original_max_positions: usize,
) -> impl Iterator<Item = f64> {
    (0..count).map(move |i| {
        let wavelength = std::f64::consts::TAU * theta.powf(i as f64 / count as f64);
        let ramp = ((original_max_positions as f64 / wavelength - low) / (high - low)).clamp(0.0, 1.0);
        1.0 / ((1.0 - ramp) / factor + ramp)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The divisors as llama.cpp's converter writes them (in f32, with three cases).
    fn divisors(factor: f32, theta: f32, head_dim: usize) -> Vec<f32> {
        (0..head_dim / 2)
            .map(|i| {
                let wavelength = std::f32::consts::TAU * theta.powf(2.0 * i as f32 / head_dim as f32);
                if wavelength < 8192.0 / 4.0 {
                    1.0
                } else if wavelength > 8192.0 {
                    factor
                } else {
                    let smooth = (8192.0 / wavelength - 1.0) / 3.0;
                    1.0 / ((1.0 - smooth) / factor + smooth)
                }
            })
            .collect()
    }

    #[test]
    fn llama3_scaling_is_derived_from_its_divisors() {
        for factor in [8.0, 32.0] {
            let derived = derive_llama3(&divisors(factor, 500_000.0, 128), 500_000.0, 8192).unwrap();
            let expected = RotaryScaling::Llama3 {
                factor: factor.into(),
                low_freq_factor: 1.0,
                high_freq_factor: 4.0,
                original_max_positions: 8192,
            };
            assert_eq!(derived, expected);
        }
        assert_eq!(derive_llama3(&[1.0; 32], 10_000.0, 8192), Some(RotaryScaling::Default));
    }

    #[test]
    fn other_divisors_are_not_believed() {
        let mut longrope = divisors(8.0, 500_000.0, 128);
        longrope[3] = 1.01;
        assert_eq!(derive_llama3(&longrope, 500_000.0, 8192), None);
        assert_eq!(derive_llama3(&[f32::NAN, 2.0], 500_000.0, 8192), None);
        assert_eq!(derive_llama3(&[f32::INFINITY, 2.0], 500_000.0, 8192), None);
        assert_eq!(derive_llama3(&[0.0, 0.5], 500_000.0, 8192), None);
    }
}
