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
use sierradb::backup::Fork;
use sierradb::internal::Engine;
use sierradb_cluster::{JoinError, Node};
use sierradb_io::{Fut, Io, Listener, Shutdown, TaskName, site};
use sierradb_net::limits::UNBUDGETED_OUTPUT_BYTES;
use sierradb_net::{Acceptor, OutputBudget};
use sierradb_protocol::KeyRule;
use tokio::sync::oneshot;

use crate::base::clients::Clients;
use crate::base::config::Config;
use crate::base::debug::DebugLogs;
use crate::base::limits::{DRAIN_TIMEOUT, OUTPUT_LEAST_BYTES, STARTUP_STOP_TIMEOUT};
use crate::base::metrics::Metrics;
use crate::base::path_checks::{self, DATABASE_FILES};
use crate::base::process_usage;
use crate::base::runtime_settings::RuntimeSettings;
use crate::base::slow_log::SlowLog;
use crate::base::start_error::{StartError, resolve_address};
use crate::data::capabilities;
use crate::data::client_port::ClientPort;
use crate::data::compression;
use crate::data::coordinator::Coordinator;
use crate::data::creation;
use crate::data::marker_files;
use crate::data::member::{self, key_rule};
use crate::data::node_key::{self, IdentityError};
use crate::data::store::Store;
use crate::observe::http::{HttpPort, send_traces};
use crate::observe::state_sampler::run_sampler;
use crate::read::plan::ReadContext;
use crate::read::timestamp_cache::TimestampCache;
use crate::serve::conn::{self, Tls};
use crate::serve::memory::budget::AppendBudget;
use crate::serve::memory::stream_lists::StreamListBudget;
use crate::serve::memory::uploads::UploadSlots;
use crate::serve::pubsub::PubSubRegistry;
use crate::serve::shared::{LastScan, Shared};
use crate::serve::subscription::lag::LagRegistry;
use crate::serve::subscription::scheduler::ReadScheduler;
use crate::services::groups::{self, GroupService};
use crate::services::removal::{self, RemovalService};
use crate::services::users::denials::DenialLog;
use crate::services::users::login_throttle::LoginThrottle;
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
        Self::start_until(io, config, Shutdown::new())
    }

    /// Like `start`, but fails and closes the store at the next opportunity once `stop` is cancelled.
    fn start_until(
        io: Io,
        config: Config,
        stop: Shutdown,
    ) -> Fut<'static, Result<Self, StartError>> {
        // The future is boxed, so that other crates do not compile it again.
        Box::pin(Self::open(io, config, stop))
    }

    async fn open(io: Io, mut config: Config, stop: Shutdown) -> Result<Self, StartError> {
        let checked =
            path_checks::check(&io, "the data directory", &config.dir, DATABASE_FILES).await;
        config.warnings.extend(checked.map_err(|text| StartError::Config { text })?);
        let dir = config.dir.display();
        tracing::info!(target: "sierradb", "SierraDB {}, data directory {dir}", env!("CARGO_PKG_VERSION"));
        for warning in &config.warnings {
            tracing::warn!(target: "sierradb", "{warning}");
        }
        let address = resolve_address(&io, &config.network.client_address).await?;
        let users = Arc::new(Users::load(&io, &config).await?);
        let is_open =
            |config: &Config| users.anonymous_user().is_some() && !config.requires_client_cert();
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
        let opened = open_store(&io, &mut config, &port, &users, &stop).await;
        let (database, peer_id) = match opened {
            Ok(opened) => opened,
            Err(error) => return Err(process_usage::explain_fd_limit(&config, error)),
        };
        let openness = Config::no_password_warning(config.password.as_deref(), address);
        if let Some(warning) = openness.filter(|_| is_open(&config) && !users.is_local_only()) {
            tracing::warn!(target: "sierradb", "{warning}");
        }
        if address.ip().is_loopback() && !config.chosen.contains("network.client_address") {
            tracing::info!(target: "sierradb", "only this machine can connect; to serve others, set a password and --client-address 0.0.0.0:{}", address.port());
        }
        database.local().set_filter_memory(config.filter_bytes);
        database.local().set_head_memory(config.head_bytes);
        database.local().set_stream_cache_memory(config.stream_bytes);
        database.local().set_scrub_pace(config.scrub_interval, config.scrub_bytes_per_second);
        if let Some(in_use) = process_usage::count_open_files(&io).await
            && let Some(warning) = config.cap_clients_by_free_fds(in_use)
        {
            tracing::warn!(target: "sierradb", "{warning}");
        }
        let listener = match port.take_or_bind().await {
            Ok(listener) => listener,
            Err(error) => {
                database.close().await;
                return Err(error);
            }
        };
        users.update_login_marker().await;
        log_startup(&database, &peer_id);
        database.local().load_last_backups(database.database_id()).await;
        database.publish_last_backups().await;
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
        let run_id = random_run_id(&io);
        let debug = DebugLogs::start(&io, &config);
        let start = json!({
            "version": env!("CARGO_PKG_VERSION"),
            "run_id": run_id,
            "address": addr.to_string(),
            "buckets": database.bucket_count(),
            "partitions": database.partition_count(),
        });
        debug.record(&io, "start", start);
        let output = output_budget(&io, &config);
        let (stopping, clients) = (Shutdown::new(), Arc::new(Clients::default()));
        let metrics = Arc::new(Metrics::new(io.clock().now()));
        let settings = Arc::new(RuntimeSettings::new(&config.log, config.trim_grace));
        let coordinator = Coordinator {
            io: io.clone(),
            database: database.clone(),
            stopping: stopping.clone(),
            timeout: config.database.append_timeout,
        };
        let max_request_bytes = config.network.max_request_bytes;
        let reply_max_bytes = config.network.reply_max_bytes;
        let groups =
            GroupService::new(coordinator.clone(), fork.clone(), metrics.clone(), reply_max_bytes);
        let groups = Arc::new(groups);
        let purge = debug.purge.clone();
        let removals =
            RemovalService::new(coordinator.clone(), settings.clone(), groups.clone(), purge);
        let user_service =
            UserService { users: users.clone(), clients: clients.clone(), coordinator };
        let reader = ReadContext {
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
            timestamps: TimestampCache::new(),
            slow_log: SlowLog::default(),
            users,
            denials: DenialLog::default(),
            logins: LoginThrottle::default(),
            settings,
            pubsub: PubSubRegistry::default(),
            groups,
            removals: Arc::new(removals),
            user_service: Arc::new(user_service),
            budget: AppendBudget::new(&io, &config),
            uploads: UploadSlots::new(&io, max_request_bytes, config.memory_limit_bytes),
            stream_lists: StreamListBudget::new(config.memory_limit_bytes),
            filters: Default::default(),
            output,
            scheduler: ReadScheduler::new(),
            lags: LagRegistry::default(),
            tls,
            clients,
            stopping,
            io,
            config,
            database,
            reader: Arc::new(reader),
            peer_id,
        });
        let body = conn::accept_loop(Arc::clone(&shared), acceptor);
        shared.io.spawner().spawn(TaskName { role: "accept", key: 0 }, Box::pin(body));
        let owner = Arc::clone(&shared);
        let body = async move {
            tokio::select! {
                biased; // check for shutdown first, which ends all subscriptions
                () = owner.stopping.cancelled() => {}
                () = owner.scheduler.refill_loop() => {}
            }
        };
        shared.io.spawner().spawn(TaskName { role: "rounds", key: 0 }, Box::pin(body));
        let body = run_sampler(Arc::clone(&shared));
        shared.io.spawner().spawn(TaskName { role: "watch", key: 0 }, Box::pin(body));
        if let Some(tls) = shared.tls.clone() {
            let stopping = shared.stopping.clone();
            let body = async move {
                stopping.run_until_cancelled(tls.watch_files()).await.unwrap_or_default()
            };
            shared.io.spawner().spawn(TaskName { role: "certificates", key: 0 }, Box::pin(body));
        }
        if let Some(node) = shared.database.node().cloned() {
            node.set_coordinator(Arc::<Shared>::downgrade(&shared));
            let (owner, member) = (Arc::clone(&shared), node.clone());
            let body = async move {
                let enable = capabilities::enable_in_cluster(&owner.io, &member);
                owner.stopping.run_until_cancelled(enable).await.unwrap_or_default();
            };
            shared.io.spawner().spawn(TaskName { role: "capabilities", key: 0 }, Box::pin(body));
            let owner = Arc::clone(&shared);
            let body = async move {
                let Shared { io, config, users, .. } = &*owner;
                let follow = users::login_policy::publish_policy_loop(io, config, users, &node);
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
        users::sync_task::start(&shared.user_service);

        groups::start(&shared.groups);
        removal::start(&shared.removals);
        send_traces(&shared);
        if let Some(http) = &http {
            http.attach_server(&shared);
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
        if shared.io.timeout(DRAIN_TIMEOUT, shared.counts.wait_drained()).await.is_none() {
            shared.io.mark(site!("server.drain_timed_out"));
            tracing::warn!(target: "sierradb", "shutdown timed out; closing {} connections, whose appends in flight may or may not be stored", shared.counts.open());
            shared.clients.kill_all();
        }
        users::sync_task::flush_to_log(&shared.user_service).await;
        groups::stop(&shared.groups).await;
        removal::save_elapsed_grace(&shared.removals).await;
        shared.debug.record(&shared.io, "stop", json!({}));
        shared.debug.close(&shared.io).await; // must finish before the directory lock is released
        shared.database.close().await;
        #[cfg_attr(
            not(feature = "http"),
            expect(clippy::drop_non_drop, reason = "HttpPort is a stub")
        )]
        drop(self.http);
        // Do not reword this log line: `process.md` documents it, and scripts use it to detect a clean shutdown.
        tracing::info!(target: "sierradb", "goodbye :)");
    }
}

/// Serves until `stop` is cancelled or the node is removed from its cluster, then shuts down gracefully. A removed node
/// that has a name and seeds returns only once `stop` is cancelled, because a restart would make it join again.
///
/// # Errors
/// Fails with a [`StartError`] if the server cannot start, or if its cluster rejects the data directory later.
pub async fn run(io: Io, config: Config, stop: Shutdown) -> Result<(), StartError> {
    run_with_ready_hook(io, config, stop, |_| {}).await
}

/// Like `run`, but calls `ready` once the server is serving requests.
pub(crate) async fn run_with_ready_hook(
    io: Io,
    config: Config,
    stop: Shutdown,
    ready: impl FnOnce(&Arc<Shared>),
) -> Result<(), StartError> {
    let mut startup = Server::start_until(io.clone(), config, stop.clone());
    let mut server = tokio::select! {
        biased; // allow a stop during startup, which may take long
        () = stop.cancelled() => {
            match io.timeout(STARTUP_STOP_TIMEOUT, startup).await {
                Some(Ok(server)) => server.stop().await,
                Some(Err(_)) => {}
                None => {
                    io.mark(site!("server.startup_abandoned"));
                    tracing::warn!(target: "sierradb", "stopped before startup had finished; the next startup recovers as after a crash");
                }
            }
            return Ok(());
        }
        started = &mut startup => match started {
            Err(_) if stop.is_cancelled() => return Ok(()),
            started => started?,
        },
    };
    ready(&server.shared);
    let excluded = async {
        let Some(node) = server.shared.database.node() else { return std::future::pending().await };
        tokio::select! {
            biased; // the error takes priority
            () = node.duplicate_detected() => {
                let dir = server.shared.config.dir.clone();
                Err(JoinError::StaleCopy { dir, node: node.id().0 - 1 }.into())
            }
            () = node.wait_until_removed() => {
                if will_rejoin(&server.shared.config, node) {
                    let (dir, index) = (server.shared.config.dir.clone(), node.id().0 - 1);
                    return match node.has_been_member() {
                        true => Ok(Exclusion::Idle),
                        false => Err(JoinError::RemovedWhileDown { dir, node: index }.into()),
                    };
                }
                tracing::warn!(target: "sierradb", "this node was removed from its cluster; shutting down");
                Ok(Exclusion::Exit)
            }
        }
    };
    let ended = stop.run_until_cancelled(excluded).await;
    if !matches!(ended, Some(Ok(Exclusion::Idle))) {
        server.stop().await;
        return ended.transpose().map(drop);
    }
    let http = server.http.take();
    http.iter().for_each(HttpPort::report_removal);
    server.stop().await;
    tracing::warn!(target: "sierradb", "this node was removed from its cluster and serves no clients. Stop it. If it is started again, it joins as a new node");
    stop.cancelled().await;
    Ok(())
}

/// Returns whether `node` was removed, and joins again at its next start.
fn will_rejoin(config: &Config, node: &Node) -> bool {
    node.is_removed() && config.cluster.as_ref().is_some_and(|it| it.has_name_and_seeds())
}

/// What the process of a removed node does.
enum Exclusion {
    Exit,
    /// It answers only `/livez`, so that it is not restarted.
    Idle,
}

/// Starts the cluster node, or opens the single-node database if no cluster is configured. Returns the store and this
/// server's peer id.
async fn open_store(
    io: &Io,
    config: &mut Config,
    port: &ClientPort,
    users: &Arc<Users>,
    stop: &Shutdown,
) -> Result<(Store, String), StartError> {
    let check_stop = || if stop.is_cancelled() { Err(StartError::Interrupted) } else { Ok(()) };
    check_stop()?;
    key_rule::adopt_stored_rule(io, config).await?;
    let (store, peer_id) = match member::start(io, config, port, stop).await? {
        Some((node, peer_id)) => (node.into(), peer_id),
        None => open_standalone(io, config).await?,
    };
    let settled = async {
        check_stop()?;
        users::sync_task::sync_at_startup(users, &store).await?;
        users::login_policy::check_access(io, config, &store, users).await
    };
    if let Err(error) = settled.await {
        let will_rejoin = store.node().is_some_and(|node| will_rejoin(config, node));
        store.close().await;
        return Err(match error {
            StartError::Join(JoinError::Removed { dir, node }) if will_rejoin => {
                JoinError::RemovedWhileDown { dir, node }.into()
            }
            error => error,
        });
    }
    Ok((store, peer_id))
}

/// Opens the single-node database on a dedicated thread, which may block on the disk.
pub(crate) async fn open_standalone(
    io: &Io,
    config: &Config,
) -> Result<(Store, String), StartError> {
    creation::check(io, config).await?;
    key_rule::create_data_dir(io, config).await?;
    let ((sender, receiver), rule) = (oneshot::channel(), config.key_rule);
    let (world, dir, options) = (io.clone(), config.dir.clone(), config.database.clone());
    let body = async move {
        let opened = open_database(world, &dir, options, rule).await;
        // The send fails only if startup was cancelled, in which case the database is dropped.
        drop(sender.send(opened));
    };
    io.spawner().dedicated(TaskName { role: "start", key: 0 }, Box::pin(body));
    let (database, peer_id) = receiver.await.unwrap_or(Err(StartError::Interrupted))?;
    Ok((database.into(), peer_id))
}

async fn open_database(
    io: Io,
    dir: &Path,
    options: sierradb::DatabaseOptions,
    rule: KeyRule,
) -> Result<(Engine, String), StartError> {
    let database = Engine::open_with(io.clone(), dir, options).await?;
    let prepared = async {
        key_rule::check_and_record(rule, &database).await?;
        marker_files::mark_if_new(&io, dir, &database).await?;
        database.guard_stream_ids();
        node_key::peer_id(&io, dir).await.map_err(|error| identity_error(dir, &error))
    };
    match prepared.await {
        Ok(peer_id) => Ok((database, peer_id)),
        Err(error) => {
            database.close().await;
            Err(error)
        }
    }
}

fn identity_error(dir: &Path, error: &IdentityError) -> StartError {
    StartError::Identity { dir: dir.to_owned(), cause: error.to_string() }
}

/// Logs the startup lines whose exact text `process.md` documents.
///
/// The lines about partition assignments and the peer id repeat the startup log of SierraDB 0.3.1, because scripts may
/// wait for them. Despite their text, a single-node server has all partitions and recalculates nothing. Do not reword
/// these lines.
fn log_startup(database: &Store, peer_id: &str) {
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
    // Each connection may buffer `UNBUDGETED_OUTPUT_BYTES` without using the shared budget, so subtract that memory from the
    // budget.
    let own = config.network.max_clients.saturating_mul(UNBUDGETED_OUTPUT_BYTES).min(bytes / 2);
    let shared = u64::try_from(bytes - own).unwrap_or(u64::MAX);
    let shared = io.knob(site!("output.max_bytes"), shared, OUTPUT_LEAST_BYTES);
    OutputBudget::new(usize::try_from(shared).unwrap_or(usize::MAX))
}

fn random_run_id(io: &Io) -> String {
    let mut bytes = [0; 20];
    io.entropy().fill_secret(&mut bytes);
    bytes.iter().fold(String::with_capacity(40), |mut text, byte| {
        // Writing into a String cannot fail.
        text.write_fmt(format_args!("{byte:02x}")).map_or_else(|_| String::new(), |()| text)
    })
}
