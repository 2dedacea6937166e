//! `EERASE`: finds the events, commits their tombstones, and appends the events that tell projections about them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use sierradb::removal::Outline;
use sierradb::{AppendError, Arrival, EventDraft, ExpectedVersion, Feature, IdOrigin, Transaction};
use sierradb_protocol::command::{EErase, EraseTarget};
use sierradb_protocol::reply::Erased;
use sierradb_protocol::{EventName, PartitionId, Refusal, id};
use uuid::Uuid;

use super::lead::{Leader, Turn, audit};
use super::message::{
    Described, ErasedPage, Fault, Located, Mark, Outcome, Step, Stream, stream_id, unexpected,
};
use super::pending;
use super::route::{bucket_of, check_support, find_stream, on_leader, retry};
use crate::errors;
use crate::limits::{ERASURE_NOTICE_IDS, REMOVAL_STEP_TIME, UNREDACTED_MAX};
use crate::shared::Shared;
use crate::users::{Access, User};

/// The name of the events that list erased ids, and the start of their stream ids.
const NOTICE_NAME: &str = "sierradb.erased";

/// The size of an id in such an event, with its quotes and a comma.
const NOTICE_ID_BYTES: u64 = 39;

/// The result of a command in one bucket.
#[derive(Default)]
struct Tally {
    events: u64,
    skipped: u64,
    mark: Option<Mark>,
}

impl Tally {
    /// Counts the outcome of a step, and returns the ids of its events.
    fn add(&mut self, outcome: Outcome) -> Result<Vec<Uuid>, Refusal> {
        let Outcome::Erased(page) = outcome else { return Err(unexpected()) };
        self.events += page.event_ids.len() as u64;
        (self.skipped, self.mark) = (self.skipped + page.skipped, Some(page.mark));
        Ok(page.event_ids)
    }
}

/// Runs the command on the node that a client has asked.
pub(crate) async fn run(shared: &Shared, user: &User, command: &EErase) -> Result<Erased, Refusal> {
    check_support(shared, Feature::Redaction)?;
    let reason = command.reason.as_deref().unwrap_or_default();
    let audit = &audit(&user.name, reason);
    let tallies = match &command.target {
        EraseTarget::Events(ids) => {
            let buckets = find_events(shared, user, ids, command.partition_key).await?;
            Box::pin(shared.database.enable(Feature::Redaction)).await?;
            tracing::info!(user = user.name, reason, ids = ids.len(), "erasing events by id");
            let erase = |(bucket_id, events)| erase_events(shared, bucket_id, events, audit);
            join_all(buckets.into_iter().map(erase)).await.into_iter().collect::<Result<_, _>>()?
        }
        EraseTarget::Stream(id) => {
            let (stream, found) = find_stream(shared, id, command.partition_key).await?;
            Box::pin(shared.database.enable(Feature::Redaction)).await?;
            tracing::info!(
                user = user.name,
                reason,
                events = found.last_version + 1,
                "erasing a stream"
            );
            vec![erase_stream(shared, &stream, &found, audit).await?]
        }
    };
    let mut reply = Erased::default();
    reply.erased = tallies.iter().map(|it| it.events - it.skipped).sum();
    reply.skipped = tallies.iter().map(|it| it.skipped).sum();
    let marks = tallies.iter().filter_map(|it| it.mark).collect();
    reply.pending = Box::pin(pending::count(shared, marks)).await;
    let Erased { erased, skipped, pending, .. } = reply;
    tracing::info!(user = user.name, reason, erased, skipped, pending, "erased events");
    Ok(reply)
}

/// Finds exactly one event for each id, checks the user's permissions, and groups the events by bucket.
async fn find_events(
    shared: &Shared,
    user: &User,
    ids: &[Uuid],
    key: Option<Uuid>,
) -> Result<BTreeMap<u16, Vec<Located>>, Refusal> {
    let ids = Vec::from_iter(BTreeSet::from_iter(ids.iter().copied()));
    let buckets: Vec<u16> = match key {
        Some(key) => vec![bucket_of(shared, shared.database.partition_of_key(key).get())],
        None => (0..shared.database.bucket_count()).collect(),
    };
    let found = try_join_all(buckets.into_iter().map(|it| locate(shared, it, &ids))).await?;
    let mut by_id = BTreeMap::new();
    for event in found.into_iter().flatten().filter(|it| key.is_none_or(|key| it.key == key)) {
        if let Some(Located { event_id, .. }) = by_id.insert(event.event_id, event) {
            return Err(Refusal::AmbiguousEvent { event_id });
        }
    }
    let mut buckets = BTreeMap::<u16, Vec<Located>>::new();
    for event_id in ids {
        let event = by_id.remove(&event_id).ok_or(Refusal::NoSuchEvent { event_id })?;
        if !user.may(Access::Write, &event.stream.id) {
            return Err(Refusal::EraseDenied { user: user.name.clone(), event_id });
        }
        buckets.entry(bucket_of(shared, event.stream.partition)).or_default().push(event);
    }
    Ok(buckets)
}

async fn locate(
    shared: &Shared,
    bucket_id: u16,
    mut left: &[Uuid],
) -> Result<Vec<Located>, Refusal> {
    let mut found = Vec::new();
    while !left.is_empty() {
        let outcome = on_leader(shared, bucket_id, Step::Locate(left.to_vec())).await?;
        let Outcome::Located { ids, events } = outcome else { return Err(unexpected()) };
        left = left.get(ids..).ok_or_else(unexpected)?;
        found.extend(events);
    }
    Ok(found)
}

async fn erase_events(
    shared: &Shared,
    bucket_id: u16,
    mut events: Vec<Located>,
    audit: &Bytes,
) -> Result<Tally, Refusal> {
    events.sort_by_key(|it| (it.stream.partition, it.sequence));
    let (mut tally, mut left) = (Tally::default(), events.as_slice());
    while !left.is_empty() {
        let step = Step::EraseEvents { events: left.to_vec(), audit: audit.clone() };
        let done = tally.add(on_leader(shared, bucket_id, step).await?)?;
        left = left.get(done.len()..).ok_or_else(unexpected)?;
    }
    let mut by_key = BTreeMap::<Uuid, Vec<Uuid>>::new();
    events.iter().for_each(|it| by_key.entry(it.key).or_default().push(it.event_id));
    try_join_all(by_key.into_iter().map(|(key, ids)| notify(shared, key, ids))).await?;
    Ok(tally)
}

async fn erase_stream(
    shared: &Shared,
    stream: &Stream,
    found: &Described,
    audit: &Bytes,
) -> Result<Tally, Refusal> {
    let (bucket_id, last) = (bucket_of(shared, stream.partition), found.last_version);
    let (mut tally, mut ids) = (Tally::default(), Vec::new());
    while tally.events <= last {
        let (stream, audit) = (stream.clone(), audit.clone());
        let step = Step::EraseStream { stream, from: tally.events, last, audit };
        let outcome = on_leader(shared, bucket_id, step).await?;
        ids.extend(tally.add(outcome)?);
        // The lists must not depend on the size of the steps, or a repeated command would store other ones.
        let rest = ids.split_off(ids.len() - ids.len() % ids_per_notice(shared));
        notify(shared, found.key, std::mem::replace(&mut ids, rest)).await?;
    }
    notify(shared, found.key, ids).await?;
    Ok(tally)
}

fn ids_per_notice(shared: &Shared) -> usize {
    let fitting = shared.database.max_transaction_bytes() / 2 / NOTICE_ID_BYTES;
    usize::try_from(fitting).unwrap_or(usize::MAX).clamp(1, ERASURE_NOTICE_IDS)
}

/// Appends the events that list the erased ids of a key, unless an earlier command has done so.
async fn notify(shared: &Shared, key: Uuid, ids: Vec<Uuid>) -> Result<(), Refusal> {
    let bucket_id = bucket_of(shared, shared.database.partition_of_key(key).get());
    for ids in ids.chunks(ids_per_notice(shared)) {
        let append = |_| async move {
            match shared.database.begin_append(notice(key, ids)?, Arrival::now(&shared.io)).await {
                Ok(_) => Ok(()),
                // A client has taken the stream or the id. That must not keep an erasure from ever finishing.
                Err(error @ (AppendError::KeyMismatch { .. } | AppendError::Duplicate { .. })) => {
                    tracing::warn!(%key, %error, "failed to append the event sierradb.erased; delete the erased events from your projections by other means");
                    Ok(())
                }
                Err(error) => Err(errors::of_append(error).into()),
            }
        };
        retry(shared, bucket_id, append).await?;
    }
    Ok(())
}

fn notice(key: Uuid, ids: &[Uuid]) -> Result<Transaction, Refusal> {
    let payload = serde_json::json!({ "event_ids": ids }).to_string();
    let event = EventDraft {
        event_id: id::event_id_of_write(key, payload.as_bytes(), 0),
        id_origin: IdOrigin::Given,
        stream_id: stream_id(&format!("{NOTICE_NAME}.{key}").into())?,
        expected: ExpectedVersion::Any,
        event_name: EventName::new(NOTICE_NAME).expect("the name is short and not empty"),
        timestamp_ns: None,
        payload: payload.into(),
        metadata: Bytes::new(),
        extensions: Bytes::new(),
    };
    Transaction::from_drafts(key, key, vec![event]).map_err(errors::of_transaction)
}

/// Runs [`Step::Locate`].
pub(super) async fn locate_step(leader: Leader<'_>, all_ids: &[Uuid]) -> Result<Outcome, Fault> {
    let (database, clock) = (leader.database().with_trimmed(), leader.shared.io.clock());
    let (deadline, mut ids, mut events) = (clock.now() + REMOVAL_STEP_TIME, 0, Vec::new());
    for &event_id in all_ids {
        // Only the second lookup finds all events with the id, but it searches every bucket of the node.
        let mut places = match database.read_event_in(leader.bucket_id, event_id).await? {
            Some(_) => database.locate_events(event_id).await?,
            None => Vec::new(),
        };
        places.retain(|it| bucket_of(leader.shared, it.partition_id.get()) == leader.bucket_id);
        for place in places {
            let (partition, sequence) = (place.partition_id, place.partition_sequence);
            let key = outline_event(leader, partition, sequence, event_id).await?.partition_key;
            let stream = Stream { partition: partition.get(), id: place.stream_id };
            events.push(Located { event_id, key, stream, sequence });
        }
        ids += 1;
        if clock.now() >= deadline {
            break;
        }
        tokio::task::consume_budget().await;
    }
    Ok(Outcome::Located { ids, events })
}

async fn outline_event(
    leader: Leader<'_>,
    partition: PartitionId,
    sequence: u64,
    event_id: Uuid,
) -> Result<Outline, Fault> {
    let mut found =
        leader.database().outline_partition(partition, leader.page(sequence, sequence)).await?;
    found.pop().filter(|it| it.event_id == event_id).ok_or(Fault::Retry)
}

/// Runs [`Step::EraseEvents`].
pub(super) async fn events_step(
    leader: Leader<'_>,
    events: &[Located],
    audit: &Bytes,
) -> Result<Outcome, Fault> {
    let (turn, clock) = (leader.turn().await?, leader.shared.io.clock());
    let (deadline, mut found) = (clock.now() + REMOVAL_STEP_TIME, Vec::new());
    for event in events.iter().take(leader.step_events()) {
        let partition = PartitionId::new(event.stream.partition);
        found.push((
            partition,
            outline_event(leader, partition, event.sequence, event.event_id).await?,
        ));
        if clock.now() >= deadline {
            break;
        }
        tokio::task::consume_budget().await;
    }
    commit(turn, found, audit).await
}

/// Runs [`Step::EraseStream`].
pub(super) async fn stream_step(
    leader: Leader<'_>,
    stream: &Stream,
    versions: RangeInclusive<u64>,
    audit: &Bytes,
) -> Result<Outcome, Fault> {
    let ((partition, id), turn) = (stream.parts()?, leader.turn().await?);
    let range = leader.page(*versions.start(), *versions.end());
    let found = leader.database().outline_stream(partition, &id, range).await?;
    let found = found.into_iter().map(|it| (partition, it)).collect();
    commit(turn, found, audit).await
}

/// Commits the tombstones that `events` do not have yet.
async fn commit(
    mut turn: Turn<'_>,
    mut events: Vec<(PartitionId, Outline)>,
    audit: &Bytes,
) -> Result<Outcome, Fault> {
    if events.is_empty() {
        return Err(Fault::Retry);
    }
    let event_ids = events.iter().map(|(_, it)| it.event_id).collect();
    let skipped = events.iter().filter(|(_, it)| it.is_too_short).count() as u64;
    events.retain(|(_, it)| !it.has_tombstone);
    if !events.is_empty() {
        if turn.status.unredacted >= UNREDACTED_MAX {
            return Err(Refusal::ErasureBacklog { bucket: turn.mark().bucket_id }.into());
        }
        turn.erase(&events, audit).await?;
    }
    Ok(Outcome::Erased(ErasedPage { event_ids, skipped, mark: turn.mark() }))
}
