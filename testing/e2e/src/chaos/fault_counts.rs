//! Counts faults by process, point and generation.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A generation of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The run directory.
    pub run: String,
    /// Term and number; zeros before the first generation.
    pub generation: (u64, u64),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (term, number) = self.generation;
        write!(f, "{}, generation {term}.{number}", self.run)
    }
}

/// Number of faults of one kind at one point, for example `worker killed at compute`.
type Kind = (String, String);

/// All faults.
#[derive(Clone, Debug, Default)]
pub struct FaultCounts {
    faults: BTreeMap<(Place, Kind), u64>,
    /// Generations with a fault.
    pub generations: BTreeSet<Place>,
    /// Number of workers that replaced others.
    pub joins: u64,
}

impl FaultCounts {
    /// Total number of faults.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.faults.values().sum()
    }

    /// Counts a fault.
    pub(super) fn count(&mut self, what: &str, point: &str, place: Place) {
        *self.faults.entry((place, (what.to_owned(), point.to_owned()))).or_default() += 1;
    }

    /// Adds the faults of another run.
    pub fn add(&mut self, other: Self) {
        for (fault, times) in other.faults {
            *self.faults.entry(fault).or_default() += times;
        }
        self.generations.extend(other.generations);
        self.joins += other.joins;
    }
}

impl fmt::Display for FaultCounts {
    /// One line per kind, then one per generation.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mut kinds, mut places) = (BTreeMap::<&Kind, u64>::new(), BTreeMap::<&Place, Vec<String>>::new());
        for ((place, kind), times) in &self.faults {
            let (what, point) = kind;
            *kinds.entry(kind).or_default() += times;
            places.entry(place).or_default().push(format!("{times} {what} at {point}"));
        }
        for ((what, point), times) in kinds {
            writeln!(f, "{times:6}  {what} at {point}")?;
        }
        for (place, faults) in places {
            writeln!(f, "  {place}: {}", faults.join(", "))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_are_told_by_kind_and_by_generation() {
        let place = |number| Place { run: "run-0".into(), generation: (1, number) };
        let (mut all, mut other) = (FaultCounts::default(), FaultCounts::default());
        all.count("worker killed", "compute", place(10));
        all.count("worker killed", "compute", place(2));
        other.count("worker killed", "compute", place(2));
        other.count("worker drained", "report", place(2));
        all.add(other);
        let told = "     1  worker drained at report\n     3  worker killed at compute\n  \
                    run-0, generation 1.2: 1 worker drained at report, 2 worker killed at compute\n  \
                    run-0, generation 1.10: 1 worker killed at compute\n";
        assert_eq!((all.total(), all.to_string().as_str()), (4, told));
    }
}
