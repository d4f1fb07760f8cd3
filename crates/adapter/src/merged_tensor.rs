//! A tensor of a base model with an adapter merged, computed when it is written.

use crate::LowRank;
use ballast_basemodel::{BaseModel, Tensor};
use ballast_common::{Coded, ErrorCode, Failure};
use half::{bf16, f16};
use rayon::prelude::*;
use safetensors::Dtype;
use safetensors::tensor::View;
use std::borrow::Cow;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// Minimum number of rows per thread.
const ROWS_AT_ONCE: usize = 16;

/// What happened while tensors were computed.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// Number of tensors with a changed element.
    pub(crate) changed: AtomicUsize,
    /// The first failure. Serialization cannot be stopped from within, so its result is useless then.
    pub(crate) failure: Mutex<Option<Failure>>,
}

impl Outcome {
    fn fail(&self, failure: Failure) {
        let mut first = self.failure.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        first.get_or_insert(failure);
    }
}

/// The tensor. It is read, merged and rounded whenever its data is asked for, so that no more than one is in memory.
pub(crate) struct MergedTensor<'a> {
    pub(crate) model: &'a BaseModel,
    pub(crate) name: &'a str,
    pub(crate) shape: &'a [usize],
    pub(crate) dtype: Dtype,
    pub(crate) product: Option<&'a LowRank>,
    pub(crate) outcome: &'a Outcome,
    pub(crate) written: &'a dyn Fn(),
}

impl MergedTensor<'_> {
    pub(crate) fn bytes(&self) -> usize {
        self.shape.iter().product::<usize>() * self.dtype.bitsize() / 8
    }

    /// Adds the adapter in f32 and rounds once.
    fn merge(&self, tensor: &Tensor, bytes: &mut [u8]) {
        let ([_, columns], dtype, product) = (tensor.shape(), self.dtype, self.product);
        let changed = AtomicBool::new(false);
        let width = (columns * dtype.bitsize() / 8).max(1);
        let rows = bytes.par_chunks_mut(width).enumerate().with_min_len(ROWS_AT_ONCE);
        let scratch = || (vec![0.0; columns], vec![0.0; columns], vec![0; width]);
        let finite = rows.map_init(scratch, |(values, sum, before), (row, out)| {
            tensor.decode(row, 0, values);
            if let Some(product) = product {
                round(dtype, values, before);
                product.add_row(row, sum, values);
            }
            let finite = round(dtype, values, out);
            if product.is_some() && before != out {
                changed.store(true, Ordering::Relaxed);
            }
            finite
        });
        if !finite.reduce(|| true, |one, other| one & other) {
            let message = format!(
                "{} becomes too large for {:?} with the adapter: scale the adapter down, or use --dtype f32",
                self.name, self.dtype
            );
            self.outcome.fail(Failure::new(ErrorCode::AdapterUnusable, message));
        }
        self.outcome.changed.fetch_add(changed.into_inner().into(), Ordering::Relaxed);
    }
}

impl View for MergedTensor<'_> {
    fn dtype(&self) -> Dtype {
        self.dtype
    }

    fn shape(&self) -> &[usize] {
        self.shape
    }

    fn data(&self) -> Cow<'_, [u8]> {
        let mut bytes = vec![0; self.bytes()];
        match self.model.tensor(self.name, self.shape) {
            Ok(tensor) => self.merge(&tensor, &mut bytes),
            Err(error) => self.outcome.fail(Failure::new(error.code(), error.to_string())),
        }
        (self.written)();
        bytes.into()
    }

    fn data_len(&self) -> usize {
        self.bytes()
    }
}

/// Writes the values in this type. Returns whether all are finite in it.
fn round(dtype: Dtype, values: &[f32], out: &mut [u8]) -> bool {
    let mut finite = true;
    match dtype {
        Dtype::BF16 => out.as_chunks_mut().0.iter_mut().zip(values).for_each(|(out, value)| {
            let value = bf16::from_f32(*value);
            finite &= value.is_finite();
            *out = value.to_le_bytes();
        }),
        Dtype::F16 => out.as_chunks_mut().0.iter_mut().zip(values).for_each(|(out, value)| {
            let value = f16::from_f32(*value);
            finite &= value.is_finite();
            *out = value.to_le_bytes();
        }),
        _ => out.as_chunks_mut().0.iter_mut().zip(values).for_each(|(out, value)| {
            finite &= value.is_finite();
            *out = value.to_le_bytes();
        }),
    }
    finite
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_rounded_to_the_nearest_once() {
        let mut out = [0; 4];
        // bf16 has 8 bits of precision: these lie between two of its numbers, and go to the even one.
        let half = 2_f32.powi(-8);
        assert!(round(Dtype::BF16, &[1.0 + half, 1.0 + 3.0 * half], &mut out));
        assert_eq!(out, [0x80, 0x3f, 0x82, 0x3f]);
        assert!(round(Dtype::F16, &[1.0, -2.0], &mut out));
        assert_eq!(out, [0x00, 0x3c, 0x00, 0xc0]);
        assert!(!round(Dtype::F16, &[1.0, 65520.0], &mut out));
        assert!(round(Dtype::F32, &[65520.0], &mut out));
        assert_eq!(out, 65520_f32.to_le_bytes());
    }
}
