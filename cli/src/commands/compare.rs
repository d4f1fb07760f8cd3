//! `ballast compare`

use crate::args::CompareArgs;
use crate::screen::{self, Screen, comparison};
use ballast_common::exit;
use ballast_evaluation::compare::Comparison;

pub(super) fn run(args: &CompareArgs, screen: &Screen) -> anyhow::Result<u8> {
    let compared = Comparison::read(&args.runs)?;
    if let Some(file) = &args.out {
        compared.write_page(file)?;
    }
    screen::print(&if args.json { format!("{:#}\n", compared.to_json()) } else { tables(&compared) })?;
    if let Some(file) = &args.out {
        screen.note(&format!("the page is in {}", file.display()));
    }
    Ok(exit::DONE)
}

/// A table of the runs, and others if there are evaluations.
fn tables(Comparison { runs, candidates, side_by_side, .. }: &Comparison) -> String {
    let of_runs = (!runs.is_empty()).then(|| comparison::table(runs));
    let of_all = (runs.len() < candidates.len()).then(|| comparison::evaluations(candidates, side_by_side));
    of_runs.into_iter().chain(of_all).collect::<Vec<_>>().join("\n")
}
