//! `make recovery`: how long training pauses after a worker is killed or hangs. Three workers train; one after the
//! other fails and is replaced. Prints one JSON object per line, in seconds:
//!
//! - `step`: duration of a step with the two remaining workers;
//! - `killed`: from SIGKILL to the next durable step, including the repeated step;
//! - `killed, less a step`: the same minus the median of `step`;
//! - `hung`: from SIGSTOP to the next durable step, minus the lease (which starts at the last heartbeat, up to half a
//!   second earlier);
//! - `loaded`: from the start of a replacement until it has loaded its model;
//! - `rejoined`: from then until it trains in a generation of all three;
//! - `replaced`: from then until the first durable step with it.

use anyhow::Result;
use ballast_e2e::recovery::{LEASE, Measured, Watch};
use ballast_e2e::tiny::{TINY, play_on};
use clap::{Parser, ValueEnum};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;

#[derive(Parser)]
struct Args {
    /// The model to train.
    #[arg(long, value_enum, default_value_t = Model::Tiny)]
    model: Model,
    /// Number of workers to kill.
    #[arg(long, default_value_t = 200)]
    kills: usize,
    /// Number of workers to stop. Each takes a lease.
    #[arg(long, default_value_t = 10)]
    stops: usize,
    /// Seed of the times of the failures.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// A model, with its name in the output.
#[derive(Clone, Copy, ValueEnum)]
enum Model {
    /// Two layers; a step takes about ten milliseconds.
    Tiny,
    /// SmolLM2-135M-Instruct, from bench/fetch-model.sh; a step takes seconds.
    Smollm2,
}

impl Model {
    fn name_and_run_file(self) -> (&'static str, &'static str) {
        match self {
            Self::Tiny => ("tiny", TINY),
            Self::Smollm2 => ("smollm2", "smollm2.toml"),
        }
    }
}

fn main() -> Result<()> {
    let args = Args::parse();
    // If this process is killed, its child processes end too.
    set_pdeathsig(Signal::SIGKILL)?;
    let (name, run_file) = args.model.name_and_run_file();
    play_on(run_file, |scene| {
        print(name, &Watch::new(scene, args.seed)?.cause_failures(args.kills, args.stops)?);
        Ok(())
    })
}

fn print(model: &str, measured: &Measured) {
    let Measured { killed, hung, step, loaded, rejoined, replaced } = measured;
    let held_up = killed.less(step.at(0.5).unwrap_or_default());
    let hung = hung.less(LEASE.as_secs_f64());
    for (measure, sample) in [
        ("step", step),
        ("killed", killed),
        ("killed, less a step", &held_up),
        ("hung", &hung),
        ("loaded", loaded),
        ("rejoined", rejoined),
        ("replaced", replaced),
    ] {
        println!("{}", sample.line(model, measure));
    }
}
