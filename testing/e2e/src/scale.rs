//! Measures the resources that the coordinator needs for many workers, and its response times.
//!
//! The coordinator is a real `ballast coordinator` process. The workers are simulated in this process: they compute
//! nothing, but each has its own TCP connection and uses the real client and protocol.

mod instructions;
mod samples;
mod traffic;
mod usage;
mod worker;
mod workers;

pub use instructions::{Instructions, count};
pub use samples::Quantiles;
pub use usage::room_for_connections;

use crate::cluster::coordinator;
use crate::tiny::{Scene, fixture};
use anyhow::{Context, Result};
use serde::Serialize;
use std::fs;
use std::time::Duration;
use usage::Usage;
use workers::{Rates, SimulatedWorkers};

/// Number of requests per second that the coordinator must answer, over all workers.
const REQUESTS: f64 = 50.0;

/// What to measure.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Number of simulated workers.
    pub workers: usize,
    /// Steps per second during training.
    pub pace: f64,
    /// Time before each measurement, for first steps and growing buffers.
    pub warm_up: Duration,
    /// Duration of each measurement.
    pub window: Duration,
}

/// The measurements of one load.
#[derive(Clone, Debug, Serialize)]
pub struct Figures {
    /// Number of simulated workers.
    pub workers: usize,
    /// Seconds from the first connection to the last open session. 64 workers join at a time.
    pub join_s: f64,
    /// Seconds from the last worker's ready message until every rank of the generation has its first shard.
    pub form_s: f64,
    /// Seconds from the loss of one worker's connection until all others have a shard of the next generation.
    pub reform_s: f64,
    /// CPU seconds of the coordinator while workers join.
    pub join_cpu_s: f64,
    /// CPU seconds of the coordinator while the first generation forms, without heartbeats.
    pub form_cpu_s: f64,
    /// The same for the next generation.
    pub reform_cpu_s: f64,
    /// CPU seconds of the simulated workers while the first generation forms.
    pub form_crowd_cpu_s: f64,
    /// Seconds that threads of the coordinator wait for a core meanwhile.
    pub form_waited_s: f64,
    /// CPU seconds of the simulated workers for the next generation.
    pub reform_crowd_cpu_s: f64,
    /// Waiting seconds for the next generation.
    pub reform_waited_s: f64,
    /// CPU cores that the coordinator uses for heartbeats alone.
    pub idle_cores: f64,
    /// CPU cores that the coordinator uses during training.
    pub training_cores: f64,
    /// Bytes per second on the connection of one worker for heartbeats alone, in both directions; `null` without `ss`.
    pub idle_bytes: Option<f64>,
    /// Bytes per second on the connection of one worker during training.
    pub training_bytes: Option<f64>,
    /// Steps per second that all ranks have reported during training.
    pub steps_per_second: f64,
    /// Total number of steps.
    pub steps: u64,
    /// Milliseconds from the last rank's report of a step until a rank has the shard that this commit released, over
    /// all ranks and steps.
    pub shard_ms: Quantiles,
    /// Response time in milliseconds of a request that the event loop must answer, with heartbeats alone.
    pub answer_idle_ms: Quantiles,
    /// The same during training.
    pub answer_training_ms: Quantiles,
    /// Resident memory of the coordinator in MB, after training with all workers.
    pub resident_mb: f64,
    /// Memory per worker in kB.
    pub resident_kb_per_worker: f64,
    /// Number of open file descriptors of the coordinator.
    pub descriptors: usize,
    /// Number of its sockets.
    pub sockets: usize,
}

/// Measures a load, with run directory `dir` in the scene.
///
/// # Errors
/// When a worker or the coordinator fails, or on a timeout.
pub async fn measure(scene: &Scene, dir: &str, load: Load) -> Result<Figures> {
    let Load { workers, pace, warm_up, window } = load;
    let settings = settings(scene, dir, workers)?;
    let settings: Vec<&str> = settings.iter().map(String::as_str).collect();
    let (coordinator, url) = coordinator(scene, dir, &settings)?;
    let process = coordinator.id();
    let port = url.rsplit(':').next().and_then(|port| port.parse().ok()).context("a URL without a port")?;
    let empty = Usage::now(process)?;

    let (mut simulated, join) = SimulatedWorkers::join(workers, &url).await?;
    let (join_cpu_s, began, own) = (empty.cpu_since()?, Usage::now(process)?, Usage::now(std::process::id())?);
    let form = simulated.form().await?;
    let (form_cpu_s, form_waited_s, forming) = (began.cpu_since()?, began.waited_since()?, began.age());
    let form_crowd_cpu_s = own.cpu_since()?;
    let steps = Rates { steps: pace, requests: 0.0 };
    simulated.run_for(warm_up, steps).await?;
    let (began, sent) = (Usage::now(process)?, traffic::bytes(port));
    let training = simulated.run_for(window, steps).await?;
    let (training_cores, training_bytes) = (began.cores_since()?, traffic::bytes(port));
    let training_bytes = each_second(sent, training_bytes, &began, workers);
    let asked_in_training = simulated.run_for(window / 2, Rates { requests: REQUESTS, ..steps }).await?;

    simulated.run_for(warm_up, Rates::default()).await?;
    let (began, sent) = (Usage::now(process)?, traffic::bytes(port));
    simulated.run_for(window, Rates::default()).await?;
    let (idle_cores, idle_bytes) = (began.cores_since()?, traffic::bytes(port));
    let idle_bytes = each_second(sent, idle_bytes, &began, workers);
    let asked = simulated.run_for(window / 2, Rates { steps: 0.0, requests: REQUESTS }).await?;

    let (full, own) = (Usage::now(process)?, Usage::now(std::process::id())?);
    let reform = simulated.lose_one().await?;
    let (reform_cpu_s, reform_waited_s, reforming) = (full.cpu_since()?, full.waited_since()?, full.age());
    let reform_crowd_cpu_s = own.cpu_since()?;
    // The second generation trains too.
    simulated.run_for(warm_up, steps).await?;
    let steps = simulated.computed();
    simulated.disconnect_all().await?;
    Ok(Figures {
        workers,
        join_s: join.as_secs_f64(),
        form_s: form.as_secs_f64(),
        reform_s: reform.as_secs_f64(),
        join_cpu_s,
        form_cpu_s: form_cpu_s - idle_cores * forming.as_secs_f64(),
        reform_cpu_s: reform_cpu_s - idle_cores * reforming.as_secs_f64(),
        form_crowd_cpu_s,
        form_waited_s,
        reform_crowd_cpu_s,
        reform_waited_s,
        idle_cores,
        training_cores,
        idle_bytes,
        training_bytes,
        steps_per_second: training.steps_per_second,
        steps,
        shard_ms: training.shards,
        answer_idle_ms: asked.answers,
        answer_training_ms: asked_in_training.answers,
        resident_mb: full.resident as f64 / 1e6,
        resident_kb_per_worker: full.resident.saturating_sub(empty.resident) as f64 / 1e3 / workers as f64,
        descriptors: full.descriptors,
        sockets: full.sockets,
    })
}

/// Bytes per second for each worker between two counts.
fn each_second(before: Option<u64>, after: Option<u64>, began: &Usage, workers: usize) -> Option<f64> {
    Some(after?.saturating_sub(before?) as f64 / began.age().as_secs_f64() / workers as f64)
}

/// Settings of a run without end that has a micro-batch for every worker in every step. Nothing is uploaded, because
/// only one rank would do this, whatever the number of workers.
fn settings(scene: &Scene, dir: &str, workers: usize) -> Result<Vec<String>> {
    let rows = fs::read_to_string(fixture("rows.jsonl"))?;
    let rows: String = rows.lines().cycle().take(workers).flat_map(|row| [row, "\n"]).collect();
    let data = scene.path(&format!("{dir}.jsonl"));
    fs::write(&data, rows)?;
    Ok(vec![
        format!("data.train={}", data.display()),
        format!("cluster.workers={workers}"),
        format!("train.global_batch={workers}"),
        // Every sample is longer than this, so it gets its own micro-batch.
        "train.micro_batch_tokens=1".into(),
        "train.epochs=1000000".into(),
        "train.max_steps=1000000".into(),
        "checkpoint.every=0".into(),
        "cluster.prefetch_steps=1".into(),
    ])
}
