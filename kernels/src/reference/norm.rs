//! RMSNorm.

use super::ReferenceBackend;
use super::buffers::Matrix;
use crate::check::{ensure, length, shape};
use crate::contract::{NormKind, NormOps, Result, Target};

fn norm_weight(weight: f64, kind: NormKind) -> f64 {
    match kind {
        NormKind::Plain => weight,
        NormKind::UnitOffset => 1.0 + weight,
    }
}

/// `(out, inv_rms)` over groups of `weight.len()` elements.
#[must_use]
pub fn rms_norm(x: &[f64], weight: &[f64], eps: f64, kind: NormKind) -> (Vec<f64>, Vec<f64>) {
    let (mut out, mut saved) = (Vec::new(), Vec::new());
    for group in x.chunks_exact(weight.len()) {
        let mean = group.iter().map(|x| x * x).sum::<f64>() / group.len() as f64;
        let inv_rms = 1.0 / (mean + eps).sqrt();
        saved.push(inv_rms);
        out.extend(group.iter().zip(weight).map(|(x, &w)| x * inv_rms * norm_weight(w, kind)));
    }
    (out, saved)
}

/// Gradient of [`rms_norm`] with respect to `x`, given the `inv_rms` that it gave.
#[must_use]
pub fn rms_norm_backward(d_out: &[f64], x: &[f64], weight: &[f64], kind: NormKind, inv_rms: &[f64]) -> Vec<f64> {
    let n = weight.len();
    let mut d_x = Vec::new();
    for ((d_out, x), inv_rms) in d_out.chunks_exact(n).zip(x.chunks_exact(n)).zip(inv_rms) {
        let g: Vec<f64> = d_out.iter().zip(weight).map(|(d, &w)| d * norm_weight(w, kind)).collect();
        let dot: f64 = g.iter().zip(x).map(|(g, x)| g * x).sum();
        d_x.extend(g.iter().zip(x).map(|(g, x)| inv_rms * g - inv_rms.powi(3) * x * dot / n as f64));
    }
    d_x
}

impl NormOps for ReferenceBackend {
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
        let (values, saved) = rms_norm(&x.values, weight, f64::from(eps), kind);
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
        self.give(rms_norm_backward(&d_out.values, &x.values, weight, kind, inv_rms), d_x);
        Ok(())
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::Source;
    use crate::reference::finite_differences::check;

    #[test]
    fn norms() {
        let mut source = Source::new(2);
        for (groups, n) in [(1, 2), (3, 5), (4, 17)] {
            for kind in [NormKind::Plain, NormKind::UnitOffset] {
                let (x, w, d) = (source.reals(groups * n), source.reals(n), source.reals(groups * n));
                let (_, inv_rms) = rms_norm(&x, &w, 1e-5, kind);
                let g = rms_norm_backward(&d, &x, &w, kind, &inv_rms);
                check("rms_norm", &x, &d, &g, |x| rms_norm(x, &w, 1e-5, kind).0);
            }
        }
    }
}
