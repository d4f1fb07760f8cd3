//! Frozen matrices, as they are passed to a backend.

use crate::Storage;
use bytemuck::NoUninit;
use bytes::Bytes;
use half::bf16;
use rayon::prelude::*;
use std::borrow::Cow;
use std::fmt::Debug;
use std::sync::Arc;

/// A frozen matrix, row-major.
///
/// Clones share the data. Backends that compute in host memory read it in place: processes of a machine then share a memory-mapped file, in
/// the type in which it is stored.
#[derive(Clone, Debug)]
pub struct FrozenWeight(Form);

#[derive(Clone, Debug)]
enum Form {
    Elements(Bytes, Storage),
    Encoded(Arc<dyn Encoded>),
}

/// An encoded matrix. A backend either has each part decoded when it uses it, or takes the blocks as they are.
pub trait Encoded: Debug + Send + Sync {
    /// Rows and columns.
    fn shape(&self) -> [usize; 2];

    /// The name of its storage format, such as `Q4_K`.
    fn format(&self) -> String;

    /// A row as it is stored: a whole number of blocks of that format.
    fn blocks(&self, row: usize) -> &[u8];

    /// Decodes the elements of a row from column `from` on, as many as fit into `out`.
    fn decode(&self, row: usize, from: usize, out: &mut [f32]);
}

/// Storage of a [`FrozenWeight`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Values<'a> {
    F32(&'a [f32]),
    Bf16(&'a [bf16]),
    Encoded(&'a dyn Encoded),
}

/// Number of elements that a thread converts at a time. Most of the time is spent on page faults, so the work is divided among threads.
const AT_ONCE: usize = 1 << 17;

impl FrozenWeight {
    /// Elements in the byte order of this processor; `None` if they are not aligned or incomplete.
    #[must_use]
    pub fn new(bytes: Bytes, storage: Storage) -> Option<Self> {
        let fits = match storage {
            Storage::F32 => bytemuck::try_cast_slice::<u8, f32>(&bytes).is_ok(),
            Storage::Bf16 => bytemuck::try_cast_slice::<u8, bf16>(&bytes).is_ok(),
        };
        fits.then_some(Self(Form::Elements(bytes, storage)))
    }

    /// Elements at the start of a larger block of memory, which is aligned for any type.
    pub(crate) fn in_memory(memory: impl AsRef<[u8]> + Send + 'static, len: usize, storage: Storage) -> Self {
        Self(Form::Elements(Bytes::from_owner(memory).slice(..len * storage.bytes()), storage))
    }

    /// An encoded matrix.
    #[must_use]
    pub fn encoded(weight: Arc<dyn Encoded>) -> Self {
        Self(Form::Encoded(weight))
    }

    /// Zeros, which take no memory until they are read.
    #[must_use]
    pub fn zeros(len: usize, storage: Storage) -> Self {
        match storage {
            Storage::F32 => vec![0.0_f32; len].into(),
            // For its own integer types, Rust allocates zeroed memory without writing to it.
            Storage::Bf16 => Self::in_memory(Owned(vec![0_u16; len]), len, storage),
        }
    }

    /// The type of the elements; f32 for an encoded matrix.
    #[must_use]
    pub fn storage(&self) -> Storage {
        match &self.0 {
            Form::Elements(_, storage) => *storage,
            Form::Encoded(_) => Storage::F32,
        }
    }

    /// The number of elements.
    #[must_use]
    #[allow(clippy::len_without_is_empty, reason = "no device takes an empty one")]
    pub fn len(&self) -> usize {
        match self.values() {
            Values::F32(values) => values.len(),
            Values::Bf16(values) => values.len(),
            Values::Encoded(weight) => weight.shape().iter().product(),
        }
    }

    pub(crate) fn values(&self) -> Values<'_> {
        match &self.0 {
            Form::Elements(bytes, Storage::F32) => Values::F32(bytemuck::cast_slice(bytes)),
            Form::Elements(bytes, Storage::Bf16) => Values::Bf16(bytemuck::cast_slice(bytes)),
            Form::Encoded(weight) => Values::Encoded(&**weight),
        }
    }

    /// All elements.
    #[must_use]
    pub fn to_f32(&self) -> Cow<'_, [f32]> {
        if let Values::F32(values) = self.values() {
            return Cow::Borrowed(values);
        }
        let mut out = vec![0.0; self.len()];
        self.convert(&mut out, |values, out| out.copy_from_slice(values));
        Cow::Owned(out)
    }

    /// Writes all elements to `out`, converted by `convert` in pieces of f32.
    pub(crate) fn convert<T: Send>(&self, out: &mut [T], convert: impl Fn(&[f32], &mut [T]) + Sync) {
        match self.values() {
            Values::F32(values) => {
                let pieces = out.par_chunks_mut(AT_ONCE).zip(values.par_chunks(AT_ONCE));
                pieces.for_each(|(out, values)| convert(values, out));
            }
            Values::Bf16(values) => {
                let pieces = out.par_chunks_mut(AT_ONCE).zip(values.par_chunks(AT_ONCE));
                pieces.for_each(|(out, values)| {
                    convert(&values.iter().map(|x| x.to_f32()).collect::<Vec<_>>(), out);
                });
            }
            Values::Encoded(weight) => {
                let [_, cols] = weight.shape();
                let rows = out.par_chunks_mut(cols.max(1)).enumerate().with_min_len(AT_ONCE.div_ceil(cols.max(1)));
                rows.for_each_init(
                    || vec![0.0; cols],
                    |values, (row, out)| {
                        weight.decode(row, 0, values);
                        convert(values, out);
                    },
                );
            }
        }
    }
}

/// Owner of elements that are not in a file.
struct Owned<T>(Vec<T>);

impl<T: NoUninit> AsRef<[u8]> for Owned<T> {
    fn as_ref(&self) -> &[u8] {
        bytemuck::cast_slice(&self.0)
    }
}

impl From<Vec<f32>> for FrozenWeight {
    fn from(values: Vec<f32>) -> Self {
        let len = values.len();
        Self::in_memory(Owned(values), len, Storage::F32)
    }
}

impl From<Vec<bf16>> for FrozenWeight {
    fn from(values: Vec<bf16>) -> Self {
        let len = values.len();
        Self::in_memory(Owned(values), len, Storage::Bf16)
    }
}

/// Copies the elements.
impl<T: AsRef<[f32]> + ?Sized> From<&T> for FrozenWeight {
    fn from(values: &T) -> Self {
        values.as_ref().to_vec().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_are_whole_and_aligned() {
        let all = Bytes::from_owner(Owned(vec![1.0_f32, -2.0, 0.5]));
        let of =
            |range, storage| FrozenWeight::new(all.slice(range), storage).map(|weight| weight.to_f32().into_owned());
        assert_eq!(of(4..12, Storage::F32), Some(vec![-2.0, 0.5]));
        // A bf16 is the upper half of the f32, which comes second in little-endian order.
        assert_eq!(of(6..8, Storage::Bf16), Some(vec![-2.0]));
        for (range, storage) in
            [(2..6, Storage::F32), (0..6, Storage::F32), (1..3, Storage::Bf16), (0..3, Storage::Bf16)]
        {
            assert!(of(range.clone(), storage).is_none(), "{range:?} {storage:?}");
        }
    }
}
