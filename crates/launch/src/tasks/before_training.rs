//! Lets the workers of a run answer prompts before the run is planned.

use super::{Pool, cut};
use crate::{Context, Workers};
use ballast_basemodel::BaseModel;
use ballast_common::Failure;
use ballast_proto::v1::InferenceTask;
use ballast_runfile::RunFile;

/// The greedy answers of the base model, each with the token that ends it. They are saved in the run directory, and no
/// worker is needed when all are there. Remote workers join again afterwards.
pub(crate) fn before_training(
    run: &RunFile,
    model: &BaseModel,
    workers: Workers,
    prompts: &[Vec<u32>],
    max_new_tokens: u32,
    context: Context<'_>,
) -> Result<Vec<Vec<u32>>, Failure> {
    let tasks = cut(prompts, max_new_tokens).into_iter().map(|part| InferenceTask::greedy(false, part, max_new_tokens));
    let mut pool = Pool::of_run(run, model, workers, context);
    let results = pool.results("answers of the base model", tasks.collect())?;
    pool.release();
    Ok(results.into_iter().flat_map(|result| result.answers).map(|answer| answer.ids).collect())
}
