//! Removes from an adapter what works against the alignment of its base model.

use super::{read, write::write};
use ballast_adapter::{Delta, OutDirectory, Progress, Projection, Replace};
use ballast_common::{ErrorCode, Failure};
use ballast_launch::run_directory::TrainedWith;
use ballast_launch::{Reporter, open_model};
use std::path::Path;

/// Writes the projected adapter to `out`. Returns its rank, and what has changed.
///
/// # Errors
/// When the adapter does not fit both models, they do not differ, or `out` is not empty.
pub fn project(
    adapter: &Path,
    [aligned, unaligned]: [&str; 2],
    replace: Replace,
    out: &Path,
    reporter: &dyn Reporter,
    progress: Progress<'_>,
) -> Result<(usize, Projection), Failure> {
    let directory = OutDirectory::create(out)?;
    let (mut saved, source) = read(adapter, reporter)?;
    let models = [open_model(aligned, None, reporter)?, open_model(unaligned, None, reporter)?];
    let mut delta = saved.delta.on(&models[0])?;
    let projection = ballast_adapter::project(&mut delta, models.each_ref(), replace, progress)?;
    if projection.without_direction == projection.layers {
        let message = format!(
            "{aligned} and {unaligned} have the same weights where the adapter changes them: name the model before its alignment with --unaligned"
        );
        return Err(Failure::new(ErrorCode::AdapterUnusable, message));
    }
    saved.delta = Delta::sum(&out.display().to_string(), &[(1.0, &delta)])?;
    Ok((write(&saved, TrainedWith::find(&source)?, directory)?, projection))
}
