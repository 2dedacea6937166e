//! Splits streamed text into JSON objects: one per line, over several lines, separated by commas, or in an array. It tracks
//! only braces and quotes; errors inside an object are reported when the object is parsed. The `StreamDeserializer`
//! of serde_json cannot do this job: it stops at the first error and at a comma between objects.

use bytes::BytesMut;
use serde::de::IgnoredAny;

use crate::base::limits::IMPORT_MAX_BYTES;
use crate::cli::tool::import::format_hints;

/// The number of characters of invalid input that an error quotes.
const QUOTED_CHARACTERS: usize = 40;

pub(super) struct JsonSplitter {
    /// The unconsumed text. It starts with the incomplete object, if there is one.
    pub(super) text: BytesMut,
    /// The line number of the next byte to scan.
    line: u64,
    /// The line on which the enclosing array starts, if there is one.
    array: Option<u64>,
    open: Option<PartialObject>,
    /// Whether the rest of the current line is skipped, because it has an error.
    skips_line: bool,
}

#[derive(Default)]
struct PartialObject {
    line: u64,
    scanned: usize,
    depth: u64,
    is_in_text: bool,
    is_escaped: bool,
    /// The offset at which to next check that the object so far is a valid prefix of JSON. The check runs at the
    /// following line break. The offset doubles after each check, so a missing brace is found early at little cost.
    next_try: usize,
}

/// The text of one JSON object, not yet validated.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RawObject {
    /// The 1-based line on which the object starts.
    pub(super) line: u64,
    pub(super) text: BytesMut,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct LineError {
    pub(super) line: u64,
    pub(super) cause: String,
}

impl JsonSplitter {
    pub(super) fn new() -> Self {
        Self { text: BytesMut::new(), line: 1, array: None, open: None, skips_line: false }
    }

    /// Returns the next object, or `None` if more text is needed or the input has ended. After an error, the next
    /// call continues behind the invalid text.
    pub(super) fn next_object(&mut self, is_end: bool) -> Result<Option<RawObject>, LineError> {
        if self.open.is_none() {
            self.open = self.skip_separators(is_end)?;
        }
        let Some(open) = &mut self.open else {
            let unclosed = self.array.take_if(|_| is_end);
            let cause =
                || "the array that begins here is not closed: the file may be truncated".to_owned();
            return unclosed.map_or(Ok(None), |line| Err(LineError { line, cause: cause() }));
        };
        let end = match open.find_end(&self.text, &mut self.line) {
            Some(end) => end,
            None if is_end => self.text.len(),
            None if self.text.len() > IMPORT_MAX_BYTES => {
                let cause = format!("the object is larger than {IMPORT_MAX_BYTES} bytes");
                let line = open.line;
                self.text.clear();
                (self.open, self.skips_line) = (None, true);
                return Err(LineError { line, cause });
            }
            None => return Ok(None),
        };
        let line = open.line;
        self.open = None;
        Ok(Some(RawObject { line, text: self.text.split_to(end) }))
    }

    /// Takes back the objects on later lines that `invalid`, the last object, has swallowed for lack of a closing brace.
    pub(super) fn resync_after(&mut self, mut invalid: RawObject) {
        let Some(end) = invalid.text.windows(2).position(|it| it == b"\n{") else { return };
        if serde_json::from_slice::<IgnoredAny>(&invalid.text).is_err() {
            let mut rest = invalid.text.split_off(end);
            self.line =
                invalid.line + invalid.text.iter().filter(|it| **it == b'\n').count() as u64;
            rest.unsplit(self.text.split());
            self.text = rest;
        }
    }

    /// Skips whitespace, commas and array brackets up to the next object.
    fn skip_separators(&mut self, is_end: bool) -> Result<Option<PartialObject>, LineError> {
        let mut passed = 0;
        let line = loop {
            match self.text.get(passed) {
                None => break None,
                Some(b'\n') => (self.line, self.skips_line) = (self.line + 1, false),
                Some(_) if self.skips_line => {}
                Some(b'{') => break Some(self.line),
                Some(b'[') if self.array.is_none() => self.array = Some(self.line),
                Some(b']') if self.array.is_some() => self.array = None,
                // 0xEF, 0xBB and 0xBF form the UTF-8 byte order mark, which can also appear in the middle of
                // concatenated files.
                Some(b' ' | b'\t' | b'\r' | b',' | 0xEF | 0xBB | 0xBF) => {}
                Some(_) => match self.non_object_error(passed, is_end) {
                    Some(fault) => {
                        drop(self.text.split_to(passed));
                        self.skips_line = true;
                        return Err(fault);
                    }
                    None => break None,
                },
            }
            passed += 1;
        };
        drop(self.text.split_to(passed));
        let open = |line| PartialObject { line, ..PartialObject::default() };
        Ok(line.map(open))
    }

    /// Returns the error for input at offset `from` that is not a JSON object. Returns `None` if too little input has
    /// arrived to quote it in the error message.
    fn non_object_error(&self, from: usize, is_end: bool) -> Option<LineError> {
        let rest = self.text.get(from..).unwrap_or_default();
        if !is_end && rest.len() < 4 * QUOTED_CHARACTERS && !rest.contains(&b'\n') {
            return None;
        }
        let rest = String::from_utf8_lossy(rest.get(..4 * QUOTED_CHARACTERS).unwrap_or(rest));
        if rest.lines().next().is_some_and(|line| line.contains('\0')) {
            let cause = "expected a JSON object, got binary data; if the file is an archive such as tar, unpack it first, and \
                         otherwise it is corrupt";
            return Some(LineError { line: self.line, cause: cause.to_owned() });
        }
        let quoted: String =
            rest.chars().take_while(|it| !it.is_control()).take(QUOTED_CHARACTERS).collect();
        let quoted = quoted.trim_end();
        let hint = format_hints::explain_non_object(quoted);
        let cause = format!("expected a JSON object, got {quoted}; {hint}");
        Some(LineError { line: self.line, cause })
    }
}

impl PartialObject {
    /// Returns the offset at which the object ends or turns out to be invalid, or `None` if more text is needed.
    fn find_end(&mut self, text: &[u8], line: &mut u64) -> Option<usize> {
        let rest = text.get(self.scanned..).unwrap_or_default();
        for (byte, end) in rest.iter().zip(self.scanned + 1..) {
            if self.is_in_text {
                match byte {
                    b'\n' => return Some(end - 1), // a quote is missing
                    _ if self.is_escaped => self.is_escaped = false,
                    b'\\' => self.is_escaped = true,
                    b'"' => self.is_in_text = false,
                    _ => {}
                }
                continue;
            }
            match byte {
                b'"' => self.is_in_text = true,
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' if self.depth <= 1 => return Some(end),
                b'}' | b']' => self.depth -= 1,
                b'\n' => {
                    if end >= self.next_try {
                        if !is_json_prefix(text.get(..end).unwrap_or_default()) {
                            return Some(end - 1);
                        }
                        self.next_try = end * 2;
                    }
                    *line += 1;
                }
                _ => {}
            }
        }
        self.scanned = text.len();
        None
    }
}

fn is_json_prefix(text: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(text).err().is_none_or(|error| error.is_eof())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns each object's line and text. Checks that the chunk size does not matter.
    fn split_objects(text: &str) -> Result<Vec<(u64, String)>, LineError> {
        let mut results = Vec::new();
        for piece in [1, 7, text.len().max(1)] {
            let (mut values, mut all) = (JsonSplitter::new(), Vec::new());
            let pieces = text.as_bytes().chunks(piece).map(|piece| (piece, false));
            let result = pieces.chain([(&[][..], true)]).try_for_each(|(piece, is_end)| {
                values.text.extend_from_slice(piece);
                while let Some(RawObject { line, text }) = values.next_object(is_end)? {
                    all.push((line, String::from_utf8(text.to_vec()).unwrap()));
                }
                Ok(())
            });
            results.push(result.map(|()| all));
        }
        assert_eq!(results.first(), results.last());
        results.remove(1)
    }

    #[test]
    fn objects_are_split_from_lines_arrays_and_concatenated_json() {
        let (a, b) = (r#"{"a":"}\"{"}"#.to_owned(), r#"{"b":[{}]}"#.to_owned());
        for (form, places) in [
            (format!("{a}\n{b}\n"), [1, 2]),
            (format!("{a}\r\n\r\n{b}"), [1, 3]),
            (format!("\u{FEFF}{a},\n{b},\n"), [1, 2]),
            (format!("[\n  {a},\n  {b}\n]\n"), [2, 3]),
            (format!("[{a},{b}]"), [1, 1]),
            (format!("{a}{b}"), [1, 1]),
            (format!("{a}\n\u{FEFF}{b}"), [1, 2]),
        ] {
            let [first, second] = places;
            let expected = [(first, a.clone()), (second, b.clone())];
            assert_eq!(split_objects(&form).as_deref(), Ok(&expected[..]), "{form}");
        }
        let long = "{\n  \"a\": {\n    \"b\": 1\n  }\n}".to_owned();
        let expected = [(1, long.clone()), (6, a.clone())];
        assert_eq!(split_objects(&format!("{long}\n{a}\n")).as_deref(), Ok(&expected[..]));
        assert_eq!(split_objects(" \n"), Ok(Vec::new()));
    }

    #[test]
    fn a_missing_brace_or_quote_does_not_consume_the_rest_of_the_file() {
        let rest = "{\"stream_id\":\"s\"}\n".repeat(1_000);
        for broken in [r#"{"a":{"b":1}"#, r#"{"a":"b}"#, "{\n\"a\":1,\n\"b\":2,\n\"c\":3"] {
            let mut values = JsonSplitter::new();
            values.text.extend_from_slice(format!("{broken}\n{rest}").as_bytes());
            let first = values.next_object(false).unwrap().unwrap();
            assert_eq!(first.line, 1);
            assert!(first.text.len() < 100, "{} bytes", first.text.len());
        }
        let cut = split_objects("{\"a\":1}\n{\"a\":").unwrap();
        assert_eq!(cut.last(), Some(&(2, "{\"a\":".to_owned())));
    }

    #[test]
    fn non_object_input_is_reported_with_its_line_number() {
        let fault = |line, cause: &str| Err(LineError { line, cause: cause.to_owned() });
        let text = "{}\nstream_id,event_name\n";
        let hint = format_hints::explain_non_object("stream_id,event_name");
        let cause = format!("expected a JSON object, got stream_id,event_name; {hint}");
        let expected: Result<(), _> = fault(2, &cause);
        let mut values = JsonSplitter::new();
        values.text.extend_from_slice(text.as_bytes());
        assert!(values.next_object(false).unwrap().is_some());
        assert_eq!(values.next_object(false).map(drop), expected);
        assert!(split_objects("{}\n[{},\n").unwrap_err().cause.contains("not closed"));
        assert_eq!(split_objects("[[{}]]").unwrap_err().line, 1);
    }
}
