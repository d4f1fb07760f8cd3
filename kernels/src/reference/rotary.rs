//! Rotary position embedding.

use super::ReferenceBackend;
use super::buffers::{Matrix, Packing};
use super::weights::RotaryTable;
use crate::check::{below, length, shape};
use crate::contract::{Direction, Result, RotaryOps};

/// Rotates `heads` heads of each row by the angles of its position; `cos, sin: [positions, half]`.
#[must_use]
pub fn rotary(
    x: &[f64],
    heads: usize,
    cos: &[f64],
    sin: &[f64],
    half: usize,
    positions: &[u32],
    direction: Direction,
) -> Vec<f64> {
    let sign = if direction == Direction::Forward { 1.0 } else { -1.0 };
    let mut out = x.to_vec();
    for (t, &position) in positions.iter().enumerate() {
        for head in 0..heads {
            for i in 0..half {
                let (c, s) = (cos[position as usize * half + i], sign * sin[position as usize * half + i]);
                let low = (t * heads + head) * 2 * half + i;
                out[low] = x[low] * c - x[low + half] * s;
                out[low + half] = x[low + half] * c + x[low] * s;
            }
        }
    }
    out
}

impl RotaryOps for ReferenceBackend {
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
        let values = rotary(&x.values, heads, cos, sin, *half, &packing.positions, direction);
        x.values = self.stored(values);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::Source;
    use crate::reference::finite_differences::check;

    #[test]
    fn rotation() {
        let mut source = Source::new(3);
        let (heads, half, positions) = (2, 3, [0, 1, 2, 0, 4]);
        let angles = source.reals(5 * half);
        let (cos, sin): (Vec<f64>, Vec<f64>) = angles.iter().map(|angle| (angle.cos(), angle.sin())).unzip();
        let (x, d) = (source.reals(5 * heads * 2 * half), source.reals(5 * heads * 2 * half));
        let turn = |x: &[f64], direction| rotary(x, heads, &cos, &sin, half, &positions, direction);
        check("rotary", &x, &d, &turn(&d, Direction::Backward), |x| turn(x, Direction::Forward));
    }
}
