//! Counts the replies in a stream of RESP2 or RESP3 bytes without decoding their values.

use crate::request::PAYLOAD_BYTES;

/// The incremental parser state for the replies on one connection.
#[derive(Default)]
pub(crate) struct Replies {
    /// Values still missing in the current reply; 0 between replies.
    missing: u64,
    /// The number of unread bytes in the current bulk string, including its trailing CRLF.
    skip: usize,
    /// The start of a line that was cut off by the end of the last read.
    line: Vec<u8>,
    /// The number of bulk strings of length `PAYLOAD_BYTES` seen so far. Each event has one such payload, so this is
    /// the event count regardless of the server's reply format.
    pub(crate) payloads: usize,
    pub(crate) first_error: Option<String>,
}

impl Replies {
    /// Parses the next bytes and returns the number of replies that they complete.
    pub(crate) fn feed(&mut self, mut bytes: &[u8]) -> usize {
        let mut complete = 0;
        while !bytes.is_empty() {
            if self.skip > 0 {
                let step = self.skip.min(bytes.len());
                bytes = bytes.get(step..).unwrap_or_default();
                self.skip -= step;
                complete += usize::from(self.skip == 0 && self.value_ends());
                continue;
            }
            let Some(end) = line_end(bytes) else {
                self.line.extend_from_slice(bytes);
                break;
            };
            let (line, rest) = bytes.split_at(end);
            bytes = rest;
            if !self.line.is_empty() {
                self.line.extend_from_slice(line);
                let line = std::mem::take(&mut self.line);
                complete += usize::from(self.header(&line));
            } else if self.missing > 1 && matches!(line.first(), Some(b'+' | b':')) {
                self.missing -= 1; // fast path for simple values inside an aggregate
            } else {
                complete += usize::from(self.header(line));
            }
        }
        complete
    }

    /// Parses one complete line. Returns true if it ends a reply.
    fn header(&mut self, line: &[u8]) -> bool {
        let begins = self.missing == 0;
        self.missing = self.missing.max(1);
        let (kind, rest) = line.split_first().unwrap_or((&0, &[]));
        match kind {
            b'-' | b'!' if begins => self.error(rest),
            _ => {}
        }
        match kind {
            b'$' | b'=' | b'!' => match number(rest) {
                Some(len) => {
                    self.skip = len + 2;
                    self.payloads += usize::from(len == PAYLOAD_BYTES);
                    false
                }
                None => self.value_ends(), // null
            },
            b'*' | b'~' | b'>' => self.aggregate(number(rest).unwrap_or(0)),
            b'%' => self.aggregate(2 * number(rest).unwrap_or(0)),
            _ => self.value_ends(),
        }
    }

    fn aggregate(&mut self, values: usize) -> bool {
        self.missing += u64::try_from(values).unwrap_or(u64::MAX);
        self.value_ends()
    }

    fn value_ends(&mut self) -> bool {
        self.missing -= 1;
        self.missing == 0
    }

    fn error(&mut self, text: &[u8]) {
        let text = || String::from_utf8_lossy(text).trim_end().to_owned();
        self.first_error.get_or_insert_with(text);
    }
}

/// Returns the offset after the first line feed. Most lines are short, so scanning eight bytes at a time is faster than
/// a search optimized for long inputs.
#[inline]
fn line_end(bytes: &[u8]) -> Option<usize> {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    const HIGHS: u64 = u64::from_le_bytes([0x80; 8]);
    const LINE_FEEDS: u64 = u64::from_le_bytes([b'\n'; 8]);
    let (words, tail) = bytes.as_chunks::<8>();
    let mut passed = 0;
    for word in words {
        let differing = u64::from_le_bytes(*word) ^ LINE_FEEDS;
        // The XOR turned line feeds into zero bytes. The lowest set bit of `zeros` locates the first zero byte.
        let zeros = differing.wrapping_sub(ONES) & !differing & HIGHS;
        if zeros != 0 {
            return Some(passed + zeros.trailing_zeros() as usize / 8 + 1);
        }
        passed += 8;
    }
    tail.iter().position(|byte| *byte == b'\n').map(|at| passed + at + 1)
}

/// Parses the length in a header line. Returns `None` for -1.
#[inline]
fn number(line: &[u8]) -> Option<usize> {
    let mut number = 0_usize;
    for byte in line {
        match byte {
            b'0'..=b'9' => {
                number = number.checked_mul(10)?.checked_add(usize::from(byte - b'0'))?
            }
            b'\r' | b'\n' => break,
            _ => return None,
        }
    }
    Some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPLIES: &[u8] = b"+OK\r\n:12\r\n$-1\r\n$3\r\na\nb\r\n*2\r\n%1\r\n+k\r\n$0\r\n\r\n*0\r\n*0\r\n-ERR no\r\n_\r\n";

    #[test]
    fn reply_count_is_independent_of_read_boundaries() {
        for chunk in 1..REPLIES.len() {
            let mut replies = Replies::default();
            let complete: usize = REPLIES.chunks(chunk).map(|bytes| replies.feed(bytes)).sum();
            assert_eq!(complete, 8, "{chunk}");
            assert_eq!(replies.first_error.as_deref(), Some("ERR no"));
        }
    }

    #[test]
    fn payload_count_is_independent_of_read_boundaries() {
        let event =
            format!("*2\r\n$1\r\na\r\n${PAYLOAD_BYTES}\r\n{}\r\n", "x".repeat(PAYLOAD_BYTES));
        let reply = format!("*3\r\n{}", event.repeat(3));
        for chunk in 1..reply.len() {
            let mut replies = Replies::default();
            let complete: usize =
                reply.as_bytes().chunks(chunk).map(|bytes| replies.feed(bytes)).sum();
            assert_eq!((complete, replies.payloads), (1, 3), "{chunk}");
        }
    }

    #[test]
    fn an_incomplete_reply_is_not_counted() {
        let mut replies = Replies::default();
        assert_eq!(replies.feed(b"*2\r\n$3\r\nabc\r"), 0);
        assert_eq!(replies.feed(b"\n+x\r\n"), 1);
    }
}
