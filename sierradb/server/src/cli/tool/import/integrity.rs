//! Checks that the dumps in the input are complete, by the marks that `dump` gives each line.
//!
//! Several dumps may follow each other. Lines without marks, as from other programs, are not checked.

use std::collections::BTreeMap;

use sierradb_protocol::KeyRule;

use crate::cli::tool::dump::{END_FIELD, FAILURE_FIELD, NUMBER_FIELD, Predecessor};
use crate::cli::tool::import::EventLine;
use crate::cli::tool::import::json_splitter::LineError;

const DUMP_AGAIN_HINT: &str = "make the dump again";

const PARTIAL_HINT: &str = "Get a complete copy, or add --partial if you have filtered or split it on purpose, or made it with --skip-damaged";

/// What `dump` adds to a line.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(in crate::cli::tool) struct DumpMarks {
    pub(super) number: Option<u64>,
    pub(super) is_end: bool,
    /// The key rule of the dumped database, in the first line.
    pub(super) key_rule: Option<KeyRule>,
    /// In the first line of a continued dump.
    pub(super) predecessor: Option<Predecessor>,
}

/// Follows the marks of the input. It reports only the first fault, because the remedy is the same for all.
pub(super) struct Completeness {
    is_stopped: bool,
    /// The input line and the number of the last marked line, unless that has ended its dump.
    open: Option<(u64, u64)>,
    /// The highest sequence so far in each partition of the dumped database.
    sequences: BTreeMap<u16, u64>,
}

impl Completeness {
    pub(super) fn new(is_partial: bool) -> Self {
        Self { is_stopped: is_partial, open: None, sequences: BTreeMap::new() }
    }

    /// Returns the event that the database must have, if `line` continues a dump that is not earlier in the input.
    pub(super) fn required_event(&mut self, line: &EventLine) -> Option<Predecessor> {
        let is_missing = |Predecessor { position: (partition, sequence), .. }: &Predecessor| {
            !self.is_stopped && self.sequences.get(partition).is_none_or(|last| last < sequence)
        };
        let required = line.marks.predecessor.filter(is_missing);
        if let Some((partition, sequence)) = line.position {
            let last = self.sequences.entry(partition).or_default();
            *last = sequence.max(*last);
        }
        required
    }

    pub(super) fn check_line(&mut self, line: u64, marks: DumpMarks) -> Option<LineError> {
        let number = marks.number.filter(|_| !self.is_stopped)?;
        let expected = self.open.map_or(1, |(_, last)| last.saturating_add(1));
        if number == expected {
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
        *self = Self::new(true);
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
