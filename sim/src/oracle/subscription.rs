//! P9: a subscription delivers each matching event once, in order and within its window, and resumes where it left off.

use std::collections::BTreeMap;

use crate::history::{SeenEvent, StreamKey};
use crate::violation::{CheckResult, Violation, require};

/// A stream or partition that a subscription follows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// A stream, whose positions are versions.
    Stream(StreamKey),
    /// A partition, whose positions are sequences.
    Partition(u16),
}

/// The range of valid start positions for a subscription that asks only for new events of a stream or partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StartRange {
    /// The source's end as clients had observed it when the subscription was requested. No earlier event may be
    /// delivered.
    pub floor: u64,
    /// The source's end when the subscription was confirmed. No event from this position on may be skipped.
    pub ceiling: u64,
}

/// The model of one subscription, kept across reconnections.
#[derive(Debug, Default)]
pub struct Subscription {
    /// The next expected position in each subscribed stream or partition, if known.
    next: BTreeMap<Source, u64>,
    /// The valid start ranges of the sources whose position is not known yet.
    latest: BTreeMap<Source, StartRange>,
    /// The cursor of the next frame, and the first unacknowledged cursor, on the current connection.
    cursor: u64,
    acked: u64,
    window: Option<u64>,
    /// Events received.
    pub received: u64,
}

impl Subscription {
    /// Creates a subscription that allows at most `window` unacknowledged events.
    pub fn new(window: Option<u64>) -> Self {
        Self { window, ..Self::default() }
    }

    /// Records that the subscription to `source` starts at `position`.
    pub fn start_at(&mut self, source: Source, position: u64) {
        self.next.insert(source, position);
    }

    /// Records that the subscription to `source` asks only for new events, and must start within the bounds `latest`.
    pub fn start_latest(&mut self, source: Source, latest: StartRange) {
        self.latest.insert(source, latest);
    }

    /// Advances a source's expected position past trimmed events. `pass(n)` returns the first position at or after `n`
    /// that must not be skipped.
    pub fn skip_trimmed(&mut self, source: &Source, pass: impl Fn(u64) -> u64) {
        let ceiling = self.latest.get_mut(source).map(|it| &mut it.ceiling);
        if let Some(position) = self.next.get_mut(source).or(ceiling) {
            *position = pass(*position);
        }
    }

    /// Position of the next event of a source; `None` if that is not known yet.
    pub fn next_position(&self, source: &Source) -> Option<u64> {
        self.next.get(source).copied()
    }

    /// Returns the next expected position of each subscribed stream or partition for which it is known.
    pub fn positions(&self) -> impl Iterator<Item = (&Source, u64)> {
        self.next.iter().map(|(source, next)| (source, *next))
    }

    /// Records a resubscription, which restarts the cursors at 0.
    pub fn resubscribe(&mut self) {
        (self.cursor, self.acked) = (0, 0);
    }

    /// Records an acknowledgement of the events up to `cursor`. Returns false if they were already acknowledged.
    pub fn acknowledge(&mut self, cursor: u64) -> bool {
        let is_new = cursor + 1 > self.acked;
        self.acked = self.acked.max(cursor + 1);
        is_new
    }

    /// Returns the cursor of the last event pushed on this connection, or `None` if no event has been pushed yet.
    pub fn last_cursor(&self) -> Option<u64> {
        self.cursor.checked_sub(1)
    }

    /// Checks and records a pushed event.
    ///
    /// # Errors
    /// Fails if the event is not the next of a subscribed source, has the wrong cursor, or exceeds the window.
    pub fn check_event(&mut self, source: &Source, cursor: u64, seen: &SeenEvent) -> CheckResult {
        require(cursor == self.cursor, "subscription", "cursor", || {
            format!("{source:?}: got cursor {cursor}, expected {}", self.cursor)
        })?;
        self.cursor += 1;
        self.received += 1;
        let open = self.cursor - self.acked;
        require(self.window.is_none_or(|window| open <= window), "subscription", "window", || {
            format!("{source:?}: {open} frames unacknowledged, window {:?}", self.window)
        })?;
        let position = match source {
            Source::Stream(_) => seen.version,
            Source::Partition(_) => seen.sequence,
        };
        let broken = |code: &str, detail: String| Err(Violation::new("subscription", code, detail));
        match (self.next.get(source), self.latest.get(source)) {
            (Some(next), _) if position > *next => {
                return broken("gap", format!("{source:?}: got {position}, expected {next}"));
            }
            (Some(next), _) if position < *next => {
                return broken("again", format!("{source:?}: got {position}, expected {next}"));
            }
            (None, Some(latest)) if !(latest.floor..=latest.ceiling).contains(&position) => {
                return broken("latest", format!("{source:?}: begins at {position}, {latest:?}"));
            }
            (None, None) => {
                return broken("foreign", format!("{source:?} at {position} was not requested"));
            }
            _ => {}
        }
        self.next.insert(source.clone(), position + 1);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn event_at(sequence: u64) -> SeenEvent {
        SeenEvent {
            tags: Vec::new(),
            is_erased: false,
            id: u128::from(sequence),
            partition: 1,
            sequence,
            version: 0,
            partition_key: 0,
            transaction_id: None,
            timestamp_ns: 0,
            stream: Bytes::new(),
            name: Bytes::new(),
            metadata: Bytes::new(),
            payload: Bytes::new(),
        }
    }

    fn follow(start: u64, positions: &[u64]) -> CheckResult {
        let mut subscription = Subscription::new(Some(3));
        subscription.start_at(Source::Partition(1), start);
        for (cursor, position) in (0..).zip(positions) {
            subscription.check_event(&Source::Partition(1), cursor, &event_at(*position))?;
        }
        Ok(())
    }

    #[test]
    fn gaps_duplicates_and_window_overruns_are_detected() {
        let code = |result: CheckResult| result.unwrap_err().signature;
        assert_eq!(follow(4, &[4, 5, 6]), Ok(()));
        assert_eq!(code(follow(4, &[4, 6])), "subscription/gap");
        assert_eq!(code(follow(4, &[4, 4])), "subscription/again");
        assert_eq!(code(follow(4, &[4, 5, 6, 7])), "subscription/window");
        let mut subscription = Subscription::new(None);
        let foreign = subscription.check_event(&Source::Partition(2), 0, &event_at(0));
        assert_eq!(code(foreign), "subscription/foreign");
        let checked = subscription.check_event(&Source::Partition(2), 9, &event_at(0));
        assert_eq!(code(checked), "subscription/cursor");
    }

    #[test]
    fn from_latest_must_start_between_the_log_ends_at_request_and_at_confirmation() {
        for (position, is_right) in [(2, false), (3, true), (5, true), (6, false)] {
            let mut subscription = Subscription::new(None);
            let latest = StartRange { floor: 3, ceiling: 5 };
            subscription.start_latest(Source::Partition(1), latest);
            let result = subscription.check_event(&Source::Partition(1), 0, &event_at(position));
            assert_eq!(result.is_ok(), is_right, "{position}");
        }
    }
}
