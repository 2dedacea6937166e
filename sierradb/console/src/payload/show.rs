//! Guesses the format of a payload, and renders it. Only the bytes that are shown are processed.

use maud::{Html, ToHtml, html};
use serde::de::IgnoredAny;
use uuid::Uuid;
use uuid::fmt::Hyphenated;

use super::binary;
use super::indent::indent;
use crate::limits::{PREVIEW_CHARS, SHOWN_BYTES, SHOWN_HEX_BYTES};
use crate::link::Link;
use crate::view::format::visible;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PayloadFormat {
    Json,
    Text,
    Cbor,
    MessagePack,
    Hex,
}

impl PayloadFormat {
    pub(crate) const ALL: [Self; 5] =
        [Self::Json, Self::Text, Self::Cbor, Self::MessagePack, Self::Hex];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Json => "JSON",
            Self::Text => "Text",
            Self::Cbor => "CBOR",
            Self::MessagePack => "MessagePack",
            Self::Hex => "Hex",
        }
    }

    pub(crate) fn shown_bytes(self) -> usize {
        if self == Self::Hex { SHOWN_HEX_BYTES } else { SHOWN_BYTES }
    }

    pub(crate) fn guess(bytes: &[u8]) -> Self {
        let is_plausible = |decoding: &Self| {
            decoding.decode(bytes).is_some_and(|text| match decoding {
                Self::Text => !text.contains(|it: char| it.is_control() && !"\t\r\n".contains(it)),
                // Accept only maps and arrays, because almost any short byte sequence is a valid CBOR or MessagePack
                // number or string.
                Self::Cbor | Self::MessagePack => text.trim_end_matches(')').ends_with(['}', ']']),
                Self::Json | Self::Hex => true,
            })
        };
        let formats = [Self::Json, Self::Text, Self::Cbor, Self::MessagePack];
        formats.into_iter().find(is_plausible).unwrap_or(Self::Hex)
    }

    /// Decodes the bytes into text. Returns `None` if they are not valid in this format.
    pub(super) fn decode(self, bytes: &[u8]) -> Option<String> {
        let head = bytes.get(..self.shown_bytes()).unwrap_or(bytes);
        let is_cut = head.len() < bytes.len();
        let text = || match str::from_utf8(head) {
            Err(error) if is_cut && error.error_len().is_none() => {
                head.utf8_chunks().next().map(|it| it.valid())
            }
            text => text.ok(),
        };
        match self {
            Self::Json => {
                let text = text()?.trim_start_matches('\u{feff}');
                // Truncation can leave a partial number such as `1.`, which `serde_json` does not report as an EOF
                // error.
                let checked =
                    if is_cut { text.trim_end_matches(['-', '+', '.', 'e', 'E']) } else { text };
                let error = serde_json::from_str::<IgnoredAny>(checked).err();
                error
                    .is_none_or(|it| is_cut && it.is_eof() && !checked.is_empty())
                    .then(|| text.to_owned())
            }
            Self::Text => text().map(str::to_owned),
            Self::Cbor => binary::decode_cbor(bytes),
            Self::MessagePack => binary::decode_message_pack(bytes),
            Self::Hex => Some(head.chunks(16).enumerate().map(hex_line).collect()),
        }
    }

    /// Decodes the bytes and renders them as HTML. Returns `None` if they are not valid in this format.
    pub(crate) fn render(self, bytes: &[u8]) -> Option<Html> {
        let text = self.decode(bytes)?;
        if matches!(self, Self::Text | Self::Hex) {
            return Some(link_uuids(&text));
        }
        let mut escaped = String::new();
        indent(&text, &mut |piece, class| match class {
            Some(class) => {
                escaped += &html! { span class=(class) { (link_uuids(piece)) } }.into_string();
            }
            None => escaped += &piece.to_html().into_string(),
        });
        Some(Html::from_already_escaped(escaped))
    }
}

/// Returns the beginning of a payload as one line of text.
pub(crate) fn preview(bytes: &[u8]) -> String {
    let text = match PayloadFormat::guess(bytes) {
        PayloadFormat::Hex => binary::hex(bytes.get(..PREVIEW_CHARS).unwrap_or(bytes)),
        decoding => decoding.decode(bytes).unwrap_or_default(),
    };
    let mut chars = text.lines().flat_map(|line| " ".chars().chain(line.trim().chars())).skip(1);
    let head: String = chars.by_ref().take(PREVIEW_CHARS).collect();
    if chars.next().is_some() { head + "…" } else { head }
}

fn hex_line((number, bytes): (usize, &[u8])) -> String {
    let digits: String = bytes.iter().map(|byte| format!("{byte:02x} ")).collect();
    let letter = |byte: &u8| if (b' '..=b'~').contains(byte) { char::from(*byte) } else { '.' };
    format!("{:08x}  {digits:48} {}\n", number * 16, bytes.iter().map(letter).collect::<String>())
}

/// Renders text in which each UUID is a link to the event, stream or tag that it names.
fn link_uuids(text: &str) -> Html {
    let is_separator = |it: char| !it.is_ascii_alphanumeric() && it != '-';
    let show_line = |line: &str| line.split('\t').map(visible).collect::<Vec<_>>().join("\t");
    let text = text.split('\n').map(show_line).collect::<Vec<_>>().join("\n");
    html! { @for piece in text.split_inclusive(is_separator) {
        @let (word, separator) = piece.split_at(piece.trim_end_matches(is_separator).len());
        @if word.len() == Hyphenated::LENGTH && Uuid::try_parse(word).is_ok() {
            a href=(Link::to("search").with("q", word)) { (word) } (separator)
        } @else { (piece) }
    } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_detected_wherever_the_display_limit_truncates_it() {
        let item = r#"{"größe":-1.5e+3,"a\"\u00e4":[true,false,null]},"#;
        for shift in 0..item.len() {
            let text = format!("[{}{item}0]", " ".repeat(SHOWN_BYTES - shift));
            assert_eq!(PayloadFormat::guess(text.as_bytes()), PayloadFormat::Json, "{shift}");
        }
        assert_eq!(PayloadFormat::guess(b"[1,"), PayloadFormat::Text);
    }

    #[test]
    fn binary_payloads_with_excessive_nesting_or_length_fields_are_shown_as_hex() {
        let nested = |byte| [vec![byte; 60_000], vec![0]].concat();
        for bytes in [
            nested(0x81),
            nested(0x91),
            nested(0xc6),
            b"\xdd\xff\xff\xff\xff".into(),
            b"\x9b\x7f\0\0\0\0\0\0\0".into(),
        ] {
            assert_eq!(PayloadFormat::guess(&bytes), PayloadFormat::Hex);
        }
    }
}
