//! Writes what ballast's decoder computes, with an adapter or without, for `testing/scripts/check_adapter_in_peft.py` and
//! `testing/scripts/check_model_in_transformers.py` to compare with theirs.
//!
//!     dump_logits --model SOURCE [--adapter DIR] --prompts ROWS.jsonl --field question --limit 16 [--answer-tokens 48] --out FILE.safetensors
//!
//! For each prompt the file holds `ids_<i>` (i64, `[tokens]`), `logits_<i>` (f32, `[last positions, vocabulary]`), and with
//! `--answer-tokens` the greedy answer, `answer_<i>` (i64, `[tokens]`).

use anyhow::{Context, Result};
use ballast_basemodel::{BaseModel, ModelSource};
use ballast_engine::generate::{Settings, generate_each};
use ballast_engine::lora::Adapter;
use ballast_engine::model::{Batch, Decoder, Pass, Rows};
use ballast_engine::peft;
use ballast_engine::progress::Progress;
use ballast_kernels::cpu::{CpuBackend, Isa};
use ballast_kernels::{Backend, Buffers, PackedLayout, Storage};
use clap::Parser;
use safetensors::tensor::{Dtype, TensorView, serialize_to_file};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Positions at the end of each prompt whose logits are written.
const POSITIONS: usize = 8;

#[derive(Parser)]
struct Arguments {
    /// Base model: a directory, a GGUF file, or hf:org/name.
    #[arg(long)]
    model: String,
    /// Directory with adapter_config.json and adapter_model.safetensors.
    #[arg(long)]
    adapter: Option<PathBuf>,
    /// JSONL file of prompts.
    #[arg(long)]
    prompts: PathBuf,
    /// Field of a row that holds the prompt.
    #[arg(long)]
    field: String,
    /// Use only the first rows.
    #[arg(long)]
    limit: usize,
    /// Also answer each prompt with so many tokens at most.
    #[arg(long, default_value_t = 0)]
    answer_tokens: usize,
    /// Compute in bf16 instead of f32.
    #[arg(long)]
    bf16: bool,
    /// File to write.
    #[arg(long)]
    out: PathBuf,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let model = ModelSource::parse(&arguments.model, None)?.fetch()?;
    let storage = if arguments.bf16 { Storage::Bf16 } else { Storage::F32 };
    let backend = Arc::new(CpuBackend::with(0, storage, Isa::best(storage))?.with_packed_weights());
    let decoder = Decoder::load(&backend, &model)?;
    let adapter =
        arguments.adapter.as_deref().map(|directory| peft::read(directory, model.architecture())).transpose()?;
    let adapter = match &adapter {
        Some((layout, parameters)) => Some((layout, backend.upload_reals(parameters)?)),
        None => None,
    };
    let adapter = adapter.as_ref().map(|(layout, parameters)| Adapter { layout, parameters, dropout: None });

    let of_ids = |name: String, ids: &[u32]| {
        let bytes = ids.iter().flat_map(|&id| i64::from(id).to_le_bytes()).collect();
        (name, Dtype::I64, vec![ids.len()], bytes)
    };
    let stop_ids = model.stop_ids();
    let settings = Settings { max_new_tokens: arguments.answer_tokens, stop_ids: &stop_ids, sampling: None };
    let prompts = prompts(&arguments, &model)?;
    let texts: Vec<&[u32]> = prompts.iter().map(Vec::as_slice).collect();
    let answers = generate_each(&decoder, adapter.as_ref(), &texts, settings, &Progress::new())?;
    let mut tensors = Vec::new();
    for (number, (ids, answer)) in prompts.iter().zip(&answers).enumerate() {
        let logits = last_logits(&decoder, adapter.as_ref(), ids)?;
        let rows = logits.len() / decoder.architecture().vocab_size;
        let logits_shape = vec![rows, decoder.architecture().vocab_size];
        let logits = logits.iter().flat_map(|value| value.to_le_bytes()).collect();
        tensors.push(of_ids(format!("ids_{number}"), ids));
        tensors.push((format!("logits_{number}"), Dtype::F32, logits_shape, logits));
        if arguments.answer_tokens > 0 {
            tensors.push(of_ids(format!("answer_{number}"), answer));
        }
    }
    write(&arguments.out, &tensors)
}

/// Token ids of every prompt.
fn prompts(arguments: &Arguments, model: &BaseModel) -> Result<Vec<Vec<u32>>> {
    let tokenizer = model.tokenizer()?;
    let text = fs::read_to_string(&arguments.prompts).with_context(|| arguments.prompts.display().to_string())?;
    let encode = |line: &str| {
        let row: serde_json::Value = serde_json::from_str(line)?;
        let prompt = row[&arguments.field].as_str().with_context(|| format!("no field {}", arguments.field))?;
        let encoding = tokenizer.encode(prompt, false).map_err(|error| anyhow::anyhow!(error))?;
        Ok(encoding.get_ids().to_vec())
    };
    text.lines().take(arguments.limit).map(encode).collect()
}

/// Logits of the last positions, `[positions, vocabulary]`.
fn last_logits<B: Backend>(decoder: &Decoder<B>, adapter: Option<&Adapter<'_, B>>, ids: &[u32]) -> Result<Vec<f32>> {
    let backend = &**decoder.backend();
    let length = ids.len() as u32;
    let layout = PackedLayout::new(&[length], &[0]);
    let batch = Batch::new(backend, ids, &layout)?;
    let last: Vec<u32> = (length.saturating_sub(POSITIONS as u32)..length).collect();
    let rows = Rows::new(backend, &last, &layout)?;
    let progress = Progress::new();
    let hidden = decoder.hidden(&Pass { batch: &batch, adapter, progress: &progress }, &rows)?;
    let mut logits = backend.reals(last.len() * decoder.architecture().vocab_size)?;
    backend.logits(&hidden, decoder.head(), &mut logits)?;
    Ok(backend.read_reals(&logits)?)
}

/// Name, type, shape and bytes of a tensor.
type Tensor = (String, Dtype, Vec<usize>, Vec<u8>);

fn write(path: &Path, tensors: &[Tensor]) -> Result<()> {
    let views = tensors
        .iter()
        .map(|(name, dtype, shape, bytes)| Ok((name.as_str(), TensorView::new(*dtype, shape.clone(), bytes)?)))
        .collect::<Result<Vec<_>>>()?;
    serialize_to_file(views, None, path).with_context(|| path.display().to_string())
}
