//! Writes whole models for llama.cpp, as its `convert_hf_to_gguf.py` does.

use super::writer::{self, Listed};
use super::{Value, hyperparameters, names};
use crate::tensor::{GgufType, Tensor};
use crate::{BaseModel, Error, Hyperparameters};
use rayon::prelude::*;

/// Changes a row of a matrix before it is rounded. It gets the Hugging Face name of the tensor and the number of the row there.
pub type ChangeRow<'a> = &'a (dyn Fn(&str, usize, &mut [f32]) + Sync);

/// A model as a GGUF file: [`Self::beginning`], followed by each of [`Self::tensors`].
#[derive(Debug)]
pub struct GgufModel<'a> {
    model: &'a BaseModel,
    hyperparameters: Hyperparameters,
    metadata: Vec<(String, Value)>,
    /// With their Hugging Face names.
    tensors: Vec<(String, Listed)>,
}

impl<'a> GgufModel<'a> {
    /// The model with matrices of this type, and with this chat template instead of its own.
    ///
    /// # Errors
    /// When llama.cpp does not have this variant of the model or of its tokenizer.
    pub fn new(model: &'a BaseModel, kind: GgufType, chat_template: Option<&str>) -> Result<Self, Error> {
        let architecture = model.architecture();
        let unsupported = |what: &str| {
            let what = format!("writing {} with {what} as GGUF", architecture.family.name);
            Error::unsupported(model.path().display().to_string(), what)
        };
        let (Some(lacks), Some(hyperparameters)) = (architecture.family.gguf.lacks, Hyperparameters::of(architecture))
        else {
            let what = format!(
                "writing a whole {} model as GGUF (llama.cpp converts the result of `ballast adapter into-base`)",
                architecture.family.name
            );
            return Err(Error::unsupported(model.path().display().to_string(), what));
        };
        if let Some(what) = lacks(&hyperparameters) {
            return Err(unsupported(what));
        }
        let mut metadata = hyperparameters::fields(&hyperparameters);
        metadata.extend(model.tokenizer_fields()?);
        if let Some(template) = chat_template.or(model.chat_template()) {
            metadata.insert("tokenizer.chat_template".into(), Value::String(template.into()));
        }
        let file_type = match kind {
            GgufType::F32 => 0,
            GgufType::F16 => 1,
            GgufType::Q8_0 => 7,
        };
        metadata.insert("general.type".into(), Value::String("model".into()));
        metadata.insert("general.file_type".into(), Value::Unsigned(file_type));
        metadata.insert("general.quantization_version".into(), Value::Unsigned(2));
        // llama.cpp refuses a file with a tensor that it does not need.
        let tensors = architecture.required_tensors().into_iter().map(|(source, shape)| {
            let name = names::llama_cpp_tensor(&source, architecture).ok_or_else(|| unsupported(&source))?;
            let kind = match shape[..] {
                [_, columns] if !kind.fits(columns) => GgufType::F16,
                [_, _] => kind,
                _ => GgufType::F32,
            };
            Ok((source, Listed { name, shape, kind }))
        });
        Ok(Self {
            model,
            hyperparameters,
            metadata: metadata.into_iter().collect(),
            tensors: tensors.collect::<Result<_, Error>>()?,
        })
    }

    /// The bytes before the first weight.
    #[must_use]
    pub fn beginning(&self) -> Vec<u8> {
        let divisors = hyperparameters::rotary_divisors(&self.hyperparameters);
        let rotary = divisors.iter().map(|divisors| Listed {
            name: "rope_freqs.weight".into(),
            shape: vec![divisors.len()],
            kind: GgufType::F32,
        });
        let listed: Vec<_> = rotary.chain(self.tensors.iter().map(|(_, listed)| listed.clone())).collect();
        [writer::header(&self.metadata, &listed), writer::floats(&divisors.unwrap_or_default())].concat()
    }

    /// The bytes of each weight, computed one at a time. An item fails if its weight cannot be read or is too large for its type.
    pub fn tensors(&self, change: ChangeRow<'_>) -> impl ExactSizeIterator<Item = Result<Vec<u8>, Error>> {
        self.tensors.iter().map(move |(name, Listed { shape, kind, .. })| {
            let tensor = self.model.tensor(name, shape)?;
            if shape.len() == 1 { Ok(self.vector(name, &tensor)) } else { self.matrix(name, &tensor, *kind, change) }
        })
    }

    fn vector(&self, name: &str, tensor: &Tensor) -> Vec<u8> {
        let [rows, columns] = tensor.shape();
        let mut values = vec![0.0; rows * columns];
        values.chunks_mut(columns).enumerate().for_each(|(row, out)| tensor.decode(row, 0, out));
        if self.hyperparameters.norm_unit_offset && name.ends_with("norm.weight") {
            values.iter_mut().for_each(|value| *value += 1.0);
        }
        let order = names::row_order(name, values.len(), self.model.architecture());
        writer::floats(&order.into_iter().map(|row| values[row]).collect::<Vec<_>>())
    }

    fn matrix(&self, name: &str, tensor: &Tensor, kind: GgufType, change: ChangeRow<'_>) -> Result<Vec<u8>, Error> {
        let [rows, columns] = tensor.shape();
        let mut bytes = vec![0; rows * kind.bytes(columns)];
        let order = names::row_order(name, rows, self.model.architecture());
        let finite = bytes.par_chunks_mut(kind.bytes(columns)).zip(order).all(|(out, row)| {
            let mut values = vec![0.0; columns];
            tensor.decode(row, 0, &mut values);
            change(name, row, &mut values);
            kind.encode(&values, out)
        });
        if !finite {
            let what =
                format!("is too large for {kind:?} with the adapter: scale the adapter down, or use --merged f32");
            return Err(Error::tensor(self.model.path(), name, what));
        }
        Ok(writer::padded(bytes))
    }
}
