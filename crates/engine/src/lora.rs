//! The adapter: low-rank paths that are added to frozen linear layers (Hu et al., LoRA, 2106.09685).
//!
//! All parameters are in one flat vector, tensor after tensor in the model's order. [`LoraLayout`] has their positions and PEFT's names for
//! them.

use crate::WorkerError;
use ballast_adapter::{select, selects};
use ballast_basemodel::{Architecture, LinearSpec};
use ballast_kernels::{Backend, Bucket, Dropout, LoraPath, Philox, Segment};
use ballast_proto::v1;
use std::ops::Range;

/// One parameter tensor of the adapter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoraTensor {
    /// Its name in `adapter_model.safetensors`.
    pub name: String,
    /// Rows and columns: `[rank, in]` for A, `[out, rank]` for B.
    pub shape: [usize; 2],
    /// Its elements in the flat vector.
    pub range: Range<usize>,
}

/// The tensors of one layer. They are contiguous, and are summed and reduced together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LayerTensors {
    /// The decoder's layer.
    pub(crate) layer: usize,
    /// Their indices.
    pub(crate) tensors: Range<usize>,
    /// Their elements in the flat vector.
    pub(crate) elements: Range<usize>,
}

impl LayerTensors {
    /// The layer as a bucket; `segments` has one for each tensor of the adapter.
    pub(crate) fn bucket<'a>(&self, segments: &'a [Segment]) -> Bucket<'a> {
        Bucket { segments, members: self.tensors.clone(), elements: self.elements.clone() }
    }
}

/// The two tensors of one linear layer's path, as ranges of the flat vector.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LoraModule {
    a: Range<usize>,
    b: Range<usize>,
}

/// The position of every adapter parameter in the flat vector.
#[derive(Clone, Debug, PartialEq)]
pub struct LoraLayout {
    rank: usize,
    scaling: f32,
    dropout: f32,
    tensors: Vec<LoraTensor>,
    /// By [`LinearSpec::number`]; `None` for a linear layer without an adapter.
    modules: Vec<Option<LoraModule>>,
    /// Only layers that have tensors.
    layers: Vec<LayerTensors>,
    targets: Vec<String>,
    parameters: usize,
}

impl LoraLayout {
    /// The adapter that a run asks for, on this architecture.
    ///
    /// # Errors
    /// [`WorkerError::LoraTargets`] for a target that names no linear layer; [`WorkerError::RunSpec`] for a rank of 0, no targets, or
    /// a scaling or dropout that is out of range.
    pub fn new(architecture: &Architecture, lora: &v1::Lora) -> Result<Self, WorkerError> {
        let adapted = targets(architecture, &lora.target_modules)?;
        if lora.rank == 0 {
            return Err(WorkerError::RunSpec("lora.rank must be at least 1".into()));
        }
        if !(0.0..1.0).contains(&lora.dropout) {
            return Err(WorkerError::RunSpec(format!("lora.dropout is {}; it must be in [0, 1)", lora.dropout)));
        }
        if !lora.scaling.is_finite() {
            return Err(WorkerError::RunSpec(format!("lora.scaling is {}; it must be finite", lora.scaling)));
        }
        let mut layout = Self {
            rank: lora.rank as usize,
            scaling: lora.scaling as f32,
            dropout: lora.dropout as f32,
            tensors: Vec::new(),
            modules: vec![None; adapted.last().map_or(0, |last| last.number + 1)],
            layers: Vec::new(),
            targets: lora.target_modules.clone(),
            parameters: 0,
        };
        for of_layer in adapted.chunk_by(|one, next| one.layer == next.layer) {
            let (tensors, elements) = (layout.tensors.len(), layout.parameters);
            for linear in of_layer {
                let tensors = ballast_adapter::tensors(&linear.path, linear.shape, layout.rank);
                let [a, b] = tensors.map(|(name, shape)| layout.push(name, shape));
                layout.modules[linear.number] = Some(LoraModule { a, b });
            }
            let (tensors, elements) = (tensors..layout.tensors.len(), elements..layout.parameters);
            layout.layers.push(LayerTensors { layer: of_layer[0].layer, tensors, elements });
        }
        Ok(layout)
    }

    fn push(&mut self, name: String, shape: [usize; 2]) -> Range<usize> {
        let range = self.parameters..self.parameters + shape[0] * shape[1];
        self.tensors.push(LoraTensor { name, shape, range: range.clone() });
        self.parameters = range.end;
        range
    }

    /// The same adapter with its update multiplied by `strength`.
    pub(crate) fn scaled(&self, strength: f32) -> Self {
        Self { scaling: self.scaling * strength, ..self.clone() }
    }

    /// All tensors, in the order of the flat vector.
    #[must_use]
    pub fn tensors(&self) -> &[LoraTensor] {
        &self.tensors
    }

    /// The tensors of each adapted layer, in the order of the flat vector.
    pub(crate) fn layers(&self) -> &[LayerTensors] {
        &self.layers
    }

    /// Whether training uses dropout.
    pub(crate) fn drops(&self) -> bool {
        self.dropout > 0.0
    }

    /// Number of parameters.
    #[must_use]
    pub fn parameters(&self) -> usize {
        self.parameters
    }

    /// The message from which [`LoraLayout::new`] makes this layout again.
    #[must_use]
    pub fn to_wire(&self) -> v1::Lora {
        v1::Lora {
            rank: self.rank as u32,
            alpha: f64::from(self.scaling) * self.rank as f64,
            scaling: self.scaling.into(),
            dropout: self.dropout.into(),
            target_modules: self.targets.clone(),
        }
    }

    /// The tensors as segments with these fixed-point exponents, one per tensor.
    #[must_use]
    pub fn segments(&self, exponents: &[i32]) -> Vec<Segment> {
        let segment = |(tensor, &exponent): (&LoraTensor, &i32)| Segment { range: tensor.range.clone(), exponent };
        self.tensors.iter().zip(exponents).map(segment).collect()
    }

    /// Initial parameters, as in PEFT: A is uniform within ±1/sqrt(in) (Kaiming with a = sqrt(5)), B is zero.
    ///
    /// Each value depends only on seed, tensor and element.
    #[must_use]
    pub fn initial_parameters(&self, seed: u64) -> Vec<f32> {
        let generator = Philox::new([seed as u32, (seed >> 32) as u32]);
        let mut parameters = vec![0.0; self.parameters];
        for (number, module) in self.modules.iter().enumerate() {
            let Some(module) = module else { continue };
            let bound = 1.0 / ((module.a.len() / self.rank) as f64).sqrt();
            for (quad, values) in parameters[module.a.clone()].chunks_mut(4).enumerate() {
                let words = generator.words([quad as u32, number as u32, 0, INITIALIZATION]);
                for (value, word) in values.iter_mut().zip(words) {
                    *value = (bound * (f64::from(word) / 2f64.powi(31) - 1.0)) as f32;
                }
            }
        }
        parameters
    }

    /// Whether the linear layer with this number has an adapter.
    pub(crate) fn adapts(&self, number: usize) -> bool {
        self.modules.get(number).is_some_and(Option::is_some)
    }

    /// The number of the first linear layer that has an adapter. No gradient flows below it.
    pub(crate) fn lowest(&self) -> usize {
        self.modules.iter().position(Option::is_some).unwrap_or(self.modules.len())
    }
}

/// Makes these random words different from all others with the same seed.
const INITIALIZATION: u32 = 0x4c6f_5241;

fn targets(architecture: &Architecture, names: &[String]) -> Result<Vec<LinearSpec>, WorkerError> {
    if names.is_empty() {
        return Err(WorkerError::RunSpec("lora.target_modules is empty".into()));
    }
    let linears = select(architecture, names);
    if let Some(unknown) = names.iter().find(|name| !linears.iter().any(|linear| selects(name, linear))) {
        return Err(WorkerError::LoraTargets {
            module: unknown.clone(),
            allowed: architecture.linear_names().join(", "),
        });
    }
    Ok(linears)
}

/// Key of the dropout masks of one step.
#[derive(Clone, Copy, Debug)]
pub struct DropoutKey {
    /// The run's seed.
    pub seed: u64,
    /// The step, from 1.
    pub step: u64,
}

/// An adapter: the layout and the values of its parameters.
pub struct Adapter<'a, B: Backend> {
    /// Positions of the parameters.
    pub layout: &'a LoraLayout,
    /// Values of the parameters.
    pub parameters: &'a B::Reals,
    /// Key of the dropout masks; `None` in evaluation.
    pub dropout: Option<DropoutKey>,
}

impl<B: Backend> Clone for Adapter<'_, B> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<B: Backend> Copy for Adapter<'_, B> {}

impl<'a, B: Backend> Adapter<'a, B> {
    /// The low-rank path of the linear layer with this number, if it has one.
    pub(crate) fn path(&self, number: usize, packing: &'a B::Packing) -> Option<LoraPath<'a, B>> {
        let module = self.layout.modules.get(number)?.as_ref()?;
        let dropout = self.dropout.filter(|_| self.layout.dropout > 0.0).map(|key| Dropout {
            probability: self.layout.dropout,
            seed: key.seed,
            step: key.step,
            module: number as u32,
            packing,
        });
        Some(LoraPath {
            parameters: self.parameters,
            a: module.a.clone(),
            b: module.b.clone(),
            rank: self.layout.rank,
            scaling: self.layout.scaling,
            dropout,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_basemodel::Hyperparameters;

    fn small() -> Hyperparameters {
        Hyperparameters {
            hidden_size: 8,
            intermediate_size: 12,
            heads: 2,
            kv_heads: 1,
            head_dim: 4,
            ..Hyperparameters::tiny()
        }
    }

    fn architecture() -> Architecture {
        small().describe()
    }

    fn lora(targets: &[&str]) -> v1::Lora {
        v1::Lora {
            rank: 3,
            alpha: 6.0,
            scaling: 2.0,
            dropout: 0.0,
            target_modules: targets.iter().map(ToString::to_string).collect(),
        }
    }

    #[test]
    fn tensors_tile_the_vector_under_pefts_names() {
        let layout = LoraLayout::new(&architecture(), &lora(&["v_proj", "down_proj"])).unwrap();
        let tensors = layout.tensors();
        assert_eq!(tensors.len(), 8);
        assert_eq!(tensors[0].name, "base_model.model.model.layers.0.self_attn.v_proj.lora_A.weight");
        assert_eq!(tensors[7].name, "base_model.model.model.layers.1.mlp.down_proj.lora_B.weight");
        assert_eq!((tensors[0].shape, tensors[1].shape), ([3, 8], [4, 3]));
        assert_eq!((tensors[6].shape, tensors[7].shape), ([3, 12], [8, 3]));
        let mut end = 0;
        for tensor in tensors {
            assert_eq!(tensor.range, end..end + tensor.shape[0] * tensor.shape[1]);
            end = tensor.range.end;
        }
        assert_eq!(end, layout.parameters());
        let [first, second] = layout.layers() else { panic!("{:?}", layout.layers()) };
        assert_eq!((first.tensors.clone(), second.tensors.clone()), (0..4, 4..8));
        assert_eq!((first.elements.start, second.elements.end), (0, end));
        assert_eq!(first.elements.end, tensors[4].range.start);
    }

    #[test]
    fn a_is_uniform_within_its_bound_and_b_is_zero() {
        let wide = Hyperparameters { hidden_size: 4096, ..small() }.describe();
        let layout = LoraLayout::new(&wide, &lora(&["q_proj"])).unwrap();
        let parameters = layout.initial_parameters(7);
        let a = &parameters[layout.tensors()[0].range.clone()];
        let bound = 1.0 / 64.0;
        assert!(a.iter().all(|value| value.abs() <= bound));
        let mean = a.iter().map(|&v| f64::from(v)).sum::<f64>() / a.len() as f64;
        let variance = a.iter().map(|&v| f64::from(v).powi(2)).sum::<f64>() / a.len() as f64;
        assert!(mean.abs() < 0.001, "{mean}");
        assert!((variance / f64::from(bound * bound / 3.0) - 1.0).abs() < 0.03, "{variance}");
        assert!(parameters[layout.tensors()[1].range.clone()].iter().all(|&value| value == 0.0));
    }

    #[test]
    fn initial_values_depend_on_seed_and_tensor() {
        let layout = LoraLayout::new(&architecture(), &lora(&["q_proj", "k_proj"])).unwrap();
        let (one, two) = (layout.initial_parameters(1), layout.initial_parameters(2));
        assert_eq!(one, layout.initial_parameters(1));
        assert_ne!(one, two);
        let (q, k) = (&layout.tensors()[0].range, &layout.tensors()[2].range);
        assert_ne!(one[q.clone()], one[k.clone()]);
        // A tensor's values do not depend on the run's other targets.
        let alone = LoraLayout::new(&architecture(), &lora(&["k_proj"])).unwrap();
        assert_eq!(alone.initial_parameters(1)[alone.tensors()[0].range.clone()], one[k.clone()]);
    }

    #[test]
    fn gradients_reach_no_lower_than_the_lowest_adapter() {
        let lowest = |target| LoraLayout::new(&architecture(), &lora(&[target])).unwrap().lowest();
        assert_eq!(["q_proj", "o_proj", "down_proj"].map(lowest), [0, 3, 6]);
    }

    #[test]
    fn bad_adapters_are_refused() {
        let refused = |lora: v1::Lora| LoraLayout::new(&architecture(), &lora).unwrap_err().to_string();
        assert!(refused(lora(&["q_proj", "qproj"])).contains("`qproj`"));
        assert!(refused(lora(&[])).contains("empty"));
        assert!(refused(v1::Lora { rank: 0, ..lora(&["q_proj"]) }).contains("rank"));
        assert!(refused(v1::Lora { dropout: 1.0, ..lora(&["q_proj"]) }).contains("dropout"));
        assert!(refused(v1::Lora { scaling: f64::NAN, ..lora(&["q_proj"]) }).contains("scaling"));
    }
}
