//! [`Layers`] of the reference backend.

use crate::check::{below, ensure, length, shape};
use crate::contract::{
    AttentionShape, Direction, Divergence, Emd, GatedActivation, Head, Layers, LoraPath, NormKind, Result, Target,
};
use crate::reference;
use crate::reference::backend::buffers::{FrozenLinear, Matrix, Packing, RotaryTable, Table};
use crate::reference::backend::{ReferenceBackend, attention, head, linear};

impl Layers for ReferenceBackend {
    fn embedding(&self, table: &Table, ids: &Vec<u32>, scale: f32, out: &mut Matrix) -> Result<()> {
        shape("embedding", "out", out, ids.len(), table.cols)?;
        below("embedding", "ids", ids, table.rows)?;
        out.values = self.stored(reference::embedding(&table.values, table.cols, ids, f64::from(scale)));
        Ok(())
    }

    fn add_rms_norm(
        &self,
        x: &mut Matrix,
        delta: Option<&Matrix>,
        weight: &Vec<f64>,
        eps: f32,
        kind: NormKind,
        out: &mut Matrix,
        inv_rms: &mut Vec<f64>,
    ) -> Result<()> {
        const OPERATION: &str = "add_rms_norm";
        check_groups(OPERATION, x, weight, inv_rms)?;
        shape(OPERATION, "out", out, x.rows, x.cols)?;
        if let Some(delta) = delta {
            shape(OPERATION, "delta", delta, x.rows, x.cols)?;
            self.give(delta.values.clone(), Target::Add(&mut *x));
        }
        let (values, saved) = reference::rms_norm(&x.values, weight, f64::from(eps), kind);
        out.values = self.stored(values);
        *inv_rms = saved;
        Ok(())
    }

    fn rms_norm_backward(
        &self,
        d_out: &Matrix,
        x: &Matrix,
        weight: &Vec<f64>,
        kind: NormKind,
        inv_rms: &Vec<f64>,
        d_x: Target<'_, Matrix>,
    ) -> Result<()> {
        const OPERATION: &str = "rms_norm_backward";
        check_groups(OPERATION, x, weight, inv_rms)?;
        shape(OPERATION, "d_out", d_out, x.rows, x.cols)?;
        let (Target::Overwrite(matrix) | Target::Add(matrix)) = &d_x;
        shape(OPERATION, "d_x", matrix, x.rows, x.cols)?;
        self.give(reference::rms_norm_backward(&d_out.values, &x.values, weight, kind, inv_rms), d_x);
        Ok(())
    }

    fn linear(
        &self,
        x: &Matrix,
        weight: &FrozenLinear,
        lora: Option<(&LoraPath<'_, Self>, &mut Vec<f64>)>,
        y: &mut Matrix,
    ) -> Result<()> {
        linear::forward(self, x, weight, lora, y)
    }

    fn linear_backward(
        &self,
        d_y: &Matrix,
        x: &Matrix,
        weight: &FrozenLinear,
        lora: Option<(&LoraPath<'_, Self>, &Vec<f64>, &mut Vec<f64>)>,
        d_x: Option<Target<'_, Matrix>>,
    ) -> Result<()> {
        linear::backward(self, d_y, x, weight, lora, d_x)
    }

    fn rotary(
        &self,
        x: &mut Matrix,
        heads: usize,
        tables: &RotaryTable,
        packing: &Packing,
        direction: Direction,
    ) -> Result<()> {
        length("rotary", "the packing", packing.tokens(), x.rows)?;
        shape("rotary", "x", x, x.rows, heads * 2 * tables.half)?;
        below("rotary", "the packing's positions", &packing.positions, tables.positions())?;
        let RotaryTable { cos, sin, half } = tables;
        let values = reference::rotary(&x.values, heads, cos, sin, *half, &packing.positions, direction);
        x.values = self.stored(values);
        Ok(())
    }

    fn attention(
        &self,
        q: &Matrix,
        k: &Matrix,
        v: &Matrix,
        packing: &Packing,
        shape: &AttentionShape,
        out: &mut Matrix,
        log_sum_exp: &mut Vec<f64>,
    ) -> Result<()> {
        attention::forward(self, q, k, v, packing, shape, out, log_sum_exp)
    }

    fn attention_backward(
        &self,
        d_out: &Matrix,
        q: &Matrix,
        k: &Matrix,
        v: &Matrix,
        out: &Matrix,
        log_sum_exp: &Vec<f64>,
        packing: &Packing,
        shape: &AttentionShape,
        d_q: &mut Matrix,
        d_k: &mut Matrix,
        d_v: &mut Matrix,
    ) -> Result<()> {
        attention::backward(self, d_out, q, k, v, out, log_sum_exp, packing, shape, [d_q, d_k, d_v])
    }

    fn gated(&self, gate: &Matrix, up: &Matrix, activation: GatedActivation, out: &mut Matrix) -> Result<()> {
        for (name, matrix) in [("up", up), ("out", &*out)] {
            shape("gated", name, matrix, gate.rows, gate.cols)?;
        }
        out.values = self.stored(reference::gated(&gate.values, &up.values, activation));
        Ok(())
    }

    fn gated_backward(
        &self,
        d_out: &Matrix,
        gate: &Matrix,
        up: &Matrix,
        activation: GatedActivation,
        d_gate: &mut Matrix,
        d_up: &mut Matrix,
    ) -> Result<()> {
        for (name, matrix) in [("d_out", d_out), ("up", up), ("d_gate", &*d_gate), ("d_up", &*d_up)] {
            shape("gated_backward", name, matrix, gate.rows, gate.cols)?;
        }
        let (of_gate, of_up) = reference::gated_backward(&d_out.values, &gate.values, &up.values, activation);
        (d_gate.values, d_up.values) = (self.stored(of_gate), self.stored(of_up));
        Ok(())
    }

    fn add(&self, x: &mut Matrix, y: &Matrix) -> Result<()> {
        shape("add", "y", y, x.rows, x.cols)?;
        self.give(y.values.clone(), Target::Add(x));
        Ok(())
    }

    fn gather_rows(&self, x: &Matrix, rows: &Vec<u32>, out: &mut Matrix) -> Result<()> {
        shape("gather_rows", "out", out, rows.len(), x.cols)?;
        below("gather_rows", "rows", rows, x.rows)?;
        out.values = reference::gather_rows(&x.values, x.cols, rows);
        Ok(())
    }

    fn scatter_rows(&self, d_out: &Matrix, rows: &Vec<u32>, d_x: &mut Matrix) -> Result<()> {
        shape("scatter_rows", "d_out", d_out, rows.len(), d_x.cols)?;
        below("scatter_rows", "rows", rows, d_x.rows)?;
        d_x.values = reference::scatter_rows(&d_out.values, d_x.cols, rows, d_x.rows);
        Ok(())
    }

    fn scale_rows(&self, x: &mut Matrix, factors: &[f32]) -> Result<()> {
        length("scale_rows", "factors", factors.len(), x.rows)?;
        x.values = self.stored(reference::scale_rows(&x.values, factors));
        Ok(())
    }

    fn linear_cross_entropy(
        &self,
        hidden: &Matrix,
        head: Head<'_, Self>,
        targets: &Vec<u32>,
        losses: &mut Vec<f64>,
        d_hidden: Option<&mut Matrix>,
    ) -> Result<()> {
        head::cross_entropy(self, hidden, head, targets, losses, d_hidden)
    }

    fn log_probabilities(
        &self,
        hidden: &Matrix,
        head: Head<'_, Self>,
        targets: &Vec<u32>,
        out: &mut Vec<f64>,
    ) -> Result<()> {
        head::log_probabilities(hidden, head, targets, out)
    }

    fn linear_divergence(
        &self,
        hidden: &Matrix,
        reference: &Matrix,
        head: Head<'_, Self>,
        kind: Divergence,
        losses: &mut Vec<f64>,
        d_hidden: &mut Matrix,
    ) -> Result<()> {
        head::divergence(self, hidden, reference, head, kind, losses, d_hidden)
    }

    fn linear_emd(
        &self,
        hidden: &Matrix,
        head: Head<'_, Self>,
        targets: &Vec<u32>,
        kind: Emd,
        distances: &mut Vec<f64>,
        d_hidden: &mut Matrix,
    ) -> Result<()> {
        head::emd(self, hidden, head, targets, kind, distances, d_hidden)
    }

    fn logits(&self, hidden: &Matrix, head: Head<'_, Self>, out: &mut Vec<f64>) -> Result<()> {
        head::logits(hidden, head, out)
    }
}

/// Checks that rows consist of whole groups of `weight.len()` elements, and that there is a statistic for each group.
fn check_groups(operation: &'static str, x: &Matrix, weight: &[f64], inv_rms: &[f64]) -> Result<()> {
    let group = weight.len();
    ensure(group > 0 && x.cols.is_multiple_of(group), operation, || {
        format!("rows of {} do not hold whole groups of {group}", x.cols)
    })?;
    length(operation, "inv_rms", inv_rms.len(), x.rows * x.cols / group)
}
