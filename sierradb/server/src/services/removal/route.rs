//! Sends requests to the leaders of buckets and to other nodes, and answers them there.

use sierradb::{Feature, ReadError};
use sierradb_io::{Fut, NodeId};
use sierradb_protocol::{ErrorCode, PartitionId, Quoted, Refusal, StreamId};
use uuid::Uuid;

use super::lead::Leader;
use super::message::{Described, Fault, Outcome, Request, Step, Stream, unexpected};
use super::{erase, find, pending, retention, trim};
use crate::base::errors;
use crate::base::limits::{REMOVAL_RETRY_PAUSE, STREAM_KEY_PROBES};
use crate::data::coordinator;
use crate::serve::shared::Shared;

pub(super) fn bucket_of(shared: &Shared, partition: u16) -> u16 {
    partition % shared.database.bucket_count()
}

pub(super) fn partitions_of(shared: &Shared, bucket_id: u16) -> Vec<PartitionId> {
    let (count, step) = (shared.database.partition_count(), shared.database.bucket_count());
    (bucket_id..count).step_by(step.into()).map(PartitionId::new).collect()
}

/// Whether a corrupt frame of the bucket can be repaired from another replica.
pub(super) fn has_copies(shared: &Shared, bucket_id: u16) -> bool {
    shared.database.node().is_some_and(|node| node.holders(bucket_id).len() > 1)
}

/// Refuses a command while a connected node runs a release without `feature`. This enables nothing.
pub(super) fn check_support(shared: &Shared, feature: Feature) -> Result<(), Refusal> {
    let checked = shared.database.node().map_or(Ok(()), |node| node.check_support(feature));
    checked.map_err(|error| errors::of_enable(feature, error))
}

/// Finds the stream that a command names.
pub(super) async fn find_stream(
    shared: &Shared,
    stream_id: &StreamId,
    key: Option<Uuid>,
) -> Result<(Stream, Described), Refusal> {
    let database = &shared.database;
    let key = key.unwrap_or_else(|| database.key_rule().key_of(stream_id.as_bytes()));
    let stream =
        Stream { partition: database.partition_of_key(key).get(), id: stream_id.to_bytes() };
    let step = Step::Describe(stream.clone());
    match on_leader(shared, bucket_of(shared, stream.partition), step).await? {
        Outcome::Described(found) if found.key == key => Ok((stream, found)),
        // The stream has the same id and partition only by chance, so it may belong to somebody else.
        Outcome::Described(found) => {
            Err(Refusal::OtherPartitionKey { expected: found.key, got: key })
        }
        _ => Err(unexpected()),
    }
}

async fn describe(leader: Leader<'_>, stream: &Stream) -> Result<Outcome, Fault> {
    let (partition, id) = stream.parts()?;
    let last_version = leader.database().stream_version(partition, &id).await?;
    let unknown = || Refusal::NoSuchStream { stream_id: Quoted::new(&stream.id) };
    let last_version = last_version.ok_or_else(unknown)?;
    // Every event of the stream has the key, so try another event if one is corrupt.
    let mut probes = 0;
    loop {
        let version = last_version - last_version * probes / (STREAM_KEY_PROBES - 1);
        probes += 1;
        let range = leader.page(version, version);
        match leader.database().outline_stream(partition, &id, range).await {
            Err(ReadError::Damaged { .. } | ReadError::Disk { .. })
                if probes < STREAM_KEY_PROBES => {}
            found => {
                let key = found?.first().ok_or(Fault::Retry)?.partition_key;
                return Ok(Outcome::Described(Described { key, last_version }));
            }
        }
    }
}

/// Runs a step on the leader of a bucket.
pub(super) async fn on_leader(
    shared: &Shared,
    bucket_id: u16,
    step: Step,
) -> Result<Outcome, Refusal> {
    let request = &Request::Step(bucket_id, step);
    let attempt = |is_repeated| async move {
        let Some(node) = shared.database.node() else { return serve(shared, request).await };
        let leader = Box::pin(node.find_leader(bucket_id, is_repeated)).await;
        on_node(shared, leader.ok_or(Fault::Retry)?, request).await
    };
    retry(shared, bucket_id, attempt).await
}

/// Retries `attempt` on a bucket until the append timeout. The closure's argument is true on a retry.
pub(super) async fn retry<T, F: Future<Output = Result<T, Fault>>>(
    shared: &Shared,
    bucket_id: u16,
    attempt: impl Fn(bool) -> F,
) -> Result<T, Refusal> {
    let clock = shared.io.clock();
    let (deadline, mut is_repeated) = (clock.now() + shared.config.database.append_timeout, false);
    let mut refusal = Refusal::NoGroupLeader { bucket: bucket_id };
    while clock.now() < deadline {
        if shared.stopping.is_cancelled() {
            return Err(Refusal::ShuttingDown);
        }
        match attempt(is_repeated).await {
            Ok(outcome) => return Ok(outcome),
            Err(Fault::Retry) => is_repeated = true,
            Err(Fault::Refused(code, text)) => {
                let code = ErrorCode::from_word(&code).unwrap_or(ErrorCode::Err);
                refusal = Refusal::Relayed { code, text };
                // A step reads only the leader's replica. Its failed read has started a repair from another one.
                if code != ErrorCode::ReadErr || !has_copies(shared, bucket_id) {
                    break;
                }
            }
        }
        shared.io.sleep(REMOVAL_RETRY_PAUSE).await;
    }
    Err(refusal)
}

/// Runs a request once on a node, which may be this one.
pub(super) async fn on_node(
    shared: &Shared,
    peer: NodeId,
    request: &Request,
) -> Result<Outcome, Fault> {
    match shared.database.node().filter(|node| node.id() != peer) {
        None => serve(shared, request).await,
        Some(node) if node.is_supported_by(peer, Feature::Redaction) => {
            let reply = coordinator::ask(shared, (peer, coordinator::REMOVAL), request).await?;
            reply.ok_or(Fault::Retry)?
        }
        Some(_) => Err(Fault::Retry),
    }
}

/// Answers the encoded request of another node.
pub(crate) async fn answer(shared: &Shared, request: &[u8]) -> impl serde::Serialize + use<> {
    match postcard::from_bytes(request) {
        Ok(request) => serve(shared, &request).await,
        Err(error) => Err(errors::internal(&error.to_string()).into()),
    }
}

fn serve<'a>(shared: &'a Shared, request: &'a Request) -> Fut<'a, Result<Outcome, Fault>> {
    Box::pin(async move {
        match request {
            Request::Clock => Ok(Outcome::Number(shared.io.clock().wall_ns())),
            Request::AwaitErasure(marks) => {
                let is_done = pending::wait_here(shared, marks).await;
                Ok(if is_done { Outcome::Done } else { Outcome::Pending })
            }
            Request::FindTag { query, noted } => find::search_here(shared, query, *noted).await,
            Request::Step(bucket_id, step) => {
                // Other requests get a turn between the steps of a long command.
                tokio::task::yield_now().await;
                let leader = Leader::of(shared, *bucket_id).ok_or(Fault::Retry)?;
                leader.confirm().await?;
                let outcome = run(leader, step).await;
                // A replica that was removed meanwhile finds nothing, which must not become `NOTFOUND`.
                if leader.is_current() { outcome } else { Err(Fault::Retry) }
            }
        }
    })
}

fn run<'a>(leader: Leader<'a>, step: &'a Step) -> Fut<'a, Result<Outcome, Fault>> {
    match step {
        Step::Locate(ids) => Box::pin(erase::locate_step(leader, ids)),
        Step::Describe(stream) => Box::pin(describe(leader, stream)),
        Step::EraseEvents { events, audit } => Box::pin(erase::events_step(leader, events, audit)),
        Step::EraseStream { stream, from, last, audit } => {
            Box::pin(erase::stream_step(leader, stream, *from..=*last, audit))
        }
        Step::Trim { stream, before, audit } => {
            Box::pin(trim::trim_step(leader, stream, *before, audit))
        }
        Step::RestoreStream { stream, audit } => {
            Box::pin(trim::restore_step(leader, stream, audit))
        }
        Step::RestorePrefix { partition, prefix, before, audit } => {
            let end = (PartitionId::new(*partition), *before);
            Box::pin(trim::restore_prefix_step(leader, prefix, end, audit))
        }
        Step::Settle => Box::pin(async move { Ok(Outcome::Mark(leader.turn().await?.mark())) }),
        Step::DryRun { partition, rule, run } => {
            Box::pin(retention::dry_run_step(leader, PartitionId::new(*partition), rule, *run))
        }
        Step::FindTag(query) => Box::pin(find::search_here(leader.shared, query, 0)),
        Step::Held => Box::pin(async move { Ok(Outcome::Held(leader.held())) }),
    }
}
