//! Frozen weights.

use super::ReferenceBackend;
use super::backend::widen;
use crate::FrozenWeight;
use crate::check::{ensure, length};
use crate::contract::{FrozenWeights, Result, check_weight};
use std::sync::Arc;

/// A frozen matrix.
#[derive(Clone, Debug)]
pub struct Table {
    pub(super) values: Arc<[f64]>,
    pub(super) rows: usize,
    pub(super) cols: usize,
}

impl Table {
    pub(super) fn new(
        b: &ReferenceBackend,
        operation: &'static str,
        weight: &FrozenWeight,
        rows: usize,
        cols: usize,
    ) -> Result<Self> {
        check_weight(operation, weight, rows, cols)?;
        Ok(Self { values: b.stored(widen(&weight.to_f32())).into(), rows, cols })
    }
}

/// A frozen linear layer: `weight: [out, in]`.
#[derive(Clone, Debug)]
pub struct FrozenLinear {
    pub(super) weight: Table,
    pub(super) bias: Option<Vec<f64>>,
}

impl FrozenLinear {
    pub(super) fn out(&self) -> usize {
        self.weight.rows
    }

    pub(super) fn inp(&self) -> usize {
        self.weight.cols
    }
}

/// cos and sin of the rotary angles, `[positions, half]`.
#[derive(Clone, Debug)]
pub struct RotaryTable {
    pub(super) cos: Vec<f64>,
    pub(super) sin: Vec<f64>,
    pub(super) half: usize,
}

impl RotaryTable {
    pub(super) fn positions(&self) -> usize {
        self.cos.len() / self.half
    }
}

impl FrozenWeights for ReferenceBackend {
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
        let weight = Table::new(self, "pack_linear", &weight.into(), out, inp)?;
        if let Some(bias) = bias {
            length("pack_linear", "the bias", bias.len(), out)?;
        }
        Ok(FrozenLinear { weight, bias: bias.map(|bias| self.stored(widen(bias))) })
    }

    fn pack_embedding(&self, table: impl Into<FrozenWeight>, vocab: usize, hidden: usize) -> Result<Table> {
        Table::new(self, "pack_embedding", &table.into(), vocab, hidden)
    }

    fn tied_head(&self, table: &Table) -> Result<FrozenLinear> {
        Ok(FrozenLinear { weight: table.clone(), bias: None })
    }

    fn upload_rotary(&self, cos: &[f32], sin: &[f32], half: usize) -> Result<RotaryTable> {
        length("upload_rotary", "sin", sin.len(), cos.len())?;
        ensure(half > 0 && cos.len().is_multiple_of(half), "upload_rotary", || {
            format!("{} angles do not make rows of {half}", cos.len())
        })?;
        Ok(RotaryTable { cos: widen(cos), sin: widen(sin), half })
    }
}
