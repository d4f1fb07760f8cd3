//! Frozen weights.

use super::CpuBackend;
use super::check::{ensure, length};
use super::memory::Memory;
use super::product::{EncodedMatrix, Factor, Panels};
use super::simd::{dot, scale as scale_all, scale_into, vectorized, wide, widened_dot};
use super::view::{View, round};
use crate::contract::{FrozenWeights, Result, check_weight};
use crate::frozen_weight::Values;
use crate::{FrozenWeight, Storage};
use half::bf16;
use std::ops::Range;
use std::sync::Arc;

vectorized! {
    /// `out = x * scale`.
    fn scaled_widen(x: &[bf16], scale: f32, out: &mut [f32]) {
        for (out, x) in out.iter_mut().zip(x) {
            *out = wide(*x) * scale;
        }
    }
}

/// A row-major matrix of frozen weights.
///
/// With f32 activations, the weights keep the type in which they came: products decode or convert them while packing, which costs little as
/// each packed element is multiplied hundreds of times. With bf16 activations, the weights are bf16 as well.
#[derive(Clone, Debug)]
pub struct Table {
    weight: FrozenWeight,
    pub(crate) rows: usize,
    pub(crate) cols: usize,
}

impl Table {
    /// Converts `weight` to bf16 if `storage` is bf16, rounding to nearest, ties to even.
    pub(crate) fn new(
        operation: &'static str,
        weight: FrozenWeight,
        rows: usize,
        cols: usize,
        storage: Storage,
    ) -> Result<Self> {
        check_weight(operation, &weight, rows, cols)?;
        let weight = match (weight.storage(), storage) {
            (Storage::F32, Storage::Bf16) => rounded(&weight)?,
            _ => weight,
        };
        Ok(Self { weight, rows, cols })
    }

    fn elements(&self, rows: Range<usize>) -> Range<usize> {
        rows.start * self.cols..rows.end * self.cols
    }

    /// `out = scale *` row number `row`.
    pub(crate) fn scaled_row(&self, row: usize, scale: f32, out: &mut [f32]) {
        let place = self.elements(row..row + 1);
        match self.weight.values() {
            Values::F32(values) => scale_into(&values[place], scale, out),
            Values::Bf16(values) => scaled_widen(&values[place], scale, out),
            Values::Encoded(weight) => {
                weight.decode(row, 0, out);
                scale_all(out, scale);
            }
        }
    }

    /// Inner product of `x` and row number `row`. `scratch` has room for a row.
    pub(crate) fn dot_row(&self, row: usize, x: &[f32], scratch: &mut [f32]) -> f32 {
        let place = self.elements(row..row + 1);
        match self.weight.values() {
            Values::F32(values) => dot(x, &values[place]),
            Values::Bf16(values) => widened_dot(x, &values[place]),
            Values::Encoded(weight) => {
                weight.decode(row, 0, scratch);
                dot(x, scratch)
            }
        }
    }

    /// The matrix, as a factor of a product.
    pub(crate) fn factor(&self) -> Factor<'_> {
        self.some_rows(0..self.rows)
    }

    /// Some rows, as a factor of a product.
    pub(crate) fn some_rows(&self, rows: Range<usize>) -> Factor<'_> {
        let place = self.elements(rows.clone());
        match self.weight.values() {
            Values::F32(values) => View::F32(&values[place]).factor(self.cols),
            Values::Bf16(values) => View::Bf16(&values[place]).factor(self.cols),
            Values::Encoded(weight) => Factor::Encoded(EncodedMatrix::new(weight, rows, self.cols)),
        }
    }
}

fn rounded(weight: &FrozenWeight) -> Result<FrozenWeight> {
    // Not from the backend's arena, which counts only the memory of activations.
    let mut block = Arc::new(Memory::default()).take(weight.len().div_ceil(2), "frozen weights")?;
    weight.convert(&mut block.as_mut_halves()[..weight.len()], round);
    Ok(FrozenWeight::in_memory(block, weight.len(), Storage::Bf16))
}

/// A frozen linear layer: `weight: [out, in]`.
///
/// The forward and the backward pass read the same layout. In training, a second copy would double the model's memory and save only a few
/// percent of time.
#[derive(Debug)]
pub struct FrozenLinear {
    pub(crate) weight: Table,
    pub(crate) bias: Option<Vec<f32>>,
    /// The weight once more, packed for products with few rows.
    pub(crate) panels: Option<Panels>,
}

impl FrozenLinear {
    /// A layer with these weights, which are packed if `with_panels` is set.
    pub(crate) fn of(weight: Table, bias: Option<Vec<f32>>, with_panels: bool) -> Result<Self> {
        let panels = with_panels.then(|| Panels::new(weight.factor())).transpose()?;
        Ok(Self { weight, bias, panels })
    }

    pub(crate) fn out(&self) -> usize {
        self.weight.rows
    }

    pub(crate) fn inp(&self) -> usize {
        self.weight.cols
    }
}

/// cos and sin of the rotary angles, `[positions, half]`.
#[derive(Debug)]
pub struct RotaryTable {
    pub(crate) cos: Vec<f32>,
    pub(crate) sin: Vec<f32>,
    pub(crate) half: usize,
}

impl RotaryTable {
    pub(crate) fn positions(&self) -> usize {
        self.cos.len() / self.half
    }
}

impl FrozenWeights for CpuBackend {
    type Linear = FrozenLinear;
    type Embedding = Table;
    type Rotary = RotaryTable;

    fn pack_linear(
        &self,
        weight: impl Into<FrozenWeight>,
        out: usize,
        inp: usize,
        bias: Option<&[f32]>,
    ) -> Result<FrozenLinear> {
        let weight = Table::new("pack_linear", weight.into(), out, inp, self.storage)?;
        if let Some(bias) = bias {
            length("pack_linear", "the bias", bias.len(), out)?;
        }
        FrozenLinear::of(weight, bias.map(<[f32]>::to_vec), self.packs_weights)
    }

    fn pack_embedding(&self, table: impl Into<FrozenWeight>, vocab: usize, hidden: usize) -> Result<Table> {
        Table::new("pack_embedding", table.into(), vocab, hidden, self.storage)
    }

    fn tied_head(&self, table: &Table) -> Result<FrozenLinear> {
        FrozenLinear::of(table.clone(), None, self.packs_weights)
    }

    fn upload_rotary(&self, cos: &[f32], sin: &[f32], half: usize) -> Result<RotaryTable> {
        length("upload_rotary", "sin", sin.len(), cos.len())?;
        ensure(half > 0 && cos.len().is_multiple_of(half), "upload_rotary", || {
            format!("{} angles do not make rows of {half}", cos.len())
        })?;
        Ok(RotaryTable { cos: cos.to_vec(), sin: sin.to_vec(), half })
    }
}
