//! The operations of the dry run: each allocates its scratch memory, and computes nothing.

use crate::contract::{
    AdamW, AttentionBackwardOps, AttentionOps, AttentionShape, Bucket, Decoding, Direction, DistanceOps, Divergence,
    Emd, FixedPointOps, GatedActivation, GatedOps, Head, HeadOps, LinearOps, LoraPath, LowRank, NormKind, NormOps,
    OptimizerOps, Result, RotaryOps, RowOps, Segment, Target, check_softcap,
};
use crate::dry_run::{DryRun, Held, Linear, Matrix, Table, Vector};
use crate::footprint::Footprint;

impl<F: Footprint> RowOps for DryRun<F> {
    fn embedding(&self, _: &Table, _: &Vector, _: f32, _: &mut Matrix) -> Result<()> {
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
}

impl<F: Footprint> NormOps for DryRun<F> {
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
}

impl<F: Footprint> LinearOps for DryRun<F> {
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
}

impl<F: Footprint> RotaryOps for DryRun<F> {
    fn rotary(&self, _: &mut Matrix, _: usize, _: &[Held; 2], _: &Vector, _: Direction) -> Result<()> {
        Ok(())
    }
}

impl<F: Footprint> AttentionOps for DryRun<F> {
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
}

impl<F: Footprint> AttentionBackwardOps for DryRun<F> {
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
}

impl<F: Footprint> Decoding for DryRun<F> {
    type KvCache = [Held; 2];

    fn kv_cache(&self, capacity: usize, shape: &AttentionShape) -> Result<[Held; 2]> {
        let bytes = capacity * shape.kv_heads * shape.head_dim * self.footprint.storage();
        Ok([self.buffer(bytes, "a key cache")?, self.buffer(bytes, "a value cache")?])
    }

    fn append_to_cache(&self, _: &Matrix, _: &Matrix, _: &mut [Held; 2]) -> Result<()> {
        Ok(())
    }

    fn attention_cached(
        &self,
        q: &Matrix,
        _: &Matrix,
        _: &Matrix,
        _: &mut [Held; 2],
        shape: &AttentionShape,
        _: &mut Matrix,
    ) -> Result<()> {
        self.scratch(&self.footprint.attention(q.rows, shape))
    }

    fn attention_cached_each(
        &self,
        q: &Matrix,
        _: &Matrix,
        _: &Matrix,
        _: &mut [&mut [Held; 2]],
        shape: &AttentionShape,
        _: &mut Matrix,
    ) -> Result<()> {
        self.scratch(&self.footprint.attention(q.rows, shape))
    }
}

impl<F: Footprint> GatedOps for DryRun<F> {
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
}

impl<F: Footprint> HeadOps for DryRun<F> {
    fn linear_cross_entropy(
        &self,
        hidden: &Matrix,
        head: Head<'_, Self>,
        _: &Vector,
        _: &mut Vector,
        _: Option<&mut Matrix>,
    ) -> Result<()> {
        check_softcap("linear_cross_entropy", head.softcap)?;
        let Table { rows: vocab, cols, .. } = head.weight.weight;
        self.scratch(&self.footprint.cross_entropy(hidden.rows, vocab, cols))
    }

    /// Takes no more memory than cross-entropy.
    fn log_probabilities(&self, hidden: &Matrix, head: Head<'_, Self>, _: &Vector, _: &mut Vector) -> Result<()> {
        check_softcap("log_probabilities", head.softcap)?;
        let Table { rows: vocab, cols, .. } = head.weight.weight;
        self.scratch(&self.footprint.cross_entropy(hidden.rows, vocab, cols))
    }

    fn logits(&self, _: &Matrix, head: Head<'_, Self>, _: &mut Vector) -> Result<()> {
        check_softcap("logits", head.softcap)
    }
}

impl<F: Footprint> DistanceOps for DryRun<F> {
    fn linear_divergence(
        &self,
        hidden: &Matrix,
        _: &Matrix,
        head: Head<'_, Self>,
        _: Divergence,
        _: &mut Vector,
        _: &mut Matrix,
    ) -> Result<()> {
        check_softcap("linear_divergence", head.softcap)?;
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
        check_softcap("linear_emd", head.softcap)?;
        let Table { rows: vocab, cols, .. } = head.weight.weight;
        self.scratch(&self.footprint.distances(hidden.rows, vocab, cols, head.softcap.is_some()))
    }
}

impl<F: Footprint> FixedPointOps for DryRun<F> {
    fn accumulate_fixed(&self, _: &Vector, _: &Bucket<'_>, _: u32, _: &mut Vector, _: &mut Vector) -> Result<()> {
        Ok(())
    }

    fn fixed_to_gradient(&self, _: &Vector, _: &Bucket<'_>, _: f64, _: &mut Vector) -> Result<()> {
        Ok(())
    }

    fn max_abs(&self, _: &Vector, segments: &[Segment]) -> Result<Vec<f32>> {
        Ok(vec![0.0; segments.len()])
    }

    fn squared_norm(&self, _: &Vector) -> Result<f64> {
        Ok(0.0)
    }
}

impl<F: Footprint> OptimizerOps for DryRun<F> {
    fn add_scaled(&self, _: &mut Vector, _: f32, _: &Vector, _: usize) -> Result<()> {
        Ok(())
    }

    fn moving_average(&self, _: &mut Vector, _: &Vector, _: f32) -> Result<()> {
        Ok(())
    }

    fn copy_reals(&self, _: &Vector, _: &mut Vector, _: usize) -> Result<()> {
        Ok(())
    }

    fn narrow(&self, _: &Vector, _: &mut Vector) -> Result<()> {
        Ok(())
    }

    fn widen(&self, _: &Vector, _: &mut Vector, _: usize) -> Result<()> {
        Ok(())
    }

    fn adamw(&self, _: &mut Vector, _: &Vector, _: &mut Vector, _: &mut Vector, _: &AdamW) -> Result<()> {
        Ok(())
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
