//! Decodes the bytes of a connection into requests.
//!
//! Arguments are slices of the input buffer. Long requests are read straight into that buffer. Data is copied once if
//! it comes from a small read, or if it is a partial request that arrived after a complete request. Only the arguments
//! of inline requests are rebuilt in a separate buffer.

use bytes::{Buf, Bytes, BytesMut};
use sierradb_protocol::Request;

use crate::limits;
use crate::resp::scanner::{RequestLimits, ScanOutcome, Scanner};
use crate::resp::{ProtocolError, inline};

/// A request above this size gets a buffer of its own, which is freed with it.
const LARGE_REQUEST_BYTES: usize = 1 << 20;

/// Whether the client may send requests of full size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthState {
    /// The client has authenticated, or no password is set.
    Granted,
    /// The client must authenticate first, and may send only small requests.
    BeforeAuth,
}

/// Splits the bytes of one connection into requests.
///
/// Feed it input ([`receive`](Self::receive), [`input`](Self::input)), then call [`next`](Self::next) until it returns
/// `None`. The result does not depend on how the bytes were split. The decoder stores the received bytes plus one span
/// per argument.
///
/// Requests that arrived together borrow from one buffer, which avoids reference counting per request. The reference
/// count is incremented only for arguments that a command retains.
#[derive(Debug, Clone)]
pub struct Decoder {
    /// Bytes received after `frame`.
    buffer: BytesMut,
    /// The input that has been split off `buffer` for decoding. It is either empty or starts with a complete request.
    frame: Bytes,
    /// The number of bytes of `frame` that earlier requests have consumed.
    taken: usize,
    /// The arguments of the last inline request.
    line: Bytes,
    scanner: Scanner,
    bounds: RequestLimits,
    failed: Option<ProtocolError>,
}

enum ScannedRequest {
    None,
    /// An array request that starts at this offset in `frame`.
    Array(usize),
    /// An inline request, whose arguments are in `line`.
    Inline,
}

impl Decoder {
    /// Creates a decoder for requests of at most `max_request_bytes` on the wire.
    pub fn new(max_request_bytes: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            frame: Bytes::new(),
            taken: 0,
            line: Bytes::new(),
            scanner: Scanner::new(),
            bounds: RequestLimits { max_request_bytes, is_before_auth: false },
            failed: None,
        }
    }

    /// Sets the authentication state, which selects the size limits for input that [`next`](Self::next) has not scanned
    /// yet. A request that authenticates must be executed before the following request is decoded.
    pub fn set_auth_state(&mut self, access: AuthState) {
        self.bounds.is_before_auth = access == AuthState::BeforeAuth;
    }

    /// Appends received bytes to the input.
    pub fn receive(&mut self, bytes: &[u8]) {
        let room = bytes.len().max(limits::READ_CHUNK_MIN_BYTES);
        // Fill the buffer's spare capacity before allocating, even if in-flight requests still refer to earlier parts
        // of the buffer.
        if self.buffer.capacity() - self.buffer.len() < bytes.len() {
            self.make_room(room);
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the input buffer. Callers may only append to it.
    pub fn input(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// Like [`input`](Self::input), but reserves `room` bytes of spare capacity.
    ///
    /// Between requests, nothing is allocated if at least `room / 4` bytes are spare, because in-flight requests keep
    /// the current buffer allocated anyway. An empty buffer that is much larger than `room` is freed first.
    pub fn reserve_input(&mut self, room: usize) -> &mut BytesMut {
        self.release_excess(room);
        let least = if self.missing_bytes() > 0 { room } else { room / 4 };
        if self.buffer.capacity() - self.buffer.len() < least {
            self.make_room(room);
        }
        &mut self.buffer
    }

    /// Frees the buffer if it is empty and much larger than `room`. Call this before waiting for input, because the
    /// connection may stay idle for long.
    pub fn release_excess(&mut self, room: usize) {
        if self.buffer.is_empty() && self.buffer.capacity() / 4 > room {
            self.buffer = BytesMut::new();
        }
    }

    fn make_room(&mut self, room: usize) {
        if self.buffer.is_empty() && room <= limits::SMALL_READ_BYTES {
            // Avoid `reserve`, which would restore the capacity that earlier, longer requests needed.
            self.buffer = BytesMut::with_capacity(room);
        } else if self.buffer.len() > LARGE_REQUEST_BYTES {
            // Growing by doubling would leave as many bytes behind in freed buffers. Pages cost nothing until they are used.
            self.buffer.reserve(self.missing_bytes() + room);
        } else {
            self.buffer.reserve(room);
        }
    }

    /// Discards all buffered input.
    pub fn clear(&mut self) {
        self.buffer = BytesMut::new();
        self.discard_consumed();
        self.scanner = Scanner::new();
    }

    /// Returns the number of received bytes that have not yet been decoded into a request.
    pub fn buffered_bytes(&self) -> usize {
        self.frame.len() - self.taken + self.buffer.len()
    }

    /// Returns a lower bound on the bytes still needed to complete the current request, or 0 if unknown. The result
    /// never exceeds the request size limit.
    pub fn missing_bytes(&self) -> usize {
        self.scanner.missing_bytes(self.buffered_bytes())
    }

    /// Returns the next request, which is never empty, or `None` if it has not arrived completely.
    ///
    /// # Errors
    /// Fails if the input is not a valid request. The decoder cannot resynchronize, so later calls return the same
    /// error.
    #[expect(clippy::should_implement_trait, reason = "more requests can follow a `None`")]
    pub fn next(&mut self) -> Result<Option<Request<'_>>, ProtocolError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        match self.scan_request() {
            Ok(ScannedRequest::None) => Ok(None),
            Ok(ScannedRequest::Array(start)) => {
                Ok(Some(Request::at(&self.frame, start, self.scanner.spans())))
            }
            Ok(ScannedRequest::Inline) => Ok(Some(Request::new(&self.line, self.scanner.spans()))),
            Err(error) => {
                self.failed = Some(error);
                self.clear();
                Err(error)
            }
        }
    }

    /// Finds the next request, and stores the byte ranges of its arguments in the scanner.
    fn scan_request(&mut self) -> Result<ScannedRequest, ProtocolError> {
        loop {
            let is_framed = self.taken < self.frame.len();
            let bytes = match self.frame.get(self.taken..) {
                Some(rest) if is_framed => rest,
                _ => &self.buffer,
            };
            let found = self.scanner.advance(bytes, &self.bounds)?;
            let len = match found {
                ScanOutcome::Incomplete if is_framed && self.rebuffer_partial() => continue,
                ScanOutcome::Incomplete => {
                    self.discard_consumed();
                    return Ok(ScannedRequest::None);
                }
                ScanOutcome::Array { len } | ScanOutcome::Inline { len, .. } => len,
            };
            if !is_framed {
                self.frame = self.take_from_buffer(len);
                self.taken = 0;
            }
            let start = self.taken;
            self.taken += len;
            let cut = match found {
                ScanOutcome::Inline { text_end, .. } => {
                    self.take_line(start, text_end)?;
                    ScannedRequest::Inline
                }
                ScanOutcome::Array { .. } | ScanOutcome::Incomplete => ScannedRequest::Array(start),
            };
            self.scanner.reset();
            if !self.scanner.spans().is_empty() {
                return Ok(cut);
            }
        }
    }

    /// Splits a complete request of `len` bytes, and any trailing input, off the buffer. Trailing input longer than
    /// `REQUEST_COPY_MAX_BYTES` is left in the buffer, so that a long partial request does not have to be copied back.
    fn take_from_buffer(&mut self, len: usize) -> Bytes {
        let received = self.buffer.len();
        if len > LARGE_REQUEST_BYTES && received - len <= len {
            let request = self.buffer.split_to(len).freeze();
            self.buffer = BytesMut::from(self.buffer.as_ref());
            return request;
        }
        let is_full = self.buffer.capacity() - received < limits::INPUT_SPARE_MIN_BYTES;
        let bytes = if received - len > limits::REQUEST_COPY_MAX_BYTES {
            self.buffer.split_to(len)
        } else if is_full && received <= limits::SMALL_READ_BYTES {
            std::mem::take(&mut self.buffer)
        } else {
            self.buffer.split() // a large buffer is reused once its requests have finished
        };
        bytes.freeze()
    }

    /// Moves a partial request from `frame` back to the front of `buffer`. Returns true if `buffer` held more input.
    fn rebuffer_partial(&mut self) -> bool {
        let mut beginning = std::mem::take(&mut self.frame);
        beginning.advance(std::mem::take(&mut self.taken));
        let behind = std::mem::take(&mut self.buffer);
        let has_more = !behind.is_empty();
        let room = behind.len().max(limits::READ_CHUNK_MIN_BYTES);
        let mut buffer = BytesMut::with_capacity(beginning.len() + room);
        buffer.extend_from_slice(&beginning);
        buffer.extend_from_slice(&behind);
        self.buffer = buffer;
        has_more
    }

    fn discard_consumed(&mut self) {
        self.frame = Bytes::new();
        self.taken = 0;
        self.line = Bytes::new();
    }

    fn take_line(&mut self, start: usize, text_end: usize) -> Result<(), ProtocolError> {
        let line = self.frame.get(start..start + text_end).unwrap_or_default();
        self.line = inline::split_arguments(line, self.scanner.spans_mut())?;
        if self.bounds.is_before_auth {
            let spans = self.scanner.spans();
            if spans.len() > limits::BEFORE_AUTH_MAX_ARGS {
                return Err(ProtocolError::CountBeforeAuth);
            }
            let max_bytes = limits::BEFORE_AUTH_MAX_ARG_BYTES;
            if spans.iter().any(|span| span.end - span.start > max_bytes) {
                return Err(ProtocolError::LengthBeforeAuth);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
