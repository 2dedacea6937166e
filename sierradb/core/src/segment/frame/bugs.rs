//! The decoder with deliberate bugs, for tests that must notice them.

use std::borrow::Cow;

use bytes::Bytes;
use sierradb_io::{Io, MutantFlag, mutant_flag};

use super::{Frame, FrameError, FrameHeader, checked_body, decode_body_with, decode_header_with};

/// Deliberate bugs in the decoder; none, and of no size, without feature `mutants`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Bugs {
    pub(super) no_header_crc: MutantFlag,
    pub(super) no_body_crc: MutantFlag,
}

impl Bugs {
    /// Those that are switched on in this world.
    pub(crate) fn of(io: &Io) -> Self {
        Self {
            no_header_crc: mutant_flag!(io, no_header_crc),
            no_body_crc: mutant_flag!(io, no_body_crc),
        }
    }

    /// As the function of this name.
    ///
    /// # Errors
    /// As there.
    pub(crate) fn decode(self, bytes: Bytes, offset: u64) -> Result<Frame, FrameError> {
        let header = decode_header_with(&bytes, self)?;
        decode_body_with(header, bytes, offset, self)
    }

    /// As the function of this name.
    ///
    /// # Errors
    /// As there.
    pub(crate) fn decode_header(self, bytes: &[u8]) -> Result<FrameHeader, FrameError> {
        decode_header_with(bytes, self)
    }

    /// As the function of this name.
    ///
    /// # Errors
    /// As there.
    pub(crate) fn decode_body(
        self,
        header: FrameHeader,
        bytes: Bytes,
        offset: u64,
    ) -> Result<Frame, FrameError> {
        decode_body_with(header, bytes, offset, self)
    }

    /// The body of a frame whose header was checked, from the bytes that begin with the frame; not copied unless it was
    /// masked.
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
