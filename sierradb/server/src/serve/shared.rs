//! The state that all connections of a server share.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use sierradb_io::{Io, Shutdown};
use sierradb_net::{ClientCounts, OutputBudget};

use crate::base::clients::Clients;
use crate::base::config::Config;
use crate::base::debug::DebugLogs;
use crate::base::filter_budget::FilterBudget;
use crate::base::metrics::Metrics;
use crate::base::runtime_settings::RuntimeSettings;
use crate::base::slow_log::SlowLog;
use crate::data::store::Store;
use crate::read::plan::ReadContext;
use crate::read::timestamp_cache::TimestampCache;
use crate::serve::conn::Tls;
use crate::serve::memory::budget::AppendBudget;
use crate::serve::memory::stream_lists::StreamListBudget;
use crate::serve::memory::uploads::UploadSlots;
use crate::serve::pubsub::PubSubRegistry;
use crate::serve::subscription::lag::LagRegistry;
use crate::serve::subscription::scheduler::ReadScheduler;
use crate::services::groups::GroupService;
use crate::services::removal::RemovalService;
use crate::services::users::denials::DenialLog;
use crate::services::users::login_throttle::LoginThrottle;
use crate::services::users::{UserService, Users};

pub(crate) struct Shared {
    pub(crate) io: Io,
    pub(crate) config: Config,
    pub(crate) database: Store,
    pub(crate) reader: Arc<ReadContext>,
    pub(crate) clients: Arc<Clients>,
    /// The counts of open, accepted and rejected connections.
    pub(crate) counts: Arc<ClientCounts>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) slow_log: SlowLog,
    pub(crate) users: Arc<Users>,
    /// The denied requests that `ACL LOG` shows.
    pub(crate) denials: DenialLog,
    pub(crate) logins: LoginThrottle,
    /// The settings that `CONFIG SET` can change.
    pub(crate) settings: Arc<RuntimeSettings>,
    pub(crate) pubsub: PubSubRegistry,
    pub(crate) groups: Arc<GroupService>,
    pub(crate) removals: Arc<RemovalService>,
    pub(crate) user_service: Arc<UserService>,
    /// The connection that ran the most recent scan.
    pub(crate) last_scan: LastScan,
    pub(crate) timestamps: TimestampCache,
    pub(crate) budget: AppendBudget,
    /// The permits that limit how many large requests are received concurrently.
    pub(crate) uploads: UploadSlots,
    pub(crate) stream_lists: StreamListBudget,
    /// The memory budget for the large filters of subscriptions and reads.
    pub(crate) filters: FilterBudget,
    /// The memory budget for unsent output.
    pub(crate) output: OutputBudget,
    /// The scheduler for subscriptions that have events to read.
    pub(crate) scheduler: ReadScheduler,
    /// The positions of subscriptions, for lag metrics.
    pub(crate) lags: LagRegistry,
    pub(crate) tls: Option<Arc<Tls>>,
    /// The recorder of requests and events for debug bundles.
    pub(crate) debug: DebugLogs,
    /// The peer id that identifies this data directory.
    pub(crate) peer_id: String,
    /// A random id of 40 hex digits, generated at each start.
    pub(crate) run_id: String,
    /// The address of the client listener, with the port that was actually bound.
    pub(crate) addr: SocketAddr,
    /// Cancelled when the server begins to stop.
    pub(crate) stopping: Shutdown,
}

/// The id of the connection that ran the most recent scan, used to guess whether several connections are scanning.
#[derive(Debug, Default)]
pub(crate) struct LastScan(AtomicU64);

impl LastScan {
    /// Records a scan by connection `client`, and returns whether the previous scan came from another connection.
    pub(crate) fn record_client(&self, client: u64) -> bool {
        // `Relaxed` is enough, because the value is only a hint.
        self.0.swap(client, Ordering::Relaxed) != client
    }
}
