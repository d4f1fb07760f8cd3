//! Reads an adapter in PEFT's format into a layout and its parameters.

use crate::lora::LoraLayout;
use ballast_adapter::Fitted;
use ballast_basemodel::Architecture;
use ballast_common::{ErrorCode, Failure};
use ballast_proto::v1;
use std::path::Path;

/// Layout and values of an adapter's parameters.
pub type Adapter = (LoraLayout, Vec<f32>);

/// Reads the adapter in `directory` for a base model of this architecture.
///
/// # Errors
/// Those of [`Fitted::read`].
pub fn read(directory: &Path, architecture: &Architecture) -> Result<Adapter, Failure> {
    let fitted = Fitted::read(directory, architecture)?;
    let (scaling, Fitted { rank, alpha, target_modules, parameters, .. }) = (fitted.scaling(), fitted);
    let layout = LoraLayout::new(architecture, &v1::Lora { rank, alpha, scaling, dropout: 0.0, target_modules });
    let unusable = |error| Failure::new(ErrorCode::AdapterUnusable, format!("{}: {error}", directory.display()));
    Ok((layout.map_err(unusable)?, parameters))
}
