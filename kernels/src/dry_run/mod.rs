//! A backend that computes nothing, and only counts the memory that it would allocate.
//!
//! So the memory of a computation is measured by running its code, not by a separate formula. Buffers have the sizes of a real backend
//! ([`Footprint`]) and are allocated and freed as there. All values are zero.

mod buffers;
mod operations;
mod weights;

use crate::KernelError;
use crate::contract::{Backend, Result};
use crate::footprint::Footprint;
use crate::free_list::{ALIGNMENT, FreeList, rounded};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A backend without a device, with the buffer sizes of `F`.
#[derive(Debug)]
pub struct DryRun<F: Footprint> {
    footprint: F,
    meter: Arc<Mutex<Meter>>,
    /// The backend's own buffers.
    _workspace: Held,
}

/// Memory use of a dry run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// Bytes in live buffers.
    pub in_use: usize,
    /// Maximum of `in_use`.
    pub peak: usize,
    /// Bytes of a slab with all buffers allocated since [`DryRun::reserve`], including the gaps between them.
    pub slab: usize,
}

#[derive(Debug, Default)]
struct Meter {
    extent: Extent,
    /// A slab of unlimited size; `None` until [`DryRun::reserve`].
    slab: Option<FreeList>,
}

/// A counted allocation, freed on drop.
#[derive(Debug)]
pub struct Held {
    bytes: usize,
    /// Offset and length in the slab.
    place: Option<(usize, usize)>,
    meter: Arc<Mutex<Meter>>,
}

impl Held {
    fn new(meter: &Arc<Mutex<Meter>>, bytes: usize, what: &'static str) -> Result<Self> {
        let mut state = lock(meter);
        let length = rounded(bytes);
        let place = match &mut state.slab {
            None => None,
            Some(slab) => Some(slab.take(length).ok_or(KernelError::OutOfMemory { requested: bytes, what })?),
        };
        let extent = &mut state.extent;
        extent.in_use += bytes;
        extent.peak = extent.peak.max(extent.in_use);
        extent.slab = extent.slab.max(place.map_or(0, |offset| offset + length));
        let place = place.map(|offset| (offset, length));
        Ok(Self { bytes, place, meter: Arc::clone(meter) })
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let mut state = lock(&self.meter);
        state.extent.in_use -= self.bytes;
        if let (Some(slab), Some((offset, length))) = (&mut state.slab, self.place) {
            slab.put_back(offset, length);
        }
    }
}

fn lock(meter: &Mutex<Meter>) -> MutexGuard<'_, Meter> {
    meter.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A matrix without values.
#[derive(Debug)]
pub struct Matrix {
    rows: usize,
    cols: usize,
    _held: Held,
}

/// A vector without values.
#[derive(Debug)]
pub struct Vector {
    len: usize,
    _held: Held,
}

/// A frozen matrix without values, which may be shared.
#[derive(Clone, Debug)]
pub struct Table {
    rows: usize,
    cols: usize,
    held: Arc<Held>,
}

/// A frozen layer without values.
#[derive(Debug)]
pub struct Linear {
    weight: Table,
    _bias: Option<Held>,
}

impl<F: Footprint> DryRun<F> {
    /// A backend with these buffer sizes.
    ///
    /// # Errors
    /// [`KernelError::OutOfMemory`] if the sizes exceed the address space.
    pub fn new(footprint: F) -> Result<Self> {
        let meter = Arc::default();
        let workspace = Held::new(&meter, footprint.workspace(), "the workspace")?;
        Ok(Self { footprint, meter, _workspace: workspace })
    }

    /// The buffer sizes.
    pub fn footprint(&self) -> &F {
        &self.footprint
    }

    /// The memory use so far.
    #[must_use]
    pub fn extent(&self) -> Extent {
        lock(&self.meter).extent
    }

    /// As a backend's `reserve`: allocates later buffers from a slab, which is as large as it needs to be.
    pub fn reserve(&self) {
        lock(&self.meter).slab = Some(FreeList::new(isize::MAX as usize / ALIGNMENT * ALIGNMENT));
    }

    /// Counts an allocation of `bytes` bytes until the result is dropped.
    ///
    /// # Errors
    /// As [`DryRun::new`].
    pub fn hold(&self, bytes: usize) -> Result<Held> {
        Held::new(&self.meter, bytes, "a table")
    }

    fn buffer(&self, bytes: usize, what: &'static str) -> Result<Held> {
        Held::new(&self.meter, self.footprint.buffer(bytes), what)
    }

    fn table(&self, bytes: usize, what: &'static str) -> Result<Held> {
        Held::new(&self.meter, self.footprint.table(bytes), what)
    }

    fn vector(&self, len: usize) -> Result<Vector> {
        Ok(Vector { len, _held: self.buffer(len * size_of::<f32>(), "a vector")? })
    }

    fn integer_vector<T>(&self, len: usize) -> Result<Vector> {
        Ok(Vector { len, _held: self.table(len * size_of::<T>(), "integers")? })
    }

    /// Counts the scratch memory of an operation.
    fn scratch(&self, buffers: &[usize]) -> Result<()> {
        let buffers = buffers.iter().filter(|&&bytes| bytes > 0);
        buffers.map(|&bytes| self.buffer(bytes, "scratch")).collect::<Result<Vec<Held>>>().map(drop)
    }
}

impl<F: Footprint> Backend for DryRun<F> {
    fn name(&self) -> &'static str {
        "dry run"
    }

    fn arithmetic(&self) -> Result<String> {
        Ok(format!("none; sizes of {:?}", self.footprint))
    }

    fn synchronize(&self) -> Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cpu::{CpuBackend, CpuFootprint};
    use crate::{Buffers, DistanceOps, Emd, FrozenWeights, Head, Storage};

    #[test]
    fn buffers_count_while_they_live_and_scratch_counts_at_its_peak() {
        let dry = DryRun::new(CpuFootprint { threads: 1, storage: Storage::Bf16 }).unwrap();
        let own = dry.footprint().workspace();
        let table = dry.pack_embedding(&[], 20, 6).unwrap();
        assert_eq!(dry.extent(), Extent { in_use: own + 240, peak: own + 240, slab: 0 });
        dry.reserve();
        let matrix = dry.activations(100, 20).unwrap();
        let held = dry.extent();
        assert!(held.in_use >= own + 240 + 4000 && held.slab >= 4000 && held.slab < 4700, "{held:?}");
        dry.scratch(&[0, 300, 500]).unwrap();
        let after = dry.extent();
        assert!(after.in_use == held.in_use && after.peak >= held.in_use + 800, "{held:?} {after:?}");
        drop((matrix, table));
        assert_eq!(dry.extent(), Extent { in_use: own, ..after });
    }

    #[test]
    fn a_softcap_is_checked_and_its_copy_of_the_logits_counts() {
        let peak = |softcap| {
            let dry = DryRun::new(CpuFootprint { threads: 1, storage: Storage::F32 })?;
            let head = Head { weight: &dry.pack_linear(&[], 1000, 4, None)?, softcap };
            let (hidden, targets) = (dry.activations(10, 4)?, dry.upload_indices(&[0; 10])?);
            dry.linear_emd(&hidden, head, &targets, Emd::Exact, &mut dry.reals(10)?, &mut dry.activations(10, 4)?)?;
            Ok::<_, KernelError>(dry.extent().peak)
        };
        assert!(peak(Some(30.0)).unwrap() >= peak(None).unwrap() + 10 * 1000 * size_of::<f32>());
        assert!(matches!(peak(Some(0.0)), Err(KernelError::Shape { .. })));
    }

    /// Compares the sizes with those that the backend allocates.
    #[test]
    fn buffers_of_the_cpu_are_as_large_as_described() {
        let (cpu, dry) =
            (CpuBackend::new(1).unwrap(), DryRun::new(CpuFootprint { threads: 1, storage: Storage::F32 }).unwrap());
        for (rows, cols) in [(1, 1), (3, 61), (100, 24), (777, 131)] {
            let before = (cpu.memory().in_use, dry.extent().in_use);
            let held = (cpu.activations(rows, cols).unwrap(), dry.activations(rows, cols).unwrap());
            assert_eq!(dry.extent().in_use - before.1, cpu.memory().in_use - before.0, "[{rows}, {cols}]");
            drop(held);
        }
    }
}
