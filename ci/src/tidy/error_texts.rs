//! Checks that [`PAGE`] has a table row for every error code, and that every error message it quotes exists in the
//! code.
//!
//! The messages are the `#[error("…")]` literals in [`SOURCES`]. A format placeholder matches any text, so the page may
//! show an example value or `<v>`. The page may also truncate a message after a colon, ending it with `: …`.

use super::finding::Finding;
use super::tokens::Source;
use super::tree::Tree;
use std::collections::BTreeSet;

const PAGE: &str = "sierradb/docs/reference/errors.md";
/// The source files of the error enums whose `Display` output is sent in error replies.
const SOURCES: [&str; 5] = [
    "net/src/resp/error.rs",
    "sierradb/protocol/src/parse_error.rs",
    "sierradb/protocol/src/partition.rs",
    "sierradb/protocol/src/refusal.rs",
    "sierradb/protocol/src/stream_id.rs",
];
/// The file whose string literals are the error codes.
const CODES: &str = "sierradb/protocol/src/error_code.rs";
/// The heading of the only section that may quote error messages not found in [`SOURCES`], because the server and
/// cluster crates format those messages themselves.
const OTHER_SOURCES: &str = "## Configuration and cluster administration";

pub(crate) fn check(tree: &Tree, findings: &mut Vec<Finding>) {
    let page = tree.text(PAGE).unwrap_or_default();
    let codes = codes(tree);
    for code in codes.iter().filter(|code| !page.contains(&format!("| `{code}` |"))) {
        let found = format!("the table of error codes lacks {code}");
        findings.push(Finding::new("error-text", PAGE, 1, found));
    }
    let formats = formats(tree);
    for (line, text) in shown(page, &codes) {
        if !formats.iter().any(|format| fits(format, text) || fits_start(format, text)) {
            let found = format!("no code sends the error text \"{text}\"");
            findings.push(Finding::new("error-text", PAGE, line, found));
        }
    }
}

/// Returns the literals of all `#[error("…")]` in [`SOURCES`].
fn formats(tree: &Tree) -> Vec<String> {
    let mut formats = Vec::new();
    for (_, source) in tree.sources().filter(|(path, _)| SOURCES.contains(path)) {
        for index in 0..source.tokens.len() {
            if source.reads(index, &["#", "[", "error", "("]) {
                formats.extend(literal(source, index + 4));
            }
        }
    }
    formats
}

/// Returns the string literal at token `index`, without its quotes.
fn literal(source: &Source, index: usize) -> Option<String> {
    let inner = source.at(index).strip_prefix('"')?.strip_suffix('"')?;
    Some(inner.replace("\\\"", "\""))
}

fn codes(tree: &Tree) -> BTreeSet<String> {
    let sources = tree.sources().filter(|(path, _)| *path == CODES);
    let literals = |source: &Source| -> Vec<String> {
        let product = (0..source.tokens.len())
            .filter(|index| source.tokens.get(*index).is_some_and(|token| !token.in_test));
        product.filter_map(|index| literal(source, index)).collect()
    };
    sources.flat_map(|(_, source)| literals(source)).collect()
}

/// Finds the error replies that `document` quotes as inline code (`CODE message`), and returns each line number and
/// message. Skips code blocks and the [`OTHER_SOURCES`] section.
fn shown<'a>(document: &'a str, codes: &BTreeSet<String>) -> Vec<(usize, &'a str)> {
    let (mut shown, mut in_fence, mut must_exist) = (Vec::new(), false, true);
    for (number, line) in document.lines().enumerate() {
        if line.starts_with("```") {
            in_fence = !in_fence;
        }
        if line.starts_with("## ") {
            must_exist = line != OTHER_SOURCES;
        }
        for span in line.split('`').skip(1).step_by(2).filter(|_| !in_fence) {
            let reply = span.strip_prefix('-').unwrap_or(span);
            let reply = reply.strip_suffix("\\r\\n").unwrap_or(reply);
            let Some((code, text)) = reply.split_once(' ') else { continue };
            if must_exist && codes.contains(code) {
                shown.push((number + 1, text));
            }
        }
    }
    shown
}

/// Returns whether `text` is a message of `format` that was truncated at a colon and ends with `: …`.
fn fits_start(format: &str, text: &str) -> bool {
    let Some(start) = text.strip_suffix(": …") else { return false };
    format.match_indices(": ").any(|(end, _)| fits(format.split_at(end).0, start))
}

/// Returns whether the format string `format` can produce `text`. A format string with only placeholders just forwards
/// another error, so it never matches.
fn fits(format: &str, text: &str) -> bool {
    let pieces = pieces(format);
    if pieces.concat().is_empty() {
        return false;
    }
    let [first, middle @ .., last] = pieces.as_slice() else { return format == text };
    let Some(mut rest) = text.strip_prefix(*first).and_then(|rest| rest.strip_suffix(*last)) else {
        return false;
    };
    for piece in middle {
        let Some((_, behind)) = rest.split_once(*piece) else { return false };
        rest = behind;
    }
    true
}

/// Splits a format string into the literal parts around its placeholders.
fn pieces(format: &str) -> Vec<&str> {
    let mut pieces = Vec::new();
    for part in format.split('{') {
        // The first part has no placeholder before it.
        pieces.push(part.split_once('}').map_or(part, |(_, behind)| behind));
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    const CODE: &str = "enum E { #[error(\"bad {what} {word}: expected a UUID\")] BadId { what: &'static str }, \
        #[error(\"{rule}\")] Any { rule: String }, #[error(transparent)] Other(F) }";

    fn found(document: &str) -> Vec<String> {
        let codes = "fn a() { match b { C::A => \"ERR\", C::B => \"INVALIDARG\" } }";
        let document = format!("{document}\n| `ERR` |\n| `INVALIDARG` |");
        let files = [(PAGE, document.as_str()), (SOURCES[1], CODE), (CODES, codes)];
        let files = files.map(|(path, text)| (path.to_owned(), text.to_owned()));
        let mut findings = Vec::new();
        check(&Tree::from_files(files), &mut findings);
        findings.into_iter().map(|finding| finding.text).collect()
    }

    #[test]
    fn documented_error_message_may_be_truncated_only_after_a_colon() {
        assert!(found("`INVALIDARG bad event id '<v>': …`").is_empty());
        assert_eq!(found("`ERR bad …`, `ERR wrong event id '<v>': …`").len(), 2);
    }

    #[test]
    fn documented_error_missing_from_the_code_is_reported_unless_its_section_is_exempt() {
        let good = "`INVALIDARG bad event id 'x': expected a UUID`\n";
        assert!(found(&format!("{OTHER_SOURCES}\n`ERR other`\n## Errors\n{good}")).is_empty());
        assert_eq!(found(&format!("`ERR old text`\n{OTHER_SOURCES}\n{good}")).len(), 1);
        assert_eq!(found(&format!("{OTHER_SOURCES}\n## Errors\n{good}`ERR old text`\n")).len(), 1);
        let stale = found(&format!("## Errors\n{good}`ERR old text`\n"));
        assert_eq!(stale, ["no code sends the error text \"old text\""]);
        assert!(found(&format!("## Errors\n{good}`EAPPEND s PAYLOAD x`\n")).is_empty());
        assert!(found(&format!("## Errors\n{good}```\n`ERR old text`\n```\n")).is_empty());
    }

    #[test]
    fn error_format_matching_treats_only_placeholders_as_wildcards() {
        assert!(fits("a {x} b {}", "a 'q' b c"));
        assert!(!fits("{x}{}", "a"));
        assert!(fits("plain", "plain"));
        assert!(!fits("a {x} b", "a 'q'"));
        assert!(!fits("plain", "plain and more"));
        assert!(!fits("a{x}a", "a"));
    }
}
