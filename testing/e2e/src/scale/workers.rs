//! Controls all simulated workers of a load and collects their events.

use super::samples::{Quantiles, Samples};
use super::worker::{Channels, Commands, Event, SimulatedWorker, TimedEvent};
use crate::process;
use anyhow::{Context, Result, bail, ensure};
use ballast_common::{ErrorCode, Failure};
use ballast_proto::security::{Channel, ClientSecurity, Connector};
use ballast_proto::v1::{ShardRequest, data_client::DataClient};
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Interval, interval, sleep};
use tokio_util::sync::CancellationToken;

/// Number of workers that join at the same time.
const JOINING: usize = 64;
/// Timeout for the next event.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Events per second; 0 for none.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rates {
    /// Steps that all workers compute.
    pub(super) steps: f64,
    /// Requests to the event loop, from one worker after the other.
    pub(super) requests: f64,
}

/// Measurements over a period.
#[derive(Debug)]
pub(super) struct Measurement {
    /// Steps per second that all workers have reported.
    pub(super) steps_per_second: f64,
    /// From the last report of a step until a shard has arrived that its commit released.
    pub(super) shards: Quantiles,
    /// Response times.
    pub(super) answers: Quantiles,
}

/// All simulated workers.
pub(super) struct SimulatedWorkers {
    commands: watch::Sender<Commands>,
    events: mpsc::UnboundedReceiver<TimedEvent>,
    tasks: JoinSet<Result<()>>,
    members: Vec<Member>,
    /// The tasks of the workers.
    leaving: usize,
    /// State of the newest steps.
    steps: BTreeMap<u64, Step>,
}

/// A worker, as seen by the controller.
struct Member {
    worker: u64,
    channel: Channel,
    lost: CancellationToken,
}

#[derive(Default)]
struct Step {
    /// When its shards arrived.
    arrived: Vec<Instant>,
    /// When it was reported.
    reported: Vec<Instant>,
}

impl SimulatedWorkers {
    /// Lets the workers join and open their sessions. Returns the time that this takes.
    pub(super) async fn join(workers: usize, url: &str) -> Result<(Self, Duration)> {
        let connector = Connector::new(url, &ClientSecurity::default())?;
        let build = process::build(&process::binary()?)?;
        let (commands, told) = watch::channel(Commands::default());
        let (telling, events) = mpsc::unbounded_channel();
        let (members, steps) = (Vec::with_capacity(workers), BTreeMap::new());
        let mut simulated = Self { commands, events, tasks: JoinSet::new(), members, leaving: 0, steps };
        let (began, places) = (Instant::now(), Arc::new(Semaphore::new(JOINING)));
        for number in 0..workers {
            let channels = Channels { commands: told.clone(), events: telling.clone(), lost: CancellationToken::new() };
            let (build, connector, places) = (build.clone(), connector.clone(), Arc::clone(&places));
            simulated.tasks.spawn(async move {
                let place = places.acquire_owned().await?;
                let worker = SimulatedWorker::join(number, build, &connector, channels).await;
                let worker = worker.context(format!("w{number}"))?;
                drop(place);
                worker.work().await
            });
        }
        while simulated.members.len() < workers {
            let event = simulated.next_event().await?;
            if let Event::Joined { worker, channel, lost } = event.event {
                simulated.members.push(Member { worker, channel, lost });
            }
        }
        Ok((simulated, began.elapsed()))
    }

    /// Makes all workers ready at once. Returns the time from the last ready message until all have their first shards.
    pub(super) async fn form(&mut self) -> Result<Duration> {
        self.commands.send_modify(|commands| commands.ready = true);
        let ready = self.formed(self.members.len()).await?;
        let shards_arrived = self.shards_arrived().await?;
        ready
            .and_then(|ready| shards_arrived.checked_duration_since(ready))
            .context("a generation before all were ready")
    }

    /// Disconnects one worker. Returns the time until all others have shards in a generation without it.
    pub(super) async fn lose_one(&mut self) -> Result<Duration> {
        let lost = self.members.swap_remove(self.members.len() / 2);
        self.leaving += 1;
        self.steps.clear();
        let began = Instant::now();
        lost.lost.cancel();
        // Dropping the last handle closes the connection.
        drop(lost);
        self.formed(self.members.len()).await?;
        let shards_arrived = self.shards_arrived().await?;
        shards_arrived.checked_duration_since(began).context("a generation before the loss")
    }

    /// Waits until all workers have the shards of the next step, and returns the time of this.
    async fn shards_arrived(&mut self) -> Result<Instant> {
        let next = self.computed() + 1;
        loop {
            let arrived = self.steps.get(&next).map(|step| &step.arrived).filter(|a| a.len() >= self.members.len());
            if let Some(last) = arrived.and_then(|arrived| arrived.iter().max()) {
                return Ok(*last);
            }
            let event = self.next_event().await?;
            self.record(event);
        }
    }

    /// Waits until `workers` workers are told of a generation of this size. Returns the time of the last ready message.
    async fn formed(&mut self, workers: usize) -> Result<Option<Instant>> {
        let (mut ready, mut told) = (None, 0);
        loop {
            let TimedEvent { at, event } = self.next_event().await?;
            match event {
                Event::Ready => ready = ready.max(Some(at)),
                Event::Formed { world_size } if world_size as usize == workers => told += 1,
                Event::Formed { world_size } => bail!("a generation of {world_size} workers, {workers} are there"),
                event => self.record(TimedEvent { at, event }),
            }
            if told == workers {
                return Ok(ready);
            }
        }
    }

    /// Trains and sends requests for `window`. At the end, every computed step has been reported.
    pub(super) async fn run_for(&mut self, window: Duration, pace: Rates) -> Result<Measurement> {
        let (began, first) = (Instant::now(), self.computed());
        let (mut steps, mut requests) = (ticks(pace.steps), ticks(pace.requests));
        let (mut asked, mut answers, mut turn) = (JoinSet::new(), Samples::default(), (0..self.members.len()).cycle());
        let over = sleep(window);
        tokio::pin!(over);
        loop {
            tokio::select! {
                () = &mut over => break,
                () = tick(&mut steps) => self.commands.send_modify(|commands| commands.computed += 1),
                () = tick(&mut requests) => {
                    let asking = turn.next().and_then(|turn| self.members.get(turn)).context("no worker is left")?;
                    asked.spawn(ask(asking.worker, asking.channel.clone()));
                }
                Some(answer) = asked.join_next() => answers.push(answer??),
                event = self.next_event() => self.record(event?),
            }
        }
        let (ended, last) = (Instant::now(), self.computed());
        while self.is_due(first, last) {
            let event = self.next_event().await?;
            self.record(event);
        }
        while let Some(answer) = asked.join_next().await {
            answers.push(answer??);
        }
        let in_time = |number: &u64| self.reported(*number).is_some_and(|at| at <= ended);
        let steps = (first + 1..=last).filter(in_time).count();
        let shards = self.deliveries(began, last + 1);
        // The reports of the last two steps have released the next ones.
        self.steps.retain(|step, _| *step + 2 > last);
        let steps_per_second = steps as f64 / ended.duration_since(began).as_secs_f64();
        Ok(Measurement { steps_per_second, shards: shards.quantiles(), answers: answers.quantiles() })
    }

    /// Number of computed steps.
    pub(super) fn computed(&self) -> u64 {
        self.commands.borrow().computed
    }

    /// Disconnects all workers.
    pub(super) async fn disconnect_all(mut self) -> Result<()> {
        self.members.iter().for_each(|member| member.lost.cancel());
        while let Some(ended) = self.tasks.join_next().await {
            ended??;
        }
        Ok(())
    }

    /// Whether some worker has not reported a step after `first` up to `last`, or lacks the shard of the step after it.
    fn is_due(&self, first: u64, last: u64) -> bool {
        let arrived = |number| self.steps.get(&number).is_some_and(|step| step.arrived.len() == self.members.len());
        let reported = |number| self.steps.get(&number).is_some_and(|step| step.reported.len() == self.members.len());
        first < last && !((first + 1..=last).all(reported) && arrived(last + 1))
    }

    /// When the last rank reported a step.
    fn reported(&self, number: u64) -> Option<Instant> {
        let step = self.steps.get(&number).filter(|step| step.reported.len() == self.members.len())?;
        step.reported.iter().max().copied()
    }

    /// Delivery times of the shards up to step `last` that arrived after `began`, measured from the report that
    /// released them.
    fn deliveries(&self, began: Instant, last: u64) -> Samples {
        let mut samples = Samples::default();
        for (number, Step { arrived, .. }) in self.steps.range(..=last) {
            let Some(first) = arrived.iter().min().filter(|first| **first >= began) else { continue };
            // The report that counts is the newest complete one at that time: how far shards are sent ahead depends on
            // the speed.
            let whole = self.steps.range(..number).filter_map(|(earlier, _)| self.reported(*earlier));
            let Some(released) = whole.filter(|at| at <= first).max() else { continue };
            arrived.iter().for_each(|at| samples.push(at.duration_since(released)));
        }
        samples
    }

    fn record(&mut self, TimedEvent { at, event }: TimedEvent) {
        match event {
            Event::Shard { step } => self.steps.entry(step).or_default().arrived.push(at),
            Event::Reported { step } => self.steps.entry(step).or_default().reported.push(at),
            Event::Joined { .. } | Event::Ready | Event::Formed { .. } => {}
        }
    }

    /// Waits for the next event of any worker.
    async fn next_event(&mut self) -> Result<TimedEvent> {
        loop {
            tokio::select! {
                Some(event) = self.events.recv() => return Ok(event),
                Some(ended) = self.tasks.join_next() => {
                    ended??;
                    ensure!(self.leaving > 0, "a worker was sent away");
                    self.leaving -= 1;
                }
                () = sleep(TIMEOUT) => bail!("nothing happened for {TIMEOUT:?}"),
            }
        }
    }
}

/// Sends a request that only the event loop can answer and that changes nothing: a worker's place in a generation that
/// does not exist.
async fn ask(worker: u64, channel: Channel) -> Result<Duration> {
    let asked = Instant::now();
    let request = ShardRequest { worker_id: worker, generation: None };
    match DataClient::new(channel).stream_shards(request).await.map_err(Failure::from) {
        Err(failure) if failure.code == ErrorCode::StaleGeneration => Ok(asked.elapsed()),
        Err(failure) => Err(failure.into()),
        Ok(_) => bail!("worker {worker} was given shards of no generation"),
    }
}

/// An interval with `a_second` ticks per second; none for 0.
fn ticks(a_second: f64) -> Option<Interval> {
    (a_second > 0.0).then(|| interval(Duration::from_secs_f64(1.0 / a_second)))
}

async fn tick(ticks: &mut Option<Interval>) {
    match ticks {
        Some(ticks) => drop(ticks.tick().await),
        None => pending().await,
    }
}
