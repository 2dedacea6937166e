//! Encodes requests in all accepted forms, and generates malformed input.

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::{ErrorCode, Value};

use super::pick;
use super::replies::error;

/// Only requests shorter than this may be encoded as inline commands instead of RESP arrays.
const INLINE_BYTES: usize = 2_000;

/// The longest line that a server accepts.
const LINE_BYTES: usize = 64 << 10;

pub(super) fn write_array(request: &[Bytes], to: &mut Vec<u8>) {
    to.extend(format!("*{}\r\n", request.len()).bytes());
    request.iter().for_each(|argument| write_bulk(argument, to));
}

/// Writes a request in any of the forms that a server accepts, sometimes after an empty request.
pub(super) fn write(rng: &mut Prng, request: &[Bytes], to: &mut Vec<u8>) {
    if rng.chance(1, 30) {
        to.extend(pick(rng, &["\r\n", "*0\r\n", "*-1\r\n", "\n"]).bytes());
    }
    match rng.below(12) {
        0 if request.iter().map(|it| it.len() + 3).sum::<usize>() < INLINE_BYTES => {
            request.iter().for_each(|argument| write_inline(argument, to));
            to.extend(pick(rng, &["\r\n", "\n"]).bytes());
        }
        1 => {
            to.extend(format!("*{}\r\n", request.len()).bytes());
            request.iter().for_each(|argument| write_simple_or_int(argument, to));
        }
        _ => write_array(request, to),
    }
}

fn write_bulk(argument: &[u8], to: &mut Vec<u8>) {
    to.extend(format!("${}\r\n", argument.len()).bytes());
    to.extend_from_slice(argument);
    to.extend(b"\r\n");
}

fn is_plain(argument: &[u8]) -> bool {
    (1..100).contains(&argument.len()) && argument.iter().all(u8::is_ascii_alphanumeric)
}

fn write_simple_or_int(argument: &[u8], to: &mut Vec<u8>) {
    if !is_plain(argument) {
        return write_bulk(argument, to);
    }
    to.push(if matches!(argument, [b'0'..=b'9']) { b':' } else { b'+' });
    to.extend_from_slice(argument);
    to.extend(b"\r\n");
}

fn write_inline(argument: &[u8], to: &mut Vec<u8>) {
    if is_plain(argument) {
        to.extend_from_slice(argument);
    } else {
        let escaped = argument.iter().map(|byte| format!("\\x{byte:02x}"));
        to.extend(format!("\"{}\"", escaped.collect::<String>()).bytes());
    }
    to.push(b' ');
}

/// Returns malformed input that makes the server close the connection, and the expected error reply, if any. `limit` is
/// `network.max_request_bytes`.
pub(super) fn malformed_input(rng: &mut Prng, limit: u64) -> (Vec<u8>, Option<Value>) {
    let length = limit + 1;
    let too_large = format!(
        "invalid bulk length: {length} bytes, but the request limit is {limit} (network.max_request_bytes). Store large data elsewhere and put a reference in the event"
    );
    let (bytes, text) = match rng.below(30) {
        0..4 => ("*1\r\n*1\r\n".to_owned(), "expected '$', got '*'"),
        4..7 => ("*1048577\r\n".to_owned(), "invalid multibulk length"),
        7..10 => ("*x\r\n".to_owned(), "invalid multibulk length"),
        10..14 => ("*1\r\n$-5\r\n".to_owned(), "invalid bulk length"),
        14..18 => ("*1\r\n$3\r\nPING\r\n".to_owned(), "invalid bulk terminator"),
        18..22 => ("ECHO \"open\r\n".to_owned(), "unbalanced quotes in request"),
        22..26 => (format!("*2\r\n$4\r\nECHO\r\n${length}\r\n"), too_large.as_str()),
        26 => ("a".repeat(LINE_BYTES + 10), "too big inline request"),
        _ => return (b"POST / HTTP/1.1\r\n".to_vec(), None),
    };
    (bytes.into_bytes(), Some(error(ErrorCode::Err, &format!("Protocol error: {text}"))))
}

/// Modifies `request` at random so that an argument is missing, repeated, superfluous or invalid.
pub(super) fn mutate_request(rng: &mut Prng, request: &mut Vec<Bytes>) {
    let at = super::to_usize(rng.below(request.len() as u64));
    let long = "x".repeat(256);
    let words = ["", "-1", "x", "GET", "COUNT", "a\r\n+OK", "18446744073709551616", "\0", &long];
    let word = Bytes::from(pick(rng, &words).to_owned());
    match rng.below(4) {
        0 if request.len() > 1 => drop(request.remove(at.max(1))),
        1 => request.extend_from_within(request.len().saturating_sub(2)..),
        2 => request.push(word),
        _ => drop(request.splice(at..=at, [word])),
    }
}
