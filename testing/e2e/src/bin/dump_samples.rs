//! Prints the samples of a run file as token ids, so that another implementation can train the same.
//!
//!     dump_samples RUN.toml
//!
//! One JSON object per line, in the order of the rows: `{"ids": [...], "loss": [[start, end], ...]}`.

use anyhow::{Context, Result};
use ballast_basemodel::ModelSource;
use ballast_runfile as runfile;

use serde_json::json;
use std::io::{BufWriter, Write, stdout};
use std::path::PathBuf;

fn main() -> Result<()> {
    let path = std::env::args_os().nth(1).map(PathBuf::from).context("usage: dump_samples RUN.toml")?;
    let run = runfile::load(&path, &[], &runfile::environment())?.run;
    let model = ModelSource::parse(&run.model.source, run.model.revision.as_deref())?.fetch()?;
    let prepared = ballast_data::prepare(&run, &model, &|_| ())?;
    let mut out = BufWriter::new(stdout().lock());
    for sample in &prepared.samples {
        let loss: Vec<[u32; 2]> = sample.loss.iter().map(|range| [range.start, range.end]).collect();
        writeln!(out, "{}", json!({ "ids": sample.ids, "loss": loss }))?;
    }
    Ok(out.flush()?)
}
