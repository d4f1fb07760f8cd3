//! The Data service: sends each rank its part of the steps, a few steps ahead.

use crate::{
    membership::RankInfo,
    messages::{
        event_loop::{EventLoopHandle, ended},
        view::View,
    },
    plan::blueprint::Blueprint,
};
use ballast_common::{ErrorCode, Failure};
use ballast_proto::v1::{Generation, Measurements, MicroBatch, ShardRequest, StepShard, data_server::Data};
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

pub(super) struct DataService {
    pub(super) event_loop: EventLoopHandle,
    pub(super) blueprint: Arc<Blueprint>,
}

#[tonic::async_trait]
impl Data for DataService {
    type StreamShardsStream = ReceiverStream<Result<StepShard, Status>>;

    async fn stream_shards(
        &self,
        request: Request<ShardRequest>,
    ) -> Result<Response<Self::StreamShardsStream>, Status> {
        let ShardRequest { worker_id, generation } = request.into_inner();
        let (generation, rank_info) = self.event_loop.rank_info(worker_id, generation).await?;
        let (shards, stream) = mpsc::channel(1);
        let (blueprint, view) = (Arc::clone(&self.blueprint), self.event_loop.view.clone());
        tokio::spawn(async move {
            if let Err(failure) = stream_shards(&blueprint, generation, rank_info, view, &shards).await {
                // If the receiver is gone, it needs no explanation.
                let _ = shards.send(Err(failure.into())).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

/// Sends one step after the other as the horizon advances, until the generation ends.
async fn stream_shards(
    blueprint: &Blueprint,
    generation: Generation,
    rank_info: RankInfo,
    mut view: watch::Receiver<View>,
    shards: &mpsc::Sender<Result<StepShard, Status>>,
) -> Result<(), Failure> {
    let mut step = rank_info.start_step;
    loop {
        // A stop never falls before a step that was already sent, because the horizon includes it.
        let seen = *view
            .wait_for(|v| !v.alive(generation) || v.horizon > step || v.boundary.0 <= step)
            .await
            .map_err(|_| ended(generation))?;
        if !seen.alive(generation) {
            return Err(ended(generation));
        }
        if seen.boundary.0 <= step {
            return Ok(());
        }
        step += 1;
        let shard = shard(blueprint, generation, rank_info, step, seen)?;
        if shards.send(Ok(shard)).await.is_err() {
            return Ok(());
        }
    }
}

/// The data of one rank in one step.
fn shard(
    blueprint: &Blueprint,
    generation: Generation,
    rank_info: RankInfo,
    step: u64,
    seen: View,
) -> Result<StepShard, Failure> {
    let missing = || Failure::new(ErrorCode::Internal, format!("the plan has no step {step}"));
    let planned = blueprint.step(step).ok_or_else(missing)?;
    let (data, totals) = (&blueprint.data, planned.totals);
    let shares = blueprint.shares(step, &planned, rank_info.world_size).ok_or_else(missing)?;
    let micro_batches = shares.get(rank_info.rank).into_iter().flatten().map(|&index| {
        let (stream, samples) = planned.micro_batch(index).ok_or_else(missing)?;
        // A missing sample must not be ignored, because the ledger would record it as trained.
        if let Some(lost) = samples.iter().find(|sample| **sample as usize >= data.stream(stream).len()) {
            return Err(Failure::new(
                ErrorCode::Internal,
                format!("step {step} trains sample {lost}, which is not there"),
            ));
        }
        let sequences = samples.iter().flat_map(|sample| data.sequences(stream, *sample)).cloned().collect();
        Ok(MicroBatch { index: u32::try_from(index).unwrap_or(u32::MAX), sequences, stream: stream.into() })
    });
    let (rank, world_size) = (rank_info.rank as u32, rank_info.world_size as u32);
    let needed = seen.boundary == (step, true);
    Ok(StepShard {
        generation: Some(generation),
        step,
        step_micro_batches: totals.micro_batches,
        step_loss_tokens: totals.loss_tokens,
        step_tokens: totals.tokens,
        micro_batches: micro_batches.collect::<Result<_, Failure>>()?,
        checkpoint_after: needed || blueprint.checkpoint_after(step),
        checkpoint_needed: needed || blueprint.needs_checkpoint(step),
        last: step == seen.end_step,
        measurements: blueprint.measurements(step).map(|all| Measurements { rank, world_size, ..all }),
        streams: planned.streams.clone(),
    })
}
