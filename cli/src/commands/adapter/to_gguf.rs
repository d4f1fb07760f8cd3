//! `ballast adapter to-gguf`

use super::model_files::{template_of_run, with_licences};
use super::read;
use crate::args::{LogFormat, ToGgufArgs};
use crate::failure::coded;
use crate::screen::{self, Screen, bars};
use ballast_adapter::Delta;
use ballast_adapter::OutDirectory;
use ballast_basemodel::{AdaptedLayer, BaseModel, GgufModel, GgufType, write_adapter};
use ballast_common::{ErrorCode, Failure};
use ballast_launch::{Target, open_model};
use serde_json::json;

const ADAPTER: &str = "adapter.gguf";
const MODEL: &str = "model.gguf";

pub(super) fn run(args: &ToGgufArgs, screen: &Screen) -> anyhow::Result<()> {
    let directory = OutDirectory::create(&args.to.out)?;
    let (saved, source) = read(&args.adapter, screen)?;
    let target = Target::of_adapter(&source, args.model.as_deref())?;
    let model = open_model(&target.model, target.revision.as_deref(), screen)?;
    let delta = saved.delta.on(&model)?;
    match args.merged {
        Some(kind) => merged(&model, &delta, kind, &target, directory, screen),
        None => adapter(&model, &delta, directory, screen),
    }
}

fn merged(
    model: &BaseModel,
    delta: &Delta,
    kind: GgufType,
    target: &Target,
    directory: OutDirectory,
    screen: &Screen,
) -> anyhow::Result<()> {
    let gguf = GgufModel::new(model, kind, template_of_run(&target.data, model)?.as_deref()).map_err(coded)?;
    if let Some(window) = model.architecture().attentions().find_map(|attention| attention.window) {
        screen.note(&format!("warning: llama.cpp ignores the sliding window: answers differ after {window} tokens"));
    }
    let add_adapter = |name: &str, row, values: &mut [f32]| {
        if let Some(product) = name.strip_suffix(".weight").and_then(|layer| delta.layers.get(layer)) {
            product.add_row(row, &mut vec![0.0; values.len()], values);
        }
    };
    let tensors = gguf.tensors(&add_adapter);
    let bar = bars::bar(screen, "tensors", tensors.len() as u64);
    let mut parts = std::iter::once(Ok(gguf.beginning())).chain(tensors.inspect(|_| bar.inc(1)));
    let bytes = parts.try_fold(0, |bytes, part| {
        let part = part.map_err(coded)?;
        directory.append(MODEL, &part)?;
        anyhow::Ok(bytes + part.len())
    });
    bar.finish_and_clear();
    let bytes = bytes?;
    for (name, licence) in with_licences(model, &[])? {
        directory.put(&name, &licence)?;
    }
    let path = directory.finish(MODEL)?.join(MODEL);
    match screen.format() {
        LogFormat::Json => screen.json(&json!({"event": "model_written", "model": path, "bytes": bytes})),
        LogFormat::Text => {
            let (path, megabytes) = (path.display(), bytes as f64 / 1e6);
            screen::print(&format!(
                "model       {path}\nweights     {megabytes:.1} MB, {kind:?}\nnext        llama-cli -m {path}\n"
            ))?;
        }
    }
    Ok(())
}

fn adapter(model: &BaseModel, delta: &Delta, directory: OutDirectory, screen: &Screen) -> anyhow::Result<()> {
    // llama.cpp scales by alpha / rank, and has no other scaling.
    let delta = Delta::sum(&delta.name, &[(1.0, delta)])?;
    let layers = delta.layers.iter().map(|(layer, product)| AdaptedLayer {
        module: layer,
        rank: product.rank(),
        a: product.a(),
        b: product.b(),
    });
    let layers: Vec<AdaptedLayer<'_>> = layers.collect();
    let file = write_adapter(model.architecture(), delta.rank() as f32, &layers).map_err(|layer| {
        let message =
            format!("{}: llama.cpp has no adapters for {layer}: write the whole model with --merged f16", delta.name);
        Failure::new(ErrorCode::AdapterUnusable, message)
    })?;
    directory.put(ADAPTER, &file)?;
    let path = directory.finish(ADAPTER)?.join(ADAPTER);
    match screen.format() {
        LogFormat::Json => screen.json(&json!({"event": "adapter_written", "adapter": path, "rank": delta.rank()})),
        LogFormat::Text => {
            screen::print(&format!(
                "adapter     {0}\nnext        llama-cli -m MODEL.gguf --lora {0}\n",
                path.display()
            ))?;
        }
    }
    Ok(())
}
