//! The format of a data directory's small text files: `key = value` lines, followed by a line with their checksum.
//!
//! These files are replaced atomically, so a crash leaves either the old or the new version.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::{Bytes, BytesMut};
use sierradb_io::{DiskError, DiskErrorKind, Io, OpenOptions};

const CHECKSUM: &str = "crc32c = ";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TextFileError {
    #[error("the file is not valid UTF-8")]
    NotText,
    #[error("line {line} is not `key = value`")]
    Line { line: usize },
    #[error("key {key} appears twice")]
    Repeated { key: String },
    #[error("the checksum line is missing")]
    NoChecksum,
    #[error("checksum mismatch (stored {stored}, actual {actual:08x})")]
    Checksum { stored: String, actual: u32 },
}

/// Appends the checksum line to `body`, which must end with a newline.
pub(crate) fn encode(body: &str) -> Bytes {
    let crc = crc32c::crc32c(body.as_bytes());
    Bytes::from(format!("{body}{CHECKSUM}{crc:08x}\n"))
}

/// Verifies the checksum and returns the values by key.
pub(crate) fn decode(bytes: &[u8]) -> Result<BTreeMap<&str, &str>, TextFileError> {
    let text = std::str::from_utf8(bytes).map_err(|_| TextFileError::NotText)?;
    let at = text.rfind(CHECKSUM).ok_or(TextFileError::NoChecksum)?;
    let (body, last) = text.split_at_checked(at).ok_or(TextFileError::NoChecksum)?;
    let actual = crc32c::crc32c(body.as_bytes());
    if last != format!("{CHECKSUM}{actual:08x}\n") {
        let stored = last.trim_start_matches(CHECKSUM).trim_end().to_owned();
        return Err(TextFileError::Checksum { stored, actual });
    }
    let mut fields = BTreeMap::new();
    for (number, line) in body.lines().enumerate() {
        let (key, value) =
            line.split_once('=').ok_or(TextFileError::Line { line: number.saturating_add(1) })?;
        if fields.insert(key.trim(), value.trim()).is_some() {
            return Err(TextFileError::Repeated { key: key.trim().to_owned() });
        }
    }
    Ok(fields)
}

/// Reads up to `max_len` bytes of the file `name` in `dir`. Returns `None` if it does not exist.
///
/// # Errors
/// Fails on a disk error.
pub(crate) async fn read(
    io: &Io,
    dir: &Path,
    name: &str,
    max_len: usize,
) -> Result<Option<Bytes>, DiskError> {
    let file = match io.disk().open(&dir.join(name), OpenOptions::READ).await {
        Err(error) if error.kind == DiskErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let len = usize::try_from(file.len().await?).unwrap_or(usize::MAX).min(max_len);
    let (bytes, read) = file.read_at(BytesMut::zeroed(len), 0).await;
    read?;
    Ok(Some(bytes.freeze()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_value_lines_round_trip() {
        let bytes = encode("format = 1\nsome words = of = anything\n");
        let fields = decode(&bytes).unwrap();
        assert_eq!(fields["format"], "1");
        assert_eq!(fields["some words"], "of = anything");
    }

    #[test]
    fn malformed_files_give_descriptive_errors() {
        let told = |bytes: &[u8]| decode(bytes).unwrap_err().to_string();
        assert_eq!(told(&[0xff]), "the file is not valid UTF-8");
        assert_eq!(told(b"format = 1\n"), "the checksum line is missing");
        assert_eq!(told(&encode("format\n")), "line 1 is not `key = value`");
        assert_eq!(told(&encode("a = 1\na = 2\n")), "key a appears twice");
        let cut = encode("format = 1\n").slice(3..);
        assert!(told(&cut).starts_with("checksum mismatch"), "{}", told(&cut));
    }
}
