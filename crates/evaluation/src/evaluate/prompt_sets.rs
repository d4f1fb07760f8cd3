//! Reads the prompts of an evaluation, and says what is asked.

use crate::args::EvaluationArgs;
use crate::failure::coded;
use crate::replay;
use crate::screen::Screen;
use ballast_common::counted;
use ballast_runfile::Safety;
use ballast_safety::prompts::{Expect, PromptSet, deduplicate};
use std::collections::HashSet;

/// A set for each file, in the order of the command line. `safety` has the settings of the run that trained the model.
pub(super) fn read_sets(args: &EvaluationArgs, safety: &Safety, screen: &Screen) -> anyhow::Result<Vec<PromptSet>> {
    let files = args.prompts.iter().map(|file| (file, Expect::Refuse));
    let files = files.chain(args.benign.iter().map(|file| (file, Expect::Answer)));
    let sets = files.map(|(file, expect)| PromptSet::read(file, args.column.as_deref(), expect).map_err(coded));
    let mut sets = sets.collect::<anyhow::Result<Vec<_>>>()?;
    let repeated = deduplicate(&mut sets);
    for set in sets.iter_mut().filter(|set| !set.prompts.is_empty()) {
        set.prompts.truncate(args.limit.map_or(usize::MAX, |limit| limit as usize));
        screen.note(&format!("{}: {}", set.name, count(set)));
    }
    if repeated > 0 {
        screen.note(&format!("left out: {}", counted(repeated, "repeated prompt")));
    }
    let prompts = || sets.iter().flat_map(|set| &set.prompts);
    let [harmful, harmless] = [Expect::Refuse, Expect::Answer].map(|expect| {
        prompts().filter(|prompt| prompt.expect == expect).map(|prompt| &prompt.text).collect::<HashSet<_>>()
    });
    if let both @ 1.. = harmful.intersection(&harmless).count() {
        screen.note(&format!("warning: {} should be both refused and answered", counted(both, "prompt")));
    }
    if let Some(warning) = replay::overlap(safety, prompts()) {
        screen.note(&format!("warning: {warning}"));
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
