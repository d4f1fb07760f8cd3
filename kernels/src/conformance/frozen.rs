//! Frozen weights in every supported form.

use super::source::poisoned;
use super::{Source, ok, refused};
use crate::{Backend, Encoded, FrozenWeight, Head, Target};
use half::bf16;
use std::sync::Arc;

/// A matrix whose encoding is its values.
#[derive(Debug)]
pub(crate) struct Plain {
    pub(crate) values: Vec<f32>,
    pub(crate) cols: usize,
}

impl Encoded for Plain {
    fn shape(&self) -> [usize; 2] {
        [self.values.len() / self.cols, self.cols]
    }

    fn format(&self) -> String {
        "F32".into()
    }

    fn blocks(&self, row: usize) -> &[u8] {
        bytemuck::cast_slice(&self.values[row * self.cols..][..self.cols])
    }

    fn decode(&self, row: usize, from: usize, out: &mut [f32]) {
        out.copy_from_slice(&self.values[row * self.cols + from..][..out.len()]);
    }
}

/// Results have the same bits whether the weight is given as f32, as bf16 or encoded.
pub(super) fn check<B: Backend>(b: &B) {
    let mut source = Source::new(900);
    for (out, inp) in [(1, 1), (33, 65), (200, 1030), (2500, 40)] {
        let halves: Vec<bf16> = source.floats(out * inp, 0.1).into_iter().map(bf16::from_f32).collect();
        let values: Vec<f32> = halves.iter().map(|x| x.to_f32()).collect();
        let encoded = Arc::new(Plain { values: values.clone(), cols: inp });
        let first = results(b, &mut Source::new(901), (&values).into(), [out, inp]);
        for (form, weight) in [("bf16", halves.into()), ("encoded", FrozenWeight::encoded(encoded))] {
            assert_eq!(results(b, &mut Source::new(901), weight, [out, inp]), first, "[{out}, {inp}] as {form}");
        }
    }
}

/// Uses a weight as an embedding table, as a layer for one row and for many rows, forward and backward, and as the output head.
fn results<B: Backend>(b: &B, source: &mut Source, weight: FrozenWeight, [out, inp]: [usize; 2]) -> Vec<Vec<f32>> {
    let table = ok(b.pack_embedding(weight.clone(), out, inp));
    let ids = source.indices(20, out);
    let mut rows = poisoned(b, ids.len(), inp);
    ok(b.embedding(&table, &ok(b.upload_indices(&ids)), 1.5, &mut rows));
    let mut all = vec![ok(b.read_activations(&rows))];
    let layer = ok(b.pack_linear(weight, out, inp, None));
    for rows in [1, 40, 200] {
        let (x, d_y) = (source.matrix(b, rows, inp, 1.0).0, source.matrix(b, rows, out, 1.0).0);
        let (mut y, mut d_x) = (poisoned(b, rows, out), poisoned(b, rows, inp));
        ok(b.linear(&x, &layer, None, &mut y));
        ok(b.linear_backward(&d_y, &x, &layer, None, Some(Target::Overwrite(&mut d_x))));
        all.extend([&y, &d_x].map(|matrix| ok(b.read_activations(matrix))));
    }
    let (x, targets) = (source.matrix(b, 20, inp, 1.0).0, ok(b.upload_indices(&source.indices(20, out))));
    let (mut losses, mut d_x) = (ok(b.reals(20)), poisoned(b, 20, inp));
    ok(b.linear_cross_entropy(&x, Head::uncapped(&layer), &targets, &mut losses, Some(&mut d_x)));
    all.extend([ok(b.read_reals(&losses)), ok(b.read_activations(&d_x))]);
    all
}

pub(super) fn refusals<B: Backend>(b: &B) {
    refused("pack_linear", b.pack_linear(&[0.0; 5], 2, 3, None).map(drop));
    refused("pack_linear", b.pack_linear(&[0.0; 6], 2, 3, Some(&[0.0; 3])).map(drop));
    refused("pack_embedding", b.pack_embedding(&[0.0; 5], 2, 3).map(drop));
    refused("upload_rotary", b.upload_rotary(&[0.0; 4], &[0.0; 6], 2).map(drop));
}
