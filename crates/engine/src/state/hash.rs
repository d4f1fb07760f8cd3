//! The hash of a training state.

use rayon::prelude::*;
use sha2::{Digest, Sha256};

/// Number of values that are hashed together. It is part of the definition of a state's hash: another number gives other hashes.
const PIECE: usize = 1 << 18;
/// Number of values that are converted to bytes at a time.
const HASHED_AT_ONCE: usize = 4096;

/// The hash of parameters, both moments, the average (which may be empty) and exponents. Every step waits for it, so pieces are hashed in parallel, and then the list of
/// their hashes.
pub(super) fn sha256(updates: u64, vectors: [&[f32]; 4], exponents: &[i32]) -> [u8; 32] {
    let mut hash = Sha256::new();
    hash.update(updates.to_le_bytes());
    let pieces: Vec<&[f32]> = vectors.into_iter().flat_map(|vector| vector.chunks(PIECE)).collect();
    let digests: Vec<_> = pieces.into_par_iter().map(digest).collect();
    digests.iter().for_each(|digest| hash.update(digest));
    for exponent in exponents {
        hash.update(exponent.to_le_bytes());
    }
    hash.finalize().into()
}

fn digest(values: &[f32]) -> [u8; 32] {
    let (mut hash, mut bytes) = (Sha256::new(), [0; 4 * HASHED_AT_ONCE]);
    for values in values.chunks(HASHED_AT_ONCE) {
        let bytes = &mut bytes[..4 * values.len()];
        write_bytes(values, bytes);
        hash.update(bytes);
    }
    hash.finalize().into()
}

pub(super) fn write_bytes(values: &[f32], bytes: &mut [u8]) {
    for (bytes, value) in bytes.chunks_exact_mut(4).zip(values) {
        bytes.copy_from_slice(&value.to_le_bytes());
    }
}
