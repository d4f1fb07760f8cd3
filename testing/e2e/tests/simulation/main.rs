//! Runs the real coordinator and workers on simulated machines: the network has delay, loss and partitions, disks are slow and lose power,
//! processes die, hang and are asked to leave. Only the training is replaced: the state after a step is a hash of everything that was
//! trained.
//!
//! Whatever happens, equal steps have equal states, no rank is in two generations at once, and no committed step is lost. After the last
//! fault, the run completes with the same state as a run without faults, and every sample is trained once per epoch.
//!
//! Each seed gives the same sequence of events every time: no simulated process uses a real clock or thread.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

mod cluster;
mod counts;
mod engine;
mod invariants;
mod machine;
mod random;
mod ring;
mod run;
mod worker;

use cluster::Cluster;
use counts::EventCounts;
use libtest_mimic::{Arguments, Trial};
use mad_turmoil::time::SimClocksGuard;
use std::env;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

fn main() -> ExitCode {
    // `h2` reads the clock of the standard library to forget streams that were reset.
    let _clocks = SimClocksGuard::init();
    invariants::record_panics();
    let tests = vec![
        test("clusters_complete_whatever_happens_on_the_way", clusters_complete_whatever_happens_on_the_way),
        test("a_seed_always_gives_the_same_events", a_seed_always_gives_the_same_events),
        test("libraries_read_the_simulated_clock", libraries_read_the_simulated_clock),
    ];
    libtest_mimic::run(&Arguments::from_args(), tests).exit_code()
}

fn test(name: &str, run: fn()) -> Trial {
    Trial::test(name, move || {
        run();
        Ok(())
    })
}

fn number(name: &str, or: u64) -> u64 {
    env::var(name).map_or(or, |text| text.parse().unwrap_or_else(|e| panic!("{name}={text}: {e}")))
}

/// Simulates `BALLAST_SIMULATED_CLUSTERS` clusters, with seeds from `BALLAST_SIMULATION_SEED` on. Failures are printed with their seed.
fn clusters_complete_whatever_happens_on_the_way() {
    let (runs, first) = (number("BALLAST_SIMULATED_CLUSTERS", 20), number("BALLAST_SIMULATION_SEED", 1));
    println!("BALLAST_SIMULATION_SEED={first} BALLAST_SIMULATED_CLUSTERS={runs}");
    let (next, expected, violations) = (AtomicU64::new(first), Cluster::run_without_faults(), AtomicUsize::new(0));
    let run = || {
        let mut all = EventCounts::default();
        while let Some(seed) = Some(next.fetch_add(1, Ordering::Relaxed)).filter(|seed| *seed < first + runs) {
            match Cluster::new(seed, &expected).run() {
                Ok(counts) => all += counts,
                Err(violation) => {
                    violations.fetch_add(1, Ordering::Relaxed);
                    eprintln!(
                        "{violation}\nBALLAST_SIMULATION_SEED={seed} BALLAST_SIMULATED_CLUSTERS=1 plays it again"
                    );
                }
            }
        }
        all
    };
    let mut all = EventCounts::default();
    std::thread::scope(|threads| {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let playing: Vec<_> = (0..cores).map(|_| threads.spawn(run)).collect();
        playing.into_iter().for_each(|playing| all += playing.join().unwrap());
    });
    let violations = violations.into_inner();
    println!("{}", all.line(first, runs, violations));
    assert_eq!(violations, 0, "histories broke an invariant; each is told above, with its seed");
    if runs >= 20 {
        all.assert_all_faults_occurred(runs);
    }
}

/// The same seed gives the same events, to the millisecond and the number of generations.
fn a_seed_always_gives_the_same_events() {
    let expected = Cluster::run_without_faults();
    let first = number("BALLAST_SIMULATION_SEED", 1);
    for seed in first..first + 5 {
        let [once, again] = [(); 2].map(|()| Cluster::new(seed, &expected).run().unwrap());
        assert_eq!(once, again, "BALLAST_SIMULATION_SEED={seed}");
    }
}

fn libraries_read_the_simulated_clock() {
    let mut sim = turmoil::Builder::new().build();
    sim.client("library", async {
        let start = Instant::now();
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_eq!(start.elapsed(), Duration::from_secs(3));
        Ok(())
    });
    sim.run().unwrap();
}
