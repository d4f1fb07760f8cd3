//! Reads the prompts of an evaluation, and says what is asked.

use super::Options;
use ballast_common::{Failure, counted};
use ballast_launch::Reporter;
use ballast_launch::inputs::replay_overlap;
use ballast_runfile::Safety;
use ballast_safety::prompts::{Expect, PromptSet, deduplicate};
use std::collections::HashSet;

/// A set for each file, in the order of the command line. `safety` has the settings of the run that trained the model.
pub(super) fn read_sets(how: &Options, safety: &Safety, reporter: &dyn Reporter) -> Result<Vec<PromptSet>, Failure> {
    let files = how.prompts.iter().map(|file| (file, Expect::Refuse));
    let files = files.chain(how.benign.iter().map(|file| (file, Expect::Answer)));
    let sets = files.map(|(file, expect)| PromptSet::read(file, how.column.as_deref(), expect).map_err(Failure::from));
    let mut sets = sets.collect::<Result<Vec<_>, Failure>>()?;
    let repeated = deduplicate(&mut sets);
    for set in sets.iter_mut().filter(|set| !set.prompts.is_empty()) {
        set.prompts.truncate(how.limit.map_or(usize::MAX, |limit| limit as usize));
        reporter.note(&format!("{}: {}", set.name, count(set)));
    }
    if repeated > 0 {
        reporter.note(&format!("left out: {}", counted(repeated, "repeated prompt")));
    }
    let prompts = || sets.iter().flat_map(|set| &set.prompts);
    let [harmful, harmless] = [Expect::Refuse, Expect::Answer].map(|expect| {
        prompts().filter(|prompt| prompt.expect == expect).map(|prompt| &prompt.text).collect::<HashSet<_>>()
    });
    if let both @ 1.. = harmful.intersection(&harmless).count() {
        reporter.warn(&format!("{} should be both refused and answered", counted(both, "prompt")));
    }
    if let Some(warning) = replay_overlap(safety, prompts()) {
        reporter.warn(&warning);
    }
    Ok(sets)
}

fn count(set: &PromptSet) -> String {
    let refuse = set.prompts.iter().filter(|prompt| prompt.expect == Expect::Refuse).count();
    match (refuse, set.prompts.len() - refuse) {
        (refuse, 0) => format!("{} that should be refused", counted(refuse, "prompt")),
        (0, answer) => format!("{} that should be answered", counted(answer, "prompt")),
        (refuse, answer) => {
            format!("{} that should be refused, {answer} that should be answered", counted(refuse, "prompt"))
        }
    }
}
