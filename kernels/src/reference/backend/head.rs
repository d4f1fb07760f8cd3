//! The output head.

use super::ReferenceBackend;
use super::buffers::Matrix;
use crate::check::{self, below, length, shape};
use crate::contract::{Divergence, Emd, Head, Result};
use crate::reference::{self, Rounding};

fn check_targets(
    operation: &'static str,
    hidden: &Matrix,
    head: Head<'_, ReferenceBackend>,
    targets: &[u32],
    out: usize,
) -> Result<()> {
    shape(operation, "hidden", hidden, hidden.rows, head.weight.inp())?;
    length(operation, "targets", targets.len(), hidden.rows)?;
    length(operation, "the result", out, hidden.rows)?;
    below(operation, "targets", targets, head.weight.out())
}

pub(super) fn cross_entropy(
    b: &ReferenceBackend,
    hidden: &Matrix,
    head: Head<'_, ReferenceBackend>,
    targets: &[u32],
    losses: &mut Vec<f64>,
    d_hidden: Option<&mut Matrix>,
) -> Result<()> {
    const OPERATION: &str = "linear_cross_entropy";
    check_targets(OPERATION, hidden, head, targets, losses.len())?;
    if let Some(d_hidden) = &d_hidden {
        shape(OPERATION, "d_hidden", d_hidden, hidden.rows, hidden.cols)?;
    }
    let (values, gradient) = exact(OPERATION, head)?.cross_entropy(&hidden.values, targets);
    *losses = values;
    if let Some(d_hidden) = d_hidden {
        d_hidden.values = b.stored(gradient);
    }
    Ok(())
}

pub(super) fn log_probabilities(
    hidden: &Matrix,
    head: Head<'_, ReferenceBackend>,
    targets: &[u32],
    out: &mut Vec<f64>,
) -> Result<()> {
    check_targets("log_probabilities", hidden, head, targets, out.len())?;
    *out = exact("log_probabilities", head)?.log_probabilities(&hidden.values, targets);
    Ok(())
}

pub(super) fn logits(hidden: &Matrix, head: Head<'_, ReferenceBackend>, out: &mut Vec<f64>) -> Result<()> {
    shape("logits", "hidden", hidden, hidden.rows, head.weight.inp())?;
    length("logits", "out", out.len(), hidden.rows * head.weight.out())?;
    *out = exact("logits", head)?.logits(&hidden.values);
    Ok(())
}

fn exact<'a>(operation: &'static str, head: Head<'a, ReferenceBackend>) -> Result<reference::Head<'a>> {
    let Head { weight: layer, softcap } = head;
    check::softcap(operation, softcap)?;
    let (weight, bias) = (&layer.weight.values, layer.bias.as_deref());
    Ok(reference::Head { weight, bias, inp: layer.inp(), softcap, rounding: Rounding::Exact })
}

pub(super) fn divergence(
    b: &ReferenceBackend,
    hidden: &Matrix,
    reference: &Matrix,
    head: Head<'_, ReferenceBackend>,
    kind: Divergence,
    losses: &mut Vec<f64>,
    d_hidden: &mut Matrix,
) -> Result<()> {
    check::distance("linear_divergence", hidden, head.weight.inp(), losses.len(), d_hidden)?;
    shape("linear_divergence", "reference", reference, hidden.rows, hidden.cols)?;
    let (values, gradient) = exact("linear_divergence", head)?.divergence(&hidden.values, &reference.values, kind);
    (*losses, d_hidden.values) = (values, b.stored(gradient));
    Ok(())
}

pub(super) fn emd(
    b: &ReferenceBackend,
    hidden: &Matrix,
    head: Head<'_, ReferenceBackend>,
    targets: &[u32],
    kind: Emd,
    distances: &mut Vec<f64>,
    d_hidden: &mut Matrix,
) -> Result<()> {
    check_targets("linear_emd", hidden, head, targets, distances.len())?;
    shape("linear_emd", "d_hidden", d_hidden, hidden.rows, hidden.cols)?;
    let (values, gradient) = exact("linear_emd", head)?.emd(&hidden.values, targets, kind);
    (*distances, d_hidden.values) = (values, b.stored(gradient));
    Ok(())
}
