//! [`Layers`] of the CPU backend.

use crate::contract::{
    AttentionShape, Direction, Divergence, Emd, GatedActivation, Head, Layers, LoraPath, NormKind, Result, Target,
};
use crate::cpu::buffers::{IndexVector, Matrix, PackingTable, Vector};
use crate::cpu::weights::{FrozenLinear, RotaryTable, Table};
use crate::cpu::{CpuBackend, attention, attention_backward, distances, gated, head, linear, norm, rotary, rows};

impl Layers for CpuBackend {
    fn embedding(&self, table: &Table, ids: &IndexVector, scale: f32, out: &mut Matrix) -> Result<()> {
        rows::embedding(self, table, ids, scale, out)
    }

    fn add_rms_norm(
        &self,
        x: &mut Matrix,
        delta: Option<&Matrix>,
        weight: &Vector,
        eps: f32,
        kind: NormKind,
        out: &mut Matrix,
        inv_rms: &mut Vector,
    ) -> Result<()> {
        norm::forward(self, x, delta, weight, eps, kind, out, inv_rms)
    }

    fn rms_norm_backward(
        &self,
        d_out: &Matrix,
        x: &Matrix,
        weight: &Vector,
        kind: NormKind,
        inv_rms: &Vector,
        d_x: Target<'_, Matrix>,
    ) -> Result<()> {
        norm::backward(self, d_out, x, weight, kind, inv_rms, d_x)
    }

    fn linear(
        &self,
        x: &Matrix,
        weight: &FrozenLinear,
        lora: Option<(&LoraPath<'_, Self>, &mut Vector)>,
        y: &mut Matrix,
    ) -> Result<()> {
        linear::forward(self, x, weight, lora, y)
    }

    fn linear_backward(
        &self,
        d_y: &Matrix,
        x: &Matrix,
        weight: &FrozenLinear,
        lora: Option<(&LoraPath<'_, Self>, &Vector, &mut Vector)>,
        d_x: Option<Target<'_, Matrix>>,
    ) -> Result<()> {
        linear::backward(self, d_y, x, weight, lora, d_x)
    }

    fn rotary(
        &self,
        x: &mut Matrix,
        heads: usize,
        tables: &RotaryTable,
        packing: &PackingTable,
        direction: Direction,
    ) -> Result<()> {
        rotary::rotary(self, x, heads, tables, packing, direction)
    }

    fn attention(
        &self,
        q: &Matrix,
        k: &Matrix,
        v: &Matrix,
        packing: &PackingTable,
        shape: &AttentionShape,
        out: &mut Matrix,
        log_sum_exp: &mut Vector,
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
        log_sum_exp: &Vector,
        packing: &PackingTable,
        shape: &AttentionShape,
        d_q: &mut Matrix,
        d_k: &mut Matrix,
        d_v: &mut Matrix,
    ) -> Result<()> {
        attention_backward::backward(self, d_out, q, k, v, out, log_sum_exp, packing, shape, d_q, d_k, d_v)
    }

    fn gated(&self, gate: &Matrix, up: &Matrix, activation: GatedActivation, out: &mut Matrix) -> Result<()> {
        gated::forward(self, gate, up, activation, out)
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
        gated::backward(self, d_out, gate, up, activation, d_gate, d_up)
    }

    fn add(&self, x: &mut Matrix, y: &Matrix) -> Result<()> {
        rows::add(self, x, y)
    }

    fn gather_rows(&self, x: &Matrix, rows: &IndexVector, out: &mut Matrix) -> Result<()> {
        rows::gather(self, x, rows, out)
    }

    fn scatter_rows(&self, d_out: &Matrix, rows: &IndexVector, d_x: &mut Matrix) -> Result<()> {
        rows::scatter(d_out, rows, d_x)
    }

    fn scale_rows(&self, x: &mut Matrix, factors: &[f32]) -> Result<()> {
        rows::scale(self, x, factors)
    }

    fn linear_cross_entropy(
        &self,
        hidden: &Matrix,
        head: Head<'_, Self>,
        targets: &IndexVector,
        losses: &mut Vector,
        d_hidden: Option<&mut Matrix>,
    ) -> Result<()> {
        head::cross_entropy(self, hidden, head, targets, losses, d_hidden)
    }

    fn log_probabilities(
        &self,
        hidden: &Matrix,
        head: Head<'_, Self>,
        targets: &IndexVector,
        out: &mut Vector,
    ) -> Result<()> {
        head::log_probabilities(self, hidden, head, targets, out)
    }

    fn linear_divergence(
        &self,
        hidden: &Matrix,
        reference: &Matrix,
        head: Head<'_, Self>,
        kind: Divergence,
        losses: &mut Vector,
        d_hidden: &mut Matrix,
    ) -> Result<()> {
        distances::divergence(self, hidden, reference, head, kind, losses, d_hidden)
    }

    fn linear_emd(
        &self,
        hidden: &Matrix,
        head: Head<'_, Self>,
        targets: &IndexVector,
        kind: Emd,
        distances: &mut Vector,
        d_hidden: &mut Matrix,
    ) -> Result<()> {
        distances::emd(self, hidden, head, targets, kind, distances, d_hidden)
    }

    fn logits(&self, hidden: &Matrix, head: Head<'_, Self>, out: &mut Vector) -> Result<()> {
        head::logits(self, hidden, head, out)
    }
}
