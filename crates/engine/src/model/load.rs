//! Loads the base model's weights onto a device.

use super::norms::OutputNorm;
use super::{Decoder, FrozenProjection, Layer, rotary};
use crate::WorkerError;
use ballast_basemodel::{Activation, Architecture, BaseModel, Elements, Projection, Tensor};
use ballast_kernels::{AttentionShape, Backend, Encoded, FrozenWeight, GatedActivation, NormKind, Storage};
use std::sync::Arc;

/// Returns the tensor with this name and shape, row-major.
pub type Weights<'a> = dyn Fn(&str, &[usize]) -> Result<FrozenWeight, WorkerError> + 'a;

impl<B: Backend> Decoder<B> {
    /// Loads a base model. A backend that computes in host memory may continue to read its files.
    ///
    /// # Errors
    /// When a tensor is missing or malformed, or the device is out of memory.
    pub fn load(backend: &Arc<B>, model: &BaseModel) -> Result<Self, WorkerError> {
        Self::load_for_sequences_of(usize::MAX, backend, model)
    }

    /// The same for sequences of at most `tokens` tokens. For a model with a long context this is faster and takes less memory.
    ///
    /// # Errors
    /// As [`Decoder::load`].
    pub fn load_for_sequences_of(tokens: usize, backend: &Arc<B>, model: &BaseModel) -> Result<Self, WorkerError> {
        let architecture = model.architecture().for_sequences_of(tokens);
        Self::from_weights(backend, &architecture, &|name, shape| Ok(weight(model.tensor(name, shape)?)))
    }

    /// A decoder with this architecture, and weights from a function that gets their Hugging Face names.
    ///
    /// # Errors
    /// The errors of `weights`, and when the device is out of memory.
    pub fn from_weights(
        backend: &Arc<B>,
        architecture: &Architecture,
        weights: &Weights<'_>,
    ) -> Result<Self, WorkerError> {
        let a = architecture;
        let table = weights("model.embed_tokens.weight", &[a.vocab_size, a.hidden_size])?;
        let embedding = backend.pack_embedding(table, a.vocab_size, a.hidden_size)?;
        let head = if a.tied_embeddings {
            backend.tied_head(&embedding)?
        } else {
            let weight = weights("lm_head.weight", &[a.vocab_size, a.hidden_size])?;
            backend.pack_linear(weight, a.vocab_size, a.hidden_size, None)?
        };
        let layers = (0..a.layers).map(|layer| load_layer(&**backend, a, layer, weights)).collect::<Result<_, _>>()?;
        let final_norm = backend.upload_reals(&weights("model.norm.weight", &[a.hidden_size])?.to_f32())?;
        let (cos, sin) = rotary::tables(a);
        Ok(Self {
            attention: AttentionShape {
                heads: a.heads,
                kv_heads: a.kv_heads,
                head_dim: a.head_dim,
                scale: (1.0 / (a.head_dim as f64).sqrt()) as f32,
                window: a.sliding_window,
            },
            norm_kind: if a.norm_unit_offset { NormKind::UnitOffset } else { NormKind::Plain },
            activation: match a.activation {
                Activation::Silu => GatedActivation::Silu,
                Activation::GeluTanh => GatedActivation::GeluTanh,
            },
            embedding,
            layers,
            final_norm,
            head,
            rotary: backend.upload_rotary(&cos, &sin, a.head_dim / 2)?,
            architecture: a.clone(),
            backend: Arc::clone(backend),
        })
    }
}

/// The tensor as a frozen weight, read in place if possible.
fn weight(tensor: Tensor) -> FrozenWeight {
    let elements = match tensor.elements() {
        // Files are little-endian, like the supported processors.
        _ if cfg!(target_endian = "big") => None,
        Some(Elements::F32(bytes)) => FrozenWeight::new(bytes, Storage::F32),
        Some(Elements::Bf16(bytes)) => FrozenWeight::new(bytes, Storage::Bf16),
        None => None,
    };
    elements.unwrap_or_else(|| FrozenWeight::encoded(Arc::new(InFile(tensor))))
}

/// An encoded tensor of the model's files, which is decoded whenever it is used.
#[derive(Debug)]
struct InFile(Tensor);

impl Encoded for InFile {
    fn shape(&self) -> [usize; 2] {
        self.0.shape()
    }

    fn decode(&self, row: usize, from: usize, out: &mut [f32]) {
        self.0.decode(row, from, out);
    }
}

fn load_layer<B: Backend>(
    backend: &B,
    a: &Architecture,
    layer: usize,
    weights: &Weights<'_>,
) -> Result<Layer<B>, WorkerError> {
    let vector = |name: &str, len: usize| -> Result<B::Reals, WorkerError> {
        Ok(backend.upload_reals(&weights(&format!("model.layers.{layer}.{name}.weight"), &[len])?.to_f32())?)
    };
    let projection = |projection: Projection| -> Result<FrozenProjection<B>, WorkerError> {
        let (out, inp) = a.projection_shape(projection);
        let name = format!("model.layers.{layer}.{}.{}", projection.block(), projection.name());
        let bias = a.has_bias(projection).then(|| weights(&format!("{name}.bias"), &[out])).transpose()?;
        let bias = bias.as_ref().map(FrozenWeight::to_f32);
        let weight = weights(&format!("{name}.weight"), &[out, inp])?;
        let norm = match a.output_norm(projection) {
            Some((name, channels)) => Some(OutputNorm { weight: vector(name, channels)?, groups: out / channels }),
            None => None,
        };
        Ok(FrozenProjection { linear: backend.pack_linear(weight, out, inp, bias.as_deref())?, norm })
    };
    let [attention_norm, mlp_norm] = match a.input_norms() {
        Some(names) => names.map(|name| vector(name, a.hidden_size).map(Some)),
        None => [Ok(None), Ok(None)],
    };
    let [q, k, v, o, gate, up, down] = Projection::ALL.map(projection);
    let projections = [q?, k?, v?, o?, gate?, up?, down?];
    Ok(Layer { attention_norm: attention_norm?, mlp_norm: mlp_norm?, projections })
}
