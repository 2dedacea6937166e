//! Redaction: replaces the content of events with filler, without changing the header or the length of their frame.
//!
//! A redacted event has the flag `REDACTED`, no metadata, and no extensions except the transaction id and the salt. Its
//! payload is filler that takes up the freed bytes. Four *fix bytes* restore the checksum of the body. They replace the
//! salt, or in a frame without salt the last four bytes of the first redacted event.
//!
//! The filler byte is `X`. Without a salt, content of less than four bytes stays on disk, and only the bitmap of erased
//! events hides it.
//!
//! # Invariants
//! - The result depends only on which events are redacted, not on the order of the redactions.
//! - The frame keeps its mask. The filler byte is even and all mask bytes are odd, so no sector of filler is zero.

use bytes::BufMut;
use smallvec::SmallVec;

use super::crc_fix::fix_bytes;
use super::event_codec::{
    DecodedEvent, EVENT_HEADER_LEN, EVENT_LENGTHS_AT, EventError, EventFlags,
    TRANSACTION_HEADER_LEN, decode_events,
};
use super::frame::Frame;
use super::mask;
use super::patch::{FramePatch, Patch};
use crate::base::extension::{self, SALT_HEADER, SALT_LEN};

pub(crate) const FILLER: u8 = b'X';

/// The number of bytes that a redaction sets to keep the body checksum valid. In a frame without salt, an event with
/// fewer content bytes cannot be redacted.
pub(crate) const FIX_LEN: usize = 4;

#[derive(Debug)]
pub(crate) struct RedactedFrame {
    pub(crate) frame: Frame,
    /// Whether the redaction removed any event tags. Secondary indexes may still contain those tags.
    pub(crate) had_tags: bool,
    /// The changes to the body, before masking.
    patches: Vec<Patch>,
}

impl RedactedFrame {
    /// Returns the changes to the stored frame.
    pub(crate) fn into_patch(mut self) -> FramePatch {
        if let Some(key) = mask::pattern_if_masked(self.frame.header.mask) {
            for Patch { start, pattern, .. } in &mut self.patches {
                let key =
                    key.iter().cycle().skip(*start % key.len()).take(pattern.len().max(key.len()));
                *pattern = key.zip(pattern.iter().cycle()).map(|(key, byte)| key ^ byte).collect();
            }
        }
        FramePatch { place: self.frame.offset..self.frame.end_offset(), patches: self.patches }
    }
}

/// Returns the number of an event's bytes that redaction overwrites with filler.
pub(crate) fn content_len(extensions: &[u8], metadata: &[u8], payload: &[u8]) -> usize {
    extensions.len() - extension::transaction_id_entry(extensions).len()
        + metadata.len()
        + payload.len()
}

/// Returns a copy of `frame` in which each event also has the flags that `flags_of` returns for its sequence. Events
/// with [`EventFlags::REDACTED`] have their content overwritten. Returns `None` if nothing changes.
///
/// # Errors
/// Fails if the body is not a valid transaction.
pub(crate) fn redact(
    frame: &Frame,
    flags_of: impl Fn(u64) -> EventFlags,
) -> Result<Option<RedactedFrame>, EventError> {
    if !frame.header.kind.has_events() {
        return Ok(None);
    }
    let (mut patches, mut fix_at, mut end) = (Vec::new(), None, TRANSACTION_HEADER_LEN);
    let (mut is_salted, mut is_changed, mut had_tags, mut has_old_fix) =
        (false, false, false, false);
    for event in decode_events(frame)?.1 {
        let (event, start) = (event?, end);
        end += event.encoded_len() as usize;
        let holds_salt = event.position == 0 && event.salt.is_some();
        is_salted |= holds_salt;
        let content_len = content_len(event.extensions, event.metadata, event.payload);
        let flags =
            event.flags.with(flags_of(frame.header.first_sequence + u64::from(event.position)));
        let is_redacted =
            flags.contains(EventFlags::REDACTED) && (is_salted || content_len >= FIX_LEN);
        if holds_salt {
            let after =
                if is_redacted { content_len } else { event.metadata.len() + event.payload.len() };
            fix_at = Some(end - after - FIX_LEN);
        }
        if !is_redacted {
            continue;
        }
        fix_at.get_or_insert(end - FIX_LEN);
        // Also rewrite the first event that is already redacted. An earlier redaction may have stored the bytes that
        // keep the checksum valid there, and they must be reset to filler.
        let may_have_fix = event.flags.contains(EventFlags::REDACTED)
            && !std::mem::replace(&mut has_old_fix, true);
        if flags != event.flags || may_have_fix {
            is_changed |= flags != event.flags;
            had_tags |= extension::tags(event.extensions).next().is_some();
            let salt = event.salt.map(|_| [0; FIX_LEN]);
            let redacted = DecodedEvent { flags, salt, ..event };
            patches.extend(event_patches(&redacted, start, content_len));
        }
    }
    let Some(fix_at) = fix_at.filter(|_| is_changed) else { return Ok(None) };
    let mut body = frame.body.to_vec();
    patches
        .iter()
        .chain([&Patch::literal(fix_at, &[0; FIX_LEN])])
        .for_each(|it| it.apply(&mut body, 0));
    let fix = Patch::literal(fix_at, &fix_bytes(&body, fix_at, frame.header.body_crc));
    fix.apply(&mut body, 0);
    patches.push(fix);
    let frame = Frame { header: frame.header, offset: frame.offset, body: body.into() };
    Ok(Some(RedactedFrame { frame, had_tags, patches }))
}

/// Returns the patches that redact `event`, which begins at offset `start` of the frame body.
fn event_patches(
    event: &DecodedEvent<'_>,
    start: usize,
    content_len: usize,
) -> impl Iterator<Item = Patch> + use<> {
    const FITS: &str = "no length exceeds one that the frame already has";
    let mut kept =
        SmallVec::<u8, { 4 * SALT_LEN }>::from(extension::transaction_id_entry(event.extensions));
    kept.extend(event.salt.into_iter().flat_map(|salt| SALT_HEADER.into_iter().chain(salt)));
    let mut lengths = [0; EVENT_HEADER_LEN - EVENT_LENGTHS_AT];
    let mut fields = lengths.as_mut_slice();
    fields.put_u32_le(u32::try_from(content_len).expect(FITS));
    fields.put_u32_le(0);
    fields.put_u16_le(u16::try_from(kept.len()).expect(FITS));
    fields.put_u8(u8::try_from(event.stream_id.len()).expect(FITS));
    fields.put_u8(u8::try_from(event.name.len()).expect(FITS));
    // Clear `SALTED` on an event that has no salt, although no append produces that. Otherwise the end of the
    // transaction id could be misread as a salt after the redaction.
    let flags = if event.salt.is_some() { event.flags } else { event.flags.without_salt() };
    fields.put_u16_le(flags.bits());
    let kept_at = start + EVENT_HEADER_LEN + event.stream_id.len() + event.name.len();
    let filler = Patch { start: kept_at + kept.len(), len: content_len, pattern: [FILLER].into() };
    let lengths = Patch::literal(start + EVENT_LENGTHS_AT, &lengths);
    let patches = [lengths, Patch::literal(kept_at, &kept), filler];
    patches.into_iter().filter(|patch| patch.len > 0)
}

/// Returns the total number of filler bytes in the redacted events of `frame`.
pub(crate) fn filler_len(frame: &Frame) -> u64 {
    let events = decode_events(frame).into_iter().flat_map(|(_, events)| events.flatten());
    let redacted = events.filter(|event| event.flags.contains(EventFlags::REDACTED));
    redacted.map(|event| event.payload.len() as u64).sum()
}

#[cfg(test)]
mod tests;
