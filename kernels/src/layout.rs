//! Packed, unpadded sequences.
//!
//! A prefix that all sequences of a micro-batch have in common, usually a system prompt, can be stored once. Under a causal mask its states
//! are the same in each sequence, and its gradient is the sum over all of them.

/// The rows of each sequence of a micro-batch. The sequences follow each other in `T` rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PackedLayout {
    bounds: Vec<u32>,
    samples: Vec<u64>,
    first_positions: Vec<u32>,
    shared: u32,
}

impl PackedLayout {
    /// Sequences with these lengths and samples, each starting at position 0. Both slices have one element per sequence.
    #[must_use]
    pub fn new(lengths: &[u32], samples: &[u64]) -> Self {
        assert_eq!(lengths.len(), samples.len());
        let mut bounds = vec![0];
        let mut end = 0;
        for length in lengths {
            end += length;
            bounds.push(end);
        }
        Self { bounds, samples: samples.to_vec(), first_positions: vec![0; lengths.len()], shared: 0 }
    }

    /// Sequences that share their first `prefix` rows. The prefix comes first, as a separate sequence (of the first sample), then the
    /// remaining rows of each sequence. `lengths` include the prefix and are all longer than it. The prefix may be empty.
    #[must_use]
    pub fn sharing(prefix: u32, lengths: &[u32], samples: &[u64]) -> Self {
        if prefix == 0 {
            return Self::new(lengths, samples);
        }
        assert!(lengths.iter().all(|&length| length > prefix));
        let own = lengths.iter().map(|length| length.saturating_sub(prefix));
        let parts: Vec<u32> = std::iter::once(prefix).chain(own).collect();
        let samples: Vec<u64> = samples.first().into_iter().chain(samples).copied().collect();
        let mut layout = Self::new(&parts, &samples);
        layout.first_positions[1..].fill(prefix);
        Self { shared: prefix, ..layout }
    }

    /// One sequence of `length` rows that continues at `first_position` (decoding with a cache).
    #[must_use]
    pub fn continuing(first_position: u32, length: u32) -> Self {
        Self { bounds: vec![0, length], samples: vec![0], first_positions: vec![first_position], shared: 0 }
    }

    /// One row for each of several sequences, which continue at these positions (decoding several sequences at once).
    #[must_use]
    pub fn continuing_each(positions: &[u32]) -> Self {
        Self { first_positions: positions.to_vec(), ..Self::new(&vec![1; positions.len()], &vec![0; positions.len()]) }
    }

    /// Selects some rows, ascending. Each keeps its sample and position, so that dropout gives it the same mask. Adjacent rows form a
    /// sequence, which is not to be used for attention.
    #[must_use]
    pub fn some_rows(&self, rows: &[u32]) -> Self {
        let positions = self.positions();
        let mut some = Self::new(&[], &[]);
        let mut before = None;
        for &row in rows {
            let sequence = self.bounds.partition_point(|&bound| bound <= row) - 1;
            if before != Some((sequence, row.wrapping_sub(1))) {
                some.bounds.push(some.tokens() as u32);
                some.samples.push(self.samples[sequence]);
                some.first_positions.push(positions[row as usize]);
            }
            if let Some(end) = some.bounds.last_mut() {
                *end += 1;
            }
            before = Some((sequence, row));
        }
        some
    }

    /// Number of rows.
    #[must_use]
    pub fn tokens(&self) -> usize {
        self.bounds.last().map_or(0, |&end| end as usize)
    }

    /// Row bounds: sequence `s` is rows `bounds[s]..bounds[s + 1]`.
    #[must_use]
    pub fn bounds(&self) -> &[u32] {
        &self.bounds
    }

    /// Sample number of each sequence.
    #[must_use]
    pub fn samples(&self) -> &[u64] {
        &self.samples
    }

    /// Position of each sequence's first row.
    #[must_use]
    pub fn first_positions(&self) -> &[u32] {
        &self.first_positions
    }

    /// Length of the shared prefix, which is the first sequence; 0 without one.
    #[must_use]
    pub fn shared(&self) -> u32 {
        self.shared
    }

    /// Position of every row within its sequence.
    #[must_use]
    pub fn positions(&self) -> Vec<u32> {
        let sequences = self.bounds.windows(2).zip(&self.first_positions);
        sequences.flat_map(|(bounds, &first)| first..first + (bounds[1] - bounds[0])).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_rows_keep_samples_and_positions() {
        let layout = PackedLayout::sharing(2, &[5, 4], &[7, 9]);
        let some = layout.some_rows(&[2, 3, 5, 6]);
        // Rows 2 to 4 are sample 7 from position 2 on, rows 5 and 6 sample 9.
        assert_eq!((some.bounds(), some.samples(), some.first_positions()), (&[0, 2, 4][..], &[7, 9][..], &[2, 2][..]));
        let apart = layout.some_rows(&[2, 4, 6]);
        assert_eq!((apart.bounds(), apart.positions()), (&[0, 1, 2, 3][..], vec![2, 4, 3]));
        assert_eq!((apart.samples(), apart.shared()), (&[7, 7, 9][..], 0));
    }
}
