//! Recognizes a file that has its newest event first, even if no stream has two events in it.

use crate::cli::tool::import::EventLine;
use crate::cli::tool::import::json_splitter::LineError;

/// Timestamps in random order, as in a file sorted by stream, fall this often in a row in one of 362,880 files.
const LEAST_FALLS: u64 = 8;

#[derive(Default)]
pub(super) struct TimeOrder {
    /// The number and timestamp of the last line that has one.
    last: Option<(u64, u64)>,
    falls: u64,
    has_rise: bool,
}

impl TimeOrder {
    pub(super) fn add(&mut self, line: &EventLine) {
        let states_order = line.is_ordered || line.position.is_some() || line.is_placeholder();
        let Some(to) = line.event.timestamp_ms.filter(|_| !states_order) else { return };
        if let Some((_, from)) = self.last.replace((line.number, to)) {
            self.falls += u64::from(to < from);
            self.has_rise |= to > from;
        }
    }

    pub(super) fn check_end(&self) -> Option<LineError> {
        let (line, _) = self.last.filter(|_| self.falls >= LEAST_FALLS && !self.has_rise)?;
        let cause = "timestamp falls through the whole file, up to this line; sort the file so that the oldest event is first. \
                     If the order across streams does not matter, add --unordered";
        Some(LineError { line, cause: cause.to_owned() })
    }
}
