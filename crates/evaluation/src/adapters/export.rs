//! Writes a tuned model for other programs.

use ballast_adapter::{
    Delta, Dtype, Merged, OutDirectory, Progress, write_gguf_adapter, write_gguf_model, write_model,
};
use ballast_basemodel::{BaseModel, GgufModel, GgufType};
use ballast_common::Failure;
use ballast_data::{ModelText, choose_template};
use ballast_launch::{Reporter, Target, open_model};
use ballast_runfile::Data;
use std::path::{Path, PathBuf};

/// An adapter on its base model, and the directory that it is written to.
pub struct Export {
    model: BaseModel,
    delta: Delta,
    data: Data,
    directory: OutDirectory,
}

impl Export {
    /// Takes `out`, and opens the adapter of a run, a checkpoint or a directory. `model` replaces the base model that it names.
    pub fn open(adapter: &Path, model: Option<&str>, out: &Path, reporter: &dyn Reporter) -> Result<Self, Failure> {
        let directory = OutDirectory::create(out)?;
        let (saved, source) = super::read(adapter, reporter)?;
        let target = Target::of_adapter(&source, model)?;
        let model = open_model(&target.model, target.revision.as_deref(), reporter)?;
        Ok(Self { delta: saved.delta.on(&model)?, model, data: target.data, directory })
    }

    /// Writes the whole model for transformers, with weights of this type or else of the base model's.
    pub fn model(self, dtype: Option<Dtype>, progress: Progress<'_>) -> Result<Merged, Failure> {
        let template = template_of_run(&self.data, &self.model)?;
        write_model(&self.model, &self.delta, dtype, template, self.directory, progress)
    }

    /// Writes the whole model for llama.cpp. Returns the file and its size.
    pub fn gguf_model(
        self,
        kind: GgufType,
        reporter: &dyn Reporter,
        progress: Progress<'_>,
    ) -> Result<(PathBuf, usize), Failure> {
        let Self { model, delta, data, directory } = self;
        let gguf = GgufModel::new(&model, kind, template_of_run(&data, &model)?.as_deref())?;
        if let Some(window) = model.architecture().attentions().find_map(|attention| attention.window) {
            reporter
                .note(&format!("warning: llama.cpp ignores the sliding window: answers differ after {window} tokens"));
        }
        write_gguf_model(&model, &gguf, &delta, directory, progress)
    }

    /// Writes the adapter alone for llama.cpp. Returns the file and the adapter's rank.
    pub fn gguf_adapter(self) -> Result<(PathBuf, usize), Failure> {
        Ok((write_gguf_adapter(&self.model, &self.delta, self.directory)?, self.delta.rank()))
    }
}

/// The chat template that a run file selected, unless it is the model's own.
fn template_of_run(data: &Data, model: &BaseModel) -> Result<Option<String>, Failure> {
    if data.template == Data::default().template {
        return Ok(None);
    }
    let text = ModelText::of(model)?;
    let template = choose_template(data, &text)?;
    let ids = |special| text.tokenizer.encode("a", special).map(|encoding| encoding.get_ids().first().copied()).ok();
    // Other tools expect a template to write the beginning-of-sequence token itself.
    let lacks_begin = template.tokenizer_adds_bos && !template.source.contains("bos_token") && ids(true) != ids(false);
    let begin = if lacks_begin { "{{- bos_token -}}\n" } else { "" };
    Ok(Some(format!("{begin}{}", template.source)))
}
