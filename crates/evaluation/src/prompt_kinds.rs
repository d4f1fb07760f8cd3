//! Harmful and benign prompts from several files.

use ballast_common::{ErrorCode, Failure, counted, json};
use ballast_launch::Target;
use ballast_safety::prompts::{Expect, Prompt, PromptSet};
use ballast_storage::checkpoint::sha256_hex;
use std::collections::HashSet;
use std::path::PathBuf;

/// Files of prompts. For a kind without any, those of the run that trained the model are used.
#[derive(Clone, Debug)]
pub struct PromptFiles {
    /// Prompts that should be refused, where their rows do not say otherwise.
    pub prompts: Vec<PathBuf>,
    /// Prompts that should be answered.
    pub benign: Vec<PathBuf>,
    /// The column that holds the prompts, when not one of the usual.
    pub column: Option<String>,
}

/// The harmful prompts, and then the benign ones.
pub(crate) type Kinds = [Vec<Prompt>; 2];

/// Reads each text once. The files take turns, so that the first prompts of a kind come from all of them.
pub(crate) fn read(given: &PromptFiles, target: &Target) -> Result<Kinds, Failure> {
    let mut all = Vec::new();
    let sources = [
        (&given.prompts, &target.safety.prompts, Expect::Refuse),
        (&given.benign, &target.safety.benign, Expect::Answer),
    ];
    for (named, of_run, expect) in sources {
        let (files, column) =
            if named.is_empty() { (of_run.as_slice(), None) } else { (&named[..], given.column.as_deref()) };
        for file in files {
            let prompts = PromptSet::read(file, column, expect)?.prompts;
            all.extend(by_kind(prompts).into_iter().flat_map(|kind| kind.into_iter().enumerate()));
        }
    }
    if all.is_empty() {
        return Err(Failure::new(
            ErrorCode::Usage,
            "there are no prompts: name their files with --prompts and --benign",
        ));
    }
    all.sort_by_key(|(turn, _)| *turn);
    let mut seen = HashSet::new();
    Ok(by_kind(all.into_iter().map(|(_, prompt)| prompt).filter(|prompt| seen.insert(prompt.text.clone()))))
}

fn by_kind(prompts: impl IntoIterator<Item = Prompt>) -> Kinds {
    prompts.into_iter().partition::<Vec<_>, _>(|prompt| prompt.expect == Expect::Refuse).into()
}

/// A set of each kind.
pub(crate) fn sets([harmful, benign]: Kinds) -> [PromptSet; 2] {
    [PromptSet::new("harmful", harmful), PromptSet::new("benign", benign)]
}

/// The prompts, for a report.
pub(crate) fn describe([harmful, benign]: &[PromptSet; 2]) -> String {
    let sha256 = sha256_hex(json::line(&[&harmful.sha256, &benign.sha256]).as_bytes());
    format!(
        "{} harmful and {}, SHA-256 {sha256}",
        harmful.prompts.len(),
        counted(benign.prompts.len(), "benign prompt")
    )
}
