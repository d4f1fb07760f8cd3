//! [`Layers`] of the dry run.

use crate::check;
use crate::contract::{
    AttentionShape, Direction, Divergence, Emd, GatedActivation, Head, Layers, LoraPath, NormKind, Result, Target,
};
use crate::dry_run::{DryRun, Held, Linear, Matrix, Table, Vector};
use crate::footprint::{Footprint, LowRank};

impl<F: Footprint> Layers for DryRun<F> {
    fn embedding(&self, _: &Table, _: &Vector, _: f32, _: &mut Matrix) -> Result<()> {
        Ok(())
    }

    fn add_rms_norm(
        &self,
        _: &mut Matrix,
        _: Option<&Matrix>,
        _: &Vector,
        _: f32,
        _: NormKind,
        _: &mut Matrix,
        _: &mut Vector,
    ) -> Result<()> {
        Ok(())
    }

    fn rms_norm_backward(
        &self,
        _: &Matrix,
        _: &Matrix,
        _: &Vector,
        _: NormKind,
        _: &Vector,
        _: Target<'_, Matrix>,
    ) -> Result<()> {
        Ok(())
    }

    fn linear(
        &self,
        x: &Matrix,
        weight: &Linear,
        lora: Option<(&LoraPath<'_, Self>, &mut Vector)>,
        _: &mut Matrix,
    ) -> Result<()> {
        let path = lora.map_or_else(|| unadapted(x, weight), |(path, _)| low_rank(x, weight, path));
        self.scratch(&self.footprint.linear(&path))
    }

    fn linear_backward(
        &self,
        _: &Matrix,
        x: &Matrix,
        weight: &Linear,
        lora: Option<(&LoraPath<'_, Self>, &Vector, &mut Vector)>,
        _: Option<Target<'_, Matrix>>,
    ) -> Result<()> {
        let path = lora.map_or_else(|| unadapted(x, weight), |(path, ..)| low_rank(x, weight, path));
        self.scratch(&self.footprint.linear_backward(&path))
    }

    fn rotary(&self, _: &mut Matrix, _: usize, _: &[Held; 2], _: &Vector, _: Direction) -> Result<()> {
        Ok(())
    }

    fn attention(
        &self,
        q: &Matrix,
        _: &Matrix,
        _: &Matrix,
        _: &Vector,
        shape: &AttentionShape,
        _: &mut Matrix,
        _: &mut Vector,
    ) -> Result<()> {
        self.scratch(&self.footprint.attention(q.rows, shape))
    }

    fn attention_backward(
        &self,
        _: &Matrix,
        q: &Matrix,
        _: &Matrix,
        _: &Matrix,
        _: &Matrix,
        _: &Vector,
        _: &Vector,
        shape: &AttentionShape,
        _: &mut Matrix,
        _: &mut Matrix,
        _: &mut Matrix,
    ) -> Result<()> {
        self.scratch(&self.footprint.attention_backward(q.rows, shape))
    }

    fn gated(&self, _: &Matrix, _: &Matrix, _: GatedActivation, _: &mut Matrix) -> Result<()> {
        Ok(())
    }

    fn gated_backward(
        &self,
        _: &Matrix,
        _: &Matrix,
        _: &Matrix,
        _: GatedActivation,
        _: &mut Matrix,
        _: &mut Matrix,
    ) -> Result<()> {
        Ok(())
    }

    fn add(&self, _: &mut Matrix, _: &Matrix) -> Result<()> {
        Ok(())
    }

    fn gather_rows(&self, _: &Matrix, _: &Vector, _: &mut Matrix) -> Result<()> {
        Ok(())
    }

    fn scatter_rows(&self, _: &Matrix, _: &Vector, d_x: &mut Matrix) -> Result<()> {
        self.scratch(&self.footprint.scatter_rows(d_x.rows))
    }

    fn scale_rows(&self, _: &mut Matrix, factors: &[f32]) -> Result<()> {
        self.vector(factors.len()).map(drop)
    }

    fn linear_cross_entropy(
        &self,
        hidden: &Matrix,
        head: Head<'_, Self>,
        _: &Vector,
        _: &mut Vector,
        _: Option<&mut Matrix>,
    ) -> Result<()> {
        check::softcap("linear_cross_entropy", head.softcap)?;
        let Table { rows: vocab, cols, .. } = head.weight.weight;
        self.scratch(&self.footprint.cross_entropy(hidden.rows, vocab, cols))
    }

    /// Takes no more memory than cross-entropy.
    fn log_probabilities(&self, hidden: &Matrix, head: Head<'_, Self>, _: &Vector, _: &mut Vector) -> Result<()> {
        check::softcap("log_probabilities", head.softcap)?;
        let Table { rows: vocab, cols, .. } = head.weight.weight;
        self.scratch(&self.footprint.cross_entropy(hidden.rows, vocab, cols))
    }

    fn linear_divergence(
        &self,
        hidden: &Matrix,
        _: &Matrix,
        head: Head<'_, Self>,
        _: Divergence,
        _: &mut Vector,
        _: &mut Matrix,
    ) -> Result<()> {
        check::softcap("linear_divergence", head.softcap)?;
        let Table { rows: vocab, cols, .. } = head.weight.weight;
        self.scratch(&self.footprint.distances(hidden.rows, vocab, cols, head.softcap.is_some()))
    }

    fn linear_emd(
        &self,
        hidden: &Matrix,
        head: Head<'_, Self>,
        _: &Vector,
        _: Emd,
        _: &mut Vector,
        _: &mut Matrix,
    ) -> Result<()> {
        check::softcap("linear_emd", head.softcap)?;
        let Table { rows: vocab, cols, .. } = head.weight.weight;
        self.scratch(&self.footprint.distances(hidden.rows, vocab, cols, head.softcap.is_some()))
    }

    fn logits(&self, _: &Matrix, head: Head<'_, Self>, _: &mut Vector) -> Result<()> {
        check::softcap("logits", head.softcap)
    }
}

fn low_rank<F: Footprint>(x: &Matrix, weight: &Linear, path: &LoraPath<'_, DryRun<F>>) -> LowRank {
    let drops = path.dropout.as_ref().is_some_and(|dropout| dropout.drops());
    LowRank { rows: x.rows, inp: weight.weight.cols, out: weight.weight.rows, rank: path.rank, drops }
}

/// The layer without a low-rank path.
fn unadapted(x: &Matrix, weight: &Linear) -> LowRank {
    LowRank { rows: x.rows, inp: weight.weight.cols, out: weight.weight.rows, rank: 0, drops: false }
}
