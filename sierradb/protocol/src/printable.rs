//! Makes untrusted text safe to print: [`escape_controls`] for messages, and [`quote_word`] for the commands that they
//! suggest.

use std::borrow::Cow;
use std::fmt::Write;

/// The program into which a command is pasted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Syntax {
    /// The prompt of `redis-cli`.
    Redis,
    /// A POSIX shell.
    Shell,
}

/// Escapes the characters that control a terminal, break a line, or change the direction of text.
///
/// The escapes are those of JSON, so a line of JSON keeps its meaning.
pub fn escape_controls(text: &str) -> Cow<'_, str> {
    // These are the first bytes of all such characters. Without an early exit, the compiler checks many bytes at once.
    let is_suspect = |byte| (byte < b' ') | matches!(byte, 0x7F | 0xC2 | 0xD8 | 0xE2);
    if !text.bytes().fold(false, |any, byte| any | is_suspect(byte)) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for it in text.chars() {
        match it {
            '\n' | '\r' | '\t' => escaped.extend(it.escape_default()),
            // Writing into a String cannot fail.
            _ if is_control(it) => write!(escaped, "\\u{:04x}", u32::from(it)).unwrap_or_default(),
            _ => escaped.push(it),
        }
    }
    Cow::Owned(escaped)
}

/// Quotes `word` if necessary, so that it is one argument with exactly these bytes when it is pasted. The result has no
/// character that [`escape_controls`] would change.
pub fn quote_word(word: impl AsRef<[u8]>, syntax: Syntax) -> String {
    let word = word.as_ref();
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "/.:-_".contains(it);
    let text = str::from_utf8(word).ok().filter(|text| !text.contains(is_control));
    match (text, syntax) {
        (Some(text), _) if !text.is_empty() && text.chars().all(is_plain) => text.to_owned(),
        (Some(text), Syntax::Shell) => format!("'{}'", text.replace('\'', r"'\''")),
        // Between single quotes, `redis-cli` takes a backslash before a quote for an escape.
        (Some(text), Syntax::Redis) if !text.contains('\'') && !text.ends_with('\\') => {
            format!("'{text}'")
        }
        // A shell would expand the last three, if the command is given to `redis-cli` as arguments.
        (_, Syntax::Redis) => format!("\"{}\"", escape_bytes(word, b"\"\\$`!")),
        (None, Syntax::Shell) => format!("$'{}'", escape_bytes(word, b"'\\")),
    }
}

fn is_control(it: char) -> bool {
    it.is_control()
        || matches!(it, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Writes the `special` bytes, and all that are not printable ASCII, as `\xNN`.
fn escape_bytes(word: &[u8], special: &[u8]) -> String {
    let escape = |byte: &u8| match byte {
        b' '..=b'~' if !special.contains(byte) => char::from(*byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    word.iter().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_control_character_is_escaped_and_no_other() {
        for it in ('\0'..='\u{3000}').map(String::from) {
            assert_eq!(escape_controls(&it) != it, it.contains(is_control), "{it:?}");
        }
        assert_eq!(escape_controls("é\x1b[2J\n\u{9b}\u{202e}"), r"é\u001b[2J\n\u009b\u202e");
    }

    #[test]
    fn words_are_quoted_for_redis_cli_and_for_a_shell() {
        for (word, redis, shell) in [
            ("order-7", "order-7", "order-7"),
            ("", "''", "''"),
            ("a \"é\" $x", "'a \"é\" $x'", "'a \"é\" $x'"),
            ("a' $x", r#""a' \x24x""#, r"'a'\'' $x'"),
            ("a\\", r#""a\x5c""#, r"'a\'"),
            ("'\u{9b}", r#""'\xc2\x9b""#, r"$'\x27\xc2\x9b'"),
        ] {
            assert_eq!(
                [Syntax::Redis, Syntax::Shell].map(|it| quote_word(word, it)),
                [redis, shell]
            );
        }
    }
}
