//! Compares the update of each projection with its weight.

use ballast_adapter::{Delta, place};
use ballast_basemodel::BaseModel;
use ballast_common::{ErrorCode, Failure};
use ballast_launch::Reporter;
use ballast_representation::Matrix;
use ballast_representation::geometry::Geometry;
use rayon::prelude::*;
use std::collections::BTreeMap;

/// Each thread holds a square matrix of the model's width.
const MOST_THREADS: usize = 8;

/// For each layer, its adapted projections by name.
pub(super) type Updates = Vec<BTreeMap<String, Geometry>>;

pub(super) fn of_layers(
    delta: &Delta,
    model: &BaseModel,
    threads: usize,
    reporter: &dyn Reporter,
) -> Result<Updates, Failure> {
    let layers = model.architecture().layers.len();
    reporter.note("comparing the update with the weights");
    let counter = reporter.count("weights", delta.layers.len());
    let of_layer = |layer: usize| {
        let mut found = BTreeMap::new();
        for (name, product) in &delta.layers {
            let Some((_, projection)) = place(name).filter(|(number, _)| *number == layer) else { continue };
            let weight = model.tensor(&format!("{name}.weight"), &product.shape())?;
            let (a, b) = (Matrix::new(product.shape()[1], product.a()), Matrix::new(product.rank(), product.b()));
            let geometry = Geometry::new(product.scaling(), &a, &b, |row, out| weight.decode(row, 0, out));
            found.insert(projection.to_owned(), geometry);
            counter.done(1, 0);
        }
        Ok(found)
    };
    let threads = if threads == 0 { std::thread::available_parallelism().map_or(1, usize::from) } else { threads };
    let threads = rayon::ThreadPoolBuilder::new().num_threads(threads.min(MOST_THREADS)).build();
    let threads =
        threads.map_err(|error| Failure::new(ErrorCode::Internal, format!("threads cannot start: {error}")))?;
    threads.install(|| (0..layers).into_par_iter().map(of_layer).collect())
}
