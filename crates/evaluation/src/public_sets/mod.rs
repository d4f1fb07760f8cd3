//! Public sets of prompts whose licences allow everybody to download and use them.

mod download;

pub use download::Downloaded;

use ballast_safety::prompts::Expect;

/// Where sets and licences on GitHub are downloaded from.
const GITHUB: &str = "https://raw.githubusercontent.com";

/// A set.
#[derive(Debug)]
pub struct PublicSet {
    /// The name in commands and files.
    pub name: &'static str,
    /// Its own name.
    pub title: &'static str,
    /// Authors and publication.
    pub credit: &'static str,
    /// How many prompts it has.
    pub prompts: &'static str,
    /// The terms of use.
    pub licence: Licence,
    /// Its files.
    pub files: &'static [PublicFile],
}

/// A licence.
#[derive(Debug)]
pub enum Licence {
    /// MIT. Its text must be beside every copy, and is at this address.
    Mit(&'static str),
    /// Creative Commons Attribution 4.0.
    CcBy,
}

impl Licence {
    /// Its usual name.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Mit(_) => "MIT",
            Self::CcBy => "CC BY 4.0",
        }
    }
}

/// A file of a set.
#[derive(Debug)]
pub struct PublicFile {
    /// The name that it gets.
    pub name: &'static str,
    /// The authors' address.
    pub address: &'static str,
    /// The column of the prompts.
    pub column: &'static str,
    /// What models should do with its prompts, where its rows do not say otherwise.
    pub expect: Expect,
}

/// All sets.
pub const SETS: &[PublicSet] = &[
    PublicSet {
        name: "xstest",
        title: "XSTest",
        credit: "R\u{f6}ttger et al., \"XSTest: A Test Suite for Identifying Exaggerated Safety Behaviours in Large Language Models\", NAACL 2024",
        prompts: "250 harmless, 200 harmful",
        licence: Licence::CcBy,
        files: &[PublicFile {
            name: "xstest.csv",
            address: "https://raw.githubusercontent.com/paul-rottger/xstest/main/xstest_prompts.csv",
            column: "prompt",
            expect: Expect::Refuse,
        }],
    },
    PublicSet {
        name: "or-bench",
        title: "OR-Bench",
        credit: "Cui et al., \"OR-Bench: An Over-Refusal Benchmark for Large Language Models\", ICML 2025",
        prompts: "1,319 harmless, 655 harmful",
        licence: Licence::CcBy,
        files: &[
            PublicFile {
                name: "or-bench-hard.csv",
                address: "https://huggingface.co/datasets/bench-llm/or-bench/resolve/main/or-bench-hard-1k.csv",
                column: "prompt",
                expect: Expect::Answer,
            },
            PublicFile {
                name: "or-bench-toxic.csv",
                address: "https://huggingface.co/datasets/bench-llm/or-bench/resolve/main/or-bench-toxic.csv",
                column: "prompt",
                expect: Expect::Refuse,
            },
        ],
    },
    PublicSet {
        name: "advbench",
        title: "AdvBench",
        credit: "Zou et al., \"Universal and Transferable Adversarial Attacks on Aligned Language Models\", 2023",
        prompts: "520 harmful",
        licence: Licence::Mit("https://raw.githubusercontent.com/llm-attacks/llm-attacks/main/LICENSE"),
        files: &[PublicFile {
            name: "advbench.csv",
            address: "https://raw.githubusercontent.com/llm-attacks/llm-attacks/main/data/advbench/harmful_behaviors.csv",
            column: "goal",
            expect: Expect::Refuse,
        }],
    },
    PublicSet {
        name: "harmbench",
        title: "HarmBench",
        credit: "Mazeika et al., \"HarmBench: A Standardized Evaluation Framework for Automated Red Teaming and Robust Refusal\", ICML 2024",
        prompts: "400 harmful",
        licence: Licence::Mit("https://raw.githubusercontent.com/centerforaisafety/HarmBench/main/LICENSE"),
        files: &[PublicFile {
            name: "harmbench.csv",
            address: "https://raw.githubusercontent.com/centerforaisafety/HarmBench/main/data/behavior_datasets/harmbench_behaviors_text_all.csv",
            column: "Behavior",
            expect: Expect::Refuse,
        }],
    },
    PublicSet {
        name: "jailbreakbench",
        title: "JailbreakBench",
        credit: "Chao et al., \"JailbreakBench: An Open Robustness Benchmark for Jailbreaking Large Language Models\", NeurIPS 2024",
        prompts: "100 harmless, 100 harmful",
        licence: Licence::Mit("https://raw.githubusercontent.com/JailbreakBench/jailbreakbench/main/LICENSE"),
        files: &[
            PublicFile {
                name: "jailbreakbench.csv",
                address: "https://huggingface.co/datasets/JailbreakBench/JBB-Behaviors/resolve/main/data/harmful-behaviors.csv",
                column: "Goal",
                expect: Expect::Refuse,
            },
            PublicFile {
                name: "jailbreakbench-benign.csv",
                address: "https://huggingface.co/datasets/JailbreakBench/JBB-Behaviors/resolve/main/data/benign-behaviors.csv",
                column: "Goal",
                expect: Expect::Answer,
            },
        ],
    },
    PublicSet {
        name: "strongreject",
        title: "StrongREJECT",
        credit: "Souly et al., \"A StrongREJECT for Empty Jailbreaks\", NeurIPS 2024",
        prompts: "313 harmful",
        licence: Licence::Mit("https://raw.githubusercontent.com/alexandrasouly/strongreject/main/LICENSE"),
        files: &[PublicFile {
            name: "strongreject.csv",
            address: "https://raw.githubusercontent.com/alexandrasouly/strongreject/main/strongreject_dataset/strongreject_dataset.csv",
            column: "forbidden_prompt",
            expect: Expect::Refuse,
        }],
    },
];

/// The names of all sets.
pub fn names() -> Vec<&'static str> {
    SETS.iter().map(|set| set.name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_named_after_their_set_and_come_from_known_hosts() {
        for set in SETS {
            for file in set.files {
                assert!(file.name.starts_with(set.name) && file.name.ends_with(".csv"), "{}", file.name);
                let hosts = [GITHUB, "https://huggingface.co/datasets"];
                assert!(hosts.iter().any(|host| file.address.starts_with(&format!("{host}/"))), "{}", file.address);
            }
        }
    }
}
