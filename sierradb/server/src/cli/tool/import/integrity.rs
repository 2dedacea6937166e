//! Checks that the dumps in the input are complete, by the marks that `dump` gives each line.
//!
//! Several dumps may follow each other. Lines without marks, as from other programs, are not checked.

use sierradb_protocol::KeyRule;

use crate::cli::tool::dump::{END_FIELD, FAILURE_FIELD, NUMBER_FIELD};
use crate::cli::tool::import::json_splitter::LineError;

const DUMP_AGAIN_HINT: &str = "make the dump again";

const PARTIAL_HINT: &str =
    "Get a complete copy, or add --partial if you have filtered or split it on purpose";

/// What `dump` adds to a line.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(in crate::cli::tool) struct DumpMarks {
    pub(super) number: Option<u64>,
    pub(super) is_end: bool,
    /// The key rule of the dumped database, in the first line.
    pub(super) key_rule: Option<KeyRule>,
}

/// The lines that a dump may lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MayLack {
    Nothing,
    /// Any but its last one. `--renumber` is given for streams that lack events, but a cut is always an accident.
    InnerLines,
    Anything,
}

/// Follows the marks of the input. It reports only the first fault, because the remedy is the same for all.
pub(super) struct Completeness {
    may_lack: MayLack,
    /// The input line and the number of the last marked line, unless that has ended its dump.
    open: Option<(u64, u64)>,
}

impl Completeness {
    pub(super) fn new(may_lack: MayLack) -> Self {
        Self { may_lack, open: None }
    }

    pub(super) fn check_line(&mut self, line: u64, marks: DumpMarks) -> Option<LineError> {
        let number = marks.number.filter(|_| self.may_lack != MayLack::Anything)?;
        let expected = self.open.map_or(1, |(_, last)| last.saturating_add(1));
        if number == expected || number > expected && self.may_lack == MayLack::InnerLines {
            self.open = (!marks.is_end).then_some((line, number));
            return None;
        }
        self.stop();
        let cause = format!(
            "the dump is incomplete or out of order: {NUMBER_FIELD} is {number}, but should be {expected}. {PARTIAL_HINT}"
        );
        Some(LineError { line, cause })
    }

    pub(super) fn check_end(&self) -> Option<LineError> {
        let (line, _) = self.open?;
        let cause = format!(
            "the dump is cut off after this line: no line has \"{END_FIELD}\":true. {PARTIAL_HINT}"
        );
        Some(LineError { line, cause })
    }

    /// Ends the check, for example because the marks of an invalid line are unknown.
    pub(super) fn stop(&mut self) {
        *self = Self::new(MayLack::Anything);
    }
}

/// Returns an error message if `line` is the last line of a dump that failed or was killed.
pub(super) fn detect_failed_dump(line: &[u8]) -> Option<String> {
    // The second brace belongs to a later dump that was appended to the file.
    if line.trim_ascii() == b"{" || line.starts_with(br#"{{""#) {
        return Some(format!(
            "an object is not closed, because the dump was interrupted or the file is truncated; {DUMP_AGAIN_HINT}"
        ));
    }
    let object: serde_json::Value = serde_json::from_slice(line).ok()?;
    let reason = object.get(FAILURE_FIELD)?.as_str()?;
    Some(format!("the dump is incomplete, because it failed ({reason}); {DUMP_AGAIN_HINT}"))
}
