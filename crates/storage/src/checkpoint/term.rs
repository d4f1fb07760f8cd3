//! The coordinator's term: a number that every start of a coordinator takes, and that fences off older coordinators.
//!
//! A term is an object that can be created only once, so that of two coordinators on one store exactly one gets it,
//! wherever they run. The coordinator with the newest term owns the store. An older one notices this before it
//! publishes anything ([`fence`]). If the newer term is taken between this check and the write, the older coordinator
//! leaves a checkpoint whose name nobody else uses and whose generation no other ledger knows.
//!
//! Terms are stored under `epochs/`, their name in the first release.

use super::{
    directories::complete_directories,
    manifest::{Manifest, Unverified},
    store::{Store, StoreError},
};
use ballast_common::{ErrorCode, Failure};
use std::hash::{BuildHasher, Hasher, RandomState};

const TERMS: &str = "epochs";

fn name(term: u64) -> String {
    format!("{TERMS}/{term:08}")
}

/// The newest term; 0 when there is none.
fn newest_term(store: &dyn Store) -> Result<u64, StoreError> {
    let taken = store.list(TERMS)?;
    Ok(taken.iter().filter_map(|name| name.rsplit('/').next()?.parse().ok()).max().unwrap_or(0))
}

/// Takes the next term. It is never given out again.
///
/// # Errors
/// `RunDirectoryInUse` when another coordinator takes the same term at the same time; `StorageFailed` when the store
/// fails.
pub fn take_term(store: &dyn Store) -> Result<u64, Failure> {
    let term = newest_term(store)? + 1;
    // The process number alone is not unique: it is the same in every container.
    let nonce = RandomState::new().build_hasher().finish();
    let token = format!("process {}, {nonce:016x}\n", std::process::id());
    match store.create(&name(term), token.as_bytes()) {
        Ok(()) => Ok(term),
        // If the response was lost on the network, a retried request finds the object that it created itself.
        Err(StoreError::Exists(_)) if store.get(&name(term))? == token.as_bytes() => Ok(term),
        Err(StoreError::Exists(_)) => {
            let message = format!("another coordinator has just taken term {term} of {}", store.place());
            Err(Failure::new(ErrorCode::RunDirectoryInUse, message))
        }
        Err(e) => Err(e.into()),
    }
}

/// Checks that the coordinator with this term still owns the store. Call it before publishing anything.
///
/// # Errors
/// `RunDirectoryInUse` when another coordinator has taken a newer term; `StorageFailed` when the store fails.
pub fn fence(store: &dyn Store, term: u64) -> Result<(), Failure> {
    let newest = newest_term(store)?;
    if newest <= term {
        return Ok(());
    }
    let message = format!(
        "another coordinator has taken {} over (term {newest}, this one has {term}): this one publishes nothing more",
        store.place()
    );
    Err(Failure::new(ErrorCode::RunDirectoryInUse, message))
}

/// Checks that ledger and checkpoints belong together. `ledger_term` is the term of the ledger's newest coordinator, 0
/// for an empty ledger. A coordinator takes its term first, records it in the ledger, and writes checkpoints only then:
/// a checkpoint of a term that the ledger does not have belongs to another ledger. Continuing with the wrong ledger
/// would repeat steps and finally delete the checkpoints.
///
/// # Errors
/// `LedgerElsewhere` when they do not; `StorageFailed` when the store fails.
pub fn check_ledger_matches(store: &dyn Store, ledger_term: u64) -> Result<(), Failure> {
    check_store_is_current(store, ledger_term)?;
    let place = store.place();
    for directory in complete_directories(store)? {
        let term = match Manifest::read(store, &directory) {
            Ok(manifest) => manifest.term(),
            Err(Unverified::Unavailable(error)) => return Err(error.into()),
            // Damaged checkpoints are reported when the newest one is looked up.
            Err(Unverified::Damaged(_)) => None,
        };
        let Some(term) = term else { continue };
        if term > ledger_term {
            let message = format!(
                "{directory} in {place} was made by coordinator {term}, which the ledger in the run directory \
                 does not know{}: start on the machine that has the run directory, or copy its ledger here; if it is lost, \
                 --without-proof continues from the checkpoints alone",
                if ledger_term == 0 { " (it is empty)" } else { "" }
            );
            return Err(Failure::new(ErrorCode::LedgerElsewhere, message));
        }
    }
    Ok(())
}

/// Checks that the store is not older than the ledger. This is all that can be checked when the newest records of the
/// ledger are lost.
///
/// # Errors
/// As [`check_ledger_matches`].
pub fn check_store_is_current(store: &dyn Store, ledger_term: u64) -> Result<(), Failure> {
    let place = store.place();
    let newest = newest_term(store)?;
    if newest < ledger_term {
        let message = format!(
            "the run directory's ledger is of coordinator {ledger_term}, but {place} knows {}: it is not where this \
             run's checkpoints are; set checkpoint.store back, or move the run directory away to start anew",
            if newest == 0 { "none".to_owned() } else { format!("only {newest}") }
        );
        return Err(Failure::new(ErrorCode::LedgerElsewhere, message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkpoint::{MANIFEST, MemoryStore};

    #[test]
    fn terms_rise_and_the_newest_owns_the_store() {
        let store = MemoryStore::default();
        assert_eq!(take_term(&store).unwrap(), 1);
        fence(&store, 1).unwrap();
        assert_eq!(take_term(&store).unwrap(), 2);
        assert_eq!(store.list("epochs").unwrap(), ["epochs/00000001", "epochs/00000002"]);
        let failure = fence(&store, 1).unwrap_err();
        assert_eq!(failure.code, ErrorCode::RunDirectoryInUse);
        assert!(failure.message.contains("term 2, this one has 1"), "{failure}");
        fence(&store, 2).unwrap();
    }

    #[test]
    fn of_coordinators_that_start_at_once_each_gets_a_term_of_its_own() {
        let store = MemoryStore::default();
        let taken: Vec<_> = std::thread::scope(|scope| {
            let takers: Vec<_> = (0..8).map(|_| scope.spawn(|| take_term(&store))).collect();
            takers.into_iter().map(|taker| taker.join().unwrap()).collect()
        });
        let mut terms: Vec<u64> = taken.iter().filter_map(|taken| taken.as_ref().ok().copied()).collect();
        terms.sort_unstable();
        assert_eq!(terms, (1..=terms.len() as u64).collect::<Vec<_>>());
        assert!(!terms.is_empty());
        for failure in taken.into_iter().filter_map(Result::err) {
            assert_eq!(failure.code, ErrorCode::RunDirectoryInUse);
        }
    }

    /// A store that creates an object and then reports that it exists, as a client sees it that retries after a lost
    /// response.
    struct LosesResponses(MemoryStore);

    impl Store for LosesResponses {
        fn place(&self) -> String {
            self.0.place()
        }
        fn put(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
            self.0.put(name, bytes)
        }
        fn create(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
            self.0.create(name, bytes)?;
            Err(StoreError::Exists(name.to_owned()))
        }
        fn get(&self, name: &str) -> Result<bytes::Bytes, StoreError> {
            self.0.get(name)
        }
        fn list(&self, prefix: &str) -> Result<Vec<String>, StoreError> {
            self.0.list(prefix)
        }
        fn delete(&self, name: &str) -> Result<(), StoreError> {
            self.0.delete(name)
        }
    }

    #[test]
    fn a_term_whose_answer_was_lost_is_still_taken() {
        assert_eq!(take_term(&LosesResponses(MemoryStore::default())).unwrap(), 1);
    }

    fn with_checkpoint_of(term: u64) -> MemoryStore {
        let store = MemoryStore::default();
        (1..=term).for_each(|next| assert_eq!(take_term(&store).unwrap(), next));
        let manifest =
            Manifest { format: Manifest::FORMAT, step: 5, generation: format!("{term}.1"), files: Vec::new() };
        let bytes = serde_json::to_vec(&manifest).unwrap();
        store.put(&format!("checkpoints/step-00000005.g1/{MANIFEST}"), &bytes).unwrap();
        store
    }

    #[test]
    fn a_ledger_that_is_not_the_checkpoints_own_is_refused() {
        let refusal = |store: &MemoryStore, ledger_term| {
            let failure = check_ledger_matches(store, ledger_term).unwrap_err();
            assert_eq!(failure.code, ErrorCode::LedgerElsewhere);
            failure.message
        };
        // The run directory is empty, or older than the store.
        assert!(refusal(&with_checkpoint_of(1), 0).contains("(it is empty)"));
        assert!(refusal(&with_checkpoint_of(3), 2).contains("made by coordinator 3"));
        // The store is empty, or older than the ledger.
        assert!(refusal(&MemoryStore::default(), 1).contains("knows none"));
        assert!(refusal(&with_checkpoint_of(1), 2).contains("knows only 1"));
        check_ledger_matches(&with_checkpoint_of(2), 2).unwrap();
        check_ledger_matches(&MemoryStore::default(), 0).unwrap();
        // A coordinator that took a term and died before it wrote to the ledger leaves nothing that must match.
        let store = with_checkpoint_of(2);
        take_term(&store).unwrap();
        check_ledger_matches(&store, 2).unwrap();
    }
}
