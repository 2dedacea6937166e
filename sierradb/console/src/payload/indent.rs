//! Indents JSON without parsing its values, so digits, escapes, the order of keys and duplicate keys stay as they are.

use crate::limits::MAX_DEPTH;

const PUNCTUATION: [char; 6] = ['{', '}', '[', ']', ',', ':'];
const SPACE: [char; 4] = [' ', '\t', '\r', '\n'];

/// Indents the JSON `text`, and calls `write` with each piece of the output and its CSS class, if it has one. `text`
/// may be truncated JSON.
pub(super) fn indent(text: &str, write: &mut dyn FnMut(&str, Option<&'static str>)) {
    let (mut rest, mut depth, mut previous) = (text.trim_start_matches(SPACE), 0_usize, "");
    while !rest.is_empty() {
        let (token, after) = rest.split_at(token_len(rest));
        rest = after.trim_start_matches(SPACE);
        let (has_opened, closes) = (matches!(previous, "{" | "["), matches!(token, "}" | "]"));
        depth = (depth + usize::from(has_opened)).saturating_sub(closes.into());
        if has_opened != closes || previous == "," {
            write(&format!("\n{}", "  ".repeat(depth.min(MAX_DEPTH))), None);
        } else if previous == ":" {
            write(" ", None);
        }
        let class = match token {
            _ if token.starts_with(PUNCTUATION) => None,
            _ if rest.starts_with(':') => Some("key"),
            _ if token.starts_with('"') => Some("string"),
            _ => Some("literal"),
        };
        write(token, class);
        previous = token;
    }
}

fn token_len(text: &str) -> usize {
    let Some(string) = text.strip_prefix('"') else {
        let is_end = |it: char| it == '"' || PUNCTUATION.contains(&it) || SPACE.contains(&it);
        return text.find(is_end).map_or(text.len(), |len| len.max(1));
    };
    let mut is_escaped = false;
    let end = string.bytes().position(|byte| {
        let is_end = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    });
    end.map_or(text.len(), |at| at + 2)
}
