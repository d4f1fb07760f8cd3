//! `ballast adapter`: tools for adapters after training.

mod export;
mod sweep;

use crate::args::{AdapterCommand, LogFormat, ProjectArgs};
use crate::screen::{self, Screen, bars};
use ballast_adapter::{Projection, Replace};
use ballast_common::{counted, exit};
use ballast_evaluation::adapters;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Values of vLLM's `--max-lora-rank`. The first is its default.
const SERVED_RANKS: [usize; 7] = [16, 32, 64, 128, 256, 320, 512];

pub(super) fn run(command: AdapterCommand, screen: &Screen) -> anyhow::Result<u8> {
    match command {
        AdapterCommand::Scale(args) => sum(&[(args.adapter, args.factor)], None, &args.to.out, screen)?,
        AdapterCommand::Merge(args) => sum(&args.adapters, args.same.model.as_deref(), &args.to.out, screen)?,
        AdapterCommand::Subtract(args) => {
            sum(&[(args.adapter, 1.0), (args.other, -1.0)], args.same.model.as_deref(), &args.to.out, screen)?;
        }
        AdapterCommand::Sweep(args) => sweep::run(&args, screen)?,
        AdapterCommand::IntoBase(args) => export::into_base(&args, screen)?,
        AdapterCommand::ToGguf(args) => export::to_gguf(&args, screen)?,
        AdapterCommand::Project(args) => project(&args, screen)?,
    }
    Ok(exit::DONE)
}

fn sum(parts: &[(PathBuf, f64)], model: Option<&str>, out: &Path, screen: &Screen) -> anyhow::Result<()> {
    tell_written(out, adapters::sum(parts, model, out, screen)?, screen)
}

fn project(args: &ProjectArgs, screen: &Screen) -> anyhow::Result<()> {
    let replace = args.threshold.map_or(Replace::Number(args.layers as usize), Replace::UpTo);
    let (models, out) = ([args.aligned.as_str(), args.unaligned.as_str()], &args.to.out);
    let (rank, Projection { replaced, layers, without_direction }) = bars::during(screen, "layers", |progress| {
        adapters::project(&args.adapter, models, replace, out, screen, progress)
    })?;
    tell_written(out, rank, screen)?;
    if screen.format() == LogFormat::Json {
        let cosines = BTreeMap::from_iter(replaced);
        screen.json(&json!({"event": "projected", "cosines": cosines, "layers": layers, "without_direction": without_direction}));
        return Ok(());
    }
    if without_direction > 0 {
        let layers = counted(without_direction, "layer");
        screen.note(&format!("warning: {layers} stayed as before: the adapter or the alignment changes nothing there"));
    }
    let lines: String = replaced.iter().map(|(layer, cosine)| format!("  {cosine:>8.5}  {layer}\n")).collect();
    screen::print(&format!("projected   {} of {}\n{lines}", replaced.len(), counted(layers, "layer")))
}

fn tell_written(out: &Path, rank: usize, screen: &Screen) -> anyhow::Result<()> {
    let out = out.to_string_lossy();
    let text = format!("adapter     {out}\nrank        {rank}{}\n", served(rank));
    tell(&json!({"event": "adapter_written", "adapter": out, "rank": rank}), &text, screen)
}

/// Prints a result in the format that the user has chosen.
fn tell(event: &Value, text: &str, screen: &Screen) -> anyhow::Result<()> {
    match screen.format() {
        LogFormat::Json => screen.json(event),
        LogFormat::Text => screen::print(text)?,
    }
    Ok(())
}

/// What vLLM needs for this rank.
fn served(rank: usize) -> String {
    match SERVED_RANKS.into_iter().find(|served| rank <= *served) {
        Some(16) => String::new(),
        Some(served) => format!(" (vLLM needs --max-lora-rank {served})"),
        None => " (too large for vLLM: merge it with `ballast adapter into-base`)".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::served;

    #[test]
    fn vllm_has_certain_ranks() {
        assert_eq!(served(16), "");
        assert_eq!(served(17), " (vLLM needs --max-lora-rank 32)");
        assert_eq!(served(257), " (vLLM needs --max-lora-rank 320)");
        assert!(served(513).contains("into-base"));
    }
}
