//! Describes an `EREAD` or `EALL`, whichever form of the command the client has sent.

use std::sync::Arc;
use std::time::Duration;

use sierradb::backup::Fork;
use sierradb_io::{Io, Mono, Shutdown, site};
use sierradb_net::Dialect;
use sierradb_protocol::Cursor;
use sierradb_protocol::command::ReadSources;
use uuid::Uuid;

use crate::base::filters::HeldSearch;
use crate::base::limits::SEARCH_TIME_MS;
use crate::base::metrics::Metrics;
use crate::data::store::Store;

/// The parts of the server that reads use.
pub(crate) struct Reader {
    pub(crate) io: Io,
    pub(crate) database: Store,
    /// The fork point, if the database was restored from a backup.
    pub(crate) fork: Option<Fork>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) stopping: Shutdown,
    pub(crate) reply_max_bytes: usize,
}

/// One read of several streams or partitions.
pub(crate) struct ReadPlan {
    pub(crate) start: Start,
    pub(crate) search: Option<HeldSearch>,
    pub(crate) count: u64,
    pub(crate) max_bytes: usize,
    pub(crate) block_ms: Option<u64>,
    /// The time from which `block_ms` counts.
    pub(crate) received: Mono,
    pub(crate) dialect: Dialect,
}

/// The positions at which a read begins. They also decide the form of its reply.
pub(crate) enum Start {
    Sources(ReadSources),
    Key { key: Uuid, from: Option<u64> },
    Cursor { cursor: Cursor, is_ordered: bool },
}

/// The time for which a read may search. A blocking read that has found nothing starts a new one.
#[derive(Debug, Clone, Copy)]
pub(super) struct SearchTime {
    started: Mono,
    limit: Duration,
}

impl SearchTime {
    pub(super) fn start(io: &Io) -> Self {
        let limit = Duration::from_millis(io.knob(site!("search.time_ms"), SEARCH_TIME_MS, 0));
        Self { started: io.clock().now(), limit }
    }

    pub(super) fn is_over(self, io: &Io) -> bool {
        io.clock().now().since(self.started) >= self.limit
    }
}
