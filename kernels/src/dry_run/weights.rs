//! [`FrozenWeights`] of the dry run.

use crate::FrozenWeight;
use crate::contract::{FrozenWeights, Result};
use crate::dry_run::{DryRun, Held, Linear, Table};
use crate::footprint::Footprint;
use std::sync::Arc;

impl<F: Footprint> FrozenWeights for DryRun<F> {
    type Linear = Linear;
    type Embedding = Table;
    type Rotary = [Held; 2];

    fn pack_linear(
        &self,
        weight: impl Into<FrozenWeight>,
        out: usize,
        inp: usize,
        bias: Option<&[f32]>,
    ) -> Result<Linear> {
        let bias = bias.map(|_| Held::new(&self.meter, self.footprint.bias(out), "a bias")).transpose()?;
        Ok(Linear { weight: self.pack_embedding(weight, out, inp)?, _bias: bias })
    }

    fn pack_embedding(&self, table: impl Into<FrozenWeight>, rows: usize, cols: usize) -> Result<Table> {
        let element = self.footprint.own_weight(table.into().storage());
        let held = self.table(rows * cols * element, "a frozen weight")?;
        Ok(Table { rows, cols, held: Arc::new(held) })
    }

    fn tied_head(&self, table: &Table) -> Result<Linear> {
        Ok(Linear { weight: Table { held: Arc::clone(&table.held), ..*table }, _bias: None })
    }

    fn upload_rotary(&self, cos: &[f32], sin: &[f32], _: usize) -> Result<[Held; 2]> {
        Ok([self.table(size_of_val(cos), "rotary tables")?, self.table(size_of_val(sin), "rotary tables")?])
    }
}
