//! Uses the secondary index to find the sequences of a partition that may match a search (the candidates).
//!
//! Each value in a filter becomes a [`QueryCursor`]: an index query that caches its last result. A sequence is a
//! candidate if it matches the probe for the partition key and all probes of at least one filter alternative. A search
//! must query sequences in ascending order.

use std::ops::Range;

use sierradb_protocol::prefix::{InTenants, literal_part};
use sierradb_protocol::tenant::tenant_key;
use sierradb_protocol::{PartitionId, Selector};
use tokio::task::yield_now;

use super::stream_cursor::StreamCursor;
use crate::base::hash::{TermKind, term_hash};
use crate::base::knobs::SEARCH_TURN_WORK;
use crate::base::search_query::Search;
use crate::index::file::run::Span;
use crate::index::lookup::SegmentSet;
use crate::index::secondary::rows::{CHUNK_ROWS, PrefixQuery, RowQuery};
use crate::index::secondary::terms::{category_of, class_hash, may_be_default_key};

pub(super) struct WorkBudget {
    limit: u64,
    done: u64,
    /// The value of `done` when the search last yielded.
    yielded_at: u64,
}

impl WorkBudget {
    pub(super) fn new(limit: u64) -> Self {
        Self { limit, done: 0, yielded_at: 0 }
    }

    pub(super) fn is_spent(&self) -> bool {
        self.done >= self.limit
    }

    /// Adds `units` of work, and periodically yields to other tasks.
    pub(super) async fn spend(&mut self, units: u64) {
        self.done += units;
        if self.done - self.yielded_at >= SEARCH_TURN_WORK.get() {
            self.yielded_at = self.done;
            yield_now().await;
        }
    }
}

/// Whether a search must read or may skip the sequences from its current position up to an exclusive end.
#[derive(Debug, Clone, Copy)]
pub(super) enum ScanStep {
    /// The events up to this sequence (exclusive) may match, so the search must read them.
    Read(u64),
    /// No event up to this sequence (exclusive) matches, so the search can skip them.
    Skip(u64),
}

impl ScanStep {
    fn from_candidates(candidates: &Range<u64>, position: u64) -> Self {
        match candidates.start > position {
            true => Self::Skip(candidates.start),
            false => Self::Read(candidates.end),
        }
    }

    fn union(self, other: Self) -> Self {
        match (self, other) {
            (Self::Read(own), Self::Read(other)) => Self::Read(own.max(other)),
            (Self::Skip(own), Self::Skip(other)) => Self::Skip(own.min(other)),
            (read @ Self::Read(_), Self::Skip(_)) | (Self::Skip(_), read @ Self::Read(_)) => read,
        }
    }
}

/// Finds the sequences that may match one search, using the secondary index.
pub(super) struct Candidates<'a> {
    segment_set: &'a SegmentSet,
    partition: PartitionId,
    /// The two lookups for the searched partition key, whose results are combined: an index query, and a cursor over
    /// the stream whose id the key is derived from. The cursor is needed because that stream's events are not indexed
    /// by key.
    key: Option<(QueryCursor, Option<StreamCursor<'a>>)>,
    /// The sequence from which the search also looks up the partition key in the index. Before it, only filter
    /// alternatives with tags apply, and their tag lookups narrow the search enough.
    key_start: u64,
    /// For each part of a filter alternative: the first sequence that it can match, and the index probes that a candidate must
    /// all satisfy.
    alternatives: Vec<(u64, Vec<QueryCursor>)>,
}

impl<'a> Candidates<'a> {
    pub(super) fn new(
        segment_set: &'a SegmentSet,
        partition: PartitionId,
        search: &'a Search,
    ) -> Self {
        let seed = segment_set.hash_seed();
        let term = |kind, value: &[u8]| {
            QueryCursor::new(IndexQuery::Term(term_hash(seed, kind, partition.get(), value)))
        };
        let everything = [Selector::new()];
        let selectors = match search.filter().alternatives.as_slice() {
            [] => everything.as_slice(),
            selectors => selectors,
        };
        let probes = |selector: &Selector, Streams { tenant, mut prefixes }| {
            // A partial category may rule out little. Reading the events of one key once is then cheaper than a lookup
            // for each of many conditions.
            if search.key().is_some()
                && selectors.len() > 1
                && prefixes.iter().any(|it| category_of(it).is_none())
            {
                prefixes.clear();
            }
            let rows = row_query(seed, selector, &prefixes, search.since_ns());
            let rows =
                (rows != RowQuery::default()).then(|| QueryCursor::new(IndexQuery::Rows(rows)));
            let tenant = tenant.filter(|_| search.key().is_none());
            let tenant = tenant.map(|it| term(TermKind::Key, tenant_key(it).as_bytes()));
            let tags = selector.tags.iter().map(|tag| term(TermKind::Tag, tag));
            tags.chain(tenant).chain(rows).collect()
        };
        let untagged = selectors.iter().enumerate().filter(|(_, it)| it.tags.is_empty());
        let key_start =
            untagged.map(|(nth, _)| search.start_sequence(nth)).min().unwrap_or(u64::MAX);
        // Do not use the key index if the key might be the default key of a stream whose name is unknown. That stream's
        // events are not indexed by key, and would be missed.
        let key = search.partition_key().filter(|key| {
            key_start < u64::MAX && (search.key_name().is_some() || !may_be_default_key(*key))
        });
        let own_stream =
            search.key_name().map(|name| StreamCursor::new(segment_set, partition, name));
        let key = key.map(|key| (term(TermKind::Key, key.as_bytes()), own_stream));
        let mut alternatives = Vec::with_capacity(selectors.len());
        for (nth, selector) in selectors.iter().enumerate() {
            for streams in Streams::of(selector) {
                alternatives.push((search.start_sequence(nth), probes(selector, streams)));
            }
        }
        Self { segment_set, partition, key, key_start, alternatives }
    }

    /// Returns whether the search must read or may skip the events from sequence `position`, and up to which sequence.
    /// The event at `position` must be committed.
    pub(super) async fn next_step(&mut self, position: u64, work: &mut WorkBudget) -> ScanStep {
        let partition = self.partition.get();
        let mut key_end = u64::MAX;
        if position < self.key_start {
            key_end = self.key_start;
        } else if let Some((postings, own_stream)) = &mut self.key {
            let mut step = postings.next_step(self.segment_set, partition, position, work).await;
            if let Some(own_stream) = own_stream {
                step = step.union(own_stream.next_step(position, work).await);
            }
            match step {
                ScanStep::Read(end) => key_end = end,
                ScanStep::Skip(_) => return step,
            }
        }
        let mut any = ScanStep::Skip(u64::MAX);
        for (start, probes) in &mut self.alternatives {
            let mut all = ScanStep::from_candidates(&(*start..key_end), position);
            for probe in probes {
                let ScanStep::Read(end) = all else { break };
                all = match probe.next_step(self.segment_set, partition, position, work).await {
                    ScanStep::Read(own) => ScanStep::Read(own.min(end)),
                    skip @ ScanStep::Skip(_) => skip,
                };
            }
            any = any.union(all);
            if matches!(any, ScanStep::Read(end) if end == key_end) {
                break; // no other alternative can add to it
            }
        }
        any
    }
}

/// Some of the streams that a selector matches, as the index knows them. Without prefixes, their ids can be any.
struct Streams<'a> {
    tenant: Option<&'a [u8]>,
    prefixes: Vec<&'a [u8]>,
}

impl<'a> Streams<'a> {
    /// Returns the streams that are indexed by their whole ids, and those under tenants' keys. The first also include
    /// the ids of tenants that an older release has stored under other keys.
    fn of(selector: &'a Selector) -> impl Iterator<Item = Self> {
        let prefixes = selector.prefixes.iter().map(|it| literal_part(it)).collect();
        let inside = Vec::from_iter(selector.prefixes.iter().filter_map(|it| InTenants::of(it)));
        let in_tenants = inside.first().map(|first| Self {
            tenant: first.tenant.filter(|_| inside.iter().all(|it| it.tenant == first.tenant)),
            prefixes: match inside.iter().any(|it| it.start.is_empty()) {
                true => Vec::new(),
                false => inside.iter().map(|it| it.start).collect(),
            },
        });
        std::iter::once(Self { tenant: None, prefixes }).chain(in_tenants)
    }
}

fn row_query(seed: u64, selector: &Selector, prefixes: &[&[u8]], since_ns: u64) -> RowQuery {
    let names = selector.names.iter().map(|name| class_hash(seed, TermKind::Name, name)).collect();
    let prefixes = prefixes.iter().map(|it| PrefixQuery::new(seed, it)).collect();
    RowQuery { names, prefixes, since_ns }
}

enum IndexQuery {
    /// A lookup of the tag or partition key with this hash.
    Term(u64),
    Rows(RowQuery),
}

/// An index query and its last result.
struct QueryCursor {
    query: IndexQuery,
    known: Range<u64>,
}

impl QueryCursor {
    fn new(query: IndexQuery) -> Self {
        Self { query, known: 0..0 }
    }

    async fn next_step(
        &mut self,
        segment_set: &SegmentSet,
        partition: u16,
        position: u64,
        work: &mut WorkBudget,
    ) -> ScanStep {
        if position >= self.known.end {
            self.known = self.query.look_up(segment_set, partition, position).await;
            work.spend(1).await;
        }
        ScanStep::from_candidates(&self.known, position)
    }
}

impl IndexQuery {
    async fn look_up(&self, segment_set: &SegmentSet, partition: u16, position: u64) -> Range<u64> {
        let sealed = {
            let segments = segment_set.read();
            if let Some(part) = segments.live_secondary(partition, position) {
                let found = match self {
                    Self::Term(hash) => part.find_by_term(partition, *hash, position),
                    Self::Rows(query) => part.find_by_rows(partition, query, position),
                };
                return found;
            }
            if let Some(end) = segments.live_end(partition, position) {
                // This unsealed segment has no secondary index yet, so every event is a candidate. Return only a short
                // range, because the index may be restored before the next lookup.
                let end = end.min(position + CHUNK_ROWS as u64);
                return position..end;
            }
            segments.sealed.clone()
        };
        // If no segment contains `position`, return it as a candidate, so that reading it reports the error.
        let found = sealed.find_sequence(partition, position).zip(segment_set.secondary.as_ref());
        let Some(((segment, entry), files)) = found else { return position..position + 1 };
        let number = segment.file.number;
        for span in files.spans_covering(number, sealed.last_number()) {
            if matches!(self, Self::Rows(_)) && span != Span::single(number) {
                continue;
            }
            let Some(file) = files.get(&sealed, span).await else { continue };
            let found = match self {
                Self::Term(hash) => Box::pin(file.find_by_term(partition, *hash, position)).await,
                Self::Rows(query) => {
                    if !query.prefixes.is_empty() && file.lacks_id_ranges() {
                        files.request_upgrade(span);
                    }
                    Box::pin(file.find_by_rows(partition, query, position)).await
                }
            };
            match found {
                Ok(found) => return found,
                Err(error) => files.mark_failed(span, &error),
            }
        }
        position..entry.sequences().end
    }
}
