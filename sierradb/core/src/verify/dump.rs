//! Lists the frames and events of one segment file in readable form.
//!
//! A compacted segment is shown with its original offsets, and redacted events are marked.

use std::fmt;
use std::path::Path;

use sierradb_io::{DiskError, File, Io, OpenOptions};
use uuid::Uuid;

use crate::directory::offline::open_segment;
use crate::recovery::tail_scan::{TailKind, scan_tail};
use crate::segment::event_codec::{EventFlags, decode_transaction};
use crate::segment::file::{ActiveSegment, SegmentHeader};
use crate::segment::frame::{Frame, FrameKind};
use crate::segment::reader::{FrameReader, ReadHeaderError, ScanError, read_segment_header};
use crate::segment::tolerant_read::OnUnreadable;

/// An item found in a segment file. It displays as one line, without a newline.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum DumpItem {
    /// The segment header.
    Header {
        /// The log's Raft group: the bucket id plus 1, or 0 for the metadata group.
        group: u16,
        /// Segment number.
        number: u64,
        /// Log index of the first frame.
        first_index: u64,
        /// The header checksum of the previous segment's last frame.
        chain: u32,
        /// Size limit of the segment.
        segment_size_bytes: u64,
    },
    /// A valid frame.
    Frame {
        /// The file offset of the frame.
        offset: u64,
        /// The size of the frame in bytes.
        len: u64,
        /// Log index.
        index: u64,
        /// The Raft term of the entry.
        term: u64,
        /// The kind of entry: `NoOp`, `Transaction`, `Membership` or `Control`.
        kind: String,
        /// Partition of a transaction.
        partition_id: u16,
        /// The leader's commit index when it created the entry.
        commit_hint: u64,
        /// The frame's header checksum, which the next frame stores as its link to this frame.
        chain: u32,
        /// The number of the XOR pattern applied to the stored body. The body is unmasked if this is 0 or 255.
        mask: u8,
    },
    /// An event in the preceding frame.
    Event {
        /// The event's sequence in its partition.
        sequence: u64,
        /// Event id.
        event_id: Uuid,
        /// Stream id.
        stream_id: String,
        /// The event's version in its stream.
        stream_version: u64,
        /// Event name.
        name: String,
        /// The event's timestamp, in nanoseconds since the Unix epoch.
        timestamp_ns: u64,
        /// The payload size in bytes.
        payload_len: usize,
        /// The metadata size in bytes.
        metadata_len: usize,
    },
    /// Invalid or unreadable data.
    Bad {
        /// The file offset at which the invalid data begins.
        offset: u64,
        /// A description of the problem.
        cause: String,
    },
    /// The end of the log in this file.
    End {
        /// The file offset after the last frame.
        offset: u64,
        /// The length of the file. All bytes from `offset` on are zero.
        file_len: u64,
    },
    /// The file is compacted. The offsets and lengths in all other dump items refer to the original, uncompressed
    /// segment.
    Compacted {
        /// The length of the file on disk.
        stored_len: u64,
    },
    /// The content of the preceding event was removed and overwritten with filler bytes.
    Redacted {
        /// `true` if the content was removed by a permanent trim, and `false` if it was erased.
        is_trimmed: bool,
    },
}

impl fmt::Display for DumpItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Header { group, number, first_index, chain, segment_size_bytes } => write!(
                f,
                "segment {number} group {group} first index {first_index} chain {chain:08x} limit {segment_size_bytes}"
            ),
            Self::Frame {
                offset,
                len,
                index,
                term,
                kind,
                partition_id,
                commit_hint,
                chain,
                mask,
            } => {
                write!(
                    f,
                    "{offset:>10} {kind} index {index} term {term} partition {partition_id} hint {commit_hint} \
                     chain {chain:08x} mask {mask} {len} bytes"
                )
            }
            Self::Event {
                sequence,
                event_id,
                stream_id,
                stream_version,
                name,
                timestamp_ns,
                payload_len,
                metadata_len,
            } => write!(
                f,
                "           sequence {sequence} {event_id} {stream_id:?} version {stream_version} {name:?} at \
                 {timestamp_ns} payload {payload_len} metadata {metadata_len}"
            ),
            Self::Compacted { stored_len } => write!(f, "compacted to {stored_len} bytes"),
            Self::Redacted { is_trimmed } => {
                let cause = if *is_trimmed { "trimmed" } else { "erased" };
                write!(f, "             {cause}: the payload is filler")
            }
            Self::Bad { offset, cause } => write!(f, "{offset:>10} BAD {cause}"),
            Self::End { offset, file_len } => {
                write!(f, "{offset:>10} end of log, file size {file_len}")
            }
        }
    }
}

/// A callback that receives each item of a segment file.
pub type OnItem<'a> = &'a mut (dyn FnMut(DumpItem) + Send);

/// Reads the segment file at `path` and passes each item to `on_item`, continuing past corruption where possible. It
/// changes nothing and needs no lock, but the end of a segment that is being written may look incomplete.
///
/// # Errors
/// Fails on a disk error.
pub async fn dump_segment(io: &Io, path: &Path, on_item: OnItem<'_>) -> Result<(), DiskError> {
    let file = open_segment(io, path, OpenOptions::READ).await?;
    let header = match read_segment_header(file.as_ref()).await {
        Ok(header) => header,
        Err(ReadHeaderError::Disk(error)) => return Err(error),
        Err(ReadHeaderError::Header(error)) => {
            on_item(DumpItem::Bad { offset: 0, cause: error.to_string() });
            return Ok(());
        }
    };
    on_item(header_item(&header));
    if let Some(compacted) = file.compacted() {
        on_item(DumpItem::Compacted { stored_len: compacted.stored_len() });
    }
    let mut from = ActiveSegment::new(header);
    loop {
        let mut reader =
            FrameReader::open(file.clone(), from).await?.on_unreadable(OnUnreadable::Corrupt);
        let cause = loop {
            match reader.next().await {
                Ok(Some(frame)) => emit_frame(&frame, on_item),
                Ok(None) => break None,
                Err(ScanError::Disk(error)) => return Err(error),
                Err(ScanError::Bad(bad)) => break Some(bad.cause.to_string()),
            }
        };
        let end = reader.segment().end();
        let found = scan_tail(file.clone(), end, OnUnreadable::Corrupt).await?;
        let (offset, file_len) = (end.end_offset, file.len().await?);
        let Some(cause) = cause.filter(|_| found.nature != TailKind::Zeros) else {
            on_item(DumpItem::End { offset, file_len });
            return Ok(());
        };
        on_item(DumpItem::Bad { offset, cause });
        let Some(run) = found.last_run else { return Ok(()) };
        from = ActiveSegment::resume(header, run.start());
    }
}

fn header_item(header: &SegmentHeader) -> DumpItem {
    DumpItem::Header {
        group: header.group,
        number: header.number,
        first_index: header.first_index,
        chain: header.chain,
        segment_size_bytes: header.segment_size_bytes,
    }
}

fn emit_frame(frame: &Frame, on_item: OnItem<'_>) {
    let header = &frame.header;
    on_item(DumpItem::Frame {
        offset: frame.offset,
        len: header.frame_len(),
        index: header.index,
        term: header.term,
        kind: format!("{:?}", header.kind),
        partition_id: header.partition,
        commit_hint: header.commit_hint,
        chain: header.header_crc,
        mask: header.mask,
    });
    match header.kind {
        FrameKind::Transaction => {}
        FrameKind::NoOp | FrameKind::Membership | FrameKind::Control => return,
    }
    let bad = |cause: String| DumpItem::Bad { offset: frame.offset, cause };
    let transaction = match decode_transaction(frame) {
        Ok(transaction) => transaction,
        Err(error) => return on_item(bad(error.to_string())),
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    for event in transaction.events() {
        let flags = event.as_ref().map_or(EventFlags::NONE, |event| event.flags);
        on_item(match event {
            Ok(event) => DumpItem::Event {
                sequence: header.first_sequence.saturating_add(u64::from(event.position)),
                event_id: event.event_id,
                stream_id: text(&event.stream_id),
                stream_version: event.stream_version,
                name: text(&event.name),
                timestamp_ns: event.timestamp_ns,
                payload_len: event.payload.len(),
                metadata_len: event.metadata.len(),
            },
            Err(error) => bad(error.to_string()),
        });
        if flags.contains(EventFlags::REDACTED) {
            on_item(DumpItem::Redacted { is_trimmed: flags.contains(EventFlags::COMPACTED) });
        }
    }
}
