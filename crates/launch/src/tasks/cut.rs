//! Divides prompts into tasks.

use ballast_proto::v1::Tokens;

/// Maximum number of prompts in a task.
const PROMPTS: usize = 32;
/// Maximum number of tokens in a task with several prompts, including their answers. It limits the memory of a worker.
const TOKENS: usize = 8192;

/// The prompts of each task, in order, for answers of at most `new_tokens` tokens. The division never depends on the
/// workers, because the bits of a product depend on its number of rows.
pub fn cut(prompts: &[Vec<u32>], new_tokens: u32) -> Vec<Vec<Tokens>> {
    let (mut tasks, mut used) = (Vec::<Vec<Tokens>>::new(), 0);
    for ids in prompts {
        let (prompt, needed) = (Tokens { ids: ids.clone() }, ids.len() + new_tokens as usize);
        used += needed;
        match tasks.last_mut() {
            Some(task) if task.len() < PROMPTS && used <= TOKENS => task.push(prompt),
            _ => {
                tasks.push(vec![prompt]);
                used = needed;
            }
        }
    }
    tasks
}
