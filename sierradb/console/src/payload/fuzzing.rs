//! The entry point through which a fuzzer checks every display format of a payload.

use super::indent::indent;
use super::show::{PayloadFormat, preview};
use crate::limits::PREVIEW_CHARS;

/// Renders the bytes in every payload format, and checks the output.
///
/// # Panics
/// Panics if the guessed format fails to render, the bytes inject HTML, or indenting JSON changes anything except
/// whitespace between tokens.
pub fn check_payload(bytes: &[u8]) {
    assert!(PayloadFormat::guess(bytes).render(bytes).is_some());
    assert!(preview(bytes).chars().count() <= PREVIEW_CHARS + 1);
    for markup in PayloadFormat::ALL.into_iter().filter_map(|decoding| decoding.render(bytes)) {
        let own = ["span class=\"", "/span>", "a href=\"./search?q=", "/a>"];
        let is_own = |tag: &str| own.iter().any(|it| tag.starts_with(it));
        let markup = markup.into_string();
        assert!(markup.split('<').skip(1).all(is_own), "{markup}");
    }
    if let Some(text) = PayloadFormat::Json.decode(bytes) {
        let mut indented = String::new();
        indent(&text, &mut |piece, _| indented.push_str(piece));
        let content = |text: &str| {
            let value = serde_json::from_str::<serde_json::Value>(text).ok();
            (text.split_whitespace().collect::<String>(), value)
        };
        assert_eq!(content(&indented), content(&text));
    }
}
