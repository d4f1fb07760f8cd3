//! Compares the memory estimate of a run with its actual memory use.

use super::support::{
    ALL_LINEAR, decoder_on, mixed, objectives, run_spec, sample, sequence, trainer, with_olmo2_norms,
};
use ballast_basemodel::{Activation, Architecture, Hyperparameters, QkNorm, StoredWeights};
use ballast_engine::Device;
use ballast_engine::collective::SingleRank;
use ballast_engine::lora::{Adapter, LoraLayout};
use ballast_engine::memory::{MemoryEstimate, MicroBatchSize, estimate, of_run};
use ballast_engine::model::{Batch, Decoder, Keep, Pass, Rows};
use ballast_engine::progress::Progress;
use ballast_kernels::cpu::{CpuBackend, CpuFootprint, Isa};
use ballast_kernels::dry_run::DryRun;
use ballast_kernels::{
    AttentionBackwardScratch, AttentionScratch, AttentionShape, Backend, Buffers, DistanceScratch, Footprint,
    FrozenWeight, HeadOps, HeadScratch, LinearScratch, LowRank, PackedLayout, RowScratch, Storage,
};
use ballast_proto::common_prefix;
use ballast_proto::v1::{Dtype, LargestMicroBatch, Lora, RunSpec, Sequence, Stream};

/// Tolerance for small buffers, in bytes; an eighth of it is rounding.
const SMALL: usize = 32 << 10;

/// Models in which the MLP, the head or attention take most memory, and one that keeps activations from before its norms.
pub(crate) fn models() -> [Hyperparameters; 4] {
    let tiny = Hyperparameters { max_positions: 512, ..Hyperparameters::tiny() };
    [
        Hyperparameters { layers: 10, hidden_size: 64, intermediate_size: 256, ..tiny },
        Hyperparameters { layers: 3, vocab_size: 3000, tied_embeddings: true, qkv_bias: true, ..tiny },
        Hyperparameters {
            layers: 6,
            heads: 8,
            kv_heads: 2,
            head_dim: 16,
            qk_norm: Some(QkNorm::Head),
            norm_unit_offset: true,
            activation: Activation::GeluTanh,
            ..tiny
        },
        with_olmo2_norms(Hyperparameters { layers: 6, hidden_size: 64, intermediate_size: 96, ..tiny }),
    ]
}

pub(crate) fn architectures() -> [Architecture; 4] {
    models().map(|model| model.describe())
}

/// A model without files.
pub(crate) const STORED: StoredWeights = StoredWeights { bytes: 0, bf16: false };

/// A run with these target modules.
pub(crate) fn run(targets: &[&str], dropout: f64, activation_checkpointing: bool) -> RunSpec {
    let run = run_spec();
    let target_modules = targets.iter().map(ToString::to_string).collect();
    let lora = run.lora.clone().map(|lora| Lora { rank: 4, dropout, target_modules, ..lora });
    RunSpec { lora, activation_checkpointing, ..run }
}

/// Bytes of an idle trainer, and the additional maximum during a step.
pub(crate) struct Measured {
    pub(crate) resident: usize,
    pub(crate) passing: usize,
}

/// Returns a backend's bytes in use and their peak, and resets the peak.
pub(crate) type Meter<B> = (fn(&B) -> (usize, usize), fn(&B));

/// Estimated and measured memory of a run with one step of this micro-batch.
pub(crate) fn compare<B: Backend, F: Footprint>(
    backend: B,
    footprint: F,
    (usage, reset): Meter<B>,
    architecture: &Architecture,
    run: &RunSpec,
    sequences: &[Sequence],
) -> (MemoryEstimate, Measured) {
    let decoder = decoder_on(backend, architecture);
    let mut trainer = trainer(&decoder, run);
    let backend = &**decoder.backend();
    let tokens = sequences.iter().map(|sequence| sequence.token_ids.len() as u64).sum();
    let largest = LargestMicroBatch {
        tokens,
        distinct_tokens: tokens - (sequences.len() - 1) as u64 * common_prefix(sequences) as u64,
        loss_tokens: sequences.iter().map(Sequence::loss_tokens).sum(),
    };
    assert_eq!(backend.shares_prefixes(), footprint.prefix_gradients(0).is_some());
    let shares_prefixes = backend.shares_prefixes() && run.lora.as_ref().is_some_and(|lora| lora.dropout == 0.0);
    let keep = if run.activation_checkpointing { Keep::Inputs } else { Keep::Everything };
    let micro_batch = MicroBatchSize::new(&largest, shares_prefixes, keep);
    let estimate = estimate(footprint, architecture, STORED, trainer.layout(), micro_batch, run).unwrap();
    reset(backend);
    let resident = usage(backend).0;
    let streams = [Some(Stream::Task), run.replay.map(|_| Stream::Replay), run.avoid.map(|_| Stream::Avoid)];
    let parts: Vec<_> = streams.into_iter().flatten().map(|stream| (stream, sequences)).collect();
    trainer.step(&mixed(run, 1, &parts), &mut SingleRank).unwrap();
    (estimate, Measured { resident, passing: usage(backend).1 - resident })
}

/// Checks that the measured memory does not exceed the estimate, which is at most 15 % larger.
pub(crate) fn assert_close(what: &str, estimated: usize, measured: usize) {
    assert!(measured <= estimated, "{what}: {measured} bytes taken where {estimated} were said");
    assert!(
        estimated <= measured + measured * 15 / 100 + SMALL,
        "{what}: {measured} bytes where {estimated} were said"
    );
}

pub(crate) const OF_CPU: Meter<CpuBackend> =
    (|backend| (backend.memory().in_use, backend.memory().peak), CpuBackend::reset_peak_memory);

#[test]
fn the_estimate_knows_every_objective() {
    let architecture = &architectures()[0];
    let sequences = [1, 2].map(|number| sample(number, 100, 10, architecture.vocab_size));
    let of = |run: &RunSpec| {
        let backend = CpuBackend::new(1).unwrap();
        let footprint = backend.footprint();
        compare(backend, footprint, OF_CPU, architecture, run, &sequences)
    };
    let run = run(&["q_proj", "down_proj"], 0.0, true);
    let plain = of(&run);
    for (name, _, run) in objectives(&RunSpec { ema: Some(0.9), initial_adapter_sha256: "any".into(), ..run }) {
        let (estimate, measured) = of(&run);
        assert_eq!(estimate.adapter - plain.0.adapter, measured.resident - plain.1.resident, "average and reference");
        assert_close(name, estimate.kept + estimate.transient, measured.passing);
    }
}

#[test]
fn the_estimate_is_what_a_step_takes() {
    for (number, architecture) in architectures().iter().enumerate() {
        for (tokens, threads, checkpointing, dropout, storage) in [
            (40, 1, false, 0.0, Storage::F32),
            (40, 1, true, 0.2, Storage::Bf16),
            (333, 1, false, 0.2, Storage::F32),
            (333, 1, false, 0.0, Storage::Bf16),
            (333, 1, true, 0.0, Storage::F32),
            (512, 1, true, 0.2, Storage::F32),
        ] {
            let run = run(&ALL_LINEAR, dropout, checkpointing);
            let sequences = [sample(1, tokens, tokens / 4, architecture.vocab_size)];
            let backend = CpuBackend::with(threads, storage, Isa::best(storage)).unwrap();
            let footprint = CpuFootprint { threads, storage };
            let (estimate, measured) = compare(backend, footprint, OF_CPU, architecture, &run, &sequences);
            let what = format!(
                "model {number}, {tokens} tokens, checkpointing {checkpointing}, dropout {dropout}, {storage:?}"
            );
            // The backend does not count frozen weights and integers.
            assert!(measured.resident < estimate.weights + estimate.adapter, "{what}: {} resident", measured.resident);
            assert_close(&what, estimate.kept + estimate.transient, measured.passing);
        }
    }
}

/// Weights without an adapter are converted, too.
#[test]
fn one_target_in_bf16_is_estimated_too() {
    for (target, architecture) in [("q_proj", &architectures()[0]), ("down_proj", &architectures()[1])] {
        let run = run(&[target], 0.0, false);
        let sequences = [sample(1, 40, 10, architecture.vocab_size)];
        let (threads, storage) = (1, Storage::Bf16);
        let backend = CpuBackend::with(threads, storage, Isa::best(storage)).unwrap();
        let footprint = CpuFootprint { threads, storage };
        let (estimate, measured) = compare(backend, footprint, OF_CPU, architecture, &run, &sequences);
        assert_close(target, estimate.kept + estimate.transient, measured.passing);
    }
}

/// A long system prompt before short samples is stored once.
#[test]
fn a_common_prefix_is_estimated_once() {
    let architecture = &architectures()[0];
    let prompt: Vec<u32> = (0..60).collect();
    let sequences: Vec<Sequence> =
        (0..5).map(|n| sequence(n, [&prompt[..], &sample(n, 9 + n as usize, 0, 61).token_ids].concat(), 63)).collect();
    let tokens: usize = sequences.iter().map(|sequence| sequence.token_ids.len()).sum();
    for (dropout, storage) in [(0.0, Storage::F32), (0.0, Storage::Bf16), (0.2, Storage::F32)] {
        let run = run(&ALL_LINEAR, dropout, false);
        let backend = CpuBackend::with(1, storage, Isa::best(storage)).unwrap();
        let footprint = CpuFootprint { threads: 1, storage };
        let (estimate, measured) = compare(backend, footprint, OF_CPU, architecture, &run, &sequences);
        assert_eq!(estimate.micro_batch.computed < tokens / 2, dropout == 0.0);
        assert_close(&format!("dropout {dropout}, {storage:?}"), estimate.kept + estimate.transient, measured.passing);
    }
}

/// Many short sequences on several threads take no more memory than the estimate, which assumes one long sequence.
#[test]
fn no_packing_takes_more() {
    let architecture = &architectures()[0];
    for (checkpointing, threads) in [(false, 2), (true, 3)] {
        let run = run(&ALL_LINEAR, 0.2, checkpointing);
        let sequences: Vec<Sequence> = (0..24).map(|n| sample(n, 6 + n as usize % 9, 2, 61)).collect();
        let backend = CpuBackend::new(threads).unwrap();
        let footprint = CpuFootprint { threads, storage: Storage::F32 };
        let (estimate, measured) = compare(backend, footprint, OF_CPU, architecture, &run, &sequences);
        assert!(measured.passing <= estimate.kept + estimate.transient, "{estimate}: {} taken", measured.passing);
    }
}

/// Buffer sizes like those of a GPU: bf16, multiples of 256 bytes, chunks of 64 MiB for logits.
#[derive(Debug)]
struct Bf16;

impl Footprint for Bf16 {
    fn storage(&self) -> usize {
        2
    }

    fn own_weight(&self, _: Storage) -> usize {
        2
    }

    fn has_narrower(&self) -> bool {
        false
    }

    fn buffer(&self, bytes: usize) -> usize {
        bytes.max(1).next_multiple_of(256)
    }

    fn table(&self, bytes: usize) -> usize {
        self.buffer(bytes)
    }

    fn workspace(&self) -> usize {
        32 << 20
    }

    fn bias(&self, out: usize) -> usize {
        6 * out
    }

    fn packing(&self, tokens: usize, sequences: usize) -> usize {
        8 * (tokens + sequences)
    }

    fn segments(&self, elements: usize, segments: usize) -> usize {
        64 * (elements / 4096 + segments)
    }
}

impl LinearScratch for Bf16 {
    fn linear(&self, _: &LowRank) -> Vec<usize> {
        Vec::new()
    }

    fn linear_backward(&self, path: &LowRank) -> Vec<usize> {
        vec![4 * path.rows * path.rank]
    }
}

impl AttentionScratch for Bf16 {
    fn attention(&self, _: usize, _: &AttentionShape) -> Vec<usize> {
        Vec::new()
    }
}

impl AttentionBackwardScratch for Bf16 {
    fn attention_backward(&self, tokens: usize, shape: &AttentionShape) -> Vec<usize> {
        vec![8 * tokens * shape.heads]
    }
}

impl RowScratch for Bf16 {
    fn scatter_rows(&self, rows: usize) -> Vec<usize> {
        vec![4 * rows]
    }
}

impl HeadScratch for Bf16 {
    fn cross_entropy(&self, rows: usize, vocab: usize, _: usize) -> Vec<usize> {
        let chunk = rows.min((64 << 20) / (6 * vocab));
        vec![chunk * vocab * 4, chunk * vocab * 2]
    }
}

impl DistanceScratch for Bf16 {
    fn distances(&self, rows: usize, vocab: usize, hidden: usize, _: bool) -> Vec<usize> {
        self.cross_entropy(rows, vocab, hidden).repeat(2)
    }
}

/// The shape of SmolLM2-135M, with a smaller vocabulary and fewer positions to save time.
fn smollm2() -> Architecture {
    Hyperparameters {
        hidden_size: 576,
        intermediate_size: 1536,
        layers: 30,
        heads: 9,
        kv_heads: 3,
        head_dim: 64,
        vocab_size: 49_152,
        tied_embeddings: true,
        ..Hyperparameters::tiny()
    }
    .describe()
}

fn of_1024_tokens(keep: Keep) -> MicroBatchSize {
    MicroBatchSize { tokens: 1024, computed: 1024, scored: 512, keep }
}

/// Bytes of the slab that a sequence of micro-batches with these sizes needs, and their highest memory use.
fn slab_of(architecture: &Architecture, layout: &LoraLayout, keep: Keep, tokens: &[usize]) -> (usize, usize) {
    let backend = std::sync::Arc::new(DryRun::new(Bf16).unwrap());
    let zeros = |_: &str, shape: &[usize]| Ok(FrozenWeight::zeros(shape.iter().product(), Storage::F32));
    let decoder = Decoder::from_weights(&backend, architecture, &zeros).unwrap();
    let parameters = backend.reals(layout.parameters()).unwrap();
    let mut gradient = backend.reals(layout.parameters()).unwrap();
    backend.reserve();
    let (resident, progress) = (backend.extent().in_use, Progress::new());
    for &tokens in tokens {
        let packed = PackedLayout::new(&[tokens as u32], &[0]);
        let batch = Batch::new(&*backend, &vec![0; tokens], &packed).unwrap();
        let adapter = Adapter { layout, parameters: &parameters, dropout: None };
        let pass = Pass { batch: &batch, adapter: Some(&adapter), progress: &progress };
        let rows = Rows::new(&*backend, &(0..tokens as u32 / 2).collect::<Vec<_>>(), &packed).unwrap();
        let (hidden, tape) = decoder.forward(&pass, &rows, keep).unwrap();
        let (mut losses, targets) = (backend.reals(tokens / 2).unwrap(), backend.upload_indices(&vec![0; tokens / 2]));
        let mut d_hidden = backend.activations(tokens / 2, architecture.hidden_size).unwrap();
        let (head, targets) = (decoder.head(), targets.unwrap());
        backend.linear_cross_entropy(&hidden, head, &targets, &mut losses, Some(&mut d_hidden)).unwrap();
        backend.read_reals(&losses).unwrap();
        drop((losses, targets));
        decoder.backward(&d_hidden, &pass, &rows, tape, &mut gradient, &mut |_, _| Ok(())).unwrap();
    }
    let extent = backend.extent();
    assert_eq!(extent.in_use, resident, "something was not given back");
    (extent.slab, extent.peak - resident)
}

/// Unused space between buffers is small, also over many micro-batches of different shapes, and the estimate includes it.
#[test]
fn ragged_micro_batches_fit_in_what_is_planned_for_the_largest() {
    let architecture = smollm2();
    let layout = LoraLayout::new(&architecture, run(&ALL_LINEAR, 0.0, false).lora.as_ref().unwrap()).unwrap();
    let sizes: Vec<usize> = (0..24_usize).map(|n| 300 + n * n * 7919 % 725).chain([1024, 777]).collect();
    for (keep, waste) in [(Keep::Everything, 0.02), (Keep::Inputs, 0.20)] {
        let micro_batch = of_1024_tokens(keep);
        let planned = estimate(Bf16, &architecture, STORED, &layout, micro_batch, &run_spec()).unwrap();
        let (slab, peak) = slab_of(&architecture, &layout, keep, &sizes);
        let between = (slab - peak) as f64 / peak as f64;
        assert!(between <= waste, "{keep:?}: {between} of {peak} bytes lie between buffers");
        assert!(slab <= planned.activations(), "{keep:?}: {slab} bytes where {} are planned", planned.activations());
    }
}

/// Without checkpointing, each layer adds all of its activations to the kept memory; with it, only its input.
#[test]
fn checkpointing_is_estimated_too() {
    let architecture = smollm2();
    let layout = LoraLayout::new(&architecture, run(&ALL_LINEAR, 0.0, false).lora.as_ref().unwrap()).unwrap();
    let of = |keep| estimate(Bf16, &architecture, STORED, &layout, of_1024_tokens(keep), &run_spec()).unwrap();
    let (everything, inputs) = (of(Keep::Everything), of(Keep::Inputs));
    assert!(inputs.kept < everything.kept / 5 && inputs.total() < everything.total(), "{inputs}\n{everything}");
    let (layers, stored) = (architecture.layers.len(), 2 * 1024 * architecture.hidden_size);
    assert!((layers * stored..(layers + 4) * stored).contains(&inputs.kept), "{inputs}");
    assert_eq!((inputs.weights, inputs.adapter), (everything.weights, everything.adapter));
}

#[test]
fn a_long_context_costs_a_run_of_short_sequences_nothing() {
    let run = RunSpec {
        largest_micro_batch: Some(LargestMicroBatch { tokens: 32, distinct_tokens: 32, loss_tokens: 32 }),
        longest_sequence_tokens: 32,
        dtype: Dtype::F32.into(),
        ..run(&["q_proj"], 0.0, false)
    };
    let estimate = |max_positions| {
        let architecture = Hyperparameters { max_positions, ..Hyperparameters::tiny() }.describe();
        of_run(&run, &architecture, STORED, Device::Cpu, 1).unwrap()
    };
    assert_eq!(estimate(1 << 31), estimate(32));
}
