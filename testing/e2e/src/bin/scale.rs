//! `make scale`: the resources that a coordinator uses for many workers, and its response times. Prints one JSON object
//! per line:
//!
//! - `scale`: the measurements for a number of workers (see [`ballast_e2e::scale::Figures`]);
//! - `growth`: how much each measurement grows from one load to the next, divided by the growth in workers. 1 is
//!   linear, less is better;
//! - `instructions`, with `--instructions` instead of the others: the instructions that the coordinator executes per
//!   worker ([`Instructions`]).
//!
//! The workers are simulated in this process: where it shares its cores with the coordinator, as it does on a small machine, all times
//! are those of both.

use anyhow::{Result, ensure};
use ballast_e2e::scale::{Figures, Instructions, Load, count, measure, room_for_connections};
use ballast_e2e::tiny::play;
use clap::Parser;
use serde::Serialize;
use serde_json::json;
use std::time::Duration;
use tokio::runtime::Runtime;

/// Default numbers of workers; growth is measured between neighbours.
const SERIES: [usize; 3] = [250, 1000, 4000];
/// A typical run with fast steps: number of workers, and steps per second.
const FAST: (usize, f64) = (64, 10.0);
/// Time before each measurement.
const WARM_UP: Duration = Duration::from_secs(2);

#[derive(Parser)]
struct Args {
    /// Simulated workers, at least 2; a series and its growth without it.
    #[arg(long)]
    workers: Option<usize>,
    /// Steps a second.
    #[arg(long, default_value_t = 1.0)]
    pace: f64,
    /// Duration of each measurement in seconds.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Count instructions with valgrind instead.
    #[arg(long, conflicts_with_all = ["pace", "seconds"])]
    instructions: bool,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let Args { workers, pace, seconds, .. } = args;
    ensure!(
        workers.is_none_or(|workers| workers > 1),
        "--workers must be at least 2: one is lost, and the others go on"
    );
    ensure!((1e-3..=1e3).contains(&pace), "--pace must be from 0.001 to 1000 steps a second");
    ensure!((1..=3600).contains(&seconds), "--seconds must be from 1 to 3600");
    if args.instructions {
        return args
            .workers
            .map_or(SERIES.to_vec(), |workers| vec![workers])
            .into_iter()
            .try_for_each(take_instructions);
    }
    let load = |workers, pace| Load { workers, pace, warm_up: WARM_UP, window: Duration::from_secs(args.seconds) };
    if let Some(workers) = args.workers {
        take(load(workers, args.pace))?;
        return Ok(());
    }
    let (workers, pace) = FAST;
    take(load(workers, pace))?;
    let mut smaller: Option<Figures> = None;
    for workers in SERIES {
        let larger = take(load(workers, args.pace))?;
        if let Some(smaller) = smaller {
            println!("{}", growth(&smaller, &larger));
        }
        smaller = Some(larger);
    }
    Ok(())
}

/// Measures a load and prints the result.
fn take(load: Load) -> Result<Figures> {
    room_for_connections(load.workers)?;
    let figures = play(|scene| runtime()?.block_on(measure(scene, "run", load)))?;
    print("scale", &figures)?;
    Ok(figures)
}

/// Counts the instructions for a number of workers and prints the result.
fn take_instructions(workers: usize) -> Result<()> {
    room_for_connections(workers)?;
    let instructions: Instructions = play(|scene| runtime()?.block_on(count(scene, "run", workers)))?;
    print("instructions", &instructions)
}

fn runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()
}

fn print(measure: &str, figures: &impl Serialize) -> Result<()> {
    let build = if cfg!(debug_assertions) { "development" } else { "release" };
    let mut line = json!({"measure": measure, "build": build});
    if let (Some(line), serde_json::Value::Object(figures)) = (line.as_object_mut(), serde_json::to_value(figures)?) {
        line.extend(figures);
    }
    println!("{line}");
    Ok(())
}

/// Growth of each measurement, relative to linear growth.
fn growth(smaller: &Figures, larger: &Figures) -> serde_json::Value {
    let by = larger.workers as f64 / smaller.workers as f64;
    let of = |figure: fn(&Figures) -> f64| figure(larger) / figure(smaller) / by;
    json!({
        "measure": "growth",
        "from": smaller.workers,
        "to": larger.workers,
        "join_s": of(|f| f.join_s),
        "form_s": of(|f| f.form_s),
        "reform_s": of(|f| f.reform_s),
        "join_cpu_s": of(|f| f.join_cpu_s),
        "form_cpu_s": of(|f| f.form_cpu_s),
        "reform_cpu_s": of(|f| f.reform_cpu_s),
        "form_crowd_cpu_s": of(|f| f.form_crowd_cpu_s),
        "reform_crowd_cpu_s": of(|f| f.reform_crowd_cpu_s),
        "idle_cores": of(|f| f.idle_cores),
        "training_cores": of(|f| f.training_cores),
        "resident_for_workers": larger.resident_kb_per_worker / smaller.resident_kb_per_worker,
        "shard_p99": of(|f| f.shard_ms.p99),
    })
}
