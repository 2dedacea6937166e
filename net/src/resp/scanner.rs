//! Scans for the end of a request and the positions of its arguments, before anything is decoded.
//!
//! The scan is incremental, so a request that arrives in pieces is scanned only once. Declared lengths are checked
//! against the limits and never used to allocate, so memory use is proportional to the bytes received. Requests never
//! nest, so there is no recursion.
//!
//! Invariants: the scan offset `at` never moves past the start of the next request. All input before `at` has been
//! validated, and the argument ranges in `spans` are in order and end before `at`.

use sierradb_protocol::Span;

use crate::limits;
use crate::resp::ProtocolError;

#[derive(Debug, Clone, Copy)]
pub(super) struct RequestLimits {
    pub(super) max_request_bytes: usize,
    pub(super) is_before_auth: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ScanOutcome {
    Incomplete,
    /// A complete RESP array request of `len` bytes. `Scanner::spans` returns the positions of its arguments.
    Array {
        len: usize,
    },
    /// An inline request of `len` bytes. Its text without the line ending is `..text_end`.
    Inline {
        len: usize,
        text_end: usize,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ScanStage {
    /// Expects the first byte of a request.
    Start,
    /// Expects the end of the line of an inline request.
    Inline,
    /// Expects the argument count that follows `*`.
    Count,
    /// Expects the type byte of the next argument.
    Type,
    /// Expects the text of a single-line argument, which follows `+`, `:` or `(`.
    Simple,
    /// Expects the length line of a bulk (`$`) or verbatim (`=`) string. The first `skip` bytes of the string are a
    /// format prefix.
    Length { skip: usize },
    /// Expects the `len` bytes of a bulk or verbatim string, followed by CRLF.
    Content { len: usize, skip: usize },
}

/// An incremental scanner for one request.
#[derive(Debug, Clone)]
pub(super) struct Scanner {
    stage: ScanStage,
    /// The offset of the element being scanned: a line, a type byte or an argument's content.
    at: usize,
    /// The number of bytes after `at` that have already been searched for a line feed.
    searched: usize,
    args_left: usize,
    spans: Vec<Span>,
}

impl Scanner {
    pub(super) fn new() -> Self {
        Self { stage: ScanStage::Start, at: 0, searched: 0, args_left: 0, spans: Vec::new() }
    }

    /// Returns the argument spans of a complete request. They are valid until the next `advance`.
    pub(super) fn spans(&self) -> &[Span] {
        &self.spans
    }

    /// Returns the list of argument byte ranges, so that the parser for inline requests can fill it.
    pub(super) fn spans_mut(&mut self) -> &mut Vec<Span> {
        &mut self.spans
    }

    /// Returns a lower bound on the bytes still needed to complete the request, or 0 if unknown.
    pub(super) fn missing_bytes(&self, received: usize) -> usize {
        match self.stage {
            ScanStage::Content { len, .. } => (self.at + len + 2).saturating_sub(received),
            _ => 0,
        }
    }

    /// Resets the scanner for the next request. The current spans stay valid until the next `advance`.
    pub(super) fn reset(&mut self) {
        self.enter_stage(ScanStage::Start, 0);
    }

    /// Continues the scan. `bytes` must start at the beginning of the request, and may only grow between calls.
    pub(super) fn advance(
        &mut self,
        bytes: &[u8],
        bounds: &RequestLimits,
    ) -> Result<ScanOutcome, ProtocolError> {
        loop {
            let went_on = match self.stage {
                ScanStage::Start => self.scan_start(bytes, bounds),
                ScanStage::Inline => {
                    return self.scan_inline(bytes);
                }
                ScanStage::Count => self.scan_count(bytes, bounds)?,
                ScanStage::Type => {
                    self.scan_short_arguments(bytes, bounds);
                    self.args_left == 0 || self.scan_argument_type(bytes)?
                }
                ScanStage::Simple => self.scan_simple_string(bytes, bounds)?,
                ScanStage::Length { skip } => self.scan_bulk_length(bytes, skip, bounds)?,
                ScanStage::Content { len, skip } => self.scan_bulk_content(bytes, len, skip)?,
            };
            if !went_on {
                return Ok(ScanOutcome::Incomplete);
            }
            if self.stage == ScanStage::Type && self.args_left == 0 {
                return Ok(ScanOutcome::Array { len: self.at });
            }
        }
    }

    fn scan_start(&mut self, bytes: &[u8], bounds: &RequestLimits) -> bool {
        self.spans.clear();
        if self.spans.capacity() > limits::RETAINED_SPANS_MAX {
            self.spans = Vec::new();
        }
        match bytes {
            [] => return false,
            // Fast path for a one-digit argument count, which needs no limit check after authentication.
            [b'*', count @ b'1'..=b'9', b'\r', b'\n', ..] if !bounds.is_before_auth => {
                self.args_left = usize::from(count - b'0');
                self.enter_stage(ScanStage::Type, 4);
            }
            [b'*', ..] => self.enter_stage(ScanStage::Count, 1),
            _ => self.stage = ScanStage::Inline,
        }
        true
    }

    fn scan_inline(&mut self, bytes: &[u8]) -> Result<ScanOutcome, ProtocolError> {
        let Some(end) = self.find_line_feed(bytes, ProtocolError::InlineTooLong)? else {
            return Ok(ScanOutcome::Incomplete);
        };
        let text_end = end - usize::from(has_carriage_return(bytes, 0, end));
        Ok(ScanOutcome::Inline { len: end + 1, text_end })
    }

    fn scan_count(&mut self, bytes: &[u8], bounds: &RequestLimits) -> Result<bool, ProtocolError> {
        let Some(end) = self.find_line_feed(bytes, ProtocolError::CountTooLong)? else {
            return Ok(false);
        };
        let count = parse_number(bytes, self.at, end).ok_or(ProtocolError::Count)?;
        // A count of zero or less is an empty request.
        self.args_left = usize::try_from(count).unwrap_or(0);
        if self.args_left > limits::REQUEST_MAX_ARGS {
            return Err(ProtocolError::Count);
        }
        if bounds.is_before_auth && self.args_left > limits::BEFORE_AUTH_MAX_ARGS {
            return Err(ProtocolError::CountBeforeAuth);
        }
        self.enter_stage(ScanStage::Type, end + 1);
        Ok(true)
    }

    /// Scans short, complete bulk strings on a fast path. Other arguments, and arguments that exceed a size limit, are
    /// left to the general state machine.
    fn scan_short_arguments(&mut self, bytes: &[u8], bounds: &RequestLimits) {
        let end_of_bounds = bytes.len().min(bounds.max_request_bytes);
        let Some(mut rest) = bytes.get(self.at..end_of_bounds) else { return };
        // Use locals: fields of `self` would be loaded and stored for every argument.
        let (mut at, mut args_left) = (self.at, self.args_left);
        while args_left > 0
            && let Some((header, len)) = parse_short_length(rest)
            && let Some((argument, behind)) = rest.split_at_checked(header + len + 2)
            && argument.ends_with(b"\r\n")
        {
            let start = at + header;
            self.spans.push(Span { start, end: start + len });
            at += argument.len();
            args_left -= 1;
            rest = behind;
        }
        (self.at, self.args_left) = (at, args_left);
    }

    fn scan_argument_type(&mut self, bytes: &[u8]) -> Result<bool, ProtocolError> {
        let Some(kind) = bytes.get(self.at) else { return Ok(false) };
        let stage = match kind {
            b'$' => ScanStage::Length { skip: 0 },
            b'=' => ScanStage::Length { skip: 4 }, // "txt:"
            b'+' | b':' | b'(' => ScanStage::Simple,
            got => return Err(ProtocolError::ArgumentType { got: *got }),
        };
        self.enter_stage(stage, self.at + 1);
        Ok(true)
    }

    fn scan_simple_string(
        &mut self,
        bytes: &[u8],
        bounds: &RequestLimits,
    ) -> Result<bool, ProtocolError> {
        let Some(end) = self.find_line_feed(bytes, ProtocolError::LengthTooLong)? else {
            return Ok(false);
        };
        if !has_carriage_return(bytes, self.at, end) {
            return Err(ProtocolError::Terminator);
        }
        check_length(end - 1 - self.at, bounds)?;
        if end >= bounds.max_request_bytes {
            return Err(ProtocolError::RequestTooLarge { limit: bounds.max_request_bytes });
        }
        self.finish_argument(Span { start: self.at, end: end - 1 }, end + 1);
        Ok(true)
    }

    fn scan_bulk_length(
        &mut self,
        bytes: &[u8],
        skip: usize,
        bounds: &RequestLimits,
    ) -> Result<bool, ProtocolError> {
        let Some(end) = self.find_line_feed(bytes, ProtocolError::LengthTooLong)? else {
            return Ok(false);
        };
        let len = parse_number(bytes, self.at, end).and_then(|len| usize::try_from(len).ok());
        let len = len.filter(|len| *len >= skip).ok_or(ProtocolError::Length)?;
        check_length(len, bounds)?;
        if end + 1 + len + 2 > bounds.max_request_bytes {
            return Err(ProtocolError::RequestTooLarge { limit: bounds.max_request_bytes });
        }
        self.enter_stage(ScanStage::Content { len, skip }, end + 1);
        Ok(true)
    }

    fn scan_bulk_content(
        &mut self,
        bytes: &[u8],
        len: usize,
        skip: usize,
    ) -> Result<bool, ProtocolError> {
        let end = self.at + len;
        // Check the terminator byte by byte, so that the result does not depend on how the input is split.
        match (bytes.get(end), bytes.get(end + 1)) {
            (Some(b'\r'), Some(b'\n')) => {}
            (None, _) | (Some(b'\r'), None) => return Ok(false),
            _ => return Err(ProtocolError::Terminator),
        }
        self.finish_argument(Span { start: self.at + skip, end }, end + 2);
        Ok(true)
    }

    fn finish_argument(&mut self, span: Span, next: usize) {
        self.spans.push(span);
        self.args_left -= 1;
        self.enter_stage(ScanStage::Type, next);
    }

    fn enter_stage(&mut self, stage: ScanStage, at: usize) {
        self.stage = stage;
        self.at = at;
        self.searched = 0;
    }

    /// Returns the offset of the line feed that ends the current line, or `None` if it has not been received yet.
    fn find_line_feed(
        &mut self,
        bytes: &[u8],
        too_long: ProtocolError,
    ) -> Result<Option<usize>, ProtocolError> {
        let from = self.at + self.searched;
        let to = bytes.len().min(self.at + limits::LINE_MAX_BYTES);
        let fresh = bytes.get(from..to).unwrap_or_default();
        if let Some(found) = fresh.iter().position(|byte| *byte == b'\n') {
            return Ok(Some(from + found));
        }
        self.searched += fresh.len();
        if self.searched >= limits::LINE_MAX_BYTES { Err(too_long) } else { Ok(None) }
    }
}

fn check_length(len: usize, bounds: &RequestLimits) -> Result<(), ProtocolError> {
    if len > bounds.max_request_bytes {
        return Err(ProtocolError::ArgumentTooLarge { len, limit: bounds.max_request_bytes });
    }
    if bounds.is_before_auth && len > limits::BEFORE_AUTH_MAX_ARG_BYTES {
        return Err(ProtocolError::LengthBeforeAuth);
    }
    Ok(())
}

/// Parses a bulk string header with one to three digits, and returns the lengths of the header and the content.
/// Requires at least six bytes of input, which is the length of the shortest complete bulk string.
#[inline]
fn parse_short_length(bytes: &[u8]) -> Option<(usize, usize)> {
    let [b'$', first, second, third, fourth, fifth] = *bytes.first_chunk()? else { return None };
    let digit = |byte: u8| {
        let value = byte.wrapping_sub(b'0');
        (value <= 9).then_some(usize::from(value))
    };
    let one = digit(first)?;
    if second == b'\r' {
        return (third == b'\n').then_some((4, one));
    }
    let two = one * 10 + digit(second)?;
    if third == b'\r' {
        return (fourth == b'\n').then_some((5, two));
    }
    let three = two * 10 + digit(third)?;
    ([fourth, fifth] == *b"\r\n").then_some((6, three))
}

/// Returns whether the line that begins at `start` has a carriage return before its line feed at `end`.
fn has_carriage_return(bytes: &[u8], start: usize, end: usize) -> bool {
    end > start && bytes.get(end - 1) == Some(&b'\r')
}

/// Parses the decimal number between `start` and the line feed at `end`. Returns `None` if the text is not a number or
/// the line does not end in CRLF.
fn parse_number(bytes: &[u8], start: usize, end: usize) -> Option<i64> {
    let text = bytes.get(start..end)?.strip_suffix(b"\r")?;
    let (is_negative, digits) = match text.split_first()? {
        (b'-', digits) => (true, digits),
        _ => (false, text),
    };
    if digits.is_empty() || digits.len() > 18 {
        return None; // empty, or larger than any limit
    }
    let mut value = 0;
    for digit in digits {
        let digit = digit.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        value = value * 10 + i64::from(digit);
    }
    Some(if is_negative { -value } else { value })
}
