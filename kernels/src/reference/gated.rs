//! Gated activations.

use super::ReferenceBackend;
use super::buffers::Matrix;
use crate::check::shape;
use crate::contract::{GatedActivation, GatedOps, Result};

/// The activation and its derivative.
fn activate(x: f64, activation: GatedActivation) -> (f64, f64) {
    match activation {
        GatedActivation::Silu => {
            let s = 1.0 / (1.0 + (-x).exp());
            (x * s, s + x * s * (1.0 - s))
        }
        GatedActivation::GeluTanh => {
            let scale = (2.0 / std::f64::consts::PI).sqrt();
            let tanh = (scale * (x + 0.044_715 * x.powi(3))).tanh();
            let slope = scale * (1.0 + 3.0 * 0.044_715 * x * x);
            (0.5 * x * (1.0 + tanh), 0.5 * (1.0 + tanh) + 0.5 * x * (1.0 - tanh * tanh) * slope)
        }
    }
}

/// `act(gate) * up`.
#[must_use]
pub fn gated(gate: &[f64], up: &[f64], activation: GatedActivation) -> Vec<f64> {
    gate.iter().zip(up).map(|(&gate, up)| activate(gate, activation).0 * up).collect()
}

/// `(d_gate, d_up)`.
#[must_use]
pub fn gated_backward(d_out: &[f64], gate: &[f64], up: &[f64], activation: GatedActivation) -> (Vec<f64>, Vec<f64>) {
    let each = d_out.iter().zip(gate).zip(up);
    each.map(|((d_out, &gate), up)| {
        let (value, slope) = activate(gate, activation);
        (d_out * up * slope, d_out * value)
    })
    .unzip()
}

impl GatedOps for ReferenceBackend {
    fn gated(&self, gate: &Matrix, up: &Matrix, activation: GatedActivation, out: &mut Matrix) -> Result<()> {
        for (name, matrix) in [("up", up), ("out", &*out)] {
            shape("gated", name, matrix, gate.rows, gate.cols)?;
        }
        out.values = self.stored(gated(&gate.values, &up.values, activation));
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
        let (of_gate, of_up) = gated_backward(&d_out.values, &gate.values, &up.values, activation);
        (d_gate.values, d_up.values) = (self.stored(of_gate), self.stored(of_up));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::Source;
    use crate::reference::finite_differences::check;

    #[test]
    fn gates() {
        let mut source = Source::new(5);
        for activation in [GatedActivation::Silu, GatedActivation::GeluTanh] {
            let (gate, up, d) = (source.reals(33), source.reals(33), source.reals(33));
            let (d_gate, d_up) = gated_backward(&d, &gate, &up, activation);
            check("d_gate", &gate, &d, &d_gate, |gate| gated(gate, &up, activation));
            check("d_up", &up, &d, &d_up, |up| gated(&gate, up, activation));
        }
    }
}
