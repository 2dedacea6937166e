//! Checks that [`PAGE`] lists every error text that a client can receive, and none that does not exist.
//!
//! The texts are the literals of `#[error("…")]` in [`SOURCES`]. A placeholder matches any text, so the page may show an
//! example or `<v>`. If a variant is constructed with `what: "literal"`, the page must show that literal.

use super::finding::Finding;
use super::tokens::Source;
use super::tree::Tree;
use std::collections::BTreeSet;

const PAGE: &str = "sierradb/docs/reference/errors.md";
/// The enums whose `Display` is the text of an error reply.
const SOURCES: [&str; 5] = [
    "net/src/resp/error.rs",
    "sierradb/protocol/src/parse_error.rs",
    "sierradb/protocol/src/partition.rs",
    "sierradb/protocol/src/refusal.rs",
    "sierradb/protocol/src/stream_id.rs",
];
/// The file whose string literals are the error codes.
const CODES: &str = "sierradb/protocol/src/error_code.rs";
/// The folder that is searched for variants constructed with `what: "literal"`.
const MAKERS: &str = "sierradb/protocol/src/";
/// The only section that may list texts from outside [`SOURCES`]: those that the server and the cluster format themselves.
const OTHER_SOURCES: &str = "## Configuration and cluster administration";
/// An error text that is never sent, because the connection closes without a reply.
const SILENT: &str = "received an HTTP request on the client port";
const WHAT: &str = "{what}";

/// An error text found in the source.
struct Text {
    place: String,
    line: usize,
    variant: String,
    /// The format string, with placeholders in braces.
    format: String,
}

/// An error text found on the page, without its error code.
struct Shown<'a> {
    line: usize,
    text: &'a str,
    /// Whether [`SOURCES`] must have this text.
    must_exist: bool,
}

pub(crate) fn check(tree: &Tree, findings: &mut Vec<Finding>) {
    let codes = codes(tree);
    let shown = shown(tree.text(PAGE).unwrap_or_default(), &codes);
    let texts = texts(tree);
    for text in texts.iter().chain(&instances(tree, &texts)) {
        if !shown.iter().any(|shown| fits(&text.format, shown.text)) {
            let found = format!("{PAGE} does not list the error text \"{}\"", text.format);
            findings.push(Finding::new("error-text", &text.place, text.line, found));
        }
    }
    for shown in shown.iter().filter(|shown| shown.must_exist) {
        if !texts.iter().any(|text| fits(&text.format, shown.text)) {
            let found = format!("no code sends the error text \"{}\"", shown.text);
            findings.push(Finding::new("error-text", PAGE, shown.line, found));
        }
    }
}

/// Collects the literals of all `#[error("…")]` attributes. Skips literals that have only placeholders, because they
/// forward another error's text.
fn texts(tree: &Tree) -> Vec<Text> {
    let mut texts = Vec::new();
    for (place, source) in tree.sources().filter(|(path, _)| SOURCES.contains(path)) {
        for index in 0..source.tokens.len() {
            if !source.reads(index, &["#", "[", "error", "("]) {
                continue;
            }
            let variant = source.at(source.close(index + 1) + 1).to_owned();
            let Some(format) = literal(source, index + 4) else { continue };
            if format == SILENT || pieces(&format).iter().all(|piece| piece.is_empty()) {
                continue;
            }
            let line = source.line(index);
            texts.push(Text { place: place.to_owned(), line, variant, format });
        }
    }
    texts
}

/// Finds each `Variant { what: "word", … }` outside tests, and returns the variant's text with that word filled in.
fn instances(tree: &Tree, texts: &[Text]) -> Vec<Text> {
    let mut instances = Vec::new();
    for (place, source) in tree.sources().filter(|(path, _)| path.starts_with(MAKERS)) {
        for index in 0..source.tokens.len() {
            let in_test = source.tokens.get(index).is_some_and(|token| token.in_test);
            if in_test || !source.reads(index + 1, &["{", "what", ":"]) {
                continue;
            }
            let Some(word) = literal(source, index + 4) else { continue };
            let made = texts.iter().filter(|text| text.variant == source.at(index));
            instances.extend(made.filter(|text| text.format.contains(WHAT)).map(|text| Text {
                place: place.to_owned(),
                line: source.line(index),
                variant: text.variant.clone(),
                format: text.format.replace(WHAT, &word),
            }));
        }
    }
    instances
}

/// The string literal at `index`, without its quotes.
fn literal(source: &Source, index: usize) -> Option<String> {
    let inner = source.at(index).strip_prefix('"')?.strip_suffix('"')?;
    Some(inner.replace("\\\"", "\""))
}

/// Returns all error codes.
fn codes(tree: &Tree) -> BTreeSet<String> {
    let sources = tree.sources().filter(|(path, _)| *path == CODES);
    let literals = |source: &Source| -> Vec<String> {
        let product = (0..source.tokens.len())
            .filter(|index| source.tokens.get(*index).is_some_and(|token| !token.in_test));
        product.filter_map(|index| literal(source, index)).collect()
    };
    sources.flat_map(|(_, source)| literals(source)).collect()
}

/// Code spans outside fences that begin like an error reply, `CODE text`.
fn shown<'a>(document: &'a str, codes: &BTreeSet<String>) -> Vec<Shown<'a>> {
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
            if codes.contains(code) {
                shown.push(Shown { line: number + 1, text, must_exist });
            }
        }
    }
    shown
}

/// Returns whether the format string `format` can produce `text`.
fn fits(format: &str, text: &str) -> bool {
    let pieces = pieces(format);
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
        #[error(\"{rule}\")] Any { rule: String }, #[error(transparent)] Other(F), \
        #[error(\"received an HTTP request on the client port\")] Http }";
    const MAKER: &str = "fn a() { x(E::BadId { what: \"event id\", word }); y(E::BadId { what, word }) } \
        #[cfg(test)] mod tests { fn t() { E::BadId { what: \"other\", word } } }";

    fn found(document: &str) -> Vec<String> {
        let codes = "fn a() { match b { C::A => \"ERR\", C::B => \"INVALIDARG\" } }";
        let maker = ("sierradb/protocol/src/command/a.rs", MAKER);
        let files = [(PAGE, document), (SOURCES[1], CODE), (CODES, codes), maker];
        let files = files.map(|(path, text)| (path.to_owned(), text.to_owned()));
        let mut findings = Vec::new();
        check(&Tree::from_files(files), &mut findings);
        findings.into_iter().map(|finding| finding.text).collect()
    }

    #[test]
    fn documented_text_must_contain_the_literal_passed_as_what() {
        assert!(found("`INVALIDARG bad event id '<v>': expected a UUID`").is_empty());
        let without = found("## Errors\n`-ERR bad key 'x': expected a UUID\\r\\n`");
        assert!(
            matches!(&*without, [only] if only.contains("\"bad event id {word}")),
            "{without:?}"
        );
        assert_eq!(found("nothing, and `ERR` and `EAPPEND s A`").len(), 2);
    }

    #[test]
    fn stale_documented_text_is_reported_outside_the_exempt_section() {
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
    fn only_placeholders_match_arbitrary_text() {
        assert!(fits("a {x} b {}", "a 'q' b c"));
        assert!(fits("{x}{}", ""));
        assert!(fits("plain", "plain"));
        assert!(!fits("a {x} b", "a 'q'"));
        assert!(!fits("plain", "plain and more"));
        assert!(!fits("a{x}a", "a"));
    }
}
