//! The state that all connections of a server share.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use sierradb::backup::Fork;
use sierradb_io::{Io, Shutdown};
use sierradb_net::{ClientCounts, OutputBudget};

use crate::clients::Clients;
use crate::config::Config;
use crate::conn::Tls;
use crate::debug::Debug;
use crate::groups::Groups;
use crate::handler::Mistakes;
use crate::memory::budget::Budget;
use crate::memory::filters::Filters;
use crate::memory::uploads::Uploads;
use crate::metrics::Metrics;
use crate::ops::slow::Slow;
use crate::ops::tuning::Tuning;
use crate::pubsub::Bridge;
use crate::removal::Removals;
use crate::store::Store;
use crate::subscription::lag::Positions;
use crate::subscription::turns::Turns;
use crate::times::Times;
use crate::users::Users;
use crate::users::denials::Denials;
use crate::users::logins::Logins;

/// One server.
pub(crate) struct Shared {
    pub(crate) io: Io,
    pub(crate) config: Config,
    pub(crate) database: Store,
    /// If it was restored from a backup.
    pub(crate) fork: Option<Fork>,
    pub(crate) clients: Clients,
    /// How many connections there are and were.
    pub(crate) counts: Arc<ClientCounts>,
    pub(crate) metrics: Metrics,
    /// Requests that took long.
    pub(crate) slow: Slow,
    /// Who may do what.
    pub(crate) users: Arc<Users>,
    /// What was refused to them.
    pub(crate) denials: Denials,
    /// Wrong passwords.
    pub(crate) logins: Logins,
    /// What CONFIG SET changes.
    pub(crate) tuning: Tuning,
    /// Subscriptions of pub/sub.
    pub(crate) bridge: Bridge,
    pub(crate) groups: Groups,
    pub(crate) removals: Removals,
    /// Who scanned last.
    pub(crate) last_scan: LastScan,
    /// Where times lie, as far as somebody has looked.
    pub(crate) times: Times,
    /// Bytes of appends in work.
    pub(crate) budget: Budget,
    /// Places for long requests that are being received.
    pub(crate) uploads: Uploads,
    /// The memory for the large filters of subscriptions and reads.
    pub(crate) filters: Filters,
    /// The probable mistakes in requests that the log has reported.
    pub(crate) mistakes: Mistakes,
    /// Memory for what connections have yet to send.
    pub(crate) output: OutputBudget,
    /// Whose turn it is among subscriptions that have events to read.
    pub(crate) turns: Turns,
    /// Where they are.
    pub(crate) positions: Positions,
    /// If clients may or must encrypt.
    pub(crate) tls: Option<Arc<Tls>>,
    /// What is written down for debug bundles.
    pub(crate) debug: Debug,
    /// Who this data directory is.
    pub(crate) peer_id: String,
    /// Random for each start: 40 hex digits.
    pub(crate) run_id: String,
    /// Where clients connect, with the real port.
    pub(crate) addr: SocketAddr,
    /// Cancelled when the server begins to stop.
    pub(crate) stopping: Shutdown,
}

/// The connection that scanned last: a hint of whether several do.
#[derive(Debug, Default)]
pub(crate) struct LastScan(AtomicU64);

impl LastScan {
    /// Notes a scan of connection `client`; whether the scan before it was another's.
    pub(crate) fn is_shared_by(&self, client: u64) -> bool {
        // Relaxed: it guards nothing.
        self.0.swap(client, Ordering::Relaxed) != client
    }
}
