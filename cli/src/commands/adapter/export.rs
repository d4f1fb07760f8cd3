//! `ballast adapter into-base` and `to-gguf`

use super::tell;
use crate::args::{IntoBaseArgs, ToGgufArgs, WeightType};
use crate::screen::{Screen, bars};
use ballast_adapter::{Dtype, Merged, type_name};
use ballast_common::counted;
use ballast_evaluation::adapters::Export;
use serde_json::json;

pub(super) fn into_base(args: &IntoBaseArgs, screen: &Screen) -> anyhow::Result<()> {
    let out = &args.to.out;
    let export = Export::open(&args.adapter, args.model.as_deref(), out, screen)?;
    let dtype = args.dtype.map(|dtype| match dtype {
        WeightType::F32 => Dtype::F32,
        WeightType::Bf16 => Dtype::BF16,
    });
    let Merged { files, bytes, dtype } = bars::during(screen, "tensors", |progress| export.model(dtype, progress))?;
    let (files, megabytes) = (counted(files, "file"), bytes as f64 / 1e6);
    let text =
        format!("model       {}\nweights     {megabytes:.1} MB in {files}, {}\n", out.display(), type_name(dtype));
    tell(&json!({"event": "model_written", "model": out.to_string_lossy(), "bytes": bytes}), &text, screen)
}

pub(super) fn to_gguf(args: &ToGgufArgs, screen: &Screen) -> anyhow::Result<()> {
    let export = Export::open(&args.adapter, args.model.as_deref(), &args.to.out, screen)?;
    let Some(kind) = args.merged else {
        let (path, rank) = export.gguf_adapter()?;
        let path = path.to_string_lossy();
        let text = format!("adapter     {path}\nnext        llama-cli -m MODEL.gguf --lora {path}\n");
        return tell(&json!({"event": "adapter_written", "adapter": path, "rank": rank}), &text, screen);
    };
    let (path, bytes) = bars::during(screen, "tensors", |progress| export.gguf_model(kind, screen, progress))?;
    let (path, megabytes) = (path.to_string_lossy(), bytes as f64 / 1e6);
    let text =
        format!("model       {path}\nweights     {megabytes:.1} MB, {kind:?}\nnext        llama-cli -m {path}\n");
    tell(&json!({"event": "model_written", "model": path, "bytes": bytes}), &text, screen)
}
