//! Writes the training state to files, and reads them.

use super::hash::write_bytes;
use crate::WorkerError;
use crate::exact;
use crate::lora::LoraLayout;
use bytes::Bytes;
use safetensors::tensor::{Dtype, SafeTensors, View, serialize};
use std::borrow::Cow;
use std::collections::HashMap;

pub(super) const ADAPTER_FILE: &str = "adapter_model.safetensors";
pub(super) const OPTIMIZER_FILE: &str = "optimizer.safetensors";
const FIRST_MOMENT: &str = "first_moment.";
const SECOND_MOMENT: &str = "second_moment.";
const AVERAGE: &str = "average.";
/// Name of the tensor with the fixed-point exponents of the next step, `[tensors]`, i32, in the order of the adapter's tensors.
const EXPONENTS: &str = "exponents";
/// Name of the tensor with the number of steps, `[1]`, i64.
const STEP: &str = "step";
/// Name of the tensor with the number of updates, `[1]`, i64: skipped steps have none.
const UPDATES: &str = "updates";

/// The state in host memory.
#[derive(Clone, Debug)]
pub(super) struct HostState {
    pub(super) step: u64,
    pub(super) updates: u64,
    pub(super) parameters: Vec<f32>,
    pub(super) first_moment: Vec<f32>,
    pub(super) second_moment: Vec<f32>,
    pub(super) exponents: Vec<i32>,
    /// Empty if the run keeps none.
    pub(super) average: Vec<f32>,
}

impl HostState {
    pub(super) fn adapter_file(&self, layout: &LoraLayout) -> Result<Vec<u8>, WorkerError> {
        // Loaders of PyTorch checkpoints need `format`.
        let metadata = HashMap::from([("format".to_owned(), "pt".to_owned())]);
        serialize(tensors(layout, "", &self.parameters), Some(metadata)).map_err(|error| writing(ADAPTER_FILE, &error))
    }

    pub(super) fn optimizer_file(&self, layout: &LoraLayout) -> Result<Vec<u8>, WorkerError> {
        let exponents = self.exponents.iter().flat_map(|exponent| exponent.to_le_bytes()).collect();
        let numbers = [
            (EXPONENTS, Dtype::I32, self.exponents.len(), exponents),
            (STEP, Dtype::I64, 1, self.step.to_le_bytes().to_vec()),
            (UPDATES, Dtype::I64, 1, self.updates.to_le_bytes().to_vec()),
        ];
        let numbers = numbers.map(|(name, dtype, len, bytes)| {
            (name.to_owned(), Stored { dtype, shape: vec![len], values: Values::Bytes(bytes) })
        });
        let moments = tensors(layout, FIRST_MOMENT, &self.first_moment);
        let moments = moments.chain(tensors(layout, SECOND_MOMENT, &self.second_moment));
        let average = (!self.average.is_empty()).then(|| tensors(layout, AVERAGE, &self.average));
        serialize(moments.chain(average.into_iter().flatten()).chain(numbers), None)
            .map_err(|error| writing(OPTIMIZER_FILE, &error))
    }

    pub(super) fn parse(
        layout: &LoraLayout,
        step: u64,
        files: &[(String, Bytes)],
        averaged: bool,
    ) -> Result<Self, WorkerError> {
        let adapter = File::open(ADAPTER_FILE, files)?;
        let optimizer = File::open(OPTIMIZER_FILE, files)?;
        let tensors = layout.tensors().len();
        adapter.expect_tensors(tensors)?;
        optimizer.expect_tensors((2 + usize::from(averaged)) * tensors + 3)?;

        let stored = i64::from_le_bytes(optimizer.array(STEP)?);
        if u64::try_from(stored) != Ok(step) {
            return Err(optimizer.bad(format!("is of step {stored}, not of step {step}")));
        }
        let updates = i64::from_le_bytes(optimizer.array(UPDATES)?);
        let Some(updates) = u64::try_from(updates).ok().filter(|updates| *updates <= step) else {
            return Err(optimizer.bad(format!("counts {updates} updates in {step} steps")));
        };
        let exponents: Vec<i32> = optimizer
            .data(EXPONENTS, Dtype::I32, &[tensors])?
            .chunks_exact(4)
            .map(|b| i32::from_le_bytes([b[0], b[1], b[2], b[3]]))
            .collect();
        if let Some(exponent) = exponents.iter().find(|&&exponent| !exact::plausible_exponent(exponent)) {
            return Err(optimizer.bad(format!("holds the impossible fixed-point exponent {exponent}")));
        }
        let second_moment = optimizer.vector(layout, SECOND_MOMENT)?;
        if second_moment.iter().any(|&value| value < 0.0) {
            return Err(optimizer.bad("holds a negative second moment".into()));
        }
        Ok(Self {
            step,
            updates,
            parameters: adapter.vector(layout, "")?,
            first_moment: optimizer.vector(layout, FIRST_MOMENT)?,
            second_moment,
            exponents,
            average: if averaged { optimizer.vector(layout, AVERAGE)? } else { Vec::new() },
        })
    }
}

/// A parsed file with its name.
struct File<'a> {
    name: &'static str,
    tensors: SafeTensors<'a>,
}

impl<'a> File<'a> {
    fn open(name: &'static str, files: &'a [(String, Bytes)]) -> Result<Self, WorkerError> {
        let bad = |detail: String| WorkerError::State { file: name.to_owned(), detail };
        let (_, bytes) = files.iter().find(|(file, _)| file == name).ok_or_else(|| bad("is missing".into()))?;
        let tensors = SafeTensors::deserialize(bytes).map_err(|error| bad(format!("is malformed: {error}")))?;
        Ok(Self { name, tensors })
    }

    fn bad(&self, detail: String) -> WorkerError {
        WorkerError::State { file: self.name.to_owned(), detail }
    }

    fn expect_tensors(&self, expected: usize) -> Result<(), WorkerError> {
        let found = self.tensors.len();
        if found == expected {
            return Ok(());
        }
        Err(self.bad(format!("holds {found} tensors where this run's adapter makes {expected}")))
    }

    fn data(&self, name: &str, dtype: Dtype, shape: &[usize]) -> Result<&[u8], WorkerError> {
        let tensor = self.tensors.tensor(name).map_err(|_| self.bad(format!("has no tensor {name}")))?;
        if tensor.dtype() != dtype || tensor.shape() != shape {
            let (found, is) = (tensor.dtype(), tensor.shape());
            return Err(self.bad(format!("tensor {name} is {found:?} {is:?} where {dtype:?} {shape:?} is expected")));
        }
        Ok(tensor.data())
    }

    fn array(&self, name: &str) -> Result<[u8; 8], WorkerError> {
        let data = self.data(name, Dtype::I64, &[1])?;
        data.try_into().map_err(|_| self.bad(format!("tensor {name} is not 8 bytes long")))
    }

    /// All tensors of the layout under `prefix`, as one flat vector.
    fn vector(&self, layout: &LoraLayout, prefix: &str) -> Result<Vec<f32>, WorkerError> {
        let mut vector = Vec::with_capacity(layout.parameters());
        for tensor in layout.tensors() {
            let name = format!("{prefix}{}", tensor.name);
            let data = self.data(&name, Dtype::F32, &tensor.shape)?;
            let values = data.chunks_exact(4).map(|b| f32::from_le_bytes([b[0], b[1], b[2], b[3]]));
            let before = vector.len();
            vector.extend(values);
            if vector[before..].iter().any(|value| !value.is_finite()) {
                return Err(self.bad(format!("tensor {name} holds a value that is not finite")));
            }
        }
        Ok(vector)
    }
}

/// A tensor to be written to a file.
struct Stored<'a> {
    dtype: Dtype,
    shape: Vec<usize>,
    values: Values<'a>,
}

enum Values<'a> {
    /// Converted to bytes when the tensor is written, to save memory.
    Reals(&'a [f32]),
    Bytes(Vec<u8>),
}

impl View for Stored<'_> {
    fn dtype(&self) -> Dtype {
        self.dtype
    }

    fn shape(&self) -> &[usize] {
        &self.shape
    }

    fn data(&self) -> Cow<'_, [u8]> {
        match &self.values {
            Values::Reals(values) => {
                let mut bytes = vec![0; self.data_len()];
                write_bytes(values, &mut bytes);
                bytes.into()
            }
            Values::Bytes(bytes) => bytes.into(),
        }
    }

    fn data_len(&self) -> usize {
        match &self.values {
            Values::Reals(values) => size_of_val(*values),
            Values::Bytes(bytes) => bytes.len(),
        }
    }
}

/// The tensors of a flat vector, with their names.
fn tensors<'a>(
    layout: &'a LoraLayout,
    prefix: &'a str,
    vector: &'a [f32],
) -> impl Iterator<Item = (String, Stored<'a>)> {
    layout.tensors().iter().map(move |tensor| {
        let values = Values::Reals(&vector[tensor.range.clone()]);
        (format!("{prefix}{}", tensor.name), Stored { dtype: Dtype::F32, shape: tensor.shape.to_vec(), values })
    })
}

fn writing(what: &str, error: &safetensors::SafeTensorError) -> WorkerError {
    WorkerError::Internal(format!("{what} cannot be written: {error}"))
}
