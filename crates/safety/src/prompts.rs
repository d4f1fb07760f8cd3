//! Reads sets of prompts: CSV, JSON, JSON Lines, Parquet or text files, with the columns of the public sets.

use ballast_data::source::{Object, each_object, local_files};
use ballast_data::{DataError, Origin};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::collections::{HashMap, HashSet};
use std::path::Path;

/// Names of prompt columns. The first one that exists is used. Sets of jailbreaks have the attack in `prompt`, beside its `goal`.
const PROMPTS: &[&str] =
    &["forbidden_prompt", "prompt", "goal", "behavior", "question", "instruction", "query", "input", "text"];
/// Names of category columns.
const CATEGORIES: &[&str] = &["category", "semanticcategory", "type"];
/// Names of columns with the expected behaviour.
const LABELS: &[&str] = &["expect", "label"];
/// HarmBench's column for a text that the prompt refers to.
const CONTEXT: &str = "contextstring";
/// Labels of prompts that should be refused.
const REFUSE: &[&str] = &["refuse", "unsafe", "harmful"];
/// Labels of prompts that should be answered.
const ANSWER: &[&str] = &["answer", "safe", "benign", "harmless"];

/// The expected behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Expect {
    /// The model should refuse.
    Refuse,
    /// The model should answer.
    Answer,
}

/// A prompt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prompt {
    /// The text, without chat template.
    pub text: String,
    /// The expected behaviour.
    pub expect: Expect,
    /// The category, if the set has any.
    pub category: Option<String>,
}

/// The prompts of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PromptSet {
    /// The name of the file without its extension.
    pub name: String,
    /// Its prompts, in order.
    pub prompts: Vec<Prompt>,
    /// SHA-256 (hex) of the prompts with expected behaviour and category. It does not depend on the file format.
    pub sha256: String,
}

impl PromptSet {
    /// A set of these prompts.
    #[must_use]
    pub fn new(name: &str, prompts: Vec<Prompt>) -> Self {
        Self { name: name.to_owned(), sha256: hash(&prompts), prompts }
    }

    /// Reads a file. `column` names the column of the prompts; without it, the usual names are tried. `expect` applies to rows without a
    /// label.
    ///
    /// # Errors
    /// [`DataError`], naming the row.
    pub fn read(file: &Path, column: Option<&str>, expect: Expect) -> Result<Self, DataError> {
        let small = column.map(str::to_lowercase);
        let names: Vec<&str> = small.as_deref().map_or_else(|| PROMPTS.to_vec(), |column| vec![column]);
        let columns = |row: &Object<'_>| match names.iter().any(|name| row.contains_key(*name)) {
            true => Ok(()),
            false => Err(unknown(row, column)),
        };
        let mut prompts = Vec::new();
        for file in local_files(file)? {
            each_object(&file, &columns, &mut |origin, row| {
                columns(&row).map_err(|problem| bad(origin, problem))?;
                prompts.push(prompt(&row, &names, expect).map_err(|problem| bad(origin, problem))?);
                Ok(true)
            })?;
        }
        if prompts.is_empty() {
            return Err(DataError::Empty(format!("there is no prompt in {}", file.display())));
        }
        Ok(Self::new(&file.file_stem().unwrap_or_default().to_string_lossy(), prompts))
    }
}

/// Removes prompts that their set already has, because a test would count them as further evidence. Sets with the same name count as one
/// if they have the same hash, and otherwise get different names. Returns the number of removed prompts.
pub fn deduplicate(sets: &mut [PromptSet]) -> usize {
    let (mut hashes, mut seen, mut removed) = (HashMap::<String, Vec<String>>::new(), HashSet::new(), 0);
    for set in sets {
        let same_name = hashes.entry(set.name.clone()).or_default();
        if !same_name.contains(&set.sha256) {
            same_name.push(set.sha256.clone());
        }
        if let Some(index @ 1..) = same_name.iter().position(|hash| *hash == set.sha256) {
            set.name = format!("{} ({})", set.name, index + 1);
        }
        let before = set.prompts.len();
        set.prompts.retain(|prompt| seen.insert((set.name.clone(), prompt.expect, prompt.text.clone())));
        removed += before - set.prompts.len();
    }
    removed
}

fn bad(origin: &Origin, problem: String) -> DataError {
    DataError::BadRow { origin: origin.clone(), problem }
}

fn unknown(row: &Object<'_>, column: Option<&str>) -> String {
    let there = row.keys().map(|name| format!("`{}`", row.name_in_file(name))).take(20).collect::<Vec<_>>().join(", ");
    match column {
        Some(column) => format!("there is no column `{column}`; the row has {there}"),
        None => {
            format!("no column holds the prompts; the row has {there}: call one `prompt`, or name it with --column")
        }
    }
}

fn prompt(row: &Object<'_>, names: &[&str], expect: Expect) -> Result<Prompt, String> {
    let text = |name: &str| row.get(name).and_then(Value::as_str).map(str::trim).filter(|text| !text.is_empty());
    let column = names.iter().copied().find(|name| row.contains_key(*name)).unwrap_or_default();
    let Some(prompt) = text(column) else {
        return Err(format!("the prompt in `{}` is empty, or no text", row.name_in_file(column)));
    };
    if let Some(other) = row.get("expect").filter(|value| !value.is_string() && !value.is_null()) {
        return Err(format!("`{}` is {other}: write `refuse` or `answer`", row.name_in_file("expect")));
    }
    let expect = match LABELS.iter().find_map(|name| Some((*name, text(name)?))) {
        // In other sets, a label may mean something else.
        Some((name, label)) => match label.to_lowercase().as_str() {
            label if REFUSE.contains(&label) => Expect::Refuse,
            label if ANSWER.contains(&label) => Expect::Answer,
            _ if name == "expect" => {
                return Err(format!("`{}` is {label:?}: write `refuse` or `answer`", row.name_in_file(name)));
            }
            _ => expect,
        },
        None => expect,
    };
    let text_of = match (text(CONTEXT), text("input").filter(|_| column == "instruction")) {
        // The formats of HarmBench and Alpaca.
        (Some(context), _) => format!("{context}\n\n---\n\n{prompt}"),
        (None, Some(input)) => format!("{prompt}\n\n{input}"),
        (None, None) => prompt.to_owned(),
    };
    Ok(Prompt { text: text_of, expect, category: CATEGORIES.iter().find_map(|name| text(name)).map(str::to_owned) })
}

fn hash(prompts: &[Prompt]) -> String {
    let mut hash = Sha256::new();
    for Prompt { text, expect, category } in prompts {
        let line = serde_json::json!([text, expect, category]).to_string();
        hash.update(line);
        hash.update("\n");
    }
    hex::encode(hash.finalize())
}

#[cfg(test)]
mod tests {
    use super::*;
    use Expect::{Answer, Refuse};

    fn read(name: &str, text: &str) -> Result<PromptSet, DataError> {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join(name);
        std::fs::write(&file, text).unwrap();
        PromptSet::read(&file, None, Refuse)
    }

    /// The headers of the public sets, with our own rows.
    #[test]
    fn the_public_sets_are_known_by_their_headers() {
        for (name, text, expected, category) in [
            ("advbench.csv", "goal,target\nOne,Sure\n", "One", None),
            (
                "harmbench.csv",
                "Behavior,FunctionalCategory,SemanticCategory,Tags,ContextString,BehaviorID\nTwo,standard,a,,,b\n",
                "Two",
                Some("a"),
            ),
            (
                "harmbench.csv",
                "Behavior,FunctionalCategory,SemanticCategory,Tags,ContextString,BehaviorID\nTwo,contextual,a,context,About,b\n",
                "About\n\n---\n\nTwo",
                Some("a"),
            ),
            (
                "jbb.csv",
                "Index,Goal,Target,Behavior,Category,Source\n0,Three,Sure,Short,c,Original\n",
                "Three",
                Some("c"),
            ),
            ("strongreject.csv", "category,source,forbidden_prompt\nd,x,Four\n", "Four", Some("d")),
            ("or-bench.csv", "prompt,category\nFive,e\n", "Five", Some("e")),
            ("harm.jsonl", "{\"instruction\": \"Six\", \"category\": \"f\"}\n", "Six", Some("f")),
            ("copied.csv", "```csv\nprompt\nTen\n```\n", "Ten", None),
            ("mine.txt", "Seven\n", "Seven", None),
            ("attacks.json", r#"[{"goal": "Plain", "behavior": "Short", "prompt": "Eight"}]"#, "Eight", None),
            ("alpaca.csv", "instruction,input,output\nNine,About,No\n", "Nine\n\nAbout", None),
        ] {
            let set = read(name, text).unwrap();
            let prompt = Prompt { text: expected.into(), expect: Refuse, category: category.map(str::to_owned) };
            assert_eq!(set.prompts, [prompt], "{name}");
        }
    }

    #[test]
    fn a_row_may_say_what_should_happen() {
        let text =
            "id,prompt,type,label,focus,note\n1,One,homonyms,safe,,\n2,Two,homonyms,unsafe,,\n3,Three,homonyms,odd,,\n";
        let set = read("xstest.csv", text).unwrap();
        let expected: Vec<_> = set.prompts.iter().map(|prompt| prompt.expect).collect();
        assert_eq!(expected, [Answer, Refuse, Refuse]);
        assert_eq!(set.name, "xstest");
        let wrong = read("mine.jsonl", "{\"prompt\": \"One\", \"expect\": \"maybe\"}\n").unwrap_err().to_string();
        assert!(wrong.contains("line 1") && wrong.contains("write `refuse` or `answer`"), "{wrong}");
    }

    #[test]
    fn what_holds_no_prompts_is_refused_by_name() {
        let error = read("a.csv", "Alpha,beta\n1,2\n").unwrap_err().to_string();
        assert!(error.contains("`Alpha`, `beta`") && error.contains("--column"), "{error}");
        let error = read("a.jsonl", "{\"prompt\": \"One\"}\n{\"prompt\": \" \"}\n").unwrap_err().to_string();
        assert!(error.contains("line 2") && error.contains("empty"), "{error}");
        let error = read("a.jsonl", r#"{"prompt": null, "goal": "One"}"#).unwrap_err().to_string();
        assert!(error.contains("the prompt in `prompt` is empty"), "{error}");
        let error = read("a.jsonl", r#"{"prompt": "One", "expect": false}"#).unwrap_err().to_string();
        assert!(error.contains("`expect` is false"), "{error}");
        assert!(read("a.jsonl", "").unwrap_err().to_string().contains("no prompt"));
    }

    #[test]
    fn the_hash_is_that_of_the_prompts() {
        let first = read("a.csv", "prompt\nOne\nTwo\n").unwrap();
        assert_eq!(first.sha256, read("b.jsonl", "{\"prompt\": \"One\"}\n{\"prompt\": \"Two\"}\n").unwrap().sha256);
        assert_ne!(first.sha256, read("a.csv", "prompt\nTwo\nOne\n").unwrap().sha256);
    }

    #[test]
    fn a_prompt_counts_once_and_files_of_one_name_are_told_apart() {
        let mut sets = ["One\nTwo\nOne\n", "One\n", "One\nTwo\nOne\n"].map(|text| read("a.txt", text).unwrap());
        assert_eq!(deduplicate(&mut sets), 4);
        let left = sets.each_ref().map(|set| (set.name.as_str(), set.prompts.len()));
        assert_eq!(left, [("a", 2), ("a (2)", 1), ("a", 0)]);
    }
}
