//! Starts and stops a server.
//!
//! [`Server::start`] first loads what can fail cheaply: users, TLS files and the HTTP port. It then opens the store, which
//! recovers the data directory or joins a cluster, opens the client port, and spawns the accept loop and the background tasks.
//! [`Server::stop`] stops accepting requests, waits a bounded time for those in flight, and closes the store. [`run()`] does
//! both, and also stops when the node is removed from its cluster.
//!
//! Invariants:
//! - No client is served before recovery has finished, so clients never see a loading state.
//! - The HTTP port is open from before recovery until the store is closed, so `/livez` also answers during a long startup.
//! - The log lines and startup errors that `process.md` shows keep their exact text.

use std::fmt::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use serde_json::json;
use sierradb::Database;
use sierradb::backup::Fork;
use sierradb_cluster::JoinError;
use sierradb_io::{Fut, Io, Listener, Shutdown, TaskName, site};
use sierradb_net::limits::OWN_OUTPUT_BYTES;
use sierradb_net::{Acceptor, OutputBudget};
use sierradb_protocol::KeyRule;
use tokio::sync::oneshot;

use crate::base::clients::Clients;
use crate::base::config::Config;
use crate::base::debug::Debug;
use crate::base::host;
use crate::base::limits::{DRAIN_TIMEOUT, OUTPUT_LEAST_BYTES};
use crate::base::metrics::Metrics;
use crate::base::paths::{self, DATABASE_FILES};
use crate::base::slow::Slow;
use crate::base::start_error::{StartError, resolve};
use crate::base::tuning::Tuning;
use crate::data::client_port::ClientPort;
use crate::data::compression;
use crate::data::coordinator::Coordinator;
use crate::data::marker;
use crate::data::member::{self, key_rule};
use crate::data::node_key::{self, IdentityError};
use crate::data::store::Store;
use crate::observe::http::{HttpPort, send_traces};
use crate::observe::watch::watch;
use crate::read::plan::Reader;
use crate::read::times::Times;
use crate::serve::conn::{self, Tls};
use crate::serve::memory::budget::Budget;
use crate::serve::memory::stream_lists::StreamLists;
use crate::serve::memory::uploads::Uploads;
use crate::serve::pubsub::Bridge;
use crate::serve::shared::{LastScan, Shared};
use crate::serve::subscription::lag::Positions;
use crate::serve::subscription::turns::Turns;
use crate::services::groups::{self, Groups};
use crate::services::removal::{self, Removals};
use crate::services::users::denials::Denials;
use crate::services::users::logins::Logins;
use crate::services::users::{self, UserService, Users};

/// A running server.
pub struct Server {
    shared: Arc<Shared>,
    /// The HTTP port, which stays open until the server has stopped.
    http: Option<HttpPort>,
}

/// The listeners of a server, and the users and TLS settings that control access to them.
struct Ports {
    listener: Box<dyn Listener>,
    users: Arc<Users>,
    tls: Option<Arc<Tls>>,
    http: Option<HttpPort>,
}

impl Server {
    /// Opens and recovers the data directory, then opens the client port. The server is serving requests when this
    /// returns.
    ///
    /// # Errors
    /// Fails with a [`StartError`] if any step of startup fails. Nothing is left running.
    pub fn start(io: Io, config: Config) -> Fut<'static, Result<Self, StartError>> {
        // The future is boxed, so that other crates do not compile it again.
        Box::pin(Self::open(io, config))
    }

    async fn open(io: Io, mut config: Config) -> Result<Self, StartError> {
        let checked = paths::check(&io, "the data directory", &config.dir, DATABASE_FILES).await;
        config.warnings.extend(checked.map_err(|text| StartError::Config { text })?);
        let dir = config.dir.display();
        tracing::info!(target: "sierradb", "SierraDB {}, data directory {dir}", env!("CARGO_PKG_VERSION"));
        for warning in &config.warnings {
            tracing::warn!(target: "sierradb", "{warning}");
        }
        let address = resolve(&io, &config.network.client_address).await?;
        let users = Arc::new(Users::load(&io, &config).await?);
        let is_open =
            |config: &Config| users.without_login().is_some() && !config.wants_certificates();
        config
            .check_empty_file(address, is_open(&config))
            .map_err(|it| StartError::Config { text: it.0 })?;
        let tls = match &config.tls {
            Some(tls) => Some(Arc::new(Tls::load(&io, tls).await?)),
            None => None,
        };
        let http = match &config.http_address {
            Some(address) => Some(HttpPort::open(&io, address).await?),
            None => None,
        };
        let port = ClientPort::new(&io, address, &config.network.client_address);
        let opened = open_store(&io, &mut config, &port, &users).await;
        let (database, peer_id) = match opened {
            Ok(opened) => opened,
            Err(error) => return Err(host::explain(&config, error)),
        };
        let openness = Config::openness(config.password.as_deref(), address);
        if let Some(warning) = openness.filter(|_| is_open(&config)) {
            tracing::warn!(target: "sierradb", "{warning}");
        }
        database.local().set_filter_memory(config.filter_bytes);
        database.local().set_head_memory(config.head_bytes);
        database.local().set_stream_cache_memory(config.stream_bytes);
        database.local().set_scrub_pace(config.scrub_interval, config.scrub_bytes_per_second);
        if let Some(in_use) = host::open_files(&io).await
            && let Some(warning) = config.leave_open_files_to_data_in_use(in_use)
        {
            tracing::warn!(target: "sierradb", "{warning}");
        }
        let listener = match port.open().await {
            Ok(listener) => listener,
            Err(error) => {
                database.close().await;
                return Err(error);
            }
        };
        users.mark_directory().await;
        announce(&database, &peer_id);
        let fork = Fork::load(&io, &config.dir).await;
        Ok(Self::serve(io, config, database, fork, peer_id, Ports { listener, users, tls, http }))
    }

    fn serve(
        io: Io,
        config: Config,
        database: Store,
        fork: Option<Fork>,
        peer_id: String,
        ports: Ports,
    ) -> Self {
        let Ports { listener, users, tls, http } = ports;
        let addr = listener.local_addr();
        let max_clients = u32::try_from(config.network.max_clients).unwrap_or(u32::MAX);
        let acceptor = Acceptor::new(io.clone(), listener, max_clients);
        let run_id = run_id(&io);
        let debug = Debug::start(&io, &config);
        let start = json!({
            "version": env!("CARGO_PKG_VERSION"),
            "run_id": run_id,
            "address": addr.to_string(),
            "buckets": database.bucket_count(),
            "partitions": database.partition_count(),
        });
        debug.note(&io, "start", start);
        let output = output_budget(&io, &config);
        let (stopping, clients) = (Shutdown::new(), Arc::new(Clients::default()));
        let metrics = Arc::new(Metrics::new(io.clock().now()));
        let tuning = Arc::new(Tuning::new(&config.log, config.trim_grace));
        let coordinator = Coordinator {
            io: io.clone(),
            database: database.clone(),
            stopping: stopping.clone(),
            timeout: config.database.append_timeout,
        };
        let reply_max_bytes = config.network.reply_max_bytes;
        let groups = Arc::new(Groups::new(
            coordinator.clone(),
            fork.clone(),
            metrics.clone(),
            reply_max_bytes,
        ));
        let removals =
            Removals::new(coordinator.clone(), tuning.clone(), groups.clone(), debug.purge.clone());
        let user_service =
            UserService { users: users.clone(), clients: clients.clone(), coordinator };
        let reader = Reader {
            io: io.clone(),
            database: database.clone(),
            fork,
            output: output.clone(),
            metrics: metrics.clone(),
            stopping: stopping.clone(),
            reply_max_bytes,
        };
        let shared = Arc::new(Shared {
            debug,
            metrics,
            run_id,
            counts: acceptor.counts(),
            addr,
            last_scan: LastScan::default(),
            times: Times::new(),
            slow: Slow::default(),
            users,
            denials: Denials::default(),
            logins: Logins::default(),
            tuning,
            bridge: Bridge::default(),
            groups,
            removals: Arc::new(removals),
            user_service: Arc::new(user_service),
            budget: Budget::new(&io, &config),
            uploads: Uploads::new(&io, config.network.max_request_bytes, config.memory_limit_bytes),
            stream_lists: StreamLists::new(config.memory_limit_bytes),
            filters: Default::default(),
            mistakes: Default::default(),
            output,
            turns: Turns::new(),
            positions: Positions::default(),
            tls,
            clients,
            stopping,
            io,
            config,
            database,
            reader: Arc::new(reader),
            peer_id,
        });
        let body = conn::accept(Arc::clone(&shared), acceptor);
        shared.io.spawner().spawn(TaskName { role: "accept", key: 0 }, Box::pin(body));
        let owner = Arc::clone(&shared);
        let body = async move {
            tokio::select! {
                biased; // check for shutdown first, which ends all subscriptions
                () = owner.stopping.cancelled() => {}
                () = owner.turns.go_round() => {}
            }
        };
        shared.io.spawner().spawn(TaskName { role: "rounds", key: 0 }, Box::pin(body));
        let body = watch(Arc::clone(&shared));
        shared.io.spawner().spawn(TaskName { role: "watch", key: 0 }, Box::pin(body));
        if let Some(tls) = shared.tls.clone() {
            let stopping = shared.stopping.clone();
            let body = async move {
                stopping.run_until_cancelled(tls.follow_files()).await.unwrap_or_default()
            };
            shared.io.spawner().spawn(TaskName { role: "certificates", key: 0 }, Box::pin(body));
        }
        if let Some(node) = shared.database.node().cloned() {
            node.set_coordinator(Arc::<Shared>::downgrade(&shared));
            let owner = Arc::clone(&shared);
            let body = async move {
                let follow =
                    users::access::follow_access(&owner.io, &owner.config, &owner.users, &node);
                owner.stopping.run_until_cancelled(follow).await.unwrap_or_default();
            };
            shared.io.spawner().spawn(TaskName { role: "access", key: 0 }, Box::pin(body));
        }
        if let Some(age) = shared.config.compress_after {
            let owner = Arc::clone(&shared);
            let body = async move {
                let enable = compression::enable(&owner.io, &owner.database, age);
                owner.stopping.run_until_cancelled(enable).await.unwrap_or_default();
            };
            shared.io.spawner().spawn(TaskName { role: "compression", key: 0 }, Box::pin(body));
        }
        users::follow::start(&shared.user_service);

        groups::start(&shared.groups);
        removal::start(&shared.removals);
        send_traces(&shared);
        if let Some(http) = &http {
            http.show(&shared);
        }
        tracing::info!(target: "sierradb", "ready to receive connections on {addr}");
        Self { shared, http }
    }

    /// Returns the address of the client listener, with the port that was actually bound.
    pub fn local_addr(&self) -> SocketAddr {
        self.shared.addr
    }

    /// Stops accepting connections and requests, ends subscriptions, waits up to five seconds for in-flight requests,
    /// syncs, and releases the data directory.
    pub async fn stop(self) {
        self.shared.stopping.cancel();
        let shared = &self.shared;
        if shared.io.timeout(DRAIN_TIMEOUT, shared.counts.drained()).await.is_none() {
            shared.io.mark(site!("server.drain_timed_out"));
            tracing::warn!(target: "sierradb", "shutdown timed out; closing {} connections, whose appends in flight may or may not be stored", shared.counts.open());
            shared.clients.kill_all();
        }
        users::follow::flush(&shared.user_service).await;
        groups::stop(&shared.groups).await;
        removal::save_elapsed(&shared.removals).await;
        shared.debug.note(&shared.io, "stop", json!({}));
        shared.debug.close(&shared.io).await; // must finish before the directory lock is released
        shared.database.close().await;
        #[cfg_attr(
            not(feature = "http"),
            expect(clippy::drop_non_drop, reason = "there is no port")
        )]
        drop(self.http);
        // Do not reword this log line: `process.md` documents it, and scripts use it to detect a clean shutdown.
        tracing::info!(target: "sierradb", "goodbye :)");
    }
}

/// Serves until `stop` is cancelled or the node is removed from its cluster, then shuts down gracefully.
///
/// # Errors
/// Fails with a [`StartError`] if the server cannot start, or if its cluster rejects the data directory later.
pub async fn run(io: Io, config: Config, stop: Shutdown) -> Result<(), StartError> {
    run_and_tell(io, config, stop, |_| {}).await
}

/// Like `run`, but calls `ready` once the server is serving requests.
pub(crate) async fn run_and_tell(
    io: Io,
    config: Config,
    stop: Shutdown,
    ready: impl FnOnce(&Arc<Shared>),
) -> Result<(), StartError> {
    let server = tokio::select! {
        biased; // allow a stop during startup, which may wait long for other nodes
        () = stop.cancelled() => return Ok(()),
        server = Server::start(io, config) => server?,
    };
    ready(&server.shared);
    let excluded = async {
        let Some(node) = server.shared.database.node() else { return std::future::pending().await };
        tokio::select! {
            biased; // the error takes priority
            () = node.outrun() => {
                let dir = server.shared.config.dir.clone();
                Err(JoinError::Outrun { dir, node: node.id().0 - 1 }.into())
            }
            () = node.removed() => {
                tracing::warn!(target: "sierradb", "this node was removed from its cluster; shutting down");
                Ok(())
            }
        }
    };
    let ended = stop.run_until_cancelled(excluded).await;
    server.stop().await;
    ended.unwrap_or(Ok(()))
}

/// Starts the cluster node, or opens the single-node database if no cluster is configured. Returns the store and this
/// server's peer id.
async fn open_store(
    io: &Io,
    config: &mut Config,
    port: &ClientPort,
    users: &Arc<Users>,
) -> Result<(Store, String), StartError> {
    key_rule::adopt_single(io, config).await?;
    let (store, peer_id) = match member::start(io, config, port).await? {
        Some((node, peer_id)) => (node.into(), peer_id),
        None => open(io, config).await?,
    };
    let settled = async {
        users::follow::settle(users, &store).await?;
        users::access::check_access(io, config, &store, users).await
    };
    if let Err(error) = settled.await {
        store.close().await;
        return Err(error);
    }
    Ok((store, peer_id))
}

/// Opens the single-node database on a dedicated thread, which may block on the disk.
async fn open(io: &Io, config: &Config) -> Result<(Store, String), StartError> {
    key_rule::create(io, config).await?;
    let ((sender, receiver), rule) = (oneshot::channel(), config.key_rule);
    let (world, dir, options) = (io.clone(), config.dir.clone(), config.database.clone());
    let body = async move {
        let opened = open_here(world, &dir, options, rule).await;
        // The send fails only if startup was cancelled, in which case the database is dropped.
        drop(sender.send(opened));
    };
    io.spawner().dedicated(TaskName { role: "start", key: 0 }, Box::pin(body));
    let (database, peer_id) = receiver.await.unwrap_or(Err(StartError::Interrupted))?;
    Ok((database.into(), peer_id))
}

async fn open_here(
    io: Io,
    dir: &Path,
    options: sierradb::DatabaseOptions,
    rule: KeyRule,
) -> Result<(Database, String), StartError> {
    let database = Database::open_with(io.clone(), dir, options).await?;
    let prepared = async {
        key_rule::settle(rule, &database).await?;
        marker::mark_if_new(&io, dir, &database).await?;
        node_key::peer_id(&io, dir).await.map_err(|error| no_identity(dir, &error))
    };
    match prepared.await {
        Ok(peer_id) => Ok((database, peer_id)),
        Err(error) => {
            database.close().await;
            Err(error)
        }
    }
}

fn no_identity(dir: &Path, error: &IdentityError) -> StartError {
    StartError::Identity { dir: dir.to_owned(), cause: error.to_string() }
}

/// Logs the startup lines whose exact text `process.md` documents.
///
/// The lines about partition assignments and the peer id repeat the startup log of SierraDB 0.3.1, because scripts may
/// wait for them. Despite their text, a single-node server has all partitions and recalculates nothing. Do not reword
/// these lines.
fn announce(database: &Store, peer_id: &str) {
    if database.node().is_some() {
        tracing::info!(target: "sierradb_net", "local_peer_id={peer_id}");
        return;
    }
    let count = database.partition_count();
    tracing::info!(
        target: "sierradb_cluster", "recalculating partition assignments with 1 active nodes"
    );
    tracing::info!(
        target: "sierradb_cluster", "node 0 owns {count}/{count} partitions as replicas"
    );
    tracing::info!(target: "sierradb_net", "local_peer_id={peer_id}");
    tracing::info!(target: "sierradb_net", "no peers configured, running as a single node");
}

fn output_budget(io: &Io, config: &Config) -> OutputBudget {
    let bytes = config.network.output_max_bytes;
    // Each connection may buffer `OWN_OUTPUT_BYTES` without using the shared budget, so subtract that memory from the
    // budget.
    let own = config.network.max_clients.saturating_mul(OWN_OUTPUT_BYTES).min(bytes / 2);
    let shared = u64::try_from(bytes - own).unwrap_or(u64::MAX);
    let shared = io.knob(site!("output.max_bytes"), shared, OUTPUT_LEAST_BYTES);
    OutputBudget::new(usize::try_from(shared).unwrap_or(usize::MAX))
}

fn run_id(io: &Io) -> String {
    let mut bytes = [0; 20];
    io.entropy().fill_secret(&mut bytes);
    bytes.iter().fold(String::with_capacity(40), |mut text, byte| {
        // Writing into a String cannot fail.
        text.write_fmt(format_args!("{byte:02x}")).map_or_else(|_| String::new(), |()| text)
    })
}
