//! Inline requests: space-separated arguments on one line, with quoting.
//!
//! Arguments are split at white space. Double quotes support the escapes `\n \r \t \b \a \xHH`, and take any other
//! character after a backslash literally. Single quotes support `\'`. Quotes may begin inside an argument, but must end
//! it.

use bytes::Bytes;
use sierradb_protocol::Span;

use crate::resp::ProtocolError;

/// Splits `line`, which has no line ending, into arguments. Returns the concatenated arguments, and adds their
/// positions to `spans`. A blank line yields no arguments.
///
/// # Errors
/// Fails with [`ProtocolError::Quotes`] if a quote is not closed or is directly followed by more text, and with
/// [`ProtocolError::Http`] if the line looks like part of an HTTP request.
pub(super) fn split_arguments(line: &[u8], spans: &mut Vec<Span>) -> Result<Bytes, ProtocolError> {
    let mut words = Vec::new();
    let mut rest = line;
    loop {
        rest = rest.trim_ascii_start();
        // Unlike C's `isspace`, `trim_ascii` does not treat the vertical tab as white space.
        while let Some((0x0B, tail)) = rest.split_first() {
            rest = tail.trim_ascii_start();
        }
        if rest.is_empty() {
            break;
        }
        let start = words.len();
        rest = take_word(rest, &mut words)?;
        spans.push(Span { start, end: words.len() });
        if spans.len() == 1 && is_http(&words) {
            return Err(ProtocolError::Http);
        }
    }
    Ok(words.into())
}

/// Returns whether a line that starts with `first_word` is part of an HTTP request. Such connections are closed,
/// because a malicious web page could otherwise run commands by making a browser post a form to this port.
fn is_http(first_word: &[u8]) -> bool {
    first_word.eq_ignore_ascii_case(b"post") || first_word.eq_ignore_ascii_case(b"host:")
}

fn is_space(byte: u8) -> bool {
    byte.is_ascii_whitespace() || byte == 0x0B
}

/// Parses the first argument in `rest` and appends its unquoted bytes to `word`. Returns the remaining input.
fn take_word<'a>(mut rest: &'a [u8], word: &mut Vec<u8>) -> Result<&'a [u8], ProtocolError> {
    while let Some((byte, tail)) = rest.split_first() {
        match byte {
            b'"' => return check_word_end(take_double_quoted(tail, word)?),
            b'\'' => return check_word_end(take_single_quoted(tail, word)?),
            space if is_space(*space) => break,
            other => word.push(*other),
        }
        rest = tail;
    }
    Ok(rest)
}

fn check_word_end(rest: &[u8]) -> Result<&[u8], ProtocolError> {
    match rest.first() {
        Some(byte) if !is_space(*byte) => Err(ProtocolError::Quotes),
        _ => Ok(rest),
    }
}

fn take_double_quoted<'a>(
    mut rest: &'a [u8],
    word: &mut Vec<u8>,
) -> Result<&'a [u8], ProtocolError> {
    loop {
        rest = match rest {
            [b'"', tail @ ..] => return Ok(tail),
            [b'\\', b'x', high, low, tail @ ..]
                if let (Some(high), Some(low)) =
                    (parse_hex_digit(*high), parse_hex_digit(*low)) =>
            {
                word.push(high << 4 | low);
                tail
            }
            [b'\\', escaped, tail @ ..] => {
                word.push(unescape(*escaped));
                tail
            }
            [byte, tail @ ..] => {
                word.push(*byte);
                tail
            }
            [] => return Err(ProtocolError::Quotes),
        };
    }
}

fn take_single_quoted<'a>(
    mut rest: &'a [u8],
    word: &mut Vec<u8>,
) -> Result<&'a [u8], ProtocolError> {
    loop {
        rest = match rest {
            [b'\'', tail @ ..] => return Ok(tail),
            [b'\\', b'\'', tail @ ..] => {
                word.push(b'\'');
                tail
            }
            [byte, tail @ ..] => {
                word.push(*byte);
                tail
            }
            [] => return Err(ProtocolError::Quotes),
        };
    }
}

fn unescape(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'a' => 0x07,
        other => other,
    }
}

fn parse_hex_digit(digit: u8) -> Option<u8> {
    char::from(digit).to_digit(16).and_then(|value| u8::try_from(value).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        let text = |word: &Vec<u8>| String::from_utf8_lossy(word).into_owned();
        split_apart(line.as_bytes()).unwrap().iter().map(text).collect()
    }

    fn split_apart(line: &[u8]) -> Result<Vec<Vec<u8>>, ProtocolError> {
        let mut spans = Vec::new();
        let words = split_arguments(line, &mut spans)?;
        Ok(spans.iter().map(|span| words[span.start..span.end].to_vec()).collect())
    }

    #[test]
    fn words_are_split_at_any_white_space() {
        assert_eq!(words("  PING\t a\x0B b\x0Cc  "), ["PING", "a", "b", "c"]);
        assert_eq!(words(" \t\x0B "), Vec::<String>::new());
    }

    #[test]
    fn quotes_preserve_spaces_and_support_escapes() {
        assert_eq!(words(r#"a "b c" d"#), ["a", "b c", "d"]);
        assert_eq!(words(r#""\n\r\t\b\a\\\"\x41\xzz\q""#), ["\n\r\t\x08\x07\\\"Axzzq"]);
        assert_eq!(words(r#"'it\'s \n "raw"'"#), [r#"it's \n "raw""#]);
        assert_eq!(words(r#""" ''"#), ["", ""]);
        assert_eq!(words(r#"pre"fix ed""#), ["prefix ed"]);
        assert_eq!(split_apart(br#""\xff\x00""#).unwrap(), [&b"\xff\x00"[..]]);
    }

    #[test]
    fn unclosed_quotes_and_text_after_a_closing_quote_are_rejected() {
        for line in [r#""a"#, "'a", r#""a"b"#, "'a'b", r#""a\"#, r#""a\""#, r#"a "b""c""#] {
            assert_eq!(split_apart(line.as_bytes()), Err(ProtocolError::Quotes), "{line}");
        }
    }

    #[test]
    fn http_request_lines_are_rejected() {
        for line in ["POST / HTTP/1.1", "post", "Host: example.org", "HOST: x"] {
            assert_eq!(split_apart(line.as_bytes()), Err(ProtocolError::Http), "{line}");
        }
        assert_eq!(words("ECHO POST"), ["ECHO", "POST"]);
        assert_eq!(words("Host x"), ["Host", "x"]);
    }
}
