//! Forward and backward pass.

use super::{
    AttentionShape, Direction, Divergence, Emd, FrozenWeights, GatedActivation, Head, LoraPath, NormKind, Result,
    Target,
};

/// The operations of a decoder's layers and its output head, forward and backward.
pub trait Layers: FrozenWeights {
    /// `out[t] = scale * table[ids[t]]`. `out: [T, H]`. No gradient: embeddings are frozen.
    fn embedding(
        &self,
        table: &Self::Embedding,
        ids: &Self::Indices,
        scale: f32,
        out: &mut Self::Activations,
    ) -> Result<()>;

    /// Residual add fused with RMSNorm (Zhang and Sennrich, 1910.07467):
    /// `x += delta` (when given), then `out = x * inv_rms * w`, `inv_rms = 1 / sqrt(mean(x²) + eps)`.
    ///
    /// The norm is taken over groups of `weight.len()` consecutive elements. A row has one group (layer norms) or several (norms per head).
    /// `w` is `weight`, or `1 + weight` for [`NormKind::UnitOffset`]. `inv_rms: [rows * cols / weight.len()]` is saved for the backward
    /// pass.
    #[allow(clippy::too_many_arguments)]
    fn add_rms_norm(
        &self,
        x: &mut Self::Activations,
        delta: Option<&Self::Activations>,
        weight: &Self::Reals,
        eps: f32,
        kind: NormKind,
        out: &mut Self::Activations,
        inv_rms: &mut Self::Reals,
    ) -> Result<()>;

    /// Gradient of [`Layers::add_rms_norm`] with respect to the sum `x` (and so to `delta`), given `x` *after* the add.
    fn rms_norm_backward(
        &self,
        d_out: &Self::Activations,
        x: &Self::Activations,
        weight: &Self::Reals,
        kind: NormKind,
        inv_rms: &Self::Reals,
        d_x: Target<'_, Self::Activations>,
    ) -> Result<()>;

    /// A frozen linear layer with its low-rank path (Hu et al., 2106.09685), as one operation:
    /// `y = x Wᵀ + bias + scaling * (drop(x) Aᵀ) Bᵀ`; `x: [T, in]`, `y: [T, out]`.
    ///
    /// With a `lora` path, `down: [T * rank]` receives `drop(x) Aᵀ` for the backward pass.
    fn linear(
        &self,
        x: &Self::Activations,
        weight: &Self::Linear,
        lora: Option<(&LoraPath<'_, Self>, &mut Self::Reals)>,
        y: &mut Self::Activations,
    ) -> Result<()>;

    /// Gradients of [`Layers::linear`]. The gradient of `W` is never computed.
    ///
    /// With a `lora` path and its saved `down`, the ranges `path.a` and `path.b` of `d_parameters` are overwritten:
    /// `dB = scaling * dyᵀ down`, `dA = (scaling * dy B)ᵀ drop(x)`.
    /// `d_x`, when wanted, receives `dy W + drop'(scaling * dy B A)`.
    #[allow(clippy::type_complexity)]
    fn linear_backward(
        &self,
        d_y: &Self::Activations,
        x: &Self::Activations,
        weight: &Self::Linear,
        lora: Option<(&LoraPath<'_, Self>, &Self::Reals, &mut Self::Reals)>,
        d_x: Option<Target<'_, Self::Activations>>,
    ) -> Result<()>;

    /// Rotary position embedding (Su et al., 2104.09864) in place, on `heads` heads of `x: [T, heads * head_dim]`,
    /// pairing element `i` with `i + head_dim / 2` (the half-split layout of safetensors checkpoints).
    /// [`Direction::Backward`] rotates back, which is the gradient.
    fn rotary(
        &self,
        x: &mut Self::Activations,
        heads: usize,
        tables: &Self::Rotary,
        packing: &Self::Packing,
        direction: Direction,
    ) -> Result<()>;

    /// Causal attention within each packed sequence, with grouped key/value heads and an optional sliding window.
    /// `q, out: [T, heads * head_dim]`, `k, v: [T, kv_heads * head_dim]`; `log_sum_exp: [T * heads]` (row `t`, head `h` at
    /// `t * heads + h`) is saved for the backward pass. The score matrix of a long sequence is never materialized.
    #[allow(clippy::too_many_arguments)]
    fn attention(
        &self,
        q: &Self::Activations,
        k: &Self::Activations,
        v: &Self::Activations,
        packing: &Self::Packing,
        shape: &AttentionShape,
        out: &mut Self::Activations,
        log_sum_exp: &mut Self::Reals,
    ) -> Result<()>;

    /// Gradients of [`Layers::attention`] (the recomputing scheme of FlashAttention, 2205.14135).
    #[allow(clippy::too_many_arguments)]
    fn attention_backward(
        &self,
        d_out: &Self::Activations,
        q: &Self::Activations,
        k: &Self::Activations,
        v: &Self::Activations,
        out: &Self::Activations,
        log_sum_exp: &Self::Reals,
        packing: &Self::Packing,
        shape: &AttentionShape,
        d_q: &mut Self::Activations,
        d_k: &mut Self::Activations,
        d_v: &mut Self::Activations,
    ) -> Result<()>;

    /// `out = act(gate) * up`, elementwise (Shazeer, 2002.05202).
    fn gated(
        &self,
        gate: &Self::Activations,
        up: &Self::Activations,
        activation: GatedActivation,
        out: &mut Self::Activations,
    ) -> Result<()>;

    /// Gradients of [`Layers::gated`].
    fn gated_backward(
        &self,
        d_out: &Self::Activations,
        gate: &Self::Activations,
        up: &Self::Activations,
        activation: GatedActivation,
        d_gate: &mut Self::Activations,
        d_up: &mut Self::Activations,
    ) -> Result<()>;

    /// `x += y`.
    fn add(&self, x: &mut Self::Activations, y: &Self::Activations) -> Result<()>;

    /// `out[i] = x[rows[i]]`; rows are distinct.
    fn gather_rows(&self, x: &Self::Activations, rows: &Self::Indices, out: &mut Self::Activations) -> Result<()>;

    /// Gradient of [`Layers::gather_rows`]: `d_x[rows[i]] = d_out[i]`, all other rows zero.
    fn scatter_rows(&self, d_out: &Self::Activations, rows: &Self::Indices, d_x: &mut Self::Activations) -> Result<()>;

    /// `x[i] *= factors[i]`, with a factor for each row.
    fn scale_rows(&self, x: &mut Self::Activations, factors: &[f32]) -> Result<()>;

    /// Output head and cross-entropy. The vocabulary is processed in chunks, so the logits never exist as a whole. `hidden: [N, H]`,
    /// `losses: [N]` (nats, per position). `d_hidden`, if given, receives the gradient of the *sum* of the losses. The head is frozen.
    fn linear_cross_entropy(
        &self,
        hidden: &Self::Activations,
        head: Head<'_, Self>,
        targets: &Self::Indices,
        losses: &mut Self::Reals,
        d_hidden: Option<&mut Self::Activations>,
    ) -> Result<()>;

    /// `out[n] = log p(targets[n] | hidden[n])`, in nats, chunked as above.
    fn log_probabilities(
        &self,
        hidden: &Self::Activations,
        head: Head<'_, Self>,
        targets: &Self::Indices,
        out: &mut Self::Reals,
    ) -> Result<()>;

    /// How far the logits of `hidden` are from those of `reference`, the hidden states of a reference model with the same head. Both are
    /// `[N, H]`, `losses: [N]`. `d_hidden` receives the gradient of the *sum* of the losses. Equal operands give exact zeros. Logits exist
    /// for a chunk of rows at a time.
    fn linear_divergence(
        &self,
        hidden: &Self::Activations,
        reference: &Self::Activations,
        head: Head<'_, Self>,
        kind: Divergence,
        losses: &mut Self::Reals,
        d_hidden: &mut Self::Activations,
    ) -> Result<()>;

    /// The earth mover's distance from the predicted distribution of each row to its target, chunked likewise. `distances: [N]`, each in
    /// `[0, 2]`. `d_hidden` receives the gradient of the *sum* of the distances.
    fn linear_emd(
        &self,
        hidden: &Self::Activations,
        head: Head<'_, Self>,
        targets: &Self::Indices,
        kind: Emd,
        distances: &mut Self::Reals,
        d_hidden: &mut Self::Activations,
    ) -> Result<()>;

    /// The logits of a few rows, `[N * vocab]`, for decoding and for complete distributions.
    fn logits(&self, hidden: &Self::Activations, head: Head<'_, Self>, out: &mut Self::Reals) -> Result<()>;
}
