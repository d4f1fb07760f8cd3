//! Writes LoRA adapters for llama.cpp.
//!
//! The format is that of llama.cpp's `convert_lora_to_gguf.py`.

use super::writer::{self, Listed};
use super::{Value, names};
use crate::Architecture;
use crate::tensor::GgufType;

/// The adapter of one linear layer.
#[derive(Clone, Copy, Debug)]
pub struct AdaptedLayer<'a> {
    /// The layer's Hugging Face name, such as `model.layers.0.self_attn.q_proj`.
    pub module: &'a str,
    /// LoRA rank.
    pub rank: usize,
    /// `lora_A`, `[rank, in]`.
    pub a: &'a [f32],
    /// `lora_B`, `[out, rank]`.
    pub b: &'a [f32],
}

/// A GGUF file with an adapter for a base model of this architecture.
///
/// # Errors
/// The name of a layer that llama.cpp cannot adapt.
pub fn write_adapter(architecture: &Architecture, alpha: f32, layers: &[AdaptedLayer<'_>]) -> Result<Vec<u8>, String> {
    let (mut tensors, mut data) = (Vec::new(), Vec::new());
    for &AdaptedLayer { module, rank, a, b } in layers {
        let name = names::llama_cpp(module, architecture).ok_or_else(|| module.to_owned())?;
        let (inputs, outputs) = (a.len() / rank.max(1), b.len() / rank.max(1));
        // What adds to the rows of a weight must have their order. The rows of A belong to no head.
        let order = names::row_order(&format!("{module}.weight"), outputs, architecture);
        let b = order.into_iter().map(|row| &b[row * rank..][..rank]).collect::<Vec<_>>().concat();
        for (factor, shape, values) in [("a", vec![rank, inputs], a), ("b", vec![outputs, rank], &b[..])] {
            tensors.push(Listed { name: format!("{name}.weight.lora_{factor}"), shape, kind: GgufType::F32 });
            data.extend(writer::floats(values));
        }
    }
    let metadata = [
        ("general.type".into(), Value::String("adapter".into())),
        ("general.architecture".into(), Value::String(architecture.family.gguf.architecture.into())),
        ("adapter.type".into(), Value::String("lora".into())),
        ("adapter.lora.alpha".into(), Value::F32(alpha)),
    ];
    Ok([writer::header(&metadata, &tensors), data].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gguf::Gguf;
    use crate::{Family, Hyperparameters};
    use std::path::Path;

    const Q: &str = "model.layers.0.self_attn.q_proj";

    /// Shape and values.
    type Stored = (Vec<usize>, Vec<f32>);

    /// Architecture and tensors that are read back from an adapter of rank 1 with eight rows in B, numbered from 0.
    fn read_back(family: &str, module: &str) -> (String, Vec<Stored>) {
        let architecture =
            Hyperparameters { family: Family::named(family).unwrap(), head_dim: 4, ..Hyperparameters::tiny() }
                .describe();
        let b: Vec<f32> = (0..8_u8).map(f32::from).collect();
        let layer = AdaptedLayer { module, rank: 1, a: &[0.5, -0.5, 2.0], b: &b };
        let bytes = write_adapter(&architecture, 1.0, &[layer]).unwrap();
        let gguf = Gguf::parse(&bytes, Path::new("adapter.gguf")).unwrap();
        assert_eq!(gguf.metadata.text("general.type").unwrap(), Some("adapter"));
        assert_eq!(gguf.metadata.text("adapter.type").unwrap(), Some("lora"));
        assert_eq!(gguf.metadata.number("adapter.lora.alpha").unwrap(), Some(1.0));
        let tensors = gguf.tensors.values().map(|tensor| {
            let values = bytes[tensor.range.clone()].as_chunks().0.iter().map(|value| f32::from_le_bytes(*value));
            (tensor.shape.clone(), values.collect())
        });
        (gguf.metadata.text("general.architecture").unwrap().unwrap().to_owned(), tensors.collect())
    }

    #[test]
    fn rows_of_queries_have_the_order_of_llama_cpp() {
        let a = (vec![1, 3], vec![0.5, -0.5, 2.0]);
        // In each head of four channels, new row 2i + s is old row 2s + i.
        let reordered = (vec![8, 1], vec![0.0, 2.0, 1.0, 3.0, 4.0, 6.0, 5.0, 7.0]);
        let plain = (vec![8, 1], vec![0.0, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0]);
        for (family, named, module, b) in [
            ("llama", "llama", Q, &reordered),
            ("mistral", "llama", Q, &reordered),
            ("qwen2", "qwen2", Q, &plain),
            ("llama", "llama", "model.layers.0.self_attn.v_proj", &plain),
        ] {
            assert_eq!(read_back(family, module), (named.to_owned(), vec![a.clone(), b.clone()]), "{family} {module}");
        }
    }

    #[test]
    fn layers_that_llama_cpp_does_not_adapt_are_named() {
        let layer = AdaptedLayer { module: "lm_head", rank: 1, a: &[1.0], b: &[1.0] };
        assert_eq!(write_adapter(&Architecture::tiny(), 1.0, &[layer]).unwrap_err(), "lm_head");
    }
}
