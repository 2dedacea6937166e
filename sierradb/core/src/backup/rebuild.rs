//! Rebuilds a corrupt backup segment. It keeps the segment's intact frames, and fetches the corrupt frames from the
//! source database.
//!
//! The backup's own frames are preferred, because the source may since have compacted events that older snapshots still
//! include. A file that is too short may be an outdated copy, so events that are erased in the source are also redacted
//! in the frames kept from such a file.

use bytes::Bytes;
use sierradb_io::DiskError;

use super::copy::{Requirements, SegmentSink, ThrottledOrigin};
use super::error::BackupError;
use super::files::{ExpectedEnd, LogFiles, advance_past_frames, end_mismatch};
use super::origin::{LogPlace, Origin};
use super::source::frame_size;
use crate::index::removed::EventSet;
use crate::index::removed::frames::compacted_sequences;
use crate::segment::compacted::RemovedContent;
use crate::segment::event_codec::{EventFlags, decode_events};
use crate::segment::file::ActiveSegment;
use crate::segment::frame::{self, Frame};
use crate::segment::scan_buffer::ScanBuffer;
use crate::segment::tolerant_read::OnUnreadable;

/// The preferred source of frames when rebuilding a segment. A frame that is corrupt in the preferred source is read
/// from the other source.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PreferredSource {
    Mirror,
    /// Prefer the source database, because the backup's segment file may be outdated or belong to another log.
    Origin,
}

pub(super) struct RebuiltSegment {
    pub(super) end: ActiveSegment,
    pub(super) needs: Requirements,
    pub(super) waste: RemovedContent,
    /// The number of events fetched from the source database whose content it had already removed by compaction.
    pub(super) compacted_events: u64,
    /// Whether a frame of a possibly outdated file was kept although the source has compacted events in it. The source's
    /// frame does not show whether those events were also erased.
    pub(super) may_hold_erased: bool,
}

impl RebuiltSegment {
    /// Writes the frames of the segment that begins with `start` to `sink`.
    ///
    /// # Errors
    /// Fails with [`BackupError::NoFrame`] if neither source has a frame or the result does not end at `goal`. Also
    /// fails on disk and origin errors.
    pub(super) async fn write(
        files: &LogFiles<'_>,
        origin: &mut ThrottledOrigin<'_, impl Origin>,
        start: ActiveSegment,
        goal: Option<ExpectedEnd>,
        guide: PreferredSource,
        sink: &mut SegmentSink,
    ) -> Result<Self, BackupError> {
        let (needs, waste) = Default::default();
        let mut rebuilt =
            Self { end: start, needs, waste, compacted_events: 0, may_hold_erased: false };
        let is_wanted = |index| goal.is_none_or(|goal| index < goal.next_index);
        let (mut reader, mut old) = (files.reader(), None);
        if let Some(view) = files.open(start.header().number).await? {
            old = Some(ScanBuffer::open(view).await?.on_unreadable(OnUnreadable::Corrupt));
        }
        while is_wanted(rebuilt.end.end().next_index) {
            let place = LogPlace::end_of(&rebuilt.end);
            let mut own = None;
            if guide == PreferredSource::Mirror {
                own = reader.frames(place).await.ok().flatten();
            }
            let (frames, is_fetched) = match own {
                Some(own) => (own, false),
                None => match origin.frames(place).await {
                    Err(error @ BackupError::NoFrame { .. }) => {
                        (reader.frames(place).await.ok().flatten().ok_or(error)?, false)
                    }
                    frames => (frames?, true),
                },
            };
            if frames.segment != place.segment {
                break;
            }
            let mut bytes = Vec::with_capacity(frames.bytes.len());
            // Ignore frames past the segment's expected end. The source may send newer frames, which must not raise the
            // backup's format version.
            for mut frame in
                frame::decode_all(&frames.bytes).take_while(|it| is_wanted(it.header.index))
            {
                if is_fetched {
                    let offset = place.offset + frame.offset;
                    let compacted = compacted_sequences(&frame).count() as u64;
                    match existing_frame(old.as_mut(), &frame, offset).await? {
                        Some(copy) => {
                            rebuilt.may_hold_erased |=
                                guide == PreferredSource::Origin && compacted > 0;
                            frame = copy;
                        }
                        None => rebuilt.compacted_events += compacted,
                    }
                }
                rebuilt.needs.add(&frame, start.header().partition_count);
                rebuilt.waste.add(&frame);
                frame.put_stored(&mut bytes);
            }
            let mut bytes = Bytes::from(bytes);
            advance_past_frames(&mut rebuilt.end, &bytes, goal)
                .map_err(|cause| place.no_frame_error(cause))?;
            let followed = usize::try_from(rebuilt.end.end().end_offset - place.offset);
            bytes.truncate(followed.unwrap_or(usize::MAX));
            sink.write(bytes, place.offset).await?;
        }
        match end_mismatch(&rebuilt.end, goal) {
            Some(_) => Err(LogPlace::end_of(&rebuilt.end)
                .no_frame_error("its copy of the segment is different")),
            None => Ok(rebuilt),
        }
    }
}

/// Returns the backup's existing copy of `frame` if that copy is intact. Events that are erased in `frame` are redacted
/// in the result.
async fn existing_frame(
    old: Option<&mut ScanBuffer>,
    frame: &Frame,
    offset: u64,
) -> Result<Option<Frame>, DiskError> {
    let Some(old) = old.filter(|it| offset < it.len()) else { return Ok(None) };
    let bytes = old.read_at_least(offset, frame_size(&frame.header)).await?;
    let copy = frame::decode(bytes, offset).ok().filter(|it| it.header == frame.header);
    let mut erased = EventSet::default();
    for event in decode_events(frame).into_iter().flat_map(|(_, events)| events.flatten()) {
        if event.flags.contains(EventFlags::REDACTED)
            && !event.flags.contains(EventFlags::COMPACTED)
        {
            let sequence = frame.header.first_sequence + u64::from(event.position);
            erased.insert(frame.header.partition, sequence);
        }
    }
    Ok(copy.map(|copy| erased.redact(&copy).map_or(copy, |it| it.frame)))
}
