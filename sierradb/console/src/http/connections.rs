//! Keeps one connection slot free, so that visitors without a login cannot take all of them.
//!
//! A connection that would take the last slot evicts the longest-idle connection whose last request had no login.
//! Refusing the new connection instead would also refuse users who want to log in.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::limits::MAX_CONNECTIONS;

/// The open connections of browsers. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Connections(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    next_number: u64,
    entries: BTreeMap<u64, Entry>,
}

struct Entry {
    /// When the connection was accepted or last sent a request, or `None` if its last request came from a logged-in
    /// user.
    anonymous_since: Option<Instant>,
    displaced: Arc<Notify>,
}

/// A guard that keeps a browser connection registered as open until it is dropped.
pub(crate) struct Connection {
    connections: Connections,
    number: u64,
    displaced: Arc<Notify>,
}

impl Connections {
    pub(crate) fn open(&self) -> Connection {
        let mut table = self.table();
        if table.entries.len() + 1 >= MAX_CONNECTIONS {
            let entries = table.entries.iter();
            let anonymous = entries.filter_map(|(number, it)| Some((it.anonymous_since?, *number)));
            let oldest = anonymous.min();
            if let Some(entry) = oldest.and_then(|(_, number)| table.entries.remove(&number)) {
                entry.displaced.notify_one();
            }
        }
        let (number, displaced) = (table.next_number, Arc::new(Notify::new()));
        table.next_number += 1;
        let entry =
            Entry { anonymous_since: Some(Instant::now()), displaced: Arc::clone(&displaced) };
        table.entries.insert(number, entry);
        Connection { connections: self.clone(), number, displaced }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Connection {
    pub(super) fn record_request(&self, has_login: bool) {
        if let Some(entry) = self.connections.table().entries.get_mut(&self.number) {
            entry.anonymous_since = (!has_login).then(Instant::now);
        }
    }

    /// Completes when the connection must be closed to make room for another.
    pub(crate) async fn wait_evicted(&self) {
        self.displaced.notified().await;
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.connections.table().entries.remove(&self.number);
    }
}
