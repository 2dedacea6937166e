//! `ETRIM`, and the restoring of trimmed events by stream or by prefix.

use std::collections::BTreeMap;

use bytes::Bytes;
use sierradb::removal::Outline;
use sierradb::{Direction, Feature, ReadRange};
use sierradb_protocol::command::{ETrim, TrimAction};
use sierradb_protocol::{PartitionId, Refusal, StreamId};

use super::lead::{Leader, audit};
use super::message::{Fault, Outcome, Step, Stream, stream_id, unexpected};
use super::route::{bucket_of, check_support, find_stream, on_leader, partitions_of};
use crate::limits::REMOVAL_STEP_TIME;
use crate::shared::Shared;
use crate::users::User;

/// Runs the command on the node that a client has asked, and returns the first version of the stream.
pub(crate) async fn run(shared: &Shared, user: &User, command: &ETrim) -> Result<u64, Refusal> {
    check_support(shared, Feature::Trim)?;
    let (stream, found) = find_stream(shared, &command.stream_id, command.partition_key).await?;
    if let TrimAction::Before(before @ 1..) = command.action {
        if before > found.last_version + 1 {
            return Err(Refusal::TrimBeyondEnd { before, last: found.last_version });
        }
        Box::pin(shared.database.enable(Feature::Trim)).await?;
    }
    let (bucket_id, mut least_left) = (bucket_of(shared, stream.partition), u64::MAX);
    loop {
        let (stream, audit) = (stream.clone(), audit(&user.name, ""));
        let (step, goal) = match command.action {
            TrimAction::Before(before) => (Step::Trim { stream, before, audit }, before),
            TrimAction::Undo => (Step::RestoreStream { stream, audit }, 0),
        };
        let Outcome::Reached { position, is_done } = on_leader(shared, bucket_id, step).await?
        else {
            return Err(unexpected());
        };
        if is_done {
            return Ok(position);
        }
        // A long trim and a long undo of one stream could otherwise take back each other's steps for ever.
        if position.abs_diff(goal) >= least_left {
            return Err(Refusal::RemovalContended);
        }
        least_left = position.abs_diff(goal);
    }
}

/// Restores the events of all streams with a prefix in one bucket, unless their trims are final.
pub(super) async fn restore_prefix(
    shared: &Shared,
    bucket_id: u16,
    prefix: &str,
    audit: &Bytes,
) -> Result<(), Refusal> {
    for partition in partitions_of(shared, bucket_id) {
        let mut end = Some(u64::MAX);
        while let Some(before) = end {
            let (prefix, audit) = (prefix.to_owned(), audit.clone());
            let step = Step::RestorePrefix { partition: partition.get(), prefix, before, audit };
            end = match on_leader(shared, bucket_id, step).await? {
                Outcome::Reached { position, is_done } => (!is_done).then_some(position),
                _ => return Err(unexpected()),
            };
        }
    }
    Ok(())
}

/// The version of the first visible event, or the next version if there is none.
async fn first_version(
    leader: Leader<'_>,
    partition: PartitionId,
    id: &StreamId,
) -> Result<u64, Fault> {
    let last = leader.database().stream_version(partition, id).await?.ok_or(Fault::Retry)?;
    let visible = leader.database().read_stream(partition, id, ReadRange::from(0, 1)).await?;
    Ok(visible.events.first().map_or(last + 1, |it| it.stream_version))
}

/// Runs [`Step::Trim`].
pub(super) async fn trim_step(
    leader: Leader<'_>,
    stream: &Stream,
    before: u64,
    audit: &Bytes,
) -> Result<Outcome, Fault> {
    let ((partition, id), mut turn) = (stream.parts()?, leader.turn().await?);
    let mut first = first_version(leader, partition, &id).await?;
    if first < before {
        let page =
            leader.database().read_stream(partition, &id, leader.page(first, before - 1)).await?;
        first = page.events.last().ok_or(Fault::Retry)?.stream_version + 1;
        turn.trim(partition, &page.events, audit).await?;
    }
    Ok(Outcome::Reached { position: first, is_done: first >= before })
}

/// Runs [`Step::RestoreStream`].
pub(super) async fn restore_step(
    leader: Leader<'_>,
    stream: &Stream,
    audit: &Bytes,
) -> Result<Outcome, Fault> {
    let ((partition, id), mut turn) = (stream.parts()?, leader.turn().await?);
    let first = first_version(leader, partition, &id).await?;
    let Some(newest) = first.checked_sub(1) else {
        return Ok(Outcome::Reached { position: 0, is_done: true });
    };
    let range = ReadRange { direction: Direction::Backward, ..leader.page(0, newest) };
    let mut events = leader.database().outline_stream(partition, &id, range).await?;
    let first_final = events.iter().position(|it| !it.is_undoable);
    events.truncate(first_final.unwrap_or(usize::MAX));
    turn.restore(partition, &events, audit).await?;
    let position = events.last().map_or(first, |it| it.version);
    Ok(Outcome::Reached { position, is_done: position == 0 || first_final.is_some() })
}

/// Runs [`Step::RestorePrefix`].
pub(super) async fn restore_prefix_step(
    leader: Leader<'_>,
    prefix: &str,
    (partition, before): (PartitionId, u64),
    audit: &Bytes,
) -> Result<Outcome, Fault> {
    let (mut turn, clock) = (leader.turn().await?, leader.shared.io.clock());
    let deadline = clock.now() + REMOVAL_STEP_TIME;
    let sequences = leader.database().undoable(partition, before, leader.step_events()).await?;
    let (mut left, mut position) = (sequences.as_slice(), before);
    let (mut events, mut streams) = (Vec::new(), BTreeMap::new());
    'step: while !left.is_empty() {
        let page = outline_run(leader, partition, left).await?;
        left = left.get(page.len()..).filter(|_| !page.is_empty()).ok_or(Fault::Retry)?;
        for event in page {
            position = event.sequence;
            if event.stream_id.starts_with(prefix.as_bytes()) {
                if !streams.contains_key(&event.stream_id) {
                    let is_newest = is_newest_trimmed(leader, partition, &event).await?;
                    streams.insert(event.stream_id.clone(), is_newest);
                }
                if streams.get(&event.stream_id) == Some(&true) {
                    events.push(event);
                }
            }
            if clock.now() >= deadline {
                break 'step;
            }
            tokio::task::consume_budget().await;
        }
    }
    turn.restore(partition, &events, audit).await?;
    Ok(Outcome::Reached { position, is_done: sequences.is_empty() })
}

/// Reads the first of the descending `sequences`, up to their first gap.
async fn outline_run(
    leader: Leader<'_>,
    partition: PartitionId,
    sequences: &[u64],
) -> Result<Vec<Outline>, Fault> {
    let run = sequences.chunk_by(|newer, older| *newer == older + 1).next().unwrap_or_default();
    let Some((oldest, newest)) = run.last().zip(run.first()) else { return Ok(Vec::new()) };
    let range = ReadRange { direction: Direction::Backward, ..leader.page(*oldest, *newest) };
    Ok(leader.database().outline_partition(partition, range).await?)
}

/// This is false if the stream was trimmed again after an earlier step. Restoring the event would then leave a gap.
async fn is_newest_trimmed(
    leader: Leader<'_>,
    partition: PartitionId,
    event: &Outline,
) -> Result<bool, Fault> {
    let id = stream_id(&event.stream_id)?;
    let next = leader.outline_version(partition, &id, event.version + 1).await?;
    Ok(next.is_none_or(|it| !it.is_trimmed))
}
