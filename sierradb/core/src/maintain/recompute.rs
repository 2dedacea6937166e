//! Checks the list of index files that lookups search in simulation.

use std::sync::Arc;

use crate::index::file::page::KeyKind;
use crate::index::lookup::sources::{IndexFile, SealedSegments};

/// Checks that each segment belongs to exactly one current source, and that the loaded filters fit into `max_bytes`.
pub(super) fn check_sources(sealed: &SealedSegments, max_bytes: u64) {
    let (mut left, mut bytes) = (&**sealed, 0_u64);
    for source in sealed.sources() {
        let span = source.index.span();
        let (own, rest) = left.split_at(left.partition_point(|it| it.file.number <= span.last));
        let is_current = match &source.index {
            IndexFile::Segment(segment) => matches!(own, [it] if Arc::ptr_eq(it, segment)),
            IndexFile::Run(run) => run.has_failed() || run.is_built_from(own),
        };
        assert!(is_current, "recomputed sources: {span} does not match its segments");
        let loaded = KeyKind::ALL.into_iter().filter(|keys| source.has_filter(*keys));
        bytes += loaded.map(|keys| source.index.filter_bytes(keys)).sum::<u64>();
        left = rest;
    }
    assert!(left.is_empty(), "recomputed sources: {} segments have none", left.len());
    assert!(bytes <= max_bytes, "recomputed filter memory: {bytes} exceeds {max_bytes}");
}
