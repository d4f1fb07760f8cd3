//! Joins the results of tasks over parts of the same prompts.

use ballast_common::{ErrorCode, Failure};
use ballast_proto::v1::InferenceResult;

/// Each list of values, continued through all results. Values that are not finite are refused: they would spoil every mean.
pub fn joined(results: impl IntoIterator<Item = InferenceResult>) -> Result<Vec<Vec<f32>>, Failure> {
    let mut lists: Vec<Vec<f32>> = Vec::new();
    for result in results {
        lists.resize(result.values.len(), Vec::new());
        lists.iter_mut().zip(result.values).for_each(|(list, part)| list.extend(part.values));
    }
    if lists.iter().flatten().all(|value| value.is_finite()) {
        return Ok(lists);
    }
    Err(Failure::new(ErrorCode::AdapterUnusable, "the model computes values that are not finite: use a weaker adapter"))
}
