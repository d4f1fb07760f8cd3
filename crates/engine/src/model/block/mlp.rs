//! A gated MLP (Shazeer, 2002.05202): `y = down(activation(gate(x)) * up(x))`.

use crate::WorkerError;
use crate::model::batch::RowSet;
use crate::model::context::{Backward, Forward};
use crate::model::linear::{self, Linear};
use crate::model::load::Loader;
use ballast_basemodel::{Activation, MlpSpec};
use ballast_kernels::{Backend, GatedActivation};

pub(in crate::model) struct Mlp<B: Backend> {
    gate: Linear<B>,
    up: Linear<B>,
    down: Linear<B>,
    activation: GatedActivation,
}

/// The gated product is recomputed, which costs only one pass over memory.
pub(in crate::model) struct Tape<B: Backend> {
    gate: B::Activations,
    up: B::Activations,
    /// Of gate, up and down.
    linears: [linear::Tape<B>; 3],
}

impl<B: Backend> Mlp<B> {
    pub(super) fn load(loader: &mut Loader<'_, B>, path: &str, spec: &MlpSpec) -> Result<Self, WorkerError> {
        Ok(Self {
            gate: loader.linear(path, "gate_proj")?,
            up: loader.linear(path, "up_proj")?,
            down: loader.linear(path, "down_proj")?,
            activation: match spec.activation {
                Activation::Silu => GatedActivation::Silu,
                Activation::GeluTanh => GatedActivation::GeluTanh,
            },
        })
    }

    pub(super) fn forward(
        &self,
        forward: &mut Forward<'_, B>,
        x: &B::Activations,
        rows: &RowSet<B>,
    ) -> Result<(B::Activations, Tape<B>), WorkerError> {
        let (gate, of_gate) = self.gate.forward(forward, x, rows)?;
        let (up, of_up) = self.up.forward(forward, x, rows)?;
        let gated = self.gated(forward.backend, &gate, &up, rows)?;
        let (y, of_down) = self.down.forward(forward, &gated, rows)?;
        Ok((y, Tape { gate, up, linears: [of_gate, of_up, of_down] }))
    }

    pub(super) fn backward(
        &self,
        backward: &mut Backward<'_, B>,
        d_y: &B::Activations,
        x: &B::Activations,
        tape: Tape<B>,
        rows: &RowSet<B>,
        input_needs_gradient: bool,
    ) -> Result<Option<B::Activations>, WorkerError> {
        let (backend, Tape { gate, up, linears: [of_gate, of_up, of_down] }) = (backward.backend, tape);
        let goes_on = input_needs_gradient || backward.trains(&[&self.gate, &self.up]);
        let gated = self.gated(backend, &gate, &up, rows)?;
        let Some(d_gated) = Linear::backward_each(backward, [(&self.down, d_y, &of_down)], &gated, rows, goes_on)?
        else {
            return Ok(None);
        };
        drop(gated);
        let like_gate = || backend.activations(rows.count, self.gate.outputs);
        let (mut d_gate, mut d_up) = (like_gate()?, like_gate()?);
        backend.gated_backward(&d_gated, &gate, &up, self.activation, &mut d_gate, &mut d_up)?;
        let linears = [(&self.gate, &d_gate, &of_gate), (&self.up, &d_up, &of_up)];
        Linear::backward_each(backward, linears, x, rows, input_needs_gradient)
    }

    fn gated(
        &self,
        backend: &B,
        gate: &B::Activations,
        up: &B::Activations,
        rows: &RowSet<B>,
    ) -> Result<B::Activations, WorkerError> {
        let mut out = backend.activations(rows.count, self.gate.outputs)?;
        backend.gated(gate, up, self.activation, &mut out)?;
        Ok(out)
    }
}
