//! The generated event ids of appends whose replies were lost, kept for the client library's repeat.
//!
//! A Redis library that gives up on a reply closes its connection, opens another, and sends the request again. If the
//! repeat gets the event ids of the first attempt, the store treats it as a retry. A request is known by its
//! *fingerprint*, a hash of its content, user and host. The server can see the two connections in any order:
//!
//! | When the repeat arrives, the first attempt is | Table | Outcome |
//! |---|---|---|
//! | on a connection that has ended | `abandoned` | The repeat takes its ids |
//! | on a connection that has not ended yet | `unanswered` | The repeat waits until it is answered or abandoned |
//! | not started yet | `openings` | The repeat runs, and the first attempt is dropped |
//!
//! Invariants:
//! - An id is handed out once, and only if its append was not answered.
//! - A connection waits only for older connections, so waits have no cycle.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sierradb_io::{Mono, Shutdown};
use uuid::Uuid;

use crate::base::mutex::lock;

/// How long a repeat is expected. redis-py gives up after about this time.
pub(crate) const REPEAT_WINDOW: Duration = Duration::from_secs(60);

/// The most event ids that are kept for ended connections. The oldest are forgotten first.
const ABANDONED_IDS_MAX: usize = 1 << 17;

/// The most first appends of connections that are remembered. The oldest are forgotten first.
const OPENINGS_MAX: usize = 4_096;

/// The hash of a request, and of the user and host that sent it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fingerprint(pub(crate) u64);

/// The unanswered appends of one ended connection.
#[derive(Debug)]
pub(crate) struct AbandonedAppends {
    /// The generated ids in request order, each with the fingerprint of its request.
    pub(crate) ids: Vec<(Fingerprint, Uuid)>,
    /// The last time at which the client was known to be connected.
    pub(crate) open_at: Mono,
    pub(crate) ended_at: Mono,
    /// When the first attempt ended, if this connection was itself a repeat. Otherwise `ended_at`.
    pub(crate) first_ended_at: Mono,
    /// Whether the client has waited so long for a reply that it probably closed for that reason.
    pub(crate) has_timed_out: bool,
    /// Set once a later event was found in the stream. Only the connection that replaced this one may then take the ids.
    pub(crate) is_superseded: AtomicBool,
}

/// The generated id of one abandoned event.
#[derive(Debug, Clone)]
pub(crate) struct AbandonedId {
    pub(crate) event_id: Uuid,
    pub(crate) appends: Arc<AbandonedAppends>,
    /// The numbers of all ids of `appends`.
    numbers: Range<u64>,
}

/// The connection that is about to start an append.
#[derive(Clone, Copy)]
pub(crate) struct Sender {
    pub(crate) client_id: u64,
    /// When the connection was accepted, if this is its first append.
    pub(crate) new_since: Option<Mono>,
    /// If the client has closed, the last time at which it was known to be connected.
    pub(crate) closed_after: Option<Mono>,
}

#[derive(Debug, Default)]
pub(crate) struct LostReplies {
    tables: Mutex<Tables>,
    /// Whether `Tables::abandoned` has entries. It spares most appends the lock.
    has_abandoned: AtomicBool,
}

#[derive(Debug, Default)]
struct Tables {
    /// The oldest unanswered append of each connection, by its client id, with the signal for those who wait for it.
    unanswered: BTreeMap<(Fingerprint, u64), Option<Shutdown>>,
    /// The first appends of recent connections, each with the time at which its connection was accepted.
    openings: VecDeque<(Fingerprint, Mono)>,
    /// The ids that no repeat has taken. They are numbered consecutively, so that equal requests get them in order.
    abandoned: BTreeMap<(Fingerprint, u64), AbandonedId>,
    /// The origins of `abandoned`, oldest first, each with the number of its first id.
    connections: VecDeque<(u64, Arc<AbandonedAppends>)>,
    next_number: u64,
}

impl LostReplies {
    /// Registers the oldest unanswered append of a connection, until [`Self::unregister`]. Returns true if the client has
    /// closed this connection, and its repeat has already started.
    pub(crate) fn register(&self, request: Fingerprint, sender: Sender) -> bool {
        let mut tables = lock(&self.tables);
        tables.unanswered.entry((request, sender.client_id)).or_default();
        if let Some(open_at) = sender.closed_after
            && let Some(at) =
                tables.openings.iter().position(|it| it.0 == request && it.1 > open_at)
        {
            tables.openings.remove(at);
            return true;
        }
        if let Some(since) = sender.new_since
            && tables.unanswered.range((request, 0)..(request, sender.client_id)).next().is_none()
            && tables.first_abandoned(request, 0).is_none()
        {
            if tables.openings.len() == OPENINGS_MAX {
                tables.openings.pop_front();
            }
            tables.openings.push_back((request, since));
        }
        false
    }

    /// Returns a signal of the latest older connection that has registered `request`. It fires once that is answered or abandoned.
    pub(crate) fn older_attempt(&self, request: Fingerprint, client_id: u64) -> Option<Shutdown> {
        let mut tables = lock(&self.tables);
        let (_, signal) =
            tables.unanswered.range_mut((request, 0)..(request, client_id)).next_back()?;
        Some(signal.get_or_insert_with(Shutdown::new).clone())
    }

    pub(crate) fn unregister(&self, request: Fingerprint, client_id: u64) {
        let signal = lock(&self.tables).unanswered.remove(&(request, client_id));
        signal.flatten().iter().for_each(Shutdown::cancel);
    }

    /// Keeps the ids of a connection's unanswered appends. Call it before [`Self::unregister`].
    pub(crate) fn abandon(&self, appends: AbandonedAppends) {
        let (mut tables, appends) = (lock(&self.tables), Arc::new(appends));
        let first = tables.next_number;
        tables.next_number += appends.ids.len() as u64;
        let numbers = first..tables.next_number;
        for (&(request, event_id), number) in appends.ids.iter().zip(first..) {
            let id =
                AbandonedId { event_id, appends: Arc::clone(&appends), numbers: numbers.clone() };
            tables.abandoned.insert((request, number), id);
        }
        tables.connections.push_back((first, Arc::clone(&appends)));
        tables.expire(appends.ended_at);
        self.has_abandoned.store(true, Ordering::Release);
    }

    /// Returns the appends that `request` may repeat, and the first id that it would get. Several connections can have
    /// abandoned equal requests, so it prefers the appends that `is_own` accepts, and then those that are not superseded.
    pub(crate) fn find(
        &self,
        request: Fingerprint,
        now: Mono,
        is_own: impl Fn(&Arc<AbandonedAppends>) -> bool,
    ) -> Option<AbandonedId> {
        if !self.has_abandoned.load(Ordering::Acquire) {
            return None;
        }
        let mut tables = lock(&self.tables);
        tables.expire(now);
        self.has_abandoned.store(!tables.abandoned.is_empty(), Ordering::Release);
        let next = |last: &&AbandonedId| tables.first_abandoned(request, last.numbers.end);
        let all = || std::iter::successors(tables.first_abandoned(request, 0), next);
        let is_current = |it: &&AbandonedId| !it.appends.is_superseded.load(Ordering::Acquire);
        all().find(|it| is_own(&it.appends)).or_else(|| all().find(is_current)).cloned()
    }

    /// Takes the `count` ids of one `request` of the connection that has abandoned `first`. Returns none if another repeat
    /// has just taken them.
    pub(crate) fn take(
        &self,
        request: Fingerprint,
        first: &AbandonedId,
        count: usize,
    ) -> Vec<Uuid> {
        let mut tables = lock(&self.tables);
        let range = (request, first.numbers.start)..(request, first.numbers.end);
        tables
            .abandoned
            .extract_if(range, |_, _| true)
            .take(count)
            .map(|it| it.1.event_id)
            .collect()
    }
}

impl Tables {
    fn first_abandoned(&self, request: Fingerprint, start: u64) -> Option<&AbandonedId> {
        self.abandoned.range((request, start)..=(request, u64::MAX)).next().map(|(_, it)| it)
    }

    fn expire(&mut self, now: Mono) {
        while self.connections.front().is_some_and(|(first, appends)| {
            now.since(appends.ended_at) > REPEAT_WINDOW
                || self.next_number - first > ABANDONED_IDS_MAX as u64
        }) && let Some((first, appends)) = self.connections.pop_front()
        {
            for ((request, _), number) in appends.ids.iter().zip(first..) {
                self.abandoned.remove(&(*request, number));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST: Fingerprint = Fingerprint(7);

    fn abandon(table: &LostReplies, request: Fingerprint, count: usize) {
        let ids = (0..count).map(|nth| (request, Uuid::from_u128(nth as u128))).collect();
        let is_superseded = AtomicBool::new(false);
        table.abandon(AbandonedAppends {
            ids,
            open_at: Mono(0),
            ended_at: Mono(0),
            first_ended_at: Mono(0),
            has_timed_out: false,
            is_superseded,
        });
    }

    #[test]
    fn abandoned_ids_are_taken_once_and_in_order_until_they_expire() {
        let table = LostReplies::default();
        abandon(&table, REQUEST, 3);
        let find = |now| table.find(REQUEST, now, |_| false);
        assert_eq!(table.take(REQUEST, &find(Mono(0)).unwrap(), 2), [0, 1].map(Uuid::from_u128));
        assert_eq!(find(Mono(0) + REPEAT_WINDOW).unwrap().event_id, Uuid::from_u128(2));
        assert!(find(Mono(1) + REPEAT_WINDOW).is_none());
    }

    #[test]
    fn the_oldest_ids_make_room_for_new_ones() {
        let table = LostReplies::default();
        abandon(&table, REQUEST, 1);
        abandon(&table, Fingerprint(8), ABANDONED_IDS_MAX);
        assert!(table.find(REQUEST, Mono(0), |_| true).is_none());
        assert_eq!(lock(&table.tables).abandoned.len(), ABANDONED_IDS_MAX);
    }
}
