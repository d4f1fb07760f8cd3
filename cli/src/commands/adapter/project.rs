//! `ballast adapter project`

use super::{peft_directory, read};
use crate::args::{LogFormat, ProjectArgs};
use crate::failure::coded;
use crate::screen::{self, Screen, bars};
use ballast_adapter::OutDirectory;
use ballast_adapter::{Delta, Judged, LowRank, Replace, Saved, project};
use ballast_basemodel::{BaseModel, Tensor};
use ballast_common::{ErrorCode, Failure, counted};
use ballast_launch::open_model;
use ballast_launch::run_directory::TrainedWith;
use serde_json::json;
use std::collections::BTreeMap;

pub(super) fn run(args: &ProjectArgs, screen: &Screen) -> anyhow::Result<()> {
    let directory = OutDirectory::create(&args.to.out)?;
    let (Saved { delta, base_model, revision }, source) = read(&args.adapter, screen)?;
    let aligned = open_model(&args.aligned, None, screen)?;
    let unaligned = open_model(&args.unaligned, None, screen)?;
    let mut delta = delta.on(&aligned)?;
    delta.check(&unaligned)?;
    let bar = bars::bar(screen, "layers", delta.layers.len() as u64);
    let judged = delta.layers.iter().map(|(layer, product)| {
        let judged = judge(layer, product, [&aligned, &unaligned]);
        bar.inc(1);
        Ok(judged?.map(|judged| (layer.clone(), judged)))
    });
    let judged = judged.filter_map(Result::transpose).collect::<anyhow::Result<BTreeMap<String, Judged>>>();
    bar.finish_and_clear();
    let judged = judged?;
    if judged.is_empty() {
        let message = format!(
            "{} and {} have the same weights where the adapter changes them: name the model before its alignment with --unaligned",
            args.aligned, args.unaligned
        );
        return Err(Failure::new(ErrorCode::AdapterUnusable, message).into());
    }
    let replace = args.threshold.map_or(Replace::Number(args.layers as usize), Replace::UpTo);
    let cosines: Vec<f64> = judged.values().map(|judged| judged.cosine).collect();
    let threshold = replace.threshold(&cosines);
    let (all, unjudged) = (delta.layers.len(), delta.layers.len() - judged.len());
    let mut replaced = Vec::new();
    for (layer, judged) in judged.into_iter().filter(|(_, judged)| judged.cosine <= threshold) {
        replaced.push((layer.clone(), judged.cosine));
        delta.layers.insert(layer, judged.projected);
    }
    let delta = Delta::sum(&args.to.out.display().to_string(), &[(1.0, &delta)])?;
    peft_directory::write(
        &Saved { delta, base_model, revision },
        TrainedWith::find(&source)?.as_ref(),
        directory,
        screen,
    )?;
    tell(&replaced, all, unjudged, screen)
}

/// Projects a layer onto the difference of the two models.
fn judge(layer: &str, product: &LowRank, models: [&BaseModel; 2]) -> anyhow::Result<Option<Judged>> {
    let name = format!("{layer}.weight");
    let weight = |model: &BaseModel| -> anyhow::Result<Tensor> { model.tensor(&name, &product.shape()).map_err(coded) };
    let (aligned, unaligned) = (weight(models[0])?, weight(models[1])?);
    Ok(project(product, |row, from, out| {
        let mut other = vec![0.0; out.len()];
        aligned.decode(row, from, out);
        unaligned.decode(row, from, &mut other);
        out.iter_mut().zip(other).for_each(|(aligned, unaligned)| *aligned -= unaligned);
    }))
}

fn tell(replaced: &[(String, f64)], all: usize, unjudged: usize, screen: &Screen) -> anyhow::Result<()> {
    if screen.format() == LogFormat::Json {
        let layers: BTreeMap<&str, f64> = replaced.iter().map(|(layer, cosine)| (layer.as_str(), *cosine)).collect();
        screen.json(&json!({"event": "projected", "cosines": layers, "layers": all, "without_direction": unjudged}));
        return Ok(());
    }
    if unjudged > 0 {
        let layers = counted(unjudged as u64, "layer");
        screen.note(&format!("warning: {layers} stayed as before: the adapter or the alignment changes nothing there"));
    }
    let lines = replaced.iter().map(|(layer, cosine)| format!("  {cosine:>8.5}  {layer}\n"));
    screen::print(&format!(
        "projected   {} of {}\n{}",
        replaced.len(),
        counted(all as u64, "layer"),
        lines.collect::<String>()
    ))
}
