//! `ranker.safetensors`: the weights, and in the metadata what they belong to. One file, so that both are replaced together.

use super::model::Model;
use ballast_common::{ErrorCode, Failure, json};
use ballast_representation::ranker::is_width;
use ballast_representation::scorers::Scorers;
use ballast_safety::selection::Method;
use ballast_storage::checkpoint::sha256_hex;
use safetensors::tensor::{TensorView, serialize};
use safetensors::{Dtype, SafeTensors};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;

pub(super) const RANKER: &str = "ranker.safetensors";
/// The key in the metadata, with the version of the format.
const KEY: &str = "ballast.ranker.1";

/// All that decides what a hidden state means.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Binding {
    pub(super) base_sha256: String,
    pub(super) adapter_sha256: Option<String>,
    pub(super) template_sha256: String,
    pub(super) dtype: String,
    pub(super) layer: usize,
}

impl Binding {
    fn parts(&self) -> [(&'static str, &str); 4] {
        [
            ("base model", &self.base_sha256),
            ("adapter", self.adapter_sha256.as_deref().unwrap_or("none")),
            ("chat template or system prompt", &self.template_sha256),
            ("dtype", &self.dtype),
        ]
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) binding: Binding,
    pub(super) width: usize,
    pub(super) method: Method,
    /// The [`fingerprint`] of each prompt that was used.
    pub(super) prompts: BTreeSet<String>,
}

pub(super) fn fingerprint(prompt: &str) -> String {
    sha256_hex(prompt.as_bytes()).chars().take(16).collect()
}

pub(super) fn to_bytes(description: &Description, scorers: Scorers) -> Result<Vec<u8>, Failure> {
    let tensors = scorers.into_tensors();
    let bytes =
        tensors.iter().map(|(_, tensor)| tensor.values().iter().flat_map(|value| value.to_le_bytes()).collect());
    let bytes: Vec<Vec<u8>> = bytes.collect();
    let views = tensors.iter().zip(&bytes).map(|((name, tensor), bytes)| {
        TensorView::new(Dtype::F64, vec![tensor.height(), tensor.width()], bytes).map(|view| (name, view))
    });
    let metadata = Some([(KEY.to_owned(), json::line(description))].into());
    let file = views.collect::<Result<Vec<_>, _>>().and_then(|views| serialize(views, metadata));
    file.map_err(|error| Failure::new(ErrorCode::Internal, format!("{RANKER} cannot be made: {error}")))
}

/// Reads a ranker, or the one in a directory, and refuses it unless it was trained on this model.
pub(super) fn read(named: &Path, model: &Model<'_>) -> Result<(Description, Scorers), Failure> {
    let path = if named.is_dir() { named.join(RANKER) } else { named.to_owned() };
    let unusable = |reason: String| {
        let message = format!("{}: {reason}: train one for this model with `ballast rank train`", path.display());
        Failure::new(ErrorCode::RankerUnusable, message)
    };
    let bytes = std::fs::read(&path).map_err(|error| unusable(error.to_string()))?;
    let (description, file) = parse(&bytes).map_err(|error| unusable(error.to_string()))?;
    let (layer, width, architecture) = (description.binding.layer, description.width, model.base.architecture());
    for ((what, trained), (_, here)) in description.binding.parts().into_iter().zip(model.binding(layer)?.parts()) {
        if trained != here {
            return Err(unusable(format!("the ranker is for another {what} ({trained:.12}, not {here:.12})")));
        }
    }
    if layer >= architecture.layers.len() || !is_width(width) {
        return Err(unusable(format!("no ranker of this model has layer {layer} and width {width}")));
    }
    let scorers = Scorers::from_tensors(architecture.hidden_size, width, |name| {
        let view = file.tensor(name).ok().filter(|view| view.dtype() == Dtype::F64)?;
        Some(view.data().as_chunks().0.iter().map(|value| f64::from_le_bytes(*value)).collect())
    });
    Ok((description, scorers.map_err(|name| unusable(format!("tensor {name} is missing or damaged")))?))
}

fn parse(bytes: &[u8]) -> Result<(Description, SafeTensors<'_>), Box<dyn Error>> {
    let (_, header) = SafeTensors::read_metadata(bytes)?;
    let Some(description) = header.metadata().as_ref().and_then(|metadata| metadata.get(KEY)) else {
        return Err("it is no ranker that this version reads".into());
    };
    Ok((serde_json::from_str(description)?, SafeTensors::deserialize(bytes)?))
}
