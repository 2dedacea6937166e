//! Schedules retries of failed index work with exponential backoff.

use std::collections::BTreeMap;

use sierradb_io::Mono;

use crate::base::limits::{INDEX_RETRY_INTERVAL, INDEX_RETRY_MAX};
use crate::index::file::run::Span;

/// The failure count and the time of the next attempt, by bucket and segment span.
#[derive(Debug, Default)]
pub(super) struct Retries(BTreeMap<(u16, Span), (u32, Mono)>);

impl Retries {
    pub(super) fn may_try(&self, bucket_id: u16, span: Span, now: Mono) -> bool {
        self.0.get(&(bucket_id, span)).is_none_or(|(_, not_before)| *not_before <= now)
    }

    /// Records a failure, and returns whether it is the first.
    pub(super) fn record_failure(&mut self, bucket_id: u16, span: Span, now: Mono) -> bool {
        // Drop old entries: work that has not failed again for this long has succeeded or is no longer needed.
        self.0.retain(|key, (_, not_before)| {
            *key == (bucket_id, span) || now < *not_before + INDEX_RETRY_MAX
        });
        let (failures, not_before) = self.0.entry((bucket_id, span)).or_insert((0, now));
        let pause = INDEX_RETRY_INTERVAL.saturating_mul(1 << (*failures).min(16));
        (*failures, *not_before) = (failures.saturating_add(1), now + pause.min(INDEX_RETRY_MAX));
        *failures == 1
    }

    pub(super) fn next_after(&self, then: Mono) -> Option<Mono> {
        self.0.values().map(|(_, not_before)| *not_before).filter(|at| *at > then).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_backoff_doubles_up_to_its_cap_even_when_attempts_are_far_apart() {
        let (mut retries, span, mut now) =
            (Retries::default(), Span { first: 1, last: 16 }, Mono(0));
        for seconds in [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 600, 600] {
            now = now + INDEX_RETRY_MAX * 5;
            assert_eq!(retries.record_failure(0, span, now), seconds == 1);
            assert_eq!(retries.next_after(now).unwrap().since(now).as_secs(), seconds);
            assert!(!retries.may_try(0, span, now) && retries.may_try(1, span, now));
        }
    }
}
