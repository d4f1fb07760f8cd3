//! `docs/reference/commands.md` holds every command and option as clap has them. `BLESS=1` writes it anew.

use super::Cli;
use clap::{Arg, Command, CommandFactory};
use std::collections::BTreeMap;
use std::path::Path;

const PAGE: &str = "docs/reference/commands.md";

const INTRODUCTION: &str = "\
# Commands

`ballast COMMAND --help` prints the same text, and `ballast --version` names the build. See also the
[exit codes](exit-codes.md) and the [keys of the run file](configuration.md). This page is generated from the code
(`BLESS=1 cargo test -p ballast-cli --bin ballast reference`).
";

/// The heading of global options.
const GLOBAL: &str = "Options of all commands";

/// The commands that take no subcommand, with their whole names.
fn leaves(command: &Command, name: &str) -> Vec<(String, Command)> {
    if !command.has_subcommands() {
        return vec![(name.to_owned(), command.clone())];
    }
    command.get_subcommands().flat_map(|below| leaves(below, &format!("{name} {}", below.get_name()))).collect()
}

fn link(heading: &str) -> String {
    format!("[{heading}](#{})", heading.to_lowercase().replace(' ', "-"))
}

/// Clap drops the last full stop of a doc comment.
fn sentence(text: impl std::fmt::Display) -> String {
    format!("{}.", text.to_string().trim_end_matches('.'))
}

fn row(arg: &Arg) -> String {
    let (mut meaning, mut default) = (vec![sentence(arg.get_help().unwrap())], String::new());
    if arg.get_action().takes_values() {
        let words: Vec<_> = arg.get_possible_values().iter().map(|word| format!("`{}`", word.get_name())).collect();
        meaning.extend((!words.is_empty()).then(|| format!("One of {}.", words.join(", "))));
        let values: Vec<_> = arg.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
        if values.iter().any(|value| !value.is_empty()) {
            default = format!("`{}`", values.join(","));
        }
    }
    meaning.extend(arg.get_env().map(|name| format!("Can also be set as `{}`.", name.to_string_lossy())));
    meaning.extend(arg.get_all_aliases().into_iter().flatten().map(|name| format!("`--{name}` is the same.")));
    let cells = [format!("`{arg}`"), default, meaning.join(" ")].map(|cell| cell.replace('|', "\\|"));
    format!("| {} |", cells.join(" | "))
}

fn table(rows: &[String]) -> String {
    format!("| argument | default | meaning |\n|---|---|---|\n{}\n", rows.join("\n"))
}

fn page() -> String {
    let mut cli = Cli::command();
    cli.build();
    let mut index = vec!["| command | what it does |\n|---|---|\n".to_owned()];
    let mut sections = Vec::new();
    // Options under a heading belong to several commands, and are listed once.
    let mut shared: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, mut command) in leaves(&cli, "ballast") {
        let about = sentence(command.get_about().unwrap());
        index.push(format!("| {} | {about} |\n", link(&name)));
        let usage = command.render_usage().to_string().replace("Usage: ", "    ");
        sections.push(format!("## {name}\n\n{about}\n\n{usage}\n"));

        let (mut own, mut groups) = (Vec::new(), BTreeMap::<&str, Vec<String>>::new());
        for arg in command.get_arguments().filter(|arg| !matches!(arg.get_id().as_str(), "help" | "version")) {
            match arg.get_help_heading().or_else(|| arg.is_global_set().then_some(GLOBAL)) {
                Some(heading) => groups.entry(heading).or_default().push(row(arg)),
                None => own.push(row(arg)),
            }
        }
        sections.extend((!own.is_empty()).then(|| table(&own)));
        for (heading, rows) in groups {
            sections.extend((heading != GLOBAL).then(|| format!("More options: {}.\n", link(heading))));
            let listed = shared.entry(heading.to_owned()).or_insert_with(|| rows.clone());
            assert_eq!(*listed, rows, "{name} has other options under {heading:?} than an earlier command");
        }
    }
    sections.extend(shared.iter().map(|(heading, rows)| format!("## {heading}\n\n{}", table(rows))));
    format!("{INTRODUCTION}\n{}\n{}", index.concat(), sections.join("\n"))
}

#[test]
fn every_command_stands_in_the_reference() {
    let (path, text) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(PAGE), page());
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    let written = std::fs::read_to_string(&path).unwrap();
    for (found, expected) in written.lines().zip(text.lines()) {
        assert_eq!(found, expected, "{PAGE}: BLESS=1 writes it anew");
    }
    assert_eq!(written.lines().count(), text.lines().count(), "{PAGE}: BLESS=1 writes it anew");
}
