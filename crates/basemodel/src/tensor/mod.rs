//! Tensors as files store them: in f32, f16, bf16, or a block format of GGUF.

mod encoding;
mod gguf_type;

pub(crate) use encoding::Encoding;
pub use gguf_type::GgufType;

use bytes::Bytes;
use rayon::prelude::*;

/// A tensor of a base model. It keeps its file mapped.
///
/// A vector is treated as a matrix with one row.
#[derive(Clone, Debug)]
pub struct Tensor {
    bytes: Bytes,
    encoding: Encoding,
    /// Number of channels per head if the rotary halves of each head are stored interleaved (query and key in GGUF).
    interleaved_head: Option<usize>,
    rows: usize,
    columns: usize,
}

/// Little-endian elements, row-major.
#[derive(Clone, Debug)]
pub enum Elements {
    /// IEEE single precision.
    F32(Bytes),
    /// bfloat16.
    Bf16(Bytes),
}

/// Minimum number of rows per thread.
const ROWS_AT_ONCE: usize = 64;

impl Tensor {
    /// `None` if the length of `bytes` does not match the shape.
    #[must_use]
    pub(crate) fn new(
        bytes: Bytes,
        encoding: Encoding,
        shape: &[usize],
        interleaved_head: Option<usize>,
    ) -> Option<Self> {
        let elements = shape.iter().try_fold(1usize, |n, &d| n.checked_mul(d))?;
        // Interleaving permutes rows, and in a bias every element is a row.
        let columns = if shape.len() == 1 && interleaved_head.is_some() { 1 } else { *shape.last()? };
        let rows = elements.checked_div(columns)?;
        let fits = rows.checked_mul(encoding.bytes(columns)?)? == bytes.len();
        fits.then_some(Self { bytes, encoding, interleaved_head, rows, columns })
    }

    /// Number of rows and columns.
    #[must_use]
    pub fn shape(&self) -> [usize; 2] {
        [self.rows, self.columns]
    }

    /// The elements as stored, if they are f32 or bf16 and not interleaved.
    #[must_use]
    pub fn elements(&self) -> Option<Elements> {
        match (&self.encoding, self.interleaved_head) {
            (Encoding::F32, None) => Some(Elements::F32(self.bytes.clone())),
            (Encoding::Bf16, None) => Some(Elements::Bf16(self.bytes.clone())),
            _ => None,
        }
    }

    /// Decodes a row from column `from` on until `out` is full.
    ///
    /// # Panics
    /// When the range exceeds the tensor.
    pub fn decode(&self, row: usize, from: usize, out: &mut [f32]) {
        assert!(row < self.rows && from + out.len() <= self.columns, "row {row}, {} from {from}", out.len());
        encoding::decode(&self.encoding, self.blocks(row), from, out);
    }

    /// The name of the storage format in GGUF, such as `Q4_K`.
    #[must_use]
    pub fn format(&self) -> String {
        format!("{:?}", self.encoding).to_uppercase()
    }

    /// A row as it is stored: a whole number of blocks of [`Self::format`].
    ///
    /// # Panics
    /// When there is no such row.
    #[must_use]
    pub fn blocks(&self, row: usize) -> &[u8] {
        let row = self.interleaved_head.map_or(row, |head_dim| interleaved_row(row, head_dim));
        let row_bytes = self.bytes.len() / self.rows;
        &self.bytes[row * row_bytes..][..row_bytes]
    }

    /// Index and value of the first element that is NaN or infinite. Reads the whole tensor.
    #[must_use]
    pub fn first_not_finite(&self) -> Option<(usize, f32)> {
        let rows = (0..self.rows).into_par_iter().with_min_len(ROWS_AT_ONCE);
        let found = rows.map_init(
            || vec![0.0; self.columns],
            |values, row| {
                self.decode(row, 0, values);
                // Without a branch, so that the compiler can use vector instructions.
                let finite = values.iter().fold(true, |finite, x| finite & x.is_finite());
                let column = if finite { None } else { values.iter().position(|x| !x.is_finite()) };
                column.map(|column| (row * self.columns + column, values[column]))
            },
        );
        found.find_map_first(|found| found)
    }
}

/// The position of a row in a query or key projection of a GGUF file. Hugging Face rotates channel `i` of a head
/// together with channel `i + head_dim / 2`, llama.cpp channel `2i` with `2i + 1`; so its converter interleaves the two
/// halves.
#[must_use]
pub(crate) fn interleaved_row(row: usize, head_dim: usize) -> usize {
    let (head, channel) = (row / head_dim, row % head_dim);
    let (half, pair) = (channel / (head_dim / 2), channel % (head_dim / 2));
    head * head_dim + 2 * pair + half
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(tensor: &Tensor) -> Vec<f32> {
        let mut values = vec![0.0; tensor.rows * tensor.columns];
        values.chunks_mut(tensor.columns).enumerate().for_each(|(row, out)| tensor.decode(row, 0, out));
        values
    }

    #[test]
    fn interleaving_is_undone() {
        // Two heads with four channels: the converter stores the rows of each head in the order 0, 2, 1, 3.
        let stored: Vec<u8> = [0f32, 2.0, 1.0, 3.0, 4.0, 6.0, 5.0, 7.0].iter().flat_map(|x| x.to_le_bytes()).collect();
        for shape in [vec![8], vec![8, 1]] {
            let tensor = Tensor::new(stored.clone().into(), Encoding::F32, &shape, Some(4)).unwrap();
            assert_eq!(values(&tensor), [0.0, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0]);
            assert!(tensor.elements().is_none());
            assert_eq!((tensor.format().as_str(), tensor.blocks(1)), ("F32", &stored[8..12]));
        }
    }

    /// Any part of a row can be decoded, independent of block boundaries.
    #[test]
    fn parts_are_those_of_the_whole() {
        for encoding in [Encoding::Q5_0, Encoding::Q4_K, Encoding::Bf16] {
            let (rows, columns) = (2, 1024);
            let mut bytes = vec![0; rows * encoding.bytes(columns).unwrap()];
            // Small enough for all scales to be finite.
            bytes.iter_mut().enumerate().for_each(|(i, byte)| *byte = (i * 37 % 59) as u8);
            let tensor = Tensor::new(bytes.into(), encoding.clone(), &[rows, columns], None).unwrap();
            let whole = values(&tensor);
            for (from, to) in [(0, 1024), (0, 31), (31, 33), (32, 96), (250, 700), (768, 1024), (1023, 1024), (5, 5)] {
                let mut part = vec![f32::NAN; to - from];
                tensor.decode(1, from, &mut part);
                assert_eq!(part, whole[columns + from..columns + to], "{encoding:?}, {from}..{to}");
            }
        }
    }

    #[test]
    fn what_is_not_finite_is_found() {
        for value in [f32::NAN, f32::INFINITY, f32::NEG_INFINITY] {
            let mut values = vec![1.0_f32; 300 * 100];
            let find = |values: &[f32]| {
                let bytes: Vec<u8> = values.iter().flat_map(|x| x.to_le_bytes()).collect();
                Tensor::new(bytes.into(), Encoding::F32, &[300, 100], None).unwrap().first_not_finite()
            };
            assert_eq!(find(&values), None);
            values[29_000] = value;
            values[28_123] = value;
            assert_eq!(find(&values).map(|(at, found)| (at, found.to_bits())), Some((28_123, value.to_bits())));
        }
    }
}
