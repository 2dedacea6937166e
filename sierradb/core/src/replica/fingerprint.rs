//! Hashes of log entries, which two replicas compare to check that their logs are identical.
//!
//! Reading the frame headers is enough: each contains the checksums of its body and of the previous header, and the
//! scrub verifies both.

use std::ops::RangeInclusive;

use xxhash_rust::xxh3::xxh3_64;

use super::log::ReplicaLog;
use crate::segment::file::{ActiveSegment, LogEnd};
use crate::segment::frame::{self, FRAME_HEADER_LEN, FrameHeader, FrameKind};
use crate::segment::reader::{FrameReader, read_segment_header};
use crate::segment::tolerant_read::OnUnreadable;

/// The term and hashes of one log entry, for comparison with another replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint {
    /// The term of the entry.
    pub term: u64,
    /// A hash of the entry alone. It is equal on all replicas that hold the entry.
    pub content: u64,
    /// A checksum of the stored bytes of the whole log up to this entry. Equal checksums mean that two logs are equal
    /// up to here. Different checksums do not prove that the entries differ, because earlier releases of `repair`
    /// changed commit hints.
    pub chain: u32,
}

impl Fingerprint {
    fn from_header(header: &FrameHeader) -> Self {
        // Nodes of different releases compare these hashes, so the value of an existing kind must not change.
        let kind = match header.kind {
            FrameKind::NoOp | FrameKind::Transaction | FrameKind::Control => 0,
            FrameKind::Membership => 1,
        };
        let fields = [
            header.term,
            kind,
            header.partition.into(),
            header.first_sequence,
            header.event_count.into(),
            header.body_len.into(),
            header.body_crc.into(),
        ];
        let content = xxh3_64(fields.map(u64::to_le_bytes).as_flattened());
        Self { term: header.term, content, chain: header.header_crc }
    }
}

impl ReplicaLog {
    /// Returns the fingerprints of up to `count` durable entries from index `first` on, committed or not. It returns fewer at
    /// the end of a segment, and none if the first one is missing or unreadable.
    pub async fn fingerprints(&self, first: u64, count: usize) -> Vec<Fingerprint> {
        let committed = {
            let state = self.shared.lock();
            if first > state.tail.committed() {
                let headers = state.tail.runs().flat_map(|run| &run.frames).map(|it| &it.header);
                let wanted = headers.skip_while(|header| header.index != first).take(count);
                return wanted.map(Fingerprint::from_header).collect();
            }
            state.tail.committed()
        };
        let mut found = Vec::new();
        let Some(mut reader) = self.reader_before(first).await else { return found };
        while found.len() < count
            && reader.segment().end().next_index <= committed
            && let Ok(Some(header)) = reader.next_header().await
        {
            found.extend((header.index >= first).then(|| Fingerprint::from_header(&header)));
        }
        found
    }

    /// Waits until the scrub has found a segment intact, and returns the indexes of that segment's committed entries.
    /// If the caller is slower than the scrub, one range covers several segments. Cancel-safe. Only one task may call
    /// this.
    pub async fn scrubbed(&self) -> RangeInclusive<u64> {
        self.shared.bucket.scrubbed.take().await
    }

    /// Opens a reader at the committed entry `index`, or shortly before it.
    async fn reader_before(&self, index: u64) -> Option<FrameReader> {
        let (file, end_offset) = self.locate_entry(index).await.ok()?;
        let segment = read_segment_header(file.raw.as_ref()).await.ok()?;
        let bytes =
            crate::cache::cached_file::read(file.raw.as_ref(), end_offset, FRAME_HEADER_LEN).await;
        let FrameHeader { index: next_index, term: last_term, prev_crc: chain, .. } =
            frame::decode_header(&bytes.ok()?).ok().filter(|header| header.index <= index)?;
        let end = LogEnd { next_index, last_term, chain, end_offset };
        let reader = FrameReader::open(file.raw.clone(), ActiveSegment::resume(segment, end)).await;
        Some(reader.ok()?.on_unreadable(OnUnreadable::Corrupt))
    }
}
