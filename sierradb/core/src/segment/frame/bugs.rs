//! Deliberate bugs that can be enabled in the frame decoder, to check that tests detect them.

use std::borrow::Cow;

use bytes::Bytes;
use sierradb_io::{Io, MutantFlag, mutant_flag};

use super::{Frame, FrameError, FrameHeader, checked_body, decode_body_with, decode_header_with};

/// Deliberate bugs in the decoder. Without the feature `mutants`, this is zero-sized and all are off.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Bugs {
    pub(super) no_header_crc: MutantFlag,
    pub(super) no_body_crc: MutantFlag,
}

impl Bugs {
    /// Returns the bugs that are enabled in `io`.
    pub(crate) fn of(io: &Io) -> Self {
        Self {
            no_header_crc: mutant_flag!(io, no_header_crc),
            no_body_crc: mutant_flag!(io, no_body_crc),
        }
    }

    /// Like `frame::decode`, but skips the checks that the enabled deliberate bugs turn off.
    ///
    /// # Errors
    /// Fails if the frame is invalid.
    pub(crate) fn decode(self, bytes: Bytes, offset: u64) -> Result<Frame, FrameError> {
        let header = decode_header_with(&bytes, self)?;
        decode_body_with(header, bytes, offset, self)
    }

    /// Like `frame::decode_header`, but skips the checksum if the deliberate bug `no_header_crc` is on.
    ///
    /// # Errors
    /// Fails if the header is invalid.
    pub(crate) fn decode_header(self, bytes: &[u8]) -> Result<FrameHeader, FrameError> {
        decode_header_with(bytes, self)
    }

    /// Like `frame::decode_body`, but skips verification if the deliberate bug `no_body_crc` is on.
    ///
    /// # Errors
    /// Fails if the body or the padding is invalid.
    pub(crate) fn decode_body(
        self,
        header: FrameHeader,
        bytes: Bytes,
        offset: u64,
    ) -> Result<Frame, FrameError> {
        decode_body_with(header, bytes, offset, self)
    }

    /// Verifies and returns the body of the frame at the start of `bytes`, whose header is already verified. Only a
    /// masked body is copied.
    ///
    /// # Errors
    /// As [`decode`](super::decode).
    pub(crate) fn body<'a>(
        self,
        header: &FrameHeader,
        bytes: &'a [u8],
    ) -> Result<Cow<'a, [u8]>, FrameError> {
        checked_body(header, bytes, self)
    }
}
