//! Buffers whose sizes do not match their values.

use super::{ok, refused};
use crate::{Backend, PackedLayout};

pub(super) fn refusals<B: Backend>(b: &B) {
    refused("activations", b.activations(0, 3).map(drop));
    refused("upload_activations", b.upload_activations(&[1.0; 5], 2, 3).map(drop));
    refused("write_reals", b.write_reals(&mut ok(b.reals(3)), &[0.0; 4]));
    refused("write_integers", b.write_integers(&mut ok(b.integers(3)), &[0; 2]));
    refused("read_integers", b.read_integers(&ok(b.integers(3)), &mut [0; 2]));
    refused("upload_packing", b.upload_packing(&PackedLayout::new(&[2, 0], &[0, 1])).map(drop));
}
