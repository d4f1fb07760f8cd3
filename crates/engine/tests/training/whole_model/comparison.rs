//! Measures the error of each backend compared with f64, and checks it against limits.

use super::models::{Family, drawn_decoder, drawn_parameters};
use super::step::{MicroBatch, Step};
use ballast_basemodel::Architecture;
use ballast_engine::lora::LoraLayout;
use ballast_kernels::conformance::distance;
use ballast_kernels::cpu::{CpuBackend, Isa};
use ballast_kernels::reference::{ReferenceBackend, Rounding};
use ballast_kernels::{Backend, Storage};
use std::sync::Arc;

/// Maximum relative error of f32, for any tensor.
const F32_BOUND: f64 = 1e-5;

/// A step of one model.
struct Case {
    name: String,
    /// Number of the random draw of its weights and parameters.
    draw: u32,
    architecture: Architecture,
    layout: LoraLayout,
    parameters: Vec<f32>,
    batch: MicroBatch,
}

/// Losses and gradient of a backend.
struct Given {
    losses: Vec<f32>,
    gradient: Vec<f32>,
}

/// Relative errors of a step's results.
struct Distances {
    /// Error of the summed loss.
    loss: f64,
    /// Error of the vector of losses, then of the gradient of each tensor.
    tensors: Vec<(String, f64)>,
}

impl Case {
    fn new(family: &Family, layers: usize, dropout: f64, draw: u32) -> Self {
        let architecture = family.layers(layers);
        let layout = LoraLayout::new(&architecture, &family.lora(dropout)).unwrap();
        let batch = MicroBatch::ragged(architecture.vocab_size);
        let name = format!("{}, {layers} layers, dropout {dropout}", family.name);
        Self { name, draw, architecture, parameters: drawn_parameters(draw, &layout), layout, batch }
    }

    fn exact(&self) -> Step<ReferenceBackend> {
        let backend = Arc::new(ReferenceBackend::new(Rounding::Exact));
        self.batch.step(&drawn_decoder(self.draw, &backend, &self.architecture), &self.layout, &self.parameters)
    }

    fn on(&self, backend: impl Backend) -> Given {
        let decoder = drawn_decoder(self.draw, &Arc::new(backend), &self.architecture);
        let Step { losses, gradient } = self.batch.step(&decoder, &self.layout, &self.parameters);
        let read = |vector| decoder.backend().read_reals(vector).unwrap();
        Given { losses: read(&losses), gradient: read(&gradient) }
    }

    fn distances(&self, given: &Given, losses: &[f64], gradient: &[f64]) -> Distances {
        let got: f64 = given.losses.iter().map(|&loss| f64::from(loss)).sum();
        let want: f64 = losses.iter().sum();
        let mut tensors = vec![("losses".to_owned(), distance(&given.losses, losses))];
        for tensor in self.layout.tensors() {
            let range = tensor.range.clone();
            tensors.push((tensor.name.clone(), distance(&given.gradient[range.clone()], &gradient[range])));
        }
        Distances { loss: (got / want - 1.0).abs(), tensors }
    }
}

impl Distances {
    /// The largest error of all tensors; NaN if one is NaN.
    fn worst(&self) -> f64 {
        self.tensors.iter().map(|(_, distance)| *distance).fold(0.0, |worst, d| if d <= worst { worst } else { d })
    }

    /// The root mean square over the tensors.
    fn typical(&self) -> f64 {
        let squares: f64 = self.tensors.iter().map(|(_, distance)| distance * distance).sum();
        (squares / self.tensors.len() as f64).sqrt()
    }

    /// Fails unless the errors of every tensor and the summed loss are within the limit.
    fn within_f32(&self, what: &str, case: &str) {
        assert!(self.loss <= F32_BOUND, "{case}: {what}: the loss is off by {:e}", self.loss);
        for (tensor, distance) in &self.tensors {
            assert!(*distance <= F32_BOUND, "{case}: {what}: {tensor} is off by {distance:e}");
        }
    }

    /// Fails if the error of a tensor is more than twice the worst of a straightforward bf16 computation, or if the error of all tensors
    /// together is more than 1.5 times as large. Single tensors are not compared with each other, because the rounding error of a tensor
    /// with few rows is random.
    fn within_bf16(&self, what: &str, case: &str, plain: &Self) {
        let (ours, typical) = (self.typical(), plain.typical());
        assert!(ours <= 1.5 * typical, "{case}: {what}: off by {ours:e}, straightforwardly by {typical:e}");
        let worst = plain.worst();
        for (tensor, distance) in &self.tensors {
            assert!(
                *distance <= 2.0 * worst,
                "{case}: {what}: {tensor} is off by {distance:e}, straightforwardly at most by {worst:e}"
            );
        }
    }
}

/// Compares every backend with f64 for all models of a family, and prints the errors: `--nocapture` shows them.
pub(crate) fn check(family: &Family) {
    for (layers, dropout) in [(2, 0.1), (4, 0.0)] {
        let case = Case::new(family, layers, dropout, 0);
        let exact = case.exact();
        let from_exact = |given: &Given| case.distances(given, &exact.losses, &exact.gradient);
        let cpu = case.on(CpuBackend::new(1).unwrap());
        let cpu_distances = from_exact(&cpu);
        let cpu_bf16 = CpuBackend::with(1, Storage::Bf16, Isa::best(Storage::Bf16)).unwrap();
        let cpu_bf16 = from_exact(&case.on(cpu_bf16));
        let plain = from_exact(&case.on(ReferenceBackend::new(Rounding::Bf16)));
        let line = format!("{:44} cpu {:.1e} cpu bf16 {:.1e}", case.name, cpu_distances.worst(), cpu_bf16.worst());
        #[cfg(feature = "cuda")]
        let (cuda, line) = cuda::Cuda::measure(&case, &cpu, &from_exact, &line);
        println!("{line}  straightforward bf16 {:.1e}", plain.worst());

        cpu_distances.within_f32("the CPU backend", &case.name);
        // With smaller errors it would not be rounding to bf16.
        assert!(plain.worst() > 1e-3, "{}: {:e}", case.name, plain.worst());
        cpu_bf16.within_bf16("the CPU backend in bf16", &case.name, &plain);
        #[cfg(feature = "cuda")]
        cuda.check(&case, &plain);
    }
    #[cfg(feature = "cuda")]
    cuda::check_draws(family);
}

/// The CUDA backend with both storage types.
#[cfg(feature = "cuda")]
mod cuda {
    use super::{Case, Distances, Family, Given};
    use ballast_kernels::cuda::{CudaBackend, Storage};
    use ballast_kernels::reference::{ReferenceBackend, Rounding};

    pub(super) struct Cuda {
        f32: Distances,
        f32_from_cpu: Distances,
        bf16: Distances,
    }

    impl Cuda {
        /// Computes the step. Also returns a line with the errors.
        pub(super) fn measure(
            case: &Case,
            cpu: &Given,
            from_exact: &dyn Fn(&Given) -> Distances,
            line: &str,
        ) -> (Self, String) {
            let wide = |values: &[f32]| -> Vec<f64> { values.iter().copied().map(f64::from).collect() };
            let f32 = case.on(CudaBackend::new(0, Storage::F32).unwrap());
            let bf16 = case.on(CudaBackend::new(0, Storage::Bf16).unwrap());
            let f32_from_cpu = case.distances(&f32, &wide(&cpu.losses), &wide(&cpu.gradient));
            let cuda = Self { f32: from_exact(&f32), f32_from_cpu, bf16: from_exact(&bf16) };
            let [of_f32, from_cpu, of_bf16] = [&cuda.f32, &cuda.f32_from_cpu, &cuda.bf16].map(Distances::worst);
            let line = format!("{line}  cuda f32 {of_f32:.1e} (from cpu {from_cpu:.1e})  cuda bf16 {of_bf16:.1e}");
            (cuda, line)
        }

        /// In bf16, [`check_draws`] compares single tensors over several draws.
        pub(super) fn check(&self, case: &Case, plain: &Distances) {
            self.f32.within_f32("the CUDA backend", &case.name);
            self.f32_from_cpu.within_f32("the CUDA backend, from the CPU's", &case.name);
            self.bf16.within_bf16("the CUDA backend in bf16", &case.name, plain);
        }
    }

    /// Several cases that differ only in their values.
    const DRAWS: u32 = 4;

    /// Compares single tensors over several draws of weights and parameters: no root mean square error in bf16 may be more than 1.5 times
    /// that of a straightforward bf16 computation.
    pub(super) fn check_draws(family: &Family) {
        let mut squares: Vec<(String, f64, f64)> = Vec::new();
        for draw in 0..DRAWS {
            let case = Case::new(family, 2, 0.1, draw);
            let exact = case.exact();
            let of = |given: &Given| case.distances(given, &exact.losses, &exact.gradient).tensors;
            let ours = of(&case.on(CudaBackend::new(0, Storage::Bf16).unwrap()));
            let plain = of(&case.on(ReferenceBackend::new(Rounding::Bf16)));
            squares.resize(ours.len(), Default::default());
            for (sum, ((tensor, ours), (_, plain))) in squares.iter_mut().zip(ours.into_iter().zip(plain)) {
                *sum = (tensor, sum.1 + ours * ours, sum.2 + plain * plain);
            }
        }
        let ratios = squares.iter().map(|(tensor, ours, plain)| (tensor, (ours / plain).sqrt()));
        let worst =
            ratios.fold(("none", 0.0), |worst, (tensor, ratio)| if ratio <= worst.1 { worst } else { (tensor, ratio) });
        let case = format!("{}, {DRAWS} draws", family.name);
        println!("{case:44} cuda bf16 at most {:.2} times as far as straightforward bf16 ({})", worst.1, worst.0);
        assert!(worst.1 <= 1.5, "{case}: in bf16, {} is {} times as far off", worst.0, worst.1);
    }
}
