//! Frames gRPC calls for the load generator, so that gRPC servers get the same light client as RESP servers.
//!
//! This is not a general HTTP/2 client. A connection has one call in flight, and its request fits into one frame, so it
//! stays within the server's flow control window. Response headers are not decoded: a failed call is recognized by its
//! missing response message, or by its number of events.

use super::protobuf::count_payloads;
use std::io;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
/// The largest frame that every HTTP/2 server accepts.
const FRAME_BYTES_MAX: usize = 16_384;
/// The receive window, which is large enough that the server never waits for it.
const WINDOW_BYTES: usize = 64 * 1024 * 1024;
/// The id and value of each setting: the initial window size and the maximum frame size.
const OUR_SETTINGS: [(u8, usize); 2] = [(4, WINDOW_BYTES), (5, 1024 * 1024)];

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// Begins an HPACK header that the server adds to its table.
const NEW_HEADER: u8 = 0x40;
/// Refers to the headers of the first call, which have the HPACK indexes 67 down to 62.
const SAME_HEADERS: [u8; 6] = [0xc3, 0xc2, 0xc1, 0xc0, 0xbf, 0xbe];

#[derive(Clone, Copy, Default)]
pub(crate) struct Method {
    pub(super) path: &'static str,
    /// The nested field numbers that lead to the payloads in a response, if it has events.
    pub(super) payloads: Option<&'static [usize]>,
}

/// The state of one connection, which calls one method repeatedly.
#[derive(Default)]
pub(super) struct Calls {
    method: Method,
    /// The HTTP/2 stream of the current call; 0 before the first call.
    stream: usize,
    /// The incomplete frame, without its body if it is a data frame.
    frame: Vec<u8>,
    body_read: usize,
    /// Response data that has not been counted yet.
    data: Vec<u8>,
    has_response: bool,
    window_used: usize,
    /// Acknowledgements, which are sent with the next write to save a system call.
    acks: Vec<u8>,
    /// The number of events received so far.
    pub(super) payloads: usize,
}

impl Calls {
    pub(super) fn new(method: Method) -> Self {
        Self { method, ..Self::default() }
    }

    /// Adds a call with the request `message` to `out`.
    pub(super) fn call(&mut self, message: &[u8], out: &mut Vec<u8>) {
        out.append(&mut self.acks);
        if self.stream == 0 {
            out.extend_from_slice(PREFACE);
            let settings = OUR_SETTINGS.map(|(id, value)| [&[0, id][..], &word(value)].concat());
            write_frame(out, SETTINGS, 0, 0, &[&settings.concat()]);
            write_frame(out, WINDOW_UPDATE, 0, 0, &[&word(WINDOW_BYTES)]);
            self.stream = 1;
            write_frame(out, HEADERS, END_HEADERS, 1, &[&first_headers(self.method.path)]);
        } else {
            self.stream += 2;
            write_frame(out, HEADERS, END_HEADERS, self.stream, &[&SAME_HEADERS]);
        }
        write_frame(out, DATA, END_STREAM, self.stream, &[&[0], &word(message.len()), message]);
    }

    /// Parses the next bytes and returns the number of calls that they complete. Adds window updates to `out`.
    pub(super) fn feed(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) -> io::Result<usize> {
        let mut complete = 0;
        loop {
            let missing = FRAME_HEADER_BYTES.saturating_sub(self.frame.len());
            transfer(&mut bytes, missing, &mut self.frame);
            let Some(&[a, b, c, kind, flags, ..]) = self.frame.first_chunk::<FRAME_HEADER_BYTES>()
            else {
                break;
            };
            let len = u32::from_be_bytes([0, a, b, c]) as usize;
            let body = if kind == DATA { &mut self.data } else { &mut self.frame };
            self.body_read += transfer(&mut bytes, len - self.body_read, body);
            if self.body_read < len {
                break;
            }
            complete += usize::from(self.handle_frame(kind, flags)?);
            self.frame.clear();
            self.body_read = 0;
        }
        if self.window_used > WINDOW_BYTES / 4 {
            let used = word(std::mem::take(&mut self.window_used));
            out.append(&mut self.acks);
            for stream in [0, self.stream] {
                write_frame(out, WINDOW_UPDATE, 0, stream, &[&used]);
            }
        }
        Ok(complete)
    }

    /// Handles a complete frame. Returns true if it ends the call.
    fn handle_frame(&mut self, kind: u8, flags: u8) -> io::Result<bool> {
        let body = self.frame.get(FRAME_HEADER_BYTES..).unwrap_or_default();
        match kind {
            DATA => {
                self.window_used += self.body_read;
                self.count_messages()?;
            }
            HEADERS if flags & END_STREAM != 0 => {
                if !std::mem::take(&mut self.has_response) || !self.data.is_empty() {
                    return Err(self.error("the call ended without a complete response"));
                }
                return Ok(true);
            }
            SETTINGS if flags & ACK == 0 => write_frame(&mut self.acks, SETTINGS, ACK, 0, &[]),
            PING if flags & ACK == 0 => write_frame(&mut self.acks, PING, ACK, 0, &[body]),
            // A server may reset a stream with the code 0 after a complete response.
            RST_STREAM if body != [0; 4] => return Err(self.error("the server reset the call")),
            GOAWAY => return Err(self.error("the server closed the connection")),
            _ => {}
        }
        Ok(false)
    }

    fn count_messages(&mut self) -> io::Result<()> {
        let mut rest = self.data.as_slice();
        while let Some(([_, len @ ..], after)) = rest.split_first_chunk::<5>()
            && let Some((message, after)) =
                after.split_at_checked(u32::from_be_bytes(*len) as usize)
        {
            let count = self.method.payloads.map_or(Some(0), |path| count_payloads(message, path));
            self.payloads += count.ok_or_else(|| self.error("the response is malformed"))?;
            (self.has_response, rest) = (true, after);
        }
        let counted = self.data.len() - rest.len();
        self.data.drain(..counted);
        Ok(())
    }

    fn error(&self, what: &str) -> io::Error {
        io::Error::other(format!("{}: {what}", self.method.path))
    }
}

/// Moves up to `limit` bytes from the start of `from` to the end of `to`, and returns their number.
fn transfer(from: &mut &[u8], limit: usize, to: &mut Vec<u8>) -> usize {
    let (moved, rest) = from.split_at(limit.min(from.len()));
    to.extend_from_slice(moved);
    *from = rest;
    moved.len()
}

fn first_headers(path: &str) -> Vec<u8> {
    let headers = [
        [":method", "POST"],
        [":scheme", "http"],
        [":path", path],
        [":authority", "localhost"],
        ["content-type", "application/grpc"],
        ["te", "trailers"],
    ];
    let mut block = Vec::new();
    for header in headers {
        block.push(NEW_HEADER);
        for text in header {
            block.push(u8::try_from(text.len()).expect("headers are short"));
            block.extend_from_slice(text.as_bytes());
        }
    }
    block
}

fn write_frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: usize, parts: &[&[u8]]) {
    let len = parts.iter().map(|part| part.len()).sum();
    assert!(len <= FRAME_BYTES_MAX, "a request must fit into one frame");
    let [_, a, b, c] = word(len);
    out.extend([a, b, c, kind, flags]);
    out.extend(word(stream));
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

fn word(number: usize) -> [u8; 4] {
    u32::try_from(number).expect("lengths and stream ids have 31 bits").to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::protobuf::field;
    use crate::bench::request::PAYLOAD_BYTES;

    const READ: Method = Method { path: "/test/Read", payloads: Some(&[1]) };

    #[test]
    fn events_are_counted_across_frames_and_reads() {
        let message = field(1, [0; PAYLOAD_BYTES]).repeat(2);
        let data = [&[0][..], &word(message.len()), &message].concat().repeat(3);
        let mut bytes = Vec::new();
        write_frame(&mut bytes, HEADERS, END_HEADERS, 1, &[b"head"]);
        write_frame(&mut bytes, PING, 0, 0, &[b"12345678"]);
        data.chunks(400).for_each(|part| write_frame(&mut bytes, DATA, 0, 1, &[part]));
        write_frame(&mut bytes, HEADERS, END_HEADERS | END_STREAM, 1, &[]);
        for size in [1, 7, 500, bytes.len()] {
            let mut calls = Calls::new(READ);
            let ends = bytes.chunks(size).map(|part| calls.feed(part, &mut Vec::new()).unwrap());
            assert_eq!(ends.sum::<usize>(), 1);
            assert_eq!(calls.payloads, 6);
            assert!(calls.acks.ends_with(b"12345678"));
        }
    }

    #[test]
    fn a_call_without_a_response_message_fails() {
        for kind in [HEADERS, RST_STREAM, GOAWAY] {
            let mut bytes = Vec::new();
            write_frame(&mut bytes, kind, END_STREAM, 1, &[&word(2)]);
            assert!(Calls::new(READ).feed(&bytes, &mut Vec::new()).is_err());
        }
    }
}
