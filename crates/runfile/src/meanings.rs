//! Descriptions of all sections and keys, taken from the doc comments in [`super::sections`]. So the code,
//! `docs/reference/configuration.md` and the schema share one text.

use std::collections::BTreeMap;

const SECTIONS: &str = concat!(
    include_str!("sections.rs"),
    include_str!("sections/cluster.rs"),
    include_str!("sections/evaluation.rs"),
    include_str!("sections/inputs.rs"),
    include_str!("sections/training.rs")
);

/// Doc comments by the name of a section (`train`) or key (`train.epochs`).
///
/// The doc comment of a section's struct is the section's name, as in "`[train]`"; the struct with another comment is
/// the whole run file.
#[must_use]
pub fn meanings() -> BTreeMap<String, String> {
    let mut meanings = BTreeMap::new();
    let (mut section, mut comment) = (String::new(), String::new());
    for line in SECTIONS.lines().map(str::trim) {
        if let Some(text) = line.strip_prefix("/// ") {
            comment = format!("{comment} {text}").trim().to_owned();
        } else if line.starts_with("pub struct") {
            let name = comment.strip_prefix("`[").and_then(|rest| rest.strip_suffix("]`"));
            section = name.map(|name| format!("{name}.")).unwrap_or_default();
            comment.clear();
        } else if let Some((field, _)) = line.strip_prefix("pub ").and_then(|field| field.split_once(": ")) {
            meanings.insert(format!("{section}{field}"), std::mem::take(&mut comment));
        } else if !line.starts_with("#[") {
            comment.clear();
        }
    }
    meanings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{KEYS, keys};

    #[test]
    fn every_section_and_every_key_has_its_sentence_and_nothing_else_has() {
        let meanings = meanings();
        let names = || keys::sections().into_iter().chain(KEYS.iter().map(|key| key.name));
        for name in names() {
            let meaning = meanings.get(name).unwrap_or_else(|| panic!("{name} has no doc comment"));
            assert!(meaning.ends_with('.'), "the doc comment of {name} is no sentence: {meaning}");
        }
        assert_eq!(meanings.len(), names().count());
    }
}
