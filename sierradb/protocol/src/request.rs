//! A received request: its bytes and the position of each argument, or *word*.
//!
//! Most arguments, such as the command name, keywords and numbers, are only inspected. So a word is a plain slice, and
//! becomes a reference-counted `Bytes` only if the parsed command keeps it.

use std::ops::Deref;

use bytes::Bytes;

/// The byte range of an argument, relative to the start of its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    /// The offset of the first byte.
    pub start: usize,
    /// The offset just past the last byte.
    pub end: usize,
}

/// The arguments of one request, starting with the command name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request<'a> {
    frame: &'a Bytes,
    /// The offset of the request in `frame`.
    start: usize,
    spans: &'a [Span],
}

/// An owned request, which remains valid after the decoder that produced it has moved on or been dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptRequest {
    frame: Bytes,
    start: usize,
    spans: Vec<Span>,
}

impl KeptRequest {
    /// Returns a borrowed view of the request.
    pub fn request(&self) -> Request<'_> {
        Request::at(&self.frame, self.start, &self.spans)
    }
}

/// One argument of a request. It dereferences to its bytes.
#[derive(Debug, Clone, Copy)]
pub struct Word<'a> {
    frame: &'a Bytes,
    start: usize,
    bytes: &'a [u8],
}

impl<'a> Request<'a> {
    /// Creates a request whose arguments are at `spans` of `frame`. An out-of-bounds span yields an empty argument.
    pub fn new(frame: &'a Bytes, spans: &'a [Span]) -> Self {
        Self::at(frame, 0, spans)
    }

    /// Like `new`, but `spans` are relative to `start`, so that pipelined requests can share one buffer.
    pub fn at(frame: &'a Bytes, start: usize, spans: &'a [Span]) -> Self {
        Self { frame, start, spans }
    }

    /// Returns the number of arguments, including the command name.
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Returns the number of bytes from the start of the request to the end of its last argument.
    pub fn size_bytes(&self) -> usize {
        self.spans.last().map_or(0, |span| span.end)
    }

    /// Returns true if the request has no arguments, not even a command name.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Returns an owned request that shares this one's buffer.
    pub fn kept(&self) -> KeptRequest {
        KeptRequest { frame: self.frame.clone(), start: self.start, spans: self.spans.to_vec() }
    }

    /// Returns an iterator over the arguments.
    pub fn words(&self) -> RequestWords<'a> {
        RequestWords { frame: self.frame, start: self.start, spans: self.spans.iter() }
    }
}

/// An iterator over the remaining arguments of a request.
#[derive(Debug, Clone)]
pub struct RequestWords<'a> {
    frame: &'a Bytes,
    start: usize,
    spans: std::slice::Iter<'a, Span>,
}

impl<'a> RequestWords<'a> {
    /// Returns the next argument without consuming it.
    pub fn peek(&self) -> Option<Word<'a>> {
        self.spans.as_slice().first().map(|span| Word::from_span(self.frame, self.start, *span))
    }
}

impl<'a> Iterator for RequestWords<'a> {
    type Item = Word<'a>;

    fn next(&mut self) -> Option<Word<'a>> {
        self.spans.next().map(|span| Word::from_span(self.frame, self.start, *span))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.spans.size_hint()
    }
}

impl ExactSizeIterator for RequestWords<'_> {}

impl<'a> Word<'a> {
    fn from_span(frame: &'a Bytes, start: usize, span: Span) -> Self {
        let (start, end) = (start + span.start, start + span.end);
        let (start, bytes) = match frame.get(start..end) {
            Some(bytes) => (start, bytes),
            None => (0, [].as_slice()),
        };
        Self { frame, start, bytes }
    }

    /// Returns the bytes, borrowed from the request.
    pub fn as_bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// Returns an owned handle that shares the request's buffer, without copying.
    pub fn to_bytes(self) -> Bytes {
        self.frame.slice(self.start..self.start + self.bytes.len())
    }
}

impl Deref for Word<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPANS: [Span; 3] =
        [Span { start: 0, end: 4 }, Span { start: 5, end: 7 }, Span { start: 7, end: 7 }];

    #[test]
    fn arguments_are_iterated_in_order() {
        let frame = Bytes::from_static(b"ECHO hi");
        let request = Request::new(&frame, &SPANS);
        let mut words = request.words();
        assert_eq!((request.len(), words.len(), request.is_empty()), (3, 3, false));
        assert_eq!(words.peek().unwrap().as_bytes(), b"ECHO");
        let taken: Vec<_> = words.by_ref().map(Word::as_bytes).collect();
        assert_eq!(taken, [&b"ECHO"[..], b"hi", b""]);
        assert!(words.peek().is_none());
    }

    #[test]
    fn to_bytes_shares_the_request_buffer() {
        let frame = Bytes::from(b"ECHO hi".to_vec());
        let request = Request::new(&frame, &SPANS);
        let kept: Vec<_> = request.words().map(Word::to_bytes).collect();
        assert_eq!(kept, [&b"ECHO"[..], b"hi", b""]);
        assert_eq!(kept[1].as_ptr(), frame[5..].as_ptr());
    }

    #[test]
    fn spans_are_relative_to_the_request_offset_in_a_shared_buffer() {
        let frame = Bytes::from(b"PINGECHO hi".to_vec());
        let request = Request::at(&frame, 4, &SPANS);
        assert_eq!(request.words().peek().unwrap().as_bytes(), b"ECHO");
        let kept: Vec<_> = request.words().map(Word::to_bytes).collect();
        assert_eq!(kept, [&b"ECHO"[..], b"hi", b""]);
        assert_eq!(kept[1].as_ptr(), frame[9..].as_ptr());
        assert_eq!(request.kept().request(), request);
    }

    #[test]
    fn an_out_of_bounds_span_yields_an_empty_argument() {
        let spans = [Span { start: 6, end: 9 }, Span { start: 3, end: 2 }];
        let frame = Bytes::from_static(b"ECHO hi");
        let request = Request::new(&frame, &spans);
        assert!(request.words().all(|word| word.is_empty()));
    }
}
