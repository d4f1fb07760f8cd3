//! Command line options.

use crate::{read, releases};
use ballast_e2e::process;
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

/// Arguments and options of a command, from its help text.
#[derive(Debug, Default)]
struct Usage {
    commands: BTreeSet<String>,
    /// Names of an option, with an opening bracket if it has a value; then its environment variable, default value and
    /// possible values.
    options: BTreeMap<String, BTreeSet<String>>,
    /// Number of required arguments and options.
    required: usize,
}

impl Usage {
    fn read(help: &str) -> Self {
        let (mut usage, mut listing, mut option) = (Self::default(), false, None);
        for line in help.lines() {
            let text = line.trim();
            if let Some(words) = text.strip_prefix("Usage: ballast ") {
                usage.required = words.split(' ').filter(|word| word.starts_with('<')).count();
            } else if !line.starts_with(' ') {
                listing = line == "Commands:";
                option = None;
            } else if listing {
                usage.commands.extend(text.split(' ').next().map(str::to_owned));
            } else if text.starts_with("--") || text.starts_with('-') && !text.starts_with("- ") {
                let name = text.split_inclusive('<').next().unwrap().to_owned();
                option = Some(usage.options.entry(name).or_default());
            } else if let Some(option) = &mut option {
                let value = text.strip_prefix("- ").map(|value| value.split(':').next().unwrap());
                option.extend(value.or_else(|| text.starts_with('[').then_some(text)).map(str::to_owned));
            }
        }
        usage
    }

    /// Adds the flags of `there` that the help leaves out but `accepts` confirms: a renamed flag keeps its old name as a
    /// hidden alias. Options with a value or a variable must stay in the help, where these can be compared.
    fn add_hidden_flags(&mut self, there: &Self, accepts: impl Fn(&str) -> bool) {
        for (name, values) in &there.options {
            if !self.options.contains_key(name) && !name.ends_with('<') && values.is_empty() && accepts(name) {
                self.options.insert(name.clone(), BTreeSet::new());
            }
        }
    }

    /// What `self` has and `here` lacks.
    fn missing(&self, here: &Self) -> Vec<String> {
        let commands = self.commands.difference(&here.commands).map(|name| format!("command {name}"));
        let none = BTreeSet::new();
        let options = self.options.iter().flat_map(|(name, values)| {
            let here = here.options.get(name);
            let option = here.is_none().then(|| name.clone());
            option
                .into_iter()
                .chain(values.difference(here.unwrap_or(&none)).map(move |value| format!("{name} {value}")))
        });
        let more = (here.required > self.required).then(|| format!("{} arguments are enough", self.required));
        commands.chain(options).chain(more).collect()
    }
}

#[test]
fn commands_take_what_they_took() {
    let ballast = process::binary().unwrap();
    for release in releases() {
        let text = read(&release.join("help.txt"));
        let sections = text.split("\n=== ").enumerate().map(|(i, section)| match i {
            0 => ("", section),
            _ => section.split_once('\n').unwrap(),
        });
        let mut options = 0;
        for (command, help) in sections {
            let help_after = |flags: &[&str]| {
                Command::new(&ballast).args(command.split_whitespace()).args(flags).arg("--help").output().unwrap()
            };
            let accepts = |flag: &str| help_after(&[flag]).status.success();
            assert!(!accepts("--no-such-flag"), "ballast {command} shows its help after any flag");
            let there = Usage::read(help);
            let mut here = Usage::read(&String::from_utf8(help_after(&[]).stdout).unwrap());
            here.add_hidden_flags(&there, accepts);
            let missing = there.missing(&here);
            assert!(missing.is_empty(), "ballast {command} of {} had {missing:#?}", release.display());
            options += there.options.len();
        }
        assert!(options > 50, "{options} were understood");
    }
}
