//! Checks that a file is intact before any of its events is stored.
//!
//! The checksum of a compressed file follows its data, and a dump shows only in its last line that it has failed.

use bytes::{Buf, BytesMut};
use serde::de::IgnoredAny;

use crate::cli::tool::dump::FAILURE_FIELD;
use crate::cli::tool::import::decoder::InputDecoder;
use crate::cli::tool::import::{InputError, Source};

/// The number of bytes at the end of the text in which the last line of a failed dump is sought.
const TAIL_BYTES: usize = 64 << 10;

/// The remedy with which every error about a failed dump ends.
pub(super) const DUMP_AGAIN_HINT: &str = "make the dump again";

/// Reads a file to its end, and rewinds it. Fails if it cannot be decoded, or if it ends as a failed dump does.
pub(super) async fn check_file(source: &mut Source) -> Result<(), InputError> {
    let file = source.name.clone();
    let fault = |cause| InputError::File {
        file: file.clone(),
        cause: format!("{cause}. Nothing was imported"),
    };
    let (mut unpack, mut tail) = (InputDecoder::new(), BytesMut::new());
    loop {
        let bytes = source.read().await?;
        unpack.push(&bytes, &mut tail).map_err(fault)?;
        tail.advance(tail.len().saturating_sub(TAIL_BYTES));
        if bytes.is_empty() {
            break;
        }
        if unpack.is_plain_utf8() {
            source.position = source.position.max(source.len.saturating_sub(TAIL_BYTES as u64));
        }
    }
    source.position = 0;
    let unterminated = tail.rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
    if unterminated.len() < TAIL_BYTES
        && unterminated.starts_with(b"{")
        && serde_json::from_slice::<IgnoredAny>(unterminated).is_err_and(|error| error.is_eof())
    {
        let cause = "the object on the last line is not closed: the file is truncated, or a brace is missing";
        return Err(fault(detect_failed_dump(unterminated).unwrap_or_else(|| cause.to_owned())));
    }
    let last_line = tail.trim_ascii_end().rsplit(|byte| *byte == b'\n').next();
    last_line.and_then(detect_failed_dump).map_or(Ok(()), |cause| Err(fault(cause)))
}

/// Returns an error message if `line` is the last line of a dump that failed or was killed.
pub(super) fn detect_failed_dump(line: &[u8]) -> Option<String> {
    // The second brace belongs to a later dump that was appended to the file.
    if line.trim_ascii() == b"{" || line.starts_with(br#"{{"event_id":"#) {
        return Some(format!(
            "an object is not closed, because the dump was interrupted or the file is truncated; {DUMP_AGAIN_HINT}"
        ));
    }
    let object: serde_json::Value = serde_json::from_slice(line).ok()?;
    let reason = object.get(FAILURE_FIELD)?.as_str()?;
    Some(format!("the dump is incomplete, because it failed ({reason}); {DUMP_AGAIN_HINT}"))
}
