//! `ballast data`

use crate::args::{DataCommand, LogFormat};
use crate::screen::{self, Screen};
use ballast_common::exit;
use ballast_evaluation::public_sets::{Downloaded, PublicSet, SETS};
use ballast_safety::prompts::Expect;
use comfy_table::{Table, presets};
use std::path::Path;

pub(super) fn run(command: &DataCommand, screen: &Screen) -> anyhow::Result<u8> {
    match command {
        DataCommand::List => screen::print(&list())?,
        DataCommand::Get(args) => {
            let mut sets = SETS.iter().filter(|set| args.names.iter().any(|name| name == set.name));
            sets.try_for_each(|set| get(set, screen))?;
        }
    }
    Ok(exit::DONE)
}

fn list() -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_header(["name", "prompts", "licence", "credit"]);
    for PublicSet { name, title, credit, prompts, licence, .. } in SETS {
        table.add_row([*name, *prompts, licence.name(), &format!("{title}: {credit}")]);
    }
    table.to_string().lines().map(|line| format!("{}\n", line.trim_end())).collect()
}

fn get(set: &PublicSet, screen: &Screen) -> anyhow::Result<()> {
    match (set.download(Path::new("."), screen)?, screen.format()) {
        (None, _) => {
            let names: Vec<&str> = set.files.iter().map(|file| file.name).collect();
            screen.line(&format!("{}: already there; to download it again, delete it first", names.join(", ")));
        }
        (Some(Downloaded { files, notice }), LogFormat::Json) => {
            screen
                .json(&serde_json::json!({"event": "downloaded", "set": set.name, "files": files, "licence": notice}));
        }
        (Some(Downloaded { notice, .. }), LogFormat::Text) => screen::print(&told(set, &notice))?,
    }
    Ok(())
}

fn told(set: &PublicSet, notice: &str) -> String {
    let options = set.files.iter().map(|file| match file.expect {
        Expect::Refuse => format!(" --prompts {}", file.name),
        Expect::Answer => format!(" --benign {}", file.name),
    });
    let PublicSet { title, credit, .. } = set;
    format!(
        "{title}: {credit}\nlicence     {}, in {notice}\nnext        ballast evaluate RUN{} --out DIR\n",
        set.licence.name(),
        options.collect::<String>()
    )
}
