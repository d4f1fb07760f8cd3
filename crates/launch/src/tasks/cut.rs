//! The size of tasks on a model without training.

use ballast_data::PartLimits;
use ballast_proto::v1::Tokens;

/// The limits of a task.
pub const TASK_LIMITS: PartLimits = PartLimits { prompts: 32, tokens: 8192 };

/// The prompts of each task, in order, for answers of at most `new_tokens` tokens.
pub fn cut(prompts: &[Vec<u32>], new_tokens: u32) -> Vec<Vec<Tokens>> {
    let parts = TASK_LIMITS.cut(prompts, |ids| ids.len() + new_tokens as usize);
    parts.into_iter().map(|part| part.iter().map(|ids| Tokens { ids: ids.clone() }).collect()).collect()
}
