//! Small files of a checkpoint, for tests of everything around it.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use super::AdapterShapes;
use ballast_basemodel::{Architecture, Hyperparameters};
use safetensors::tensor::{Dtype, TensorView};

/// A decoder small enough for tests of everything around it.
pub fn architecture() -> Architecture {
    Hyperparameters {
        hidden_size: 8,
        intermediate_size: 12,
        heads: 2,
        kv_heads: 1,
        head_dim: 4,
        ..Hyperparameters::tiny()
    }
    .describe()
}

/// An adapter file whose every value is `value`.
pub fn adapter(shapes: &AdapterShapes, value: f32) -> Vec<u8> {
    write(vectors(shapes, "", value))
}

/// An optimizer file of `step` whose every moment is `value`.
pub fn optimizer(shapes: &AdapterShapes, value: f32, step: u64) -> Vec<u8> {
    optimizer_after(shapes, value, step, step as i64)
}

pub(super) fn optimizer_after(shapes: &AdapterShapes, value: f32, step: u64, updates: i64) -> Vec<u8> {
    let mut tensors = vectors(shapes, "first_moment.", value);
    tensors.extend(vectors(shapes, "second_moment.", value));
    let count = shapes.shapes.len();
    tensors.push(("exponents".into(), Dtype::I32, vec![count], vec![0; 4 * count]));
    tensors.push(("step".into(), Dtype::I64, vec![1], step.to_le_bytes().to_vec()));
    tensors.push(("updates".into(), Dtype::I64, vec![1], updates.to_le_bytes().to_vec()));
    write(tensors)
}

type Raw = (String, Dtype, Vec<usize>, Vec<u8>);

fn vectors(shapes: &AdapterShapes, prefix: &str, value: f32) -> Vec<Raw> {
    let vector = |(name, shape): (&String, &Vec<usize>)| {
        let bytes = value.to_le_bytes().repeat(shape.iter().product());
        (format!("{prefix}{name}"), Dtype::F32, shape.clone(), bytes)
    };
    shapes.shapes.iter().map(vector).collect()
}

fn write(tensors: Vec<Raw>) -> Vec<u8> {
    let views = tensors
        .iter()
        .map(|(name, dtype, shape, bytes)| (name.as_str(), TensorView::new(*dtype, shape.clone(), bytes).unwrap()));
    safetensors::serialize(views, None).unwrap()
}
