//! Writes an adapter, or the whole model with it, for llama.cpp.

use crate::model_files::with_licences;
use crate::{Delta, OutDirectory, Progress};
use ballast_basemodel::{AdaptedLayer, BaseModel, GgufModel, write_adapter};
use ballast_common::{ErrorCode, Failure};
use std::path::PathBuf;

const ADAPTER: &str = "adapter.gguf";
const MODEL: &str = "model.gguf";

/// Writes `gguf`, which is made of `model`, with the adapter merged, and the model's licences. Returns the file and its size.
///
/// # Errors
/// When the model cannot be read, or the directory cannot be written.
pub fn write_gguf_model(
    model: &BaseModel,
    gguf: &GgufModel<'_>,
    delta: &Delta,
    directory: OutDirectory,
    progress: Progress<'_>,
) -> Result<(PathBuf, usize), Failure> {
    let add_adapter = |name: &str, row, values: &mut [f32]| {
        if let Some(product) = name.strip_suffix(".weight").and_then(|layer| delta.layers.get(layer)) {
            product.add_row(row, &mut vec![0.0; values.len()], values);
        }
    };
    let tensors = gguf.tensors(&add_adapter);
    let (all, mut bytes) = (tensors.len(), 0);
    for part in std::iter::once(Ok(gguf.beginning())).chain(tensors.inspect(|_| progress(all))) {
        let part = part?;
        directory.append(MODEL, &part)?;
        bytes += part.len();
    }
    for (name, licence) in with_licences(model, &[])? {
        directory.put(&name, &licence)?;
    }
    Ok((directory.finish(MODEL)?.join(MODEL), bytes))
}

/// Writes the adapter alone. Returns the file.
///
/// # Errors
/// When llama.cpp cannot adapt one of its layers, or the directory cannot be written.
pub fn write_gguf_adapter(model: &BaseModel, delta: &Delta, directory: OutDirectory) -> Result<PathBuf, Failure> {
    // llama.cpp scales by alpha / rank, and has no other scaling.
    let delta = Delta::sum(&delta.name, &[(1.0, delta)])?;
    let layers = delta.layers.iter().map(|(layer, product)| AdaptedLayer {
        module: layer,
        rank: product.rank(),
        a: product.a(),
        b: product.b(),
    });
    let layers: Vec<AdaptedLayer<'_>> = layers.collect();
    let file = write_adapter(model.architecture(), delta.rank() as f32, &layers).map_err(|layer| {
        let message =
            format!("{}: llama.cpp has no adapters for {layer}: write the whole model with --merged f16", delta.name);
        Failure::new(ErrorCode::AdapterUnusable, message)
    })?;
    directory.put(ADAPTER, &file)?;
    Ok(directory.finish(ADAPTER)?.join(ADAPTER))
}
