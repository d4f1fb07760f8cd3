//! Lets the workers of a run answer prompts before the run is planned.

use super::{Pool, Workers, cut};
use crate::screen::Screen;
use ballast_basemodel::BaseModel;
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
    screen: &Screen,
) -> anyhow::Result<Vec<Vec<u32>>> {
    let tasks = cut(prompts, max_new_tokens).into_iter().map(|part| InferenceTask::greedy(false, part, max_new_tokens));
    let mut pool = Pool::of_run(run, model, workers, screen);
    let results = pool.results("answers of the base model", tasks.collect())?;
    pool.release();
    Ok(results.into_iter().flat_map(|result| result.answers).map(|answer| answer.ids).collect())
}
