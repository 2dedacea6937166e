//! `EERASURE FIND`: lists the events that have a tag, including trimmed events.
//!
//! The buckets are searched one after the other, each by its leader. Compaction drops the tags of permanently trimmed
//! events, and each replica compacts independently. So if a bucket has permanently trimmed events, all of its replicas
//! are searched too.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use sierradb::{ReadError, ReadRange, Search};
use sierradb_io::{NodeId, cold_sort_by_key};
use sierradb_protocol::command::ErasureCursor;
use sierradb_protocol::limits::ERASE_IDS_MAX;
use sierradb_protocol::reply::TagPage;
use sierradb_protocol::{Filter, PartitionId, Refusal, Selector};

use super::RemovalService;
use super::history::check_cursor;
use super::message::{
    EventSummary, Outcome, Request, Step, StepError, TagHit, TagHits, TagQuery, unexpected_reply,
};
use super::route::{bucket_of, run_on_node, run_step};
use crate::base::knobs::REMOVAL_STEP_BYTES;
use crate::base::limits::{
    ERASURE_LOOKUP_TIME, ERASURE_WAIT, REMOVAL_RETRY_PAUSE, REMOVAL_STEP_TIME,
};

/// Runs `EERASURE FIND` on the node that received it.
pub(crate) async fn run(
    service: &RemovalService,
    tag: &str,
    cursor: ErasureCursor,
) -> Result<TagPage, Refusal> {
    check_cursor(cursor, service.database.partition_count())?;
    let (mut page, mut silent) = (TagPage::default(), BTreeSet::new());
    let deadline = service.io.clock().now() + ERASURE_LOOKUP_TIME;
    let mut next = Some((cursor.source, cursor.position));
    'page: while let Some(from) = next {
        let query = TagQuery { tag: tag.to_owned(), from };
        let found = search_bucket(service, query, &mut silent).await?;
        // When this bucket is done, continue with the next bucket's first partition, which has the same id as that
        // bucket.
        let later = bucket_of(service, from.0) + 1;
        next = found.next.or((later < service.database.bucket_count()).then_some((later, 0)));
        for TagHit { place, event } in found.hits {
            if page.events.len() == ERASE_IDS_MAX {
                next = Some(place);
                break 'page;
            }
            page.unreadable += u64::from(event.is_none());
            page.events.extend(event.map(Into::into));
        }
        if service.io.clock().now() >= deadline {
            break;
        }
    }
    page.next = next.map(|(source, position)| ErasureCursor { source, position });
    page.unsearched = silent.len() as u64;
    Ok(page)
}

/// Runs one search step on the bucket's leader, and on all replicas if compaction may have left them with different
/// tags. Replicas that do not reply are added to `silent`.
async fn search_bucket(
    service: &RemovalService,
    query: TagQuery,
    silent: &mut BTreeSet<NodeId>,
) -> Result<TagHits, Refusal> {
    let bucket_id = bucket_of(service, query.from.0);
    let outcome = run_step(service, bucket_id, Step::FindTag(query.clone())).await?;
    let Outcome::Hits(mut all) = outcome else { return Err(unexpected_reply()) };
    let node = service.database.node().filter(|_| service.coordinator.is_replicated(bucket_id));
    let Some((node, noted)) = node.zip(all.noted) else { return Ok(all) };
    let mut peers = node.voters(bucket_id);
    peers.retain(|it| !silent.contains(it));
    let request = &Request::FindTag { query, noted };
    let ask =
        |peer: NodeId| service.io.timeout(ERASURE_WAIT, search_replica(service, peer, request));
    let replies = join_all(peers.iter().copied().map(ask)).await;
    for (peer, reply) in peers.into_iter().zip(replies) {
        match reply {
            Some(found) => all.merge(found),
            None => _ = silent.insert(peer),
        }
    }
    Ok(all)
}

/// Retries `request` until the replica has caught up and replies. The caller must apply a timeout.
async fn search_replica(service: &RemovalService, peer: NodeId, request: &Request) -> TagHits {
    loop {
        if let Ok(Outcome::Hits(found)) = run_on_node(service, peer, request).await {
            return found;
        }
        service.io.sleep(REMOVAL_RETRY_PAUSE).await;
    }
}

impl TagHits {
    /// Merges in another replica's hits, keeping only the hits in the range that both replicas have searched.
    fn merge(&mut self, other: Self) {
        let next = self.next.into_iter().chain(other.next).min();
        self.next = next;
        self.hits.extend(other.hits);
        self.hits.retain(|hit| next.is_none_or(|next| hit.place < next));
        cold_sort_by_key(&mut self.hits, |hit| hit.place);
        self.hits.dedup_by_key(|hit| hit.place);
    }
}

/// Searches the local replica for tagged events, for up to `REMOVAL_STEP_TIME`. Fails with `Retry` if the replica lags
/// behind the leader, that is, if it has fewer than `noted` internal log records in this bucket.
pub(super) async fn search_local(
    service: &RemovalService,
    query: &TagQuery,
    noted: u64,
) -> Result<Outcome, StepError> {
    let (local, bucket_id) = (service.database.local(), bucket_of(service, query.from.0));
    let last_note = match local.hidden_partition(bucket_id) {
        Some(hidden) => local.with_notes().partition_sequence(hidden)?,
        None => None,
    };
    let own_noted = last_note.map_or(0, |it| it + 1);
    if own_noted < noted {
        return Err(StepError::Retry);
    }
    let status = local.removal_status(bucket_id).await?;
    let database = local.with_trimmed();
    let mut filter = Filter::from(Selector::new().tag(query.tag.clone()));
    filter.omits_payload = true;
    let (search, deadline) = (Search::new(filter), service.io.clock().now() + REMOVAL_STEP_TIME);
    let (mut hits, mut next) = (Vec::new(), Some(query.from));
    while let Some((number, start)) = next {
        let partition = PartitionId::new(number);
        let max_bytes = REMOVAL_STEP_BYTES.get();
        let range = ReadRange { max_bytes, ..ReadRange::from(start, ERASE_IDS_MAX) };
        let rest = match database.search(partition, &search, range).await {
            Ok(found) => {
                hits.extend(found.events.iter().map(|it| TagHit {
                    place: (number, it.partition_sequence),
                    event: Some(EventSummary::from_event(it)),
                }));
                found.has_more.then_some(found.next)
            }
            // Skip a corrupt event only if the bucket has no other replica. Otherwise the failed read has started a
            // repair, and the step is retried.
            Err(ReadError::Damaged { .. } | ReadError::Disk { .. })
                if !service.coordinator.is_replicated(bucket_id)
                    && database.partition_sequence(partition)? >= Some(start) =>
            {
                hits.push(TagHit { place: (number, start), event: None });
                Some(start + 1)
            }
            Err(error) => return Err(error.into()),
        };
        let later = number.checked_add(local.bucket_count());
        let later = later.filter(|it| *it < local.partition_count()).map(|it| (it, 0));
        next = rest.map(|sequence| (number, sequence)).or(later);
        if hits.len() >= ERASE_IDS_MAX || service.io.clock().now() >= deadline {
            break;
        }
        tokio::task::consume_budget().await;
    }
    let noted = (status.trimmed > status.undoable).then_some(own_noted);
    Ok(Outcome::Hits(TagHits { hits, next, noted }))
}
