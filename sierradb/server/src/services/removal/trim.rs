//! `ETRIM`, and the restoring of trimmed events by stream or by prefix.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sierradb::internal::Feature;
use sierradb::internal::removal::Outline;
use sierradb::{Direction, EventRef, EventVisitor, ReadError, ReadRange};
use sierradb_protocol::command::{ETrim, TrimAction};
use sierradb_protocol::id::default_partition_key;
use sierradb_protocol::tenant::is_status_stream;
use sierradb_protocol::{ErrorCode, PartitionId, Quoted, Refusal, prefix};

use super::RemovalService;
use super::leader::{CommitGuard, Leader, audit_metadata};
use super::message::{Outcome, Step, StepError, StreamRef, parse_stream_id, unexpected_reply};
use super::route::{bucket_of, find_stream, run_step};
use super::rules::HIDDEN_GROUP;
use super::trim_candidates::{EventKey, StreamReader, is_unreadable};
use crate::base::errors;
use crate::base::knobs::{GROUP_BATCH_MAX_BYTES, SUBSCRIPTION_BATCH_EVENTS};
use crate::base::limits::REMOVAL_STEP_TIME;
use crate::services::groups::groups_behind;
use crate::services::users::{User, permissions};

/// Runs `ETRIM` on the node that received it, and returns the first visible version of the stream.
pub(crate) async fn run(
    service: &RemovalService,
    user: &User,
    command: &ETrim,
) -> Result<u64, Refusal> {
    let (stream, found) = find_stream(service, &command.stream_id, command.partition_key).await?;
    if let TrimAction::Before(before @ 1..) = command.action {
        if is_status_stream(&stream.id) {
            return Err(Refusal::ServerStream { stream_id: Quoted::new(&stream.id) });
        }
        if before > found.last_version + 1 {
            return Err(Refusal::TrimBeyondEnd { before, last: found.last_version });
        }
        if !command.is_forced {
            Box::pin(check_groups(service, user, &stream, before)).await?;
            // Conditions search one key. With a stream's own key, they guard nothing across streams.
            if found.key != default_partition_key(command.stream_id.as_bytes()) {
                Box::pin(check_tags(service, &stream, before)).await?;
            }
        }
        service.database.require_capability(Feature::Trim).await?;
    }
    let reached = run_steps(service, user, stream, command).await;
    let (user, stream_id) = (&user.name, command.stream_id.as_str());
    // Log failed commands too, because they may have partly taken effect.
    let (first_version, error) =
        (reached.as_ref().ok(), reached.as_ref().err().map(Refusal::to_string));
    match command.action {
        TrimAction::Before(before) => {
            tracing::info!(target: "sierradb_server::removal::trim", user, stream_id, before, is_forced = command.is_forced, first_version, error, "trimmed a stream");
        }
        TrimAction::Undo => {
            tracing::info!(target: "sierradb_server::removal::trim", user, stream_id, first_version, error, "undid the trims of a stream");
        }
    }
    reached
}

/// Fails if a consumer group has not processed the events before the version `before`, which must not be 0.
async fn check_groups(
    service: &RemovalService,
    user: &User,
    stream: &StreamRef,
    before: u64,
) -> Result<(), Refusal> {
    let (partition, stream_id) = stream.parse()?;
    let groups = groups_behind(&service.groups, partition, &stream_id, before - 1).await?;
    let names = groups.iter().map(|it| match permissions::check_filter(user, &it.create.filter) {
        Ok(()) => it.create.group.as_str(),
        Err(_) => HIDDEN_GROUP,
    });
    let names: BTreeSet<&str> = names.collect();
    if names.is_empty() {
        return Ok(());
    }
    Err(Refusal::TrimHeld { groups: names.into_iter().map(str::to_owned).collect() })
}

/// Fails if an event before the version `before`, which must not be 0, has tags. Compaction and dumps would lose them.
async fn check_tags(
    service: &RemovalService,
    stream: &StreamRef,
    before: u64,
) -> Result<(), Refusal> {
    let (partition, stream_id) = stream.parse()?;
    let mut found = FirstTagged { next: 0, version: None };
    while found.next < before {
        let range = ReadRange {
            end: before - 1,
            max_bytes: GROUP_BATCH_MAX_BYTES.get(),
            ..ReadRange::from(found.next, SUBSCRIPTION_BATCH_EVENTS.get())
        };
        let visited = service.database.visit_stream(partition, &stream_id, range, &mut found).await;
        match (found.version, visited) {
            (Some(version), _) => return Err(Refusal::TrimFreesTags { version }),
            (None, Ok(page)) if page.has_more => tokio::task::yield_now().await,
            (None, Err(error)) if !is_unreadable(&error) => {
                return Err(errors::read_refusal(error));
            }
            // The trim itself deals with unreadable events.
            (None, _) => break,
        }
    }
    Ok(())
}

struct FirstTagged {
    next: u64,
    version: Option<u64>,
}

impl EventVisitor for FirstTagged {
    fn expect(&mut self, _events: usize) {}

    fn event(&mut self, event: &EventRef<'_>) {
        self.next = event.stream_version + 1;
        self.version = self.version.or(event.tags().next().map(|_| event.stream_version));
    }
}

async fn run_steps(
    service: &RemovalService,
    user: &User,
    stream: StreamRef,
    command: &ETrim,
) -> Result<u64, Refusal> {
    let (bucket_id, mut least_left) = (bucket_of(service, stream.partition), u64::MAX);
    loop {
        let (stream, audit) = (stream.clone(), audit_metadata(&user.name, ""));
        let (step, goal) = match command.action {
            TrimAction::Before(before) => (Step::Trim { stream, before, audit }, before),
            TrimAction::Undo => (Step::RestoreStream { stream, audit }, 0),
        };
        let Outcome::Reached { position, is_done, .. } = run_step(service, bucket_id, step).await?
        else {
            return Err(unexpected_reply());
        };
        if is_done {
            return Ok(position);
        }
        // Fail if a step made no progress. Otherwise a concurrent trim and undo of one stream could revert each other's
        // steps forever.
        if position.abs_diff(goal) >= least_left {
            return Err(Refusal::RemovalContended);
        }
        least_left = position.abs_diff(goal);
    }
}

/// The result of restoring trimmed events by stream prefix, for one or more steps.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct RestoreProgress {
    events: u64,
    /// The read error, if a trimmed event was not restored because it is unreadable.
    skipped: Option<String>,
}

/// Restores the trimmed events of all streams with `prefix` in one bucket, unless their trims are final. Returns the
/// number of restored events, or `None` if the leader's release does not report it. If an event is unreadable, restores
/// the other events and then fails.
pub(super) async fn restore_prefix(
    service: &RemovalService,
    bucket_id: u16,
    prefix: &str,
    audit: &Bytes,
) -> Result<Option<u64>, Refusal> {
    let (mut events, mut failure) = (Some(0), None);
    for partition in service.database.partitions_of(bucket_id) {
        let mut skipped = restore_partition(service, partition, prefix, audit, &mut events).await?;
        // An unreadable event that was skipped may have been restored afterwards, together with the previous event of
        // its stream. So scan the partition again, and report the error only if that event is still trimmed.
        if skipped.is_some() {
            skipped = restore_partition(service, partition, prefix, audit, &mut events).await?;
        }
        failure = failure.or(skipped);
    }
    failure.map_or(Ok(events), |text| Err(Refusal::Relayed { code: ErrorCode::ReadErr, text }))
}

/// Restores one partition and adds the count to `events`. Returns the error of a skipped unreadable event, if any.
async fn restore_partition(
    service: &RemovalService,
    partition: PartitionId,
    prefix: &str,
    audit: &Bytes,
    events: &mut Option<u64>,
) -> Result<Option<String>, Refusal> {
    let (bucket_id, mut end, mut skipped) =
        (bucket_of(service, partition.get()), Some(u64::MAX), None);
    while let Some(before) = end {
        let (prefix, audit) = (prefix.to_owned(), audit.clone());
        let step = Step::RestorePrefix { partition: partition.get(), prefix, before, audit };
        let Outcome::Reached { position, is_done, restored } =
            run_step(service, bucket_id, step).await?
        else {
            return Err(unexpected_reply());
        };
        *events = events.zip(restored.as_ref()).map(|(sum, it)| sum + it.events);
        skipped = skipped.or(restored.and_then(|it| it.skipped));
        end = (!is_done).then_some(position);
    }
    Ok(skipped)
}

fn progress_outcome(position: u64, is_done: bool) -> Outcome {
    Outcome::Reached { position, is_done, restored: None }
}

/// Reports the first visible version of a stream that needs no change, or fails if corruption hides that version.
async fn unchanged_outcome(stream: StreamReader<'_>, first: u64) -> Result<Outcome, StepError> {
    match stream.ambiguous_frame(first).await? {
        Some((_, error)) => Err(error.into()),
        None => Ok(progress_outcome(first, true)),
    }
}

pub(super) async fn trim_step(
    leader: Leader<'_>,
    stream: &StreamRef,
    before: u64,
    audit: &Bytes,
) -> Result<Outcome, StepError> {
    let ((partition, id), mut turn) = (stream.parse()?, leader.lock_commits().await?);
    let stream = StreamReader { leader, partition, id: &id };
    let first = stream.first_version().await?;
    if first >= before {
        return unchanged_outcome(stream, first).await;
    }
    let oldest = Box::pin(stream.trim_candidates(before, leader.max_step_events())).await?;
    if oldest.trims.is_empty() {
        return Err(oldest.obstacle.map_or(StepError::Retry, |(_, error)| error.into()));
    }
    turn.trim(partition, &oldest.trims, audit).await?;
    Ok(progress_outcome(oldest.next_version, oldest.next_version >= before))
}

pub(super) async fn restore_step(
    leader: Leader<'_>,
    stream: &StreamRef,
    audit: &Bytes,
) -> Result<Outcome, StepError> {
    let ((partition, id), mut turn) = (stream.parse()?, leader.lock_commits().await?);
    let stream = StreamReader { leader, partition, id: &id };
    let newest = Box::pin(stream.restore_candidates()).await?;
    if let Some(error) = newest.obstacle {
        return Err(error.into());
    }
    if newest.targets.is_empty() && !newest.has_more {
        return unchanged_outcome(stream, newest.first_version).await;
    }
    turn.restore(partition, &newest.targets, audit).await?;
    Ok(progress_outcome(newest.first_version, !newest.has_more))
}

pub(super) async fn restore_prefix_step(
    leader: Leader<'_>,
    prefix: &str,
    partition: PartitionId,
    before: u64,
    audit: &Bytes,
) -> Result<Outcome, StepError> {
    let (mut turn, clock) = (leader.lock_commits().await?, leader.service.io.clock());
    let deadline = clock.now() + REMOVAL_STEP_TIME;
    let sequences = leader.database().undoable(partition, before, leader.max_step_events()).await?;
    let (mut left, mut position) = (sequences.as_slice(), before);
    let (mut events, mut streams, mut restored) =
        (Vec::new(), BTreeMap::new(), RestoreProgress::default());
    'step: while let Some(next) = left.first() {
        let page = match outline_contiguous(leader, partition, left).await {
            // Skip the unreadable event and end this step. The event may belong to a stream in `streams`, whose older
            // events must not be restored without it. A later step tries to restore it together with the previous event
            // of its stream.
            Err(error)
                if is_unreadable(&error)
                    && !leader.service.coordinator.is_replicated(leader.bucket_id) =>
            {
                (position, restored.skipped) =
                    (*next, Some(errors::read_refusal(error).to_string()));
                break;
            }
            page => page?,
        };
        left = left.get(page.len()..).filter(|_| !page.is_empty()).ok_or(StepError::Retry)?;
        for event in page {
            position = event.sequence;
            if prefix::matches(prefix.as_bytes(), &event.stream_id) {
                if !streams.contains_key(&event.stream_id) {
                    let Some(is_newest) = is_newest_trimmed(leader, partition, &event).await?
                    else {
                        let more = restore_unreadable(leader, &mut turn, partition, &event, audit);
                        restored.events = Box::pin(more).await?;
                        // If newer events were restored, `event` itself may still be trimmed, so include it in the next
                        // step.
                        position += u64::from(restored.events > 0);
                        break 'step;
                    };
                    streams.insert(event.stream_id.clone(), is_newest);
                }
                if streams.get(&event.stream_id) == Some(&true) {
                    events.push(EventKey { stream_id: event.stream_id, sequence: event.sequence });
                }
            }
            if clock.now() >= deadline {
                break 'step;
            }
            tokio::task::consume_budget().await;
        }
    }
    turn.restore(partition, &events, audit).await?;
    restored.events += events.len() as u64;
    let restored = Some(restored);
    Ok(Outcome::Reached { position, is_done: sequences.is_empty(), restored })
}

/// Restores the newest trimmed events of `event`'s stream, for the case that the version after `event` is unreadable.
/// Returns the number of restored events.
async fn restore_unreadable(
    leader: Leader<'_>,
    turn: &mut CommitGuard<'_>,
    partition: PartitionId,
    event: &Outline,
    audit: &Bytes,
) -> Result<u64, StepError> {
    let id = parse_stream_id(&event.stream_id)?;
    let newest = StreamReader { leader, partition, id: &id }.restore_candidates().await?;
    turn.restore(partition, &newest.targets, audit).await?;
    Ok(newest.targets.len() as u64)
}

/// Reads the event outlines for the longest gapless prefix of `sequences`, which is in descending order.
async fn outline_contiguous(
    leader: Leader<'_>,
    partition: PartitionId,
    sequences: &[u64],
) -> Result<Vec<Outline>, ReadError> {
    let run = sequences.chunk_by(|newer, older| *newer == older + 1).next().unwrap_or_default();
    let Some((oldest, newest)) = run.last().zip(run.first()) else { return Ok(Vec::new()) };
    let range = ReadRange { direction: Direction::Backward, ..leader.step_range(*oldest, *newest) };
    leader.database().outline_partition(partition, range).await
}

/// Returns whether `event` is the newest trimmed event of its stream, or `None` if the stream's next event is
/// unreadable. It is false if the stream was trimmed again after an earlier restore step; restoring `event` would then
/// leave a gap.
async fn is_newest_trimmed(
    leader: Leader<'_>,
    partition: PartitionId,
    event: &Outline,
) -> Result<Option<bool>, StepError> {
    let (id, next) = (parse_stream_id(&event.stream_id)?, event.version + 1);
    match leader.database().outline_stream(partition, &id, leader.step_range(next, next)).await {
        Ok(next) => Ok(Some(next.last().is_none_or(|it| !it.is_trimmed))),
        Err(error) if is_unreadable(&error) => Ok(None),
        Err(error) => Err(error.into()),
    }
}
