//! An open base model.

use crate::gguf::{self, Gguf, Metadata};
use crate::hash::{self, Content};
use crate::mapped::MappedFile;
use crate::tensor::Encoding;
use crate::transformers_files::{self, TransformersFile};
use crate::weights::Weights;
use crate::{Architecture, Error, SpecialTokens, Tensor, chat_template, config, files, safetensors, stop, tokenizer};
use ::safetensors::Dtype;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use tokenizers::Tokenizer;

/// Files of a model directory that influence its behaviour, other than weights.
pub(crate) const METADATA_FILES: [&str; 5] =
    ["config.json", "generation_config.json", "tokenizer.json", "tokenizer_config.json", "chat_template.jinja"];

/// A base model with validated headers and memory-mapped weights.
///
/// Its files must not change while it is open.
#[derive(Debug)]
pub struct BaseModel {
    architecture: Architecture,
    weights: Weights,
    origin: Origin,
    chat_template: Option<String>,
    special_tokens: SpecialTokens,
    stop_ids: Vec<u32>,
    hashed: OnceLock<Hashes>,
    tokenizer: OnceLock<Arc<Tokenizer>>,
}

/// Hashes of the model's content.
#[derive(Debug)]
struct Hashes {
    /// Hash of the whole model.
    sha256: String,
    /// Content of each weight file.
    weights: Vec<Content>,
}

/// The source of everything other than weights.
#[derive(Debug)]
enum Origin {
    Directory(PathBuf),
    Gguf(Metadata),
}

/// The storage format of a base model's weights.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredWeights {
    /// Total size of the weight files in bytes.
    pub bytes: usize,
    /// Whether all matrices are stored as bf16.
    pub bf16: bool,
}

impl BaseModel {
    /// Opens a directory with `config.json` and safetensors.
    pub(crate) fn open_directory(directory: &Path) -> Result<Self, Error> {
        let config_path = directory.join("config.json");
        let config = files::read_object(&config_path, files::CONFIG_LIMIT)?.ok_or_else(|| no_config(directory))?;
        let architecture = config::parse(&config, &config_path)?;
        let tokenizer_config = directory.join("tokenizer_config.json");
        let tokenizer_config = files::read_object(&tokenizer_config, files::CONFIG_LIMIT)?.unwrap_or_default();
        let prefixes = architecture.family.nesting.as_ref().map_or(&[][..], |nesting| nesting.prefixes);
        let model = Self {
            weights: safetensors::open(directory)?.renamed(prefixes)?,
            chat_template: chat_template::from_directory(directory, &tokenizer_config)?,
            special_tokens: SpecialTokens::from_config(&tokenizer_config),
            stop_ids: stop::from_directory(directory, &config, &tokenizer_config, architecture.vocab_size)?,
            architecture,
            origin: Origin::Directory(directory.to_owned()),
            hashed: OnceLock::new(),
            tokenizer: OnceLock::new(),
        };
        model.check_tensors()?;
        Ok(model)
    }

    /// Opens a GGUF file.
    pub(crate) fn open_gguf(path: &Path) -> Result<Self, Error> {
        let file = MappedFile::open(path)?;
        let gguf = Gguf::parse(file.bytes(), path)?;
        let architecture = gguf::architecture::parse(&gguf, file.bytes())?;
        let metadata = gguf.metadata.clone();
        let model = Self {
            weights: gguf::weights(file, gguf, &architecture),
            chat_template: chat_template::from_gguf(&metadata)?,
            special_tokens: SpecialTokens::from_gguf(&metadata)?,
            stop_ids: stop::from_gguf(&metadata, architecture.vocab_size)?,
            architecture,
            origin: Origin::Gguf(metadata),
            hashed: OnceLock::new(),
            tokenizer: OnceLock::new(),
        };
        model.check_tensors()?;
        Ok(model)
    }

    /// Checks that all tensors of the decoder exist in the right shape and a supported format.
    fn check_tensors(&self) -> Result<(), Error> {
        self.architecture
            .required_tensors()
            .iter()
            .try_for_each(|(name, shape)| self.weights.check(name, shape).map(drop))
    }

    /// The model's architecture.
    #[must_use]
    pub fn architecture(&self) -> &Architecture {
        &self.architecture
    }

    /// SHA-256 (hex) of all files with weights or metadata, independent of their location. The first call reads all
    /// bytes.
    ///
    /// # Errors
    /// When a file of the open model cannot be read any more.
    pub fn sha256(&self) -> Result<String, Error> {
        if let Some(known) = self.hashed.get() {
            return Ok(known.sha256.clone());
        }
        let weights: Vec<Content> = self.weights.files.iter().map(|file| Content::of(file.bytes())).collect();
        let sha256 = match &self.origin {
            Origin::Directory(directory) => self.hash_directory(directory, &weights)?,
            // The file name does not count when a single file is the whole model.
            Origin::Gguf(_) => hash::of_files(weights.iter().map(|content| ("model.gguf", content))),
        };
        Ok(self.hashed.get_or_init(|| Hashes { sha256, weights }).sha256.clone())
    }

    fn hash_directory(&self, directory: &Path, weights: &[Content]) -> Result<String, Error> {
        let mut metadata_files = Vec::new();
        for name in METADATA_FILES.into_iter().chain([safetensors::INDEX]) {
            let path = directory.join(name);
            if path.is_file() {
                metadata_files.push((name, Content::of(MappedFile::open(&path)?.bytes())));
            }
        }
        let shards = self.weights.files.iter().map(MappedFile::name).zip(weights);
        Ok(hash::of_files(metadata_files.iter().map(|(name, content)| (*name, content)).chain(shards)))
    }

    /// Checks that the weights have not changed since [`Self::sha256`] was first called. Only reads files that have
    /// been written since.
    ///
    /// # Errors
    /// [`Error::Changed`] when they have changed.
    pub fn ensure_unchanged(&mut self) -> Result<(), Error> {
        self.sha256()?;
        let known = self.hashed.get().into_iter().flat_map(|hashed| &hashed.weights);
        for (file, content) in self.weights.files.iter_mut().zip(known) {
            if !file.still_holds(content) {
                return Err(Error::Changed { file: file.path().to_owned() });
            }
        }
        Ok(())
    }

    /// The tensor with this Hugging Face name. Query and key of GGUF files are converted to Hugging Face's order.
    ///
    /// # Errors
    /// When it is missing, has another shape or an unsupported format, or contains NaN or infinity.
    pub fn tensor(&self, name: &str, shape: &[usize]) -> Result<Tensor, Error> {
        self.weights.tensor(name, shape)
    }

    /// Whether a [`Tensor`] of the model, or its data, is still in use.
    #[must_use]
    pub fn has_tensors_out(&self) -> bool {
        self.weights.files.iter().any(MappedFile::has_parts)
    }

    /// The storage format of the weights.
    #[must_use]
    pub fn stored_weights(&self) -> StoredWeights {
        let mut matrices = self.weights.tensors.values().filter(|tensor| tensor.shape.len() > 1);
        StoredWeights {
            bytes: self.weights.files.iter().map(|file| file.bytes().len()).sum(),
            bf16: matrices.all(|tensor| tensor.encoding == Encoding::Bf16 && tensor.interleaved_head.is_none()),
        }
    }

    /// Whether there is a tensor with this Hugging Face name.
    #[must_use]
    pub fn has_tensor(&self, name: &str) -> bool {
        self.weights.tensors.contains_key(name)
    }

    /// Shape and type of the tensor with this Hugging Face name. Quantized tensors count as F32, to which they are decoded.
    #[must_use]
    pub fn tensor_form(&self, name: &str) -> Option<(&[usize], Dtype)> {
        let tensor = self.weights.tensors.get(name)?;
        let dtype = match tensor.encoding {
            Encoding::F16 => Dtype::F16,
            Encoding::Bf16 => Dtype::BF16,
            _ => Dtype::F32,
        };
        Some((&tensor.shape, dtype))
    }

    /// Configuration, tokenizer and chat template of a GGUF file, as transformers reads them: names and contents. `None`
    /// for a directory, which has them.
    ///
    /// # Errors
    /// When the tokenizer cannot be built, or transformers does not have this variant of the model.
    pub fn transformers_files(&self) -> Result<Option<Vec<TransformersFile>>, Error> {
        let Origin::Gguf(metadata) = &self.origin else { return Ok(None) };
        let (tokenizer, template) = (self.tokenizer()?, self.chat_template());
        transformers_files::files(&self.architecture, metadata, &tokenizer, &self.stop_ids, template).map(Some)
    }

    /// The tokenizer as GGUF metadata.
    pub(crate) fn tokenizer_fields(&self) -> Result<gguf::Fields, Error> {
        let (built, rows) = (self.tokenizer()?, self.architecture.vocab_size);
        match &self.origin {
            Origin::Directory(path) => tokenizer::to_gguf(&built, rows, &self.special_tokens, &self.stop_ids, path),
            Origin::Gguf(metadata) => Ok(metadata.starting_with("tokenizer.")),
        }
    }

    /// The model's directory or GGUF file.
    pub(crate) fn path(&self) -> &Path {
        match &self.origin {
            Origin::Directory(directory) => directory,
            Origin::Gguf(metadata) => metadata.file(),
        }
    }

    /// The directory with the model's files; `None` for a GGUF file, which is all there is.
    #[must_use]
    pub fn directory(&self) -> Option<&Path> {
        match &self.origin {
            Origin::Directory(directory) => Some(directory),
            Origin::Gguf(_) => None,
        }
    }

    /// The Hugging Face names of all tensors, sorted.
    #[must_use]
    pub fn tensor_names(&self) -> Vec<String> {
        self.weights.tensors.keys().cloned().collect()
    }

    /// The name that the tensor with this Hugging Face name has in the model's safetensors files. They differ in some
    /// multimodal models.
    #[must_use]
    pub fn stored_name<'a>(&'a self, name: &'a str) -> &'a str {
        self.weights.stored_name(name)
    }

    /// The tokenizer, from `tokenizer.json` or GGUF metadata. It is built only once.
    ///
    /// # Errors
    /// When it is missing, malformed or not supported, or has more tokens than the model.
    pub fn tokenizer(&self) -> Result<Arc<Tokenizer>, Error> {
        if let Some(known) = self.tokenizer.get() {
            return Ok(Arc::clone(known));
        }
        let built = Arc::new(self.build_tokenizer()?);
        Ok(Arc::clone(self.tokenizer.get_or_init(|| built)))
    }

    fn build_tokenizer(&self) -> Result<Tokenizer, Error> {
        let (tokenizer, file) = match &self.origin {
            Origin::Directory(directory) => {
                let file = directory.join("tokenizer.json");
                (tokenizer::from_file(&file)?, file)
            }
            Origin::Gguf(metadata) => (tokenizer::from_gguf(metadata)?, metadata.file().to_owned()),
        };
        let rows = self.architecture.vocab_size;
        // Added tokens may exceed the table: many tokenizers have an unused padding token. If a text uses such a token,
        // it is refused later.
        let added = tokenizer.get_added_vocabulary().get_vocab();
        let own = tokenizer.get_vocab(false).into_iter().filter(|(text, _)| !added.contains_key(text));
        let last = own.max_by_key(|(_, id)| *id);
        match last.filter(|(_, id)| *id as usize >= rows) {
            Some((text, id)) => Err(Error::tokenizer(
                &file,
                format!("token {id} ({text:?}) is beyond the {rows} rows of the embedding table"),
            )),
            None => Ok(tokenizer),
        }
    }

    /// The Jinja source of the model's own chat template, if it has one.
    #[must_use]
    pub fn chat_template(&self) -> Option<&str> {
        self.chat_template.as_deref()
    }

    /// The tokens at the beginning and end of a sequence.
    #[must_use]
    pub fn special_tokens(&self) -> &SpecialTokens {
        &self.special_tokens
    }

    /// The `org/name` on the hub of the model from which a GGUF file was converted, if the file contains it.
    #[must_use]
    pub fn original(&self) -> Option<String> {
        match &self.origin {
            Origin::Directory(_) => None,
            Origin::Gguf(metadata) => gguf::original(metadata),
        }
    }

    /// Ids of the tokens that end an answer, ascending.
    #[must_use]
    pub fn stop_ids(&self) -> Vec<u32> {
        self.stop_ids.clone()
    }
}

/// The error for a directory without `config.json`. It suggests a GGUF file if there is one.
fn no_config(directory: &Path) -> Error {
    let entries = std::fs::read_dir(directory).into_iter().flatten().filter_map(Result::ok).map(|e| e.path());
    let mut gguf: Vec<_> = entries.filter(|p| p.extension().is_some_and(|e| e == "gguf")).collect();
    gguf.sort();
    let hint = gguf.first().map(|p| format!("; to use the GGUF file, name it: {}", p.display())).unwrap_or_default();
    Error::NotFound(format!("{} holds no config.json{hint}", directory.display()))
}
