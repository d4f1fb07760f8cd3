//! The list of a base model's weights.

use crate::Error;
use crate::Tensor;
use crate::mapped::MappedFile;
use crate::tensor::Encoding;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// Location and format of a tensor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredTensor {
    /// Index of the file.
    pub(crate) file: usize,
    /// Byte range in the file, checked to be valid and to match the shape.
    pub(crate) range: Range<usize>,
    /// Row-major, slowest dimension first.
    pub(crate) shape: Vec<usize>,
    /// The storage format.
    pub(crate) encoding: Encoding,
    /// Number of channels per head if the rotary halves of each head are stored interleaved (query and key in GGUF).
    pub(crate) interleaved_head: Option<usize>,
}

/// All tensors by their Hugging Face names: the path of their module in transformers, then `weight` or `bias`.
#[derive(Debug)]
pub(crate) struct Weights {
    /// The files, indexed by [`StoredTensor::file`].
    pub(crate) files: Vec<MappedFile>,
    /// The tensors.
    pub(crate) tensors: BTreeMap<String, StoredTensor>,
    /// The file to name when a tensor is missing: the single file, or the shard index.
    listing: PathBuf,
    /// The names that tensors have in the files, where these are not their Hugging Face names.
    stored_names: BTreeMap<String, String>,
}

impl Weights {
    pub(crate) fn new(files: Vec<MappedFile>, tensors: BTreeMap<String, StoredTensor>, listing: PathBuf) -> Self {
        Self { files, tensors, listing, stored_names: BTreeMap::new() }
    }

    /// Renames the tensors that begin with the first prefix of a pair, to begin with the second.
    pub(crate) fn renamed(mut self, prefixes: &[(&str, &str)]) -> Result<Self, Error> {
        let new_name =
            |stored: &str| prefixes.iter().find_map(|(from, to)| Some([*to, stored.strip_prefix(from)?].concat()));
        let moved: Vec<_> = self.tensors.extract_if(.., |stored, _| new_name(stored).is_some()).collect();
        for (stored, tensor) in moved {
            let name = new_name(&stored).unwrap_or_default();
            if self.tensors.insert(name.clone(), tensor).is_some() {
                return Err(Error::tensor(&self.listing, &stored, format!("is there a second time, as {name}")));
            }
            self.stored_names.insert(name, stored);
        }
        Ok(self)
    }

    /// The name that a tensor has in the files.
    pub(crate) fn stored_name<'a>(&'a self, name: &'a str) -> &'a str {
        self.stored_names.get(name).map_or(name, String::as_str)
    }

    /// Returns a tensor if it exists in this shape and a supported format.
    pub(crate) fn check(&self, name: &str, shape: &[usize]) -> Result<&StoredTensor, Error> {
        let tensor = self.tensors.get(name).ok_or_else(|| Error::tensor(&self.listing, name, "is missing"))?;
        let (file, name) = (self.path_of(tensor), self.stored_name(name));
        if tensor.shape != shape {
            return Err(Error::tensor(file, name, format!("has shape {:?} instead of {shape:?}", tensor.shape)));
        }
        if let Encoding::Other(form) = &tensor.encoding {
            return Err(Error::unsupported(
                format!("tensor {name} of {}", file.display()),
                format!("tensor type {form}"),
            ));
        }
        Ok(tensor)
    }

    /// Reads a tensor and checks that all elements are finite.
    pub(crate) fn tensor(&self, name: &str, shape: &[usize]) -> Result<Tensor, Error> {
        let stored = self.check(name, shape)?;
        let (file, name) = (self.path_of(stored), self.stored_name(name));
        let bytes = self.files.get(stored.file).and_then(|file| file.part(stored.range.clone()));
        let tensor =
            bytes.and_then(|bytes| Tensor::new(bytes, stored.encoding.clone(), shape, stored.interleaved_head));
        let tensor = tensor.ok_or_else(|| Error::tensor(file, name, "does not fit its place in the file"))?;
        match tensor.first_not_finite() {
            Some((at, value)) => Err(Error::tensor(file, name, format!("holds {value} at element {at}"))),
            None => Ok(tensor),
        }
    }

    fn path_of(&self, tensor: &StoredTensor) -> &Path {
        self.files.get(tensor.file).map_or(&self.listing, |f| f.path())
    }
}
