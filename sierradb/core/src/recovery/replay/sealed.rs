//! Loads sealed segments from their index files at startup, and rebuilds missing or corrupt indexes.
//!
//! A segment counts as sealed only if the next one has a valid header, because the log may have been rolled back into
//! it. The two newest rolled segments may stay without an index file, and so may a replica's segment whose end can
//! still move. Every segment before a sealed one must have one, because lookups assume that live indexes are newer than
//! all sealed segments.
//!
//! A new index file that reads back corrupt is written again. If that keeps happening, or the file cannot be read at
//! all, startup fails, and another attempt may succeed. If corruption prevents the rebuild, the readable log ends
//! there.

use std::error::Error;
use std::sync::Arc;

use sierradb_io::{DiskError, site};

use super::{Replay, ReplayMode};
use crate::base::error::OpenError;
use crate::base::limits::{INDEX_REBUILD_ATTEMPTS, MAX_ROLLED_SEGMENTS};
use crate::bucket::seal::{self, SealError};
use crate::index::file::page_reader::IndexError;
use crate::index::file::sealed::{ExpectedSegment, SealedIndex};
use crate::index::lookup::{DataFile, SealedSegment};
use crate::recovery::found_segments::FoundSegment;
use crate::segment::file::{LogEnd, SegmentFile, SegmentHeader};
use crate::segment::reader::ScanError;
use crate::segment::tolerant_read::OnUnreadable;
use crate::segment::view::SegmentView;

impl Replay<'_> {
    /// Loads a segment through its index file and returns its end, or `None` if it is not sealed.
    pub(super) async fn load_sealed(
        &mut self,
        candidate: &FoundSegment,
        header: SegmentHeader,
        later: &[FoundSegment],
    ) -> Result<Option<LogEnd>, OpenError> {
        let next = later.first().and_then(|next| next.header.as_ref().ok());
        let Some(next) = next.filter(|next| next.first_index > header.first_index) else {
            return Ok(None); // the last segment is never sealed
        };
        let end = next.preceding_end(candidate.len);
        let is_behind_live = self.mode == ReplayMode::Repair && !self.live.is_empty();
        if is_behind_live {
            return Ok(None); // a sealed segment must not follow an unsealed one
        }
        if candidate.has_index
            && let Some(sealed) = self.open_old_index(candidate, &end).await
        {
            self.add_sealed(sealed);
            return Ok(Some(end));
        }
        // This full segment has no usable index file. Seal it now, unless no sealed segment follows and one of these
        // applies:
        // - It is among the newest few segments, which may stay indexed in memory.
        // - In a cluster, the entry after it is not committed yet. A leader could replace that entry with a shorter one
        //   that still fits into this segment.
        let is_sealed_later = later.iter().any(|later| later.has_index);
        // Prefer sealing if this or a later segment is compacted, because an unsealed segment would have to be
        // decompressed on disk.
        let is_compacted =
            |it: &FoundSegment| it.view.as_ref().and_then(|it| it.compacted()).is_some();
        let may_stay = later.len() <= MAX_ROLLED_SEGMENTS
            && !candidate.has_index
            && !later.iter().chain([candidate]).any(is_compacted);
        let is_open = self.tail.as_ref().is_some_and(|it| it.committed() < end.next_index);
        if self.mode == ReplayMode::ReadOnly || ((may_stay || is_open) && !is_sealed_later) {
            return Ok(None);
        }
        for _ in 1..INDEX_REBUILD_ATTEMPTS {
            match self.rebuild_and_load(candidate, header, end).await {
                Err(OpenError::Index { source, .. })
                    if !matches!(source.downcast_ref(), Some(IndexError::Disk(_))) =>
                {
                    tracing::warn!(bucket = self.bucket_id, segment = candidate.number, error = %source, "a rebuilt index file is corrupt; writing it again. Check the disk");
                }
                outcome => return outcome,
            }
        }
        self.rebuild_and_load(candidate, header, end).await
    }

    /// Rebuilds the index file of a segment, and then loads the segment as sealed.
    async fn rebuild_and_load(
        &mut self,
        candidate: &FoundSegment,
        header: SegmentHeader,
        mut end: LogEnd,
    ) -> Result<Option<LogEnd>, OpenError> {
        self.io.mark(site!("recovery.index_rebuilt"));
        tracing::info!(bucket = self.bucket_id, segment = candidate.number, "rebuilding the index");
        let request = seal::SealRequest {
            dir: &self.dir,
            file: candidate.file.clone(),
            header,
            hash_seed: self.settings.manifest.hash_seed,
            used_len: None,
            next: Some((end.next_index, end.chain)),
            memory: None,
        };
        match seal::seal_at_startup(self.io, request, &end).await {
            Ok(used_len) => end.end_offset = used_len,
            Err(
                SealError::Disk(error)
                | SealError::Cut(error)
                | SealError::Unreadable { source: error, .. }
                | SealError::Scan(ScanError::Disk(error)),
            ) => {
                if !self.counts_as_corruption(&error) {
                    return Err(error.into());
                }
                self.confirm_unreadable(candidate, &error).await?;
                return Ok(None);
            }
            Err(error) => {
                tracing::error!(bucket = self.bucket_id, segment = candidate.number, %error, "failed to rebuild an index from its segment, which is probably corrupt; replaying the segment to locate the corruption. The next log lines give the result");
                return Ok(None); // replaying the frames will locate the corruption
            }
        }
        match self.open_index(candidate, &end).await {
            Ok(sealed) => {
                self.add_sealed(sealed);
                Ok(Some(end))
            }

            // Fail startup instead of reporting corruption, because the next startup may be able to read the rebuilt
            // index.
            Err(error) => Err(OpenError::Index {
                bucket_id: self.bucket_id,
                segment: candidate.number,
                source: Box::new(error),
            }),
        }
    }

    /// Returns whether a disk error counts as corruption at that position instead of failing recovery.
    fn counts_as_corruption(&self, error: &DiskError) -> bool {
        error.is_unreadable() && self.unreadable == OnUnreadable::Corrupt
    }

    /// Returns whether a segment whose index could not be rebuilt precedes a sealed one, and records that as
    /// corruption. The log must end there, because lookups assume that unsealed segments are newer than all sealed
    /// ones.
    pub(super) fn is_before_sealed(
        &mut self,
        candidate: &FoundSegment,
        end: LogEnd,
        later: &[FoundSegment],
    ) -> bool {
        let is_sealed_later = later.iter().any(|later| later.has_index);
        let is_before = self.mode == ReplayMode::Repair && is_sealed_later;
        if !is_before {
            return false;
        }
        let cause = "the segment's index cannot be rebuilt";
        self.record_corruption(candidate.number, end.end_offset, cause);
        true
    }

    /// Opens an existing index file, retrying once after a disk error. The existing file is preferred to a rebuilt one,
    /// which would be incomplete if the segment is corrupt.
    async fn open_old_index(
        &self,
        candidate: &FoundSegment,
        end: &LogEnd,
    ) -> Option<SealedSegment> {
        let mut opened = self.open_index(candidate, end).await;
        if let Err(IndexError::Disk(_)) = opened {
            opened = self.open_index(candidate, end).await;
        }
        let (bucket, segment) = (self.bucket_id, candidate.number);
        if let Err(error) = &opened {
            self.io.mark(site!("recovery.index_refused"));
            let error = error as &dyn Error;
            tracing::warn!(
                bucket,
                segment,
                error,
                "failed to open an index file; rebuilding it from the segment. No action is needed"
            );
        }
        opened.ok()
    }

    async fn open_index(
        &self,
        candidate: &FoundSegment,
        end: &LogEnd,
    ) -> Result<SealedSegment, IndexError> {
        let expect = ExpectedSegment {
            segment_number: candidate.number,
            hash_seed: self.settings.manifest.hash_seed,
            used_len: end.end_offset,
            last_index: end.next_index - 1,
            end_chain: end.chain,
        };
        let path = self.dir.join(SegmentFile::Index.name(candidate.number));
        let cache = self.settings.cache.clone();
        let index = SealedIndex::open(self.io, &path, Some(expect), cache).await?;
        let view =
            candidate.view.clone().unwrap_or_else(|| SegmentView::new(candidate.file.clone()));
        let file = DataFile::new(candidate.number, view, self.settings.cache.clone(), u64::MAX);
        Ok(SealedSegment { file, index })
    }

    fn add_sealed(&mut self, sealed: SealedSegment) {
        let footer = sealed.index.footer();
        self.last_append_time_ns = self.last_append_time_ns.max(footer.max_append_ns);
        self.durable_index = self.durable_index.max(footer.last_index);
        self.last_index = footer.last_index;
        if let Some(tail) = &mut self.tail {
            tail.commit(footer.last_index);
        }
        self.sealed.push(Arc::new(sealed));
    }
}
