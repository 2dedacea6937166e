//! Flow control for a subscription: tracks which events have been sent and which have been acknowledged.
//!
//! Cursors number the event frames of one subscription from 0. `sent_next` is the first unsent cursor, and `acked_next`
//! the first unacknowledged cursor.
//! Invariants: `acked_next <= sent_next`, and with a limit they are at most `limit` apart.

use sierradb_protocol::Refusal;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Window {
    limit: Option<u64>,
    sent_next: u64,
    acked_next: u64,
}

impl Window {
    /// Creates a window that allows `limit` unacknowledged events, or any number if `limit` is `None`.
    pub(crate) fn new(limit: Option<u64>) -> Self {
        Self { limit, sent_next: 0, acked_next: 0 }
    }

    /// Returns how many more events may be sent before the client must acknowledge some.
    pub(crate) fn credit(&self) -> u64 {
        match self.limit {
            Some(limit) => limit - (self.sent_next - self.acked_next),
            None => u64::MAX,
        }
    }

    /// Returns the first unacknowledged cursor, or `None` if the subscription has no window limit and the client has
    /// never sent `EACK`.
    pub(crate) fn first_unacknowledged(&self) -> Option<u64> {
        (self.limit.is_some() || self.acked_next > 0).then_some(self.acked_next)
    }

    /// Allocates the cursor for an event that is about to be sent. Panics if the window is full.
    pub(crate) fn allocate_cursor(&mut self) -> u64 {
        assert!(self.credit() > 0, "an event is sent only into an open window");
        let cursor = self.sent_next;
        self.sent_next += 1;
        self.assert_invariants();
        cursor
    }

    /// Acknowledges all events up to and including `cursor`. Repeating the last acknowledgement is allowed, and an
    /// error leaves the window unchanged.
    pub(crate) fn acknowledge(&mut self, cursor: u64) -> Result<(), Refusal> {
        if cursor >= self.sent_next {
            let last_sent = self.sent_next.checked_sub(1);
            return Err(Refusal::CursorNotSent { cursor, last_sent });
        }
        match self.acked_next.checked_sub(1) {
            Some(acknowledged) if cursor < acknowledged => {
                return Err(Refusal::CursorBehind { cursor, acknowledged });
            }
            _ => self.acked_next = cursor + 1,
        }
        self.assert_invariants();
        Ok(())
    }

    fn assert_invariants(&self) {
        assert!(self.acked_next <= self.sent_next, "acknowledged beyond what was sent");
        let open = self.sent_next - self.acked_next;
        assert!(self.limit.is_none_or(|limit| open <= limit), "more sent than the window holds");
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn acknowledging_an_unsent_or_outdated_cursor_fails_and_leaves_the_window_unchanged() {
        let mut window = Window::new(None);
        let text = |result: Result<(), Refusal>| result.unwrap_err().to_string();
        assert_eq!(
            text(window.acknowledge(9)),
            "cursor 9 was not sent yet: no event has been sent"
        );
        for cursor in 0..8 {
            assert_eq!(window.allocate_cursor(), cursor);
        }
        assert_eq!(
            text(window.acknowledge(9)),
            "cursor 9 was not sent yet: the last cursor sent is 7"
        );
        window.acknowledge(5).unwrap();
        window.acknowledge(5).unwrap();
        assert_eq!(text(window.acknowledge(3)), "cursor 3 is behind the acknowledged cursor 5");
        assert_eq!(window.acked_next, 6);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn unacknowledged_events_never_exceed_the_limit(limit in 1..5_u64, acks in prop::collection::vec(0..40_u64, 0..40)) {
            let mut window = Window::new(Some(limit));
            let (mut sent, mut acked) = (0, None);
            for cursor in acks {
                while window.credit() > 0 {
                    prop_assert_eq!(window.allocate_cursor(), sent);
                    sent += 1;
                }
                let good = cursor < sent && acked.is_none_or(|acked| cursor >= acked);
                prop_assert_eq!(window.acknowledge(cursor).is_ok(), good);
                if good {
                    acked = Some(cursor);
                }
                let open = sent - acked.map_or(0, |acked| acked + 1);
                prop_assert_eq!(window.credit(), limit - open);
            }
        }
    }
}
