//! Decodes RESP2 and RESP3 replies and pushes.
//!
//! The server's library is not used, because it would take a sixth of a run's time, and because code that checks the
//! server's output should be independent of it.

use bytes::Bytes;
use sierradb_protocol::{ErrorCode, Value};

/// Maximum nesting depth of arrays and maps. The server's replies have at most four levels.
const MAX_DEPTH: u32 = 16;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DecodeError {
    /// The input is incomplete, and needs at least this many bytes in total.
    Short(usize),
    Malformed(String),
}

/// Decodes the value at the start of `bytes`, and returns it with its encoded length.
///
/// # Errors
/// Fails with [`DecodeError`] if the input is incomplete or malformed.
pub(crate) fn decode(bytes: &[u8]) -> Result<(Value, usize), DecodeError> {
    let mut reader = Reader { bytes, at: 0 };
    let value = reader.read_value(0)?;
    Ok((value, reader.at))
}

struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn read_value(&mut self, depth: u32) -> Result<Value, DecodeError> {
        let line = self.read_line()?;
        let (kind, rest) = line.split_at_checked(1).ok_or_else(|| malformed(line))?;
        let number = || rest.parse::<i64>().map_err(|_| malformed(line));
        Ok(match kind {
            "+" => Value::Simple(rest.to_owned()),
            "-" => return parse_error_reply(rest),
            ":" => Value::Integer(number()?),
            "#" => Value::Boolean(rest == "t"),
            "_" => Value::Null,
            "$" | "*" if rest == "-1" => Value::Null,
            "$" => Value::Bulk(self.read_bulk(to_length(number()?, line)?)?),
            "*" => Value::Array(self.read_values(to_length(number()?, line)?, depth)?),
            ">" => Value::Push(self.read_values(to_length(number()?, line)?, depth)?),
            "%" => {
                let mut entries = Vec::new();
                for _ in 0..to_length(number()?, line)? {
                    entries.push((self.read_nested(depth)?, self.read_nested(depth)?));
                }
                Value::Map(entries)
            }
            _ => return Err(malformed(line)),
        })
    }

    fn read_values(&mut self, count: usize, depth: u32) -> Result<Vec<Value>, DecodeError> {
        // Cap the preallocation, because the announced elements may never arrive.
        let mut values = Vec::with_capacity(count.min(16));
        for _ in 0..count {
            values.push(self.read_nested(depth)?);
        }
        Ok(values)
    }

    fn read_nested(&mut self, depth: u32) -> Result<Value, DecodeError> {
        if depth == MAX_DEPTH {
            return Err(DecodeError::Malformed(format!("more than {MAX_DEPTH} levels")));
        }
        self.read_value(depth + 1)
    }

    fn read_line(&mut self) -> Result<&'a str, DecodeError> {
        let rest = self.bytes.get(self.at..).unwrap_or_default();
        let Some(len) = rest.iter().position(|byte| *byte == b'\r') else {
            return Err(DecodeError::Short(self.bytes.len() + 1));
        };
        let (line, end) = rest.split_at(len);
        match end.get(1) {
            Some(b'\n') => self.at += len + 2,
            Some(_) => {
                return Err(DecodeError::Malformed("a line that ends with \\r alone".to_owned()));
            }
            None => return Err(DecodeError::Short(self.bytes.len() + 1)),
        }
        std::str::from_utf8(line).map_err(|error| DecodeError::Malformed(error.to_string()))
    }

    fn read_bulk(&mut self, len: usize) -> Result<Bytes, DecodeError> {
        let end = self.at.saturating_add(len);
        let Some(behind) = self.bytes.get(end..end.saturating_add(2)) else {
            return Err(DecodeError::Short(end.saturating_add(2)));
        };
        if behind != b"\r\n" {
            return Err(DecodeError::Malformed(format!("no CRLF after {len} bytes")));
        }
        let bytes = self.bytes.get(self.at..end).unwrap_or_default();
        self.at = end + 2;
        Ok(Bytes::copy_from_slice(bytes))
    }
}

fn malformed(line: &str) -> DecodeError {
    DecodeError::Malformed(format!("{line:?}"))
}

fn to_length(number: i64, line: &str) -> Result<usize, DecodeError> {
    usize::try_from(number).map_err(|_| malformed(line))
}

fn parse_error_reply(line: &str) -> Result<Value, DecodeError> {
    let (word, text) = line.split_once(' ').unwrap_or((line, ""));
    let code = ErrorCode::from_word(word)
        .ok_or_else(|| DecodeError::Malformed(format!("unknown error code: {line}")))?;
    Ok(Value::Error { code, text: text.to_owned() })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const REPLY: &[u8] = b"%2\r\n+has_more\r\n#f\r\n$6\r\nevents\r\n*3\r\n:-7\r\n$-1\r\n_\r\n";

    #[test]
    fn resp_reply_is_decoded_only_after_all_its_bytes_have_arrived() {
        let events = Value::Array(vec![Value::Integer(-7), Value::Null, Value::Null]);
        let map = Value::Map(vec![
            (Value::Simple("has_more".to_owned()), Value::Boolean(false)),
            (Value::Bulk("events".into()), events),
        ]);
        let behind = [REPLY, b"+OK"].concat();
        assert_eq!(decode(&behind), Ok((map, REPLY.len())));
        for cut in 0..REPLY.len() {
            let part = decode(&REPLY[..cut]);
            assert_matches!(part, Err(DecodeError::Short(len)) if len > cut, "{cut}: {part:?}");
        }
    }

    #[test]
    fn invalid_or_deeply_nested_replies_are_rejected() {
        for bytes in
            ["hello\r\n", ":1x\r\n", "$1\r\nab\r\n", "-NOSUCHCODE x\r\n", "*-2\r\n", "+a\rb"]
        {
            let decoded = decode(bytes.as_bytes());
            assert_matches!(decoded, Err(DecodeError::Malformed(_)), "{bytes:?}");
        }
        let deep = "*1\r\n".repeat(40);
        assert_matches!(decode(deep.as_bytes()), Err(DecodeError::Malformed(_)));
    }
}
