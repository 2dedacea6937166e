//! Stream ids and event names.
//!
//! Both are backed by [`Bytes`], so a parsed name shares the request's buffer. Use [`StreamId::detached`] to keep one
//! longer than the request. Otherwise a ten-byte name can keep a buffer of several megabytes alive.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;

use crate::limits::{EVENT_NAME_MAX_BYTES, STREAM_ID_MAX_BYTES};
use crate::quote::Quoted;

/// The name of a stream: 1 to 255 bytes of UTF-8 without NUL. A stream is identified by its partition and this name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(Bytes);

/// The name (type) of an event, in UTF-8.
///
/// Appends accept 1 to 255 bytes ([`EventName::new`], [`EventName::check`]). Readers accept any length, and the `From`
/// conversions do not check it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EventName(Bytes);

/// The reason why a stream id is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum StreamIdError {
    #[error(
        "stream id must be between 1 and {STREAM_ID_MAX_BYTES} bytes in length, but got {len} for {word}"
    )]
    Length { len: usize, word: Quoted },
    #[error("stream id cannot contain null bytes")]
    NullByte,
    #[error("stream id must be valid UTF-8")]
    NotUtf8,
}

/// The reason why an event name is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum EventNameError {
    #[error(
        "event name must be between 1 and {EVENT_NAME_MAX_BYTES} bytes in length, but got {len} for {word}"
    )]
    Length { len: usize, word: Quoted },
    #[error("event name must be valid UTF-8")]
    NotUtf8,
}

impl StreamId {
    /// Validates `text` as a stream id.
    ///
    /// # Errors
    ///
    /// Fails if it is empty, is longer than 255 bytes or contains a NUL.
    pub fn new(text: impl Into<String>) -> Result<Self, StreamIdError> {
        Self::from_bytes(Bytes::from(text.into()))
    }

    /// Validates `bytes` as a stream id, without copying them.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`StreamId::new`], or if the bytes are not UTF-8.
    pub fn from_bytes(bytes: Bytes) -> Result<Self, StreamIdError> {
        if bytes.is_empty() || bytes.len() > STREAM_ID_MAX_BYTES {
            let word = Quoted::new(&bytes);
            return Err(StreamIdError::Length { len: bytes.len(), word });
        }
        if !is_plain_ascii(&bytes) {
            if bytes.contains(&0) {
                return Err(StreamIdError::NullByte);
            }
            if std::str::from_utf8(&bytes).is_err() {
                return Err(StreamIdError::NotUtf8);
            }
        }
        Ok(Self(bytes))
    }

    /// The bytes of the name.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        validated_str(&self.0)
    }

    /// Returns a shared handle to the bytes, without copying them.
    pub fn to_bytes(&self) -> Bytes {
        self.0.clone()
    }

    /// Copies the id into its own allocation, so that it does not keep the request's buffer alive.
    pub fn detached(&self) -> Self {
        Self(Bytes::copy_from_slice(&self.0))
    }
}

impl EventName {
    /// Validates `text` as the name of an event to append.
    ///
    /// # Errors
    ///
    /// Fails if it is empty or longer than 255 bytes.
    pub fn new(text: impl Into<String>) -> Result<Self, EventNameError> {
        let name = Self(Bytes::from(text.into()));
        name.check()?;
        Ok(name)
    }

    /// Validates `bytes` as the name of an event to append, without copying them.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`EventName::new`], or if the bytes are not UTF-8.
    pub fn from_bytes(bytes: Bytes) -> Result<Self, EventNameError> {
        check_len(&bytes)?;
        if !is_plain_ascii(&bytes) && std::str::from_utf8(&bytes).is_err() {
            return Err(EventNameError::NotUtf8);
        }
        Ok(Self(bytes))
    }

    /// Copies the name into its own allocation, so that it does not keep the request's buffer alive.
    #[must_use]
    pub fn detached(&self) -> Self {
        Self(Bytes::copy_from_slice(&self.0))
    }

    /// Checks that the name's length is valid for an append.
    ///
    /// # Errors
    ///
    /// Fails if the name is empty or longer than 255 bytes.
    pub fn check(&self) -> Result<(), EventNameError> {
        check_len(&self.0)
    }

    /// The bytes of the name.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        validated_str(&self.0)
    }

    /// Returns a shared handle to the bytes, without copying them.
    pub fn to_bytes(&self) -> Bytes {
        self.0.clone()
    }
}

fn check_len(name: &[u8]) -> Result<(), EventNameError> {
    if name.is_empty() || name.len() > EVENT_NAME_MAX_BYTES {
        return Err(EventNameError::Length { len: name.len(), word: Quoted::new(name) });
    }
    Ok(())
}

/// Returns true if all bytes are non-NUL ASCII, so that UTF-8 validation can be skipped. It checks eight bytes at a
/// time.
fn is_plain_ascii(name: &[u8]) -> bool {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    const HIGH_BITS: u64 = u64::from_ne_bytes([0x80; 8]);
    // A non-ASCII byte already has its high bit set, and subtracting one from each byte sets the high bit of a NUL. A
    // borrow between bytes cannot change the result, because only a NUL causes one.
    let is_plain = |eight: [u8; 8]| {
        let eight = u64::from_ne_bytes(eight);
        (eight | eight.wrapping_sub(ONES)) & HIGH_BITS == 0
    };
    let (chunks, rest) = name.as_chunks();
    if !chunks.iter().all(|eight| is_plain(*eight)) {
        return false;
    }
    match name.last_chunk() {
        Some(last) => is_plain(*last),
        None => rest.iter().all(|byte| (1..0x80).contains(byte)),
    }
}

fn validated_str(checked: &[u8]) -> &str {
    std::str::from_utf8(checked).expect("names are made of UTF-8 and never change")
}

impl TryFrom<&str> for StreamId {
    type Error = StreamIdError;

    fn try_from(text: &str) -> Result<Self, StreamIdError> {
        Self::new(text)
    }
}

impl TryFrom<String> for StreamId {
    type Error = StreamIdError;

    fn try_from(text: String) -> Result<Self, StreamIdError> {
        Self::new(text)
    }
}

impl FromStr for StreamId {
    type Err = StreamIdError;

    fn from_str(text: &str) -> Result<Self, StreamIdError> {
        Self::new(text)
    }
}

impl From<&str> for EventName {
    fn from(text: &str) -> Self {
        Self(Bytes::copy_from_slice(text.as_bytes()))
    }
}

impl From<String> for EventName {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

macro_rules! shown_as_text {
    ($name:ident) => {
        impl fmt::Display for $name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.write_str(self.as_str())
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(self.as_str(), formatter)
            }
        }

        impl AsRef<[u8]> for $name {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                self.as_str()
            }
        }
    };
}

shown_as_text!(StreamId);
shown_as_text!(EventName);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn is_plain_accepts_only_ascii_without_nul(mut name in proptest::collection::vec(1..0x80_u8, 0..40), at: usize, byte: u8) {
            prop_assert!(is_plain_ascii(&name));
            name.push(1);
            let len = name.len();
            name[at % len] = byte;
            prop_assert_eq!(is_plain_ascii(&name), name.is_ascii() && !name.contains(&0));
        }
    }

    #[test]
    fn valid_names_are_accepted_unchanged() {
        let id = StreamId::new("user-123").unwrap();
        assert_eq!((id.as_str(), id.as_bytes()), ("user-123", b"user-123".as_slice()));
        assert_eq!(StreamId::new("é".repeat(127)).unwrap().as_bytes().len(), 254);
        assert_eq!(EventName::new("A").unwrap().as_str(), "A");
    }

    #[test]
    fn parsed_stream_id_shares_the_request_buffer_until_detached() {
        let request = Bytes::from(b"....user-123....".to_vec());
        let id = StreamId::from_bytes(request.slice(4..12)).unwrap();
        assert_eq!(id.as_bytes().as_ptr(), request[4..].as_ptr());
        assert_eq!(id.detached(), id);
        assert_ne!(id.detached().as_bytes().as_ptr(), id.as_bytes().as_ptr());
    }

    #[test]
    fn invalid_stream_ids_return_the_documented_errors() {
        let refused = |bytes: &[u8]| {
            StreamId::from_bytes(Bytes::copy_from_slice(bytes)).unwrap_err().to_string()
        };
        let long = "x".repeat(256);
        let expected = format!(
            "stream id must be between 1 and 255 bytes in length, but got 256 for '{}'",
            "x".repeat(128)
        );
        assert_eq!(refused(long.as_bytes()), expected);
        assert_eq!(
            refused(b""),
            "stream id must be between 1 and 255 bytes in length, but got 0 for ''"
        );
        assert_eq!(refused(b"a\0b"), "stream id cannot contain null bytes");
        assert_eq!(refused(b"a\xff"), "stream id must be valid UTF-8");
    }

    #[test]
    fn invalid_event_names_return_the_documented_errors() {
        let long = "x".repeat(256);
        let expected = format!(
            "event name must be between 1 and 255 bytes in length, but got 256 for '{}'",
            "x".repeat(128)
        );
        assert_eq!(EventName::new(long.clone()).unwrap_err().to_string(), expected);
        let not_text = EventName::from_bytes(Bytes::from_static(b"\xff")).unwrap_err();
        assert_eq!(not_text.to_string(), "event name must be valid UTF-8");
        assert!(
            EventName::from(long).check().is_err(),
            "conversions leave the check to the append"
        );
    }
}
