//! The hash of a base model, independent of its location.
//!
//! It covers every file with weights or metadata in the order of their names. Files are hashed in parallel chunks, so
//! the result differs from that of `sha256sum`.

use rayon::prelude::*;
use sha2::{Digest, Sha256};

/// Chunk size in bytes. Another size gives another hash.
const CHUNK: usize = 16 << 20;

/// Length and hashes of a file's content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    length: usize,
    /// SHA-256 of each chunk.
    chunks: Vec<[u8; 32]>,
}

impl Content {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self {
            length: bytes.len(),
            chunks: bytes.par_chunks(CHUNK).map(|chunk| Sha256::digest(chunk).into()).collect(),
        }
    }
}

/// The hash (hex) of files, given with their names in the model.
pub(crate) fn of_files<'a>(files: impl IntoIterator<Item = (&'a str, &'a Content)>) -> String {
    let mut files: Vec<_> = files.into_iter().collect();
    files.sort_unstable_by_key(|(name, _)| *name);
    let mut whole = Sha256::new();
    for (name, content) in files {
        // Lengths make the input unambiguous.
        for length in [name.len(), content.length] {
            whole.update((length as u64).to_le_bytes());
        }
        whole.update(name);
        content.chunks.iter().for_each(|digest| whole.update(digest));
    }
    hex::encode(whole.finalize())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_parts(parts: &[(&str, &[u8])]) -> String {
        let contents: Vec<Content> = parts.iter().map(|(_, bytes)| Content::of(bytes)).collect();
        of_files(parts.iter().map(|(name, _)| *name).zip(&contents))
    }

    #[test]
    fn order_does_not_matter_but_everything_else_does() {
        let hash = of_parts(&[("a", b"x"), ("b", b"y")]);
        assert_eq!(hash, of_parts(&[("b", b"y"), ("a", b"x")]));
        assert_ne!(hash, of_parts(&[("a", b"y"), ("b", b"x")]));
        assert_ne!(hash, of_parts(&[("a", b"xb"), ("", b"y")]));
        assert_ne!(of_parts(&[("a", b"")]), of_parts(&[]));
    }

    #[test]
    fn chunks_are_part_of_the_definition() {
        let long = vec![7; CHUNK + 1];
        let mut by_hand = Sha256::new();
        by_hand.update(1u64.to_le_bytes());
        by_hand.update((CHUNK as u64 + 1).to_le_bytes());
        by_hand.update("m");
        by_hand.update(Sha256::digest(&long[..CHUNK]));
        by_hand.update(Sha256::digest(&long[CHUNK..]));
        assert_eq!(of_parts(&[("m", &long)]), hex::encode(by_hand.finalize()));
    }
}
