//! Sends removal requests to bucket leaders and other nodes, and handles them on the receiving node.

use futures_util::TryFutureExt;
use sierradb::{Feature, ReadError};
use sierradb_io::{Fut, NodeId};
use sierradb_protocol::{ErrorCode, PartitionId, Quoted, Refusal, StreamId};
use uuid::Uuid;

use super::lead::Leader;
use super::message::{Described, Fault, Outcome, Request, Step, Stream, unexpected};
use super::{Removals, erase, find, pending, retention, trim};
use crate::base::errors;
use crate::base::limits::{REMOVAL_RETRY_PAUSE, STREAM_KEY_PROBES};
use crate::data::coordinator::{self, Destination, Failure, RetryPolicy};

pub(super) const RETRY: RetryPolicy =
    RetryPolicy { pause: REMOVAL_RETRY_PAUSE, tries_at_shutdown: false };

pub(super) fn bucket_of(service: &Removals, partition: u16) -> u16 {
    partition % service.database.bucket_count()
}

/// Whether a corrupt frame of the bucket can be repaired from another replica.
pub(super) fn has_copies(service: &Removals, bucket_id: u16) -> bool {
    service.database.node().is_some_and(|node| node.holders(bucket_id).len() > 1)
}

/// Fails if a connected node runs a release without `feature`. This does not enable the feature.
pub(super) fn check_support(service: &Removals, feature: Feature) -> Result<(), Refusal> {
    let checked = service.database.node().map_or(Ok(()), |node| node.check_support(feature));
    checked.map_err(|error| errors::of_enable(feature, error))
}

/// Looks up the partition, partition key and last version of the stream that `EERASE` or `ETRIM` targets.
pub(super) async fn find_stream(
    service: &Removals,
    stream_id: &StreamId,
    key: Option<Uuid>,
) -> Result<(Stream, Described), Refusal> {
    let database = &service.database;
    let key = key.unwrap_or_else(|| database.key_rule().key_of(stream_id.as_bytes()));
    let stream =
        Stream { partition: database.partition_of_key(key).get(), id: stream_id.to_bytes() };
    let step = Step::Describe(stream.clone());
    match run_step(service, bucket_of(service, stream.partition), step).await? {
        Outcome::Described(found) if found.key == key => Ok((stream, found)),
        // The stream has a different partition key that happens to map to the same partition, so it may not be the
        // stream that the caller meant.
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
    // Every event of the stream contains the partition key, so try another event if one is corrupt.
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
pub(super) async fn run_step(
    service: &Removals,
    bucket_id: u16,
    step: Step,
) -> Result<Outcome, Refusal> {
    let request = &Request::Step(bucket_id, step);
    let attempt =
        |leader| send(service, leader, request).map_err(|it| failure(service, bucket_id, it));
    service.coordinator.on_leader(bucket_id, RETRY, attempt).await
}

/// Decides whether a fault in a bucket is worth a retry.
pub(super) fn failure(service: &Removals, bucket_id: u16, fault: Fault) -> Failure {
    let Fault::Refused(code, text) = fault else { return Failure::NoLeader };
    let code = ErrorCode::from_word(&code).unwrap_or(ErrorCode::Err);
    // A step reads only the leader's replica. A failed read there starts a repair from another replica, so a retry may
    // succeed.
    match code == ErrorCode::ReadErr && has_copies(service, bucket_id) {
        true => Failure::Transient(Refusal::Relayed { code, text }),
        false => Failure::Final(Refusal::Relayed { code, text }),
    }
}

/// Runs a request once on a node, which may be this one.
pub(super) async fn on_node(
    service: &Removals,
    peer: NodeId,
    request: &Request,
) -> Result<Outcome, Fault> {
    send(service, service.coordinator.destination(peer), request).await
}

async fn send(service: &Removals, to: Destination, request: &Request) -> Result<Outcome, Fault> {
    match service.database.node().zip(to) {
        None => serve(service, request).await,
        Some((node, peer)) if node.is_supported_by(peer, Feature::Redaction) => {
            let reply = service.coordinator.ask(peer, coordinator::REMOVAL, request).await?;
            reply.ok_or(Fault::Retry)?
        }
        Some(_) => Err(Fault::Retry),
    }
}

/// Answers the encoded request of another node.
pub(crate) async fn answer(service: &Removals, request: &[u8]) -> impl serde::Serialize + use<> {
    match postcard::from_bytes(request) {
        Ok(request) => serve(service, &request).await,
        Err(error) => Err(errors::internal(&error.to_string()).into()),
    }
}

fn serve<'a>(service: &'a Removals, request: &'a Request) -> Fut<'a, Result<Outcome, Fault>> {
    Box::pin(async move {
        match request {
            Request::Clock => Ok(Outcome::Number(service.io.clock().wall_ns())),
            Request::AwaitErasure(marks) => {
                let is_done = pending::wait_here(service, marks).await;
                Ok(if is_done { Outcome::Done } else { Outcome::Pending })
            }
            Request::FindTag { query, noted } => find::search_here(service, query, *noted).await,
            Request::Step(bucket_id, step) => {
                // Yield, so that other requests can run between the steps of a long command.
                tokio::task::yield_now().await;
                let leader = Leader::of(service, *bucket_id).ok_or(Fault::Retry)?;
                leader.confirm().await?;
                let outcome = run(leader, step).await;
                // Discard the outcome if this node lost leadership during the step. Its replica may have been removed,
                // in which case the reads found nothing and `NOTFOUND` would be wrong.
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
            let partition = PartitionId::new(*partition);
            Box::pin(trim::restore_prefix_step(leader, prefix, partition, *before, audit))
        }
        Step::Settle => Box::pin(async move { Ok(Outcome::Mark(leader.turn().await?.mark())) }),
        Step::DryRun { partition, rule, run } => {
            Box::pin(retention::dry_run_step(leader, PartitionId::new(*partition), rule, *run))
        }
        Step::FindTag(query) => Box::pin(find::search_here(leader.service, query, 0)),
        Step::Held => Box::pin(async move { Ok(Outcome::Held(leader.held())) }),
    }
}
