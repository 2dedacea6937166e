//! Names the likely cause of a mistake in the settings or in a users file, and its remedy.
//!
//! A hint never quotes the text that it examines, which may contain a password.

use crate::base::config::{FileFormat, keys};

const COMPRESSION_HINT: &str = "segments are compressed only if segment.compress_after_ms is set, for example to 86400000 (one day)";

pub(crate) fn with_hint(message: String, hint: Option<String>) -> String {
    match hint {
        Some(hint) => format!("{message}; {hint}"),
        None => message,
    }
}

/// Describes the first character of `text` that an editor shows as a space or not at all.
pub(crate) fn invisible_char_hint(text: &str) -> Option<String> {
    text.chars().find_map(|letter| {
        let (name, remedy) = match letter {
            ' ' | '\t' | '\r' | '\n' => return None,
            '\u{a0}' | '\u{202f}' => ("a no-break space", "replace it with an ordinary space"),
            '\0' => ("a null character", "save the file as UTF-8, not as UTF-16"),
            '\u{ad}'
            | '\u{200b}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{2069}'
            | '\u{feff}' => ("an invisible character", "delete it"),
            _ if letter.is_control() => ("a control character", "delete it"),
            _ if letter.is_whitespace() => ("a special space", "replace it with an ordinary space"),
            _ => return None,
        };
        Some(describe_char(letter, name, remedy))
    })
}

/// Like [`invisible_char_hint`], but also finds the characters that word processors and input methods put in place of ASCII.
pub(crate) fn lookalike_char_hint(text: &str) -> Option<String> {
    let typographic = |letter| {
        let (name, remedy) = match letter {
            '\u{2018}'..='\u{201f}' | '«' | '»' => {
                ("a typographic quotation mark", "use straight quotes")
            }
            '\u{2010}'..='\u{2015}' | '\u{2212}' => {
                ("a typographic dash", "replace it with a hyphen")
            }
            '\u{ff01}'..='\u{ff5e}' => ("a full-width character", "type it in ASCII"),
            _ => return None,
        };
        Some(describe_char(letter, name, remedy))
    };
    invisible_char_hint(text).or_else(|| text.chars().find_map(typographic))
}

fn describe_char(letter: char, name: &str, remedy: &str) -> String {
    format!("found {name} (U+{:04X}): {remedy}", u32::from(letter))
}

/// Explains a syntax error in line `number` of a file. The first line has the number 1.
pub(super) fn syntax_hint(format: FileFormat, text: &str, number: usize) -> Option<String> {
    let line = text.lines().nth(number.checked_sub(1)?)?;
    // A comment may contain any character.
    let code = line.split(" #").next().unwrap_or(line);
    if let Some(hint) = lookalike_char_hint(code) {
        return Some(hint);
    }
    let code = code.trim();
    let has_comment = code.starts_with(['#', ';', '/']) || code.contains(" //");
    let value = code.split_once(['=', ':']).map(|(_, value)| value.trim().trim_end_matches(','));
    let is_malformed = |value: &str| {
        !value.starts_with(['"', '\'', '[', '{'])
            && value.parse::<bool>().is_err()
            && value.parse::<i64>().is_err()
    };
    let hint = match format {
        _ if code.starts_with("```") => "remove the Markdown fences (```)",
        FileFormat::Toml if line.contains('\r') => "save the file with LF or CRLF line endings",
        FileFormat::Toml if has_comment => "begin comments with #",
        FileFormat::Json if has_comment => {
            "JSON has no comments, so remove them or use a .toml file"
        }
        FileFormat::Toml if !code.contains(['=', '[', ']', '"']) => {
            "write each setting as name = value"
        }
        _ if code.contains('\\') => "write a backslash between double quotes as \\\\",
        _ if value.is_some_and(is_malformed) => {
            "write text in double quotes, numbers as digits without a unit, and true or false in lower case"
        }
        FileFormat::Json if code.contains('\'') => "JSON needs double quotes",
        FileFormat::Toml | FileFormat::Json => return None,
    };
    Some(hint.to_owned())
}

pub(super) fn obsolete_key_hint(name: &str) -> String {
    let remedy = "it is obsolete, so remove it".to_owned();
    with_hint(remedy, (name == "segment.compression").then(|| COMPRESSION_HINT.to_owned()))
}

pub(super) fn unknown_key_hint(name: &str) -> Option<String> {
    if let Some(hint) = lookalike_char_hint(name) {
        return Some(hint);
    }
    let name = name.to_ascii_lowercase();
    let name = name.strip_prefix("sierra_").unwrap_or(&name);
    if keys::is_section(name) {
        return Some(format!("that is a section, so write its settings below [{name}]"));
    }
    // In TOML, every line belongs to the section above it, even if it has the full name of a setting.
    if let Some((section, rest)) = name.split_once('.')
        && (keys::find(rest).is_some() || keys::is_section(rest))
    {
        return Some(format!(
            "'{rest}' is not part of [{section}], so in a file it must come before the first section"
        ));
    }
    let leaf = name.rsplit('.').next();
    let namesakes =
        keys::KEYS.iter().map(|key| key.name).filter(|it| it.rsplit('.').next() == leaf);
    let known = match (namesakes.collect::<Vec<_>>().as_slice(), leaf) {
        ([only], _) => Some(*only),
        (_, Some("port" | "bind" | "host"))
            if !name.contains('.') || name.starts_with("network.") =>
        {
            Some("network.client_address")
        }
        _ => keys::closest_key(name),
    };
    let compression = || name.contains("compress").then(|| COMPRESSION_HINT.to_owned());
    known.map(|known| format!("did you mean '{known}'?")).or_else(compression)
}

/// Explains why a word in a line of a users file is invalid.
pub(crate) fn user_rule_hint(word: &str) -> Option<String> {
    let hint = match word.as_bytes() {
        [b'>' | b'<', ..] => return None,
        [b'"' | b'\'', ..] => "remove the quotes, which only a shell needs",
        [b'#', rest @ ..] if rest.iter().all(u8::is_ascii_alphabetic) => {
            "put comments on lines of their own"
        }
        _ => return lookalike_char_hint(word),
    };
    Some(hint.to_owned())
}
