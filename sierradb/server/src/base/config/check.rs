//! Validates the settings against each other, and builds the structs that the parts of the server use.

mod cluster;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

pub use self::cluster::ClusterConfig;
use self::cluster::check_nodes;
pub(crate) use self::cluster::is_loopback_address;
use crate::base::config::keys::{self, SEGMENT_SIZE_BYTES, ValueKind};
use crate::base::config::load::{ConfigError, LoadedSettings, empty_file_hint};
use crate::base::config::tls::{PlaintextPolicy, TlsConfig};
use crate::base::config::value::{Origin, Setting, Value};
use crate::base::config::{expand_tilde, hints, memory};
use crate::base::limits::OP_LOG_MIN_BYTES;
use crate::base::log_filter;
use crate::base::logging::LogControl;
use sierradb_net::limits::MAX_LINK_FRAME_BYTES;
use sierradb_net::{TlsFiles, split_address};
use sierradb_protocol::KeyRule;

/// The minimum length of the cluster secret. Anyone who can reach a node could brute-force a short one offline.
const CLUSTER_SECRET_MIN_BYTES: usize = 16;

/// The value of `cluster.secret` and `cluster.previous_secret` that stands for no secret.
const NO_SECRET: &str = "none";

/// The validated configuration of a server.
#[derive(Debug, Clone)]
pub struct Config {
    /// Data directory.
    pub dir: PathBuf,
    /// Whether the server may create a database if `dir` holds none.
    pub may_create: bool,
    /// Log filter.
    pub log: String,
    /// A handle for changing the log filter at runtime; `None` unless logging has been started.
    pub log_control: Option<LogControl>,
    /// The address and limits of the client port.
    pub network: NetworkConfig,
    /// The TLS settings of the client port; `None` if TLS is off.
    pub tls: Option<TlsConfig>,
    /// The CA certificates to trust for the join request. Without them, the request does not use TLS.
    pub join_authorities: Option<PathBuf>,
    /// The `host:port` of the HTTP endpoint for metrics and health checks.
    pub http_address: Option<String>,
    /// The `host:port` of the trace collector.
    pub traces_address: Option<String>,
    /// The options of the storage engine.
    pub database: sierradb::DatabaseOptions,
    /// The memory that this process may use; `None` if unknown. The default cache sizes are derived from this limit.
    pub memory_limit_bytes: Option<u64>,
    /// The memory limit for index filters.
    pub filter_bytes: u64,
    /// The memory limit for caching the latest version of each stream.
    pub head_bytes: u64,
    /// The memory limit of the stream cache.
    pub stream_bytes: u64,
    /// The interval within which the background scrub verifies all stored data once. Zero disables scrubbing.
    pub scrub_interval: Duration,
    /// The maximum read rate of the scrub (the background checksum scan of stored data).
    pub scrub_bytes_per_second: u64,
    /// The time for which a trim can be undone.
    pub trim_grace: Duration,
    /// The age at which sealed segments are compressed, if they are.
    pub compress_after: Option<Duration>,
    /// The cluster settings; `None` for a standalone server.
    pub cluster: Option<ClusterConfig>,
    /// Threads for reads that miss the page cache.
    pub read_threads: usize,
    /// The number of threads that serve connections. If there is only one, that thread also writes and syncs the logs
    /// between requests.
    pub serve_threads: usize,
    /// The process's limit on open file descriptors.
    pub open_files: u64,
    /// Whether appends with the expected version `any` or `exists` are refused.
    pub strict_versioning: bool,
    /// The rule that derives a default partition key from a stream id. Once the store is open, this is the rule stored
    /// in the database rather than the configured rule.
    pub key_rule: KeyRule,
    /// Whether events without an id are refused.
    pub require_event_id: bool,
    /// Password of user `default`.
    pub password: Option<String>,
    /// The user definitions from `auth.users`, one per line. `ACL` commands cannot change these users.
    pub users: Option<String>,
    /// The file that stores the users managed by `ACL` commands. `None` means the default file in the data directory.
    pub users_file: Option<PathBuf>,
    /// The user that this node logs in as to join a cluster.
    pub join_user: Option<String>,
    /// The password of `join_user`. If `None`, `auth.password` is used.
    pub join_password: Option<String>,
    /// The secret that all nodes of the cluster share.
    pub cluster_secret: Option<String>,
    /// The old cluster secret, which is still accepted while a new `cluster_secret` is rolled out. `Some(None)` accepts
    /// nodes without a secret.
    pub previous_cluster_secret: Option<Option<String>>,
    /// The size of the request log for debug bundles; 0 disables it.
    pub op_log_bytes: u64,
    /// The name of the configuration file, as shown in replies; empty if there is none.
    pub config_file: String,
    /// Whether the configuration file contains only whitespace.
    pub is_config_file_empty: bool,
    /// The settings shown by `CONFIG GET`: every key that has a value, except secrets.
    pub shown: BTreeMap<&'static str, String>,
    /// The names of the settings that were given explicitly.
    pub chosen: BTreeSet<&'static str>,
    /// The process id shown in replies; 0 if there is no real process.
    pub process_id: u32,
    /// Lines to log at level WARN once logging works.
    pub warnings: Vec<String>,
}

/// The scope of mDNS discovery of other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MdnsScope {
    /// Discovery is off.
    Off,
    /// Discover nodes only on this machine. This scope applies when mDNS is on by default, that is, when neither
    /// `network.mdns` nor `cluster.name` is set.
    ThisMachine,
    /// Discover nodes on the whole local network.
    LocalNetwork,
}

/// The transport between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// Encrypted libp2p connections, if that Cargo feature is enabled.
    Libp2p,
    /// Plain TCP, as used in simulation.
    Tcp,
}

/// Limits and address of the client port.
#[derive(Debug, Clone)]
pub struct NetworkConfig {
    /// The configured `host:port`.
    pub client_address: String,
    /// The host of `client_address`, without IPv6 brackets.
    pub client_host: String,
    /// The port of `client_address`; 0 picks a free port.
    pub client_port: u16,
    /// Every connection begins in RESP3 instead of RESP2.
    pub default_resp3: bool,
    /// The maximum number of concurrent connections.
    pub max_clients: usize,
    /// Largest request in bytes.
    pub max_request_bytes: usize,
    /// The maximum bytes of event data in one scan reply.
    pub reply_max_bytes: usize,
    /// The memory limit for unsent output, across all clients.
    pub output_max_bytes: usize,
}

impl Config {
    /// Returns a warning if other machines can use the server without a password. `process.md` documents the warning's
    /// text as stable.
    pub fn no_password_warning(password: Option<&str>, address: SocketAddr) -> Option<String> {
        let is_open = password.is_none() && !address.ip().is_loopback();
        is_open.then(|| {
            format!(
                "no password is set: whoever reaches {address} can read and append. Set SIERRA_AUTH_PASSWORD or \
                 auth.password, or serve this machine alone with --client-address 127.0.0.1:{}",
                address.port()
            )
        })
    }

    /// Fails if the configuration file is empty and other machines could use the server without a login. An empty file
    /// suggests that a failed copy or template lost the password. `is_open` is true if clients need no login.
    pub(crate) fn check_empty_file(
        &self,
        address: SocketAddr,
        is_open: bool,
    ) -> Result<(), ConfigError> {
        if !self.is_config_file_empty || !is_open || address.ip().to_canonical().is_loopback() {
            return Ok(());
        }
        config_error(format!(
            "config file {} is empty, so anyone who can reach {address} could read and append without a login. Restore the file, \
             set SIERRA_AUTH_PASSWORD, or pass --client-address 127.0.0.1:{}. If you want an open server, {}",
            self.config_file,
            address.port(),
            empty_file_hint(&self.config_file),
        ))
    }

    pub(crate) fn requires_client_cert(&self) -> bool {
        let wants = |tls: &TlsConfig| {
            tls.files.authorities.is_some() && tls.plain != PlaintextPolicy::Anybody
        };
        self.tls.as_ref().is_some_and(wants)
    }

    /// Caps `max_clients` to reserve a quarter of the open file limit for data files, so that logs can always open new
    /// segments.
    pub fn cap_clients_by_fd_limit(&mut self, limit: u64) {
        self.open_files = limit;
        let for_clients = usize::try_from(limit / 4 * 3).unwrap_or(usize::MAX).max(1);
        let max_clients = self.network.max_clients;
        if max_clients > for_clients {
            self.warnings.push(format!(
                "network.max_clients is lowered from {max_clients} to {for_clients} because the open file limit is {limit}; raise the limit (ulimit -n) to allow more clients"
            ));
            self.network.max_clients = for_clients;
        }
    }

    /// Lowers `max_clients` so that the open file limit also covers the `in_use` descriptors and a reserve for new data
    /// files. Called once the database is open. Returns a warning if `max_clients` was lowered.
    pub fn cap_clients_by_free_fds(&mut self, in_use: u64) -> Option<String> {
        let buckets = u64::from(self.database.bucket_count);
        let kept = (self.open_files / 8).max(buckets * 2 + RESERVED_FDS);
        let left = self.open_files.saturating_sub(in_use.saturating_add(kept)).max(1);
        let (left, max_clients) = (to_usize(left), self.network.max_clients);
        if max_clients <= left {
            return None;
        }
        self.network.max_clients = left;
        Some(format!(
            "network.max_clients is lowered from {max_clients} to {left} because the open file limit is {}, of which {in_use} are in use \
             and {kept} are reserved for new data files; raise the limit (ulimit -n) to allow more clients",
            self.open_files
        ))
    }
}

/// The properties of the machine and process that defaults depend on.
#[derive(Debug, Clone, Default)]
pub struct MachineInfo {
    /// Data directory to use when none is configured.
    pub default_dir: Option<PathBuf>,
    /// Client address to use when none is configured, in place of the setting's default.
    pub default_client_address: Option<String>,
    /// The home directory, which replaces a leading `~` in paths.
    pub home: Option<PathBuf>,
    /// The process id.
    pub process_id: u32,
    /// Processors that this process may use; 0 if unknown.
    pub cores: u64,
    /// Memory that this process may use; `None` if unknown.
    pub memory_bytes: Option<u64>,
}

/// On a machine with at most this many cores, the server defaults to a single thread for both clients and disk I/O,
/// because more threads would only compete for the cores.
const ONE_THREAD_CORES: u64 = 2;

/// The number of file descriptors reserved for building indexes and replacing state files. New segments have a separate
/// reserve.
const RESERVED_FDS: u64 = 16;

/// The default of `append.max_transaction_bytes`. A quarter of the segment size is used instead if that is smaller.
const DEFAULT_MAX_TRANSACTION_BYTES: u64 = 16_777_216;

/// The maximum transaction size in a cluster. The message that carries a transaction between nodes must fit in one
/// network frame.
const CLUSTER_TRANSACTION_MAX: u64 = 64 << 20;
const _: () = assert!(CLUSTER_TRANSACTION_MAX + (8 << 20) < MAX_LINK_FRAME_BYTES as u64);

/// Validates the loaded settings against each other, and computes the remaining defaults.
///
/// # Errors
/// Returns [`ConfigError`] if a setting is invalid or conflicts with another.
pub fn check(loaded: LoadedSettings, machine: &MachineInfo) -> Result<Config, ConfigError> {
    // The messages quote the invalid value, which can look correct.
    build_config(loaded, machine).map_err(|ConfigError(message)| {
        let hint = hints::lookalike_char_hint(&message);
        ConfigError(hints::with_hint(message, hint))
    })
}

fn build_config(mut loaded: LoadedSettings, machine: &MachineInfo) -> Result<Config, ConfigError> {
    memory::scale_caches(&mut loaded, machine.memory_bytes);
    if let Some(Setting { value: Value::Text(filter), .. }) = loaded.settings.get_mut("log") {
        *filter = log_filter::normalize(filter)?;
    }
    let mut settings = Settings { map: loaded.settings };
    let mut warnings = loaded.warnings;
    let cluster = check_nodes(&mut settings, loaded.node_entries, &mut warnings)?;
    check_single_key(&mut settings)?;
    check_sizes(&mut settings, cluster.as_ref().filter(|it| it.is_wanted))?;
    let threads = if machine.cores <= ONE_THREAD_CORES { 1 } else { machine.cores };
    settings.set_default("threads.serve", Value::Number(threads));
    let dir = match (settings.text("dir"), &machine.default_dir) {
        (Some(dir), _) => PathBuf::from(expand_tilde(&dir, machine.home.as_deref())),
        (None, _) if let Some(variable) = loaded.dir_variable => {
            return config_error(format!(
                "the environment variable {variable} is not a setting, so the default data directory would be used; rename it to SIERRA_DIR, or pass --dir"
            ));
        }
        (None, Some(dir)) => dir.clone(),
        (None, None) => {
            return config_error("dir is not set and there is no home directory; pass --dir");
        }
    };
    settings.set_default("dir", Value::Text(dir.display().to_string()));
    if let Some(address) = machine.default_client_address.clone()
        && !settings.is_explicit("network.client_address")
    {
        settings.map.remove("network.client_address");
        settings.set_default("network.client_address", Value::Text(address));
    }
    let network = check_network(&settings)?;
    let http_address = settings.text("http.address");
    if let Some(address) = http_address.as_ref().filter(|it| split_address(it).is_none()) {
        return config_error(format!(
            "http.address must be host:port, such as 127.0.0.1:9190; found {address}"
        ));
    }
    let traces_address = settings.text("traces.address");
    if let Some(address) =
        traces_address.as_ref().filter(|it| it.contains('/') || split_address(it).is_none())
    {
        return config_error(format!(
            "traces.address must be host:port, such as 127.0.0.1:4318; found {address}"
        ));
    }
    check_secrets(&settings, &mut warnings)?;
    let database = database_options(&settings)?;
    database.validate().map_err(|err| ConfigError(err.to_string()))?;
    Ok(Config {
        dir,
        may_create: settings.boolean("storage.allow_create"),
        log: settings.text("log").unwrap_or_default(),
        log_control: None,
        network,
        tls: check_tls(&settings, machine)?,
        join_authorities: settings.path("cluster.join_ca_file", machine),
        http_address,
        traces_address,
        database,
        memory_limit_bytes: Some(settings.number("memory.limit_bytes")).filter(|it| *it > 0),
        filter_bytes: settings.number("cache.filter_bytes"),
        head_bytes: settings.number("cache.head_bytes"),
        stream_bytes: settings.number("cache.stream_bytes"),
        compress_after: settings
            .is_explicit("segment.compress_after_ms")
            .then(|| Duration::from_millis(settings.number("segment.compress_after_ms"))),
        trim_grace: Duration::from_millis(settings.number("trim.grace_ms")),
        scrub_interval: Duration::from_secs(settings.number("scrub.interval_hours") * 3_600),
        scrub_bytes_per_second: settings.number("scrub.bytes_per_second"),
        cluster,
        read_threads: to_usize(settings.number("threads.read")),
        serve_threads: to_usize(settings.number("threads.serve")),
        open_files: u64::MAX,
        strict_versioning: settings.boolean("append.strict_versioning"),
        key_rule: check_key_rule(&settings)?,
        require_event_id: settings.boolean("append.require_event_id"),
        password: settings.text("auth.password"),
        users: settings.text("auth.users"),
        users_file: settings.path("auth.users_file", machine),
        join_user: settings.text("cluster.join_user"),
        join_password: settings.text("cluster.join_password"),
        cluster_secret: settings.text("cluster.secret").filter(|secret| secret != NO_SECRET),
        previous_cluster_secret: settings
            .text("cluster.previous_secret")
            .map(|secret| (secret != NO_SECRET).then_some(secret)),
        op_log_bytes: settings.number("debug.op_log_bytes"),
        config_file: loaded.config_file.unwrap_or_default(),
        is_config_file_empty: loaded.is_config_file_empty,
        shown: settings.non_secret_values(),
        chosen: settings.map.keys().copied().filter(|name| settings.is_explicit(name)).collect(),
        process_id: machine.process_id,
        warnings,
    })
}

fn check_secrets(settings: &Settings, warnings: &mut Vec<String>) -> Result<(), ConfigError> {
    let is_short = |secret: &String| secret != NO_SECRET && secret.len() < CLUSTER_SECRET_MIN_BYTES;
    if settings.text("cluster.secret").as_ref().is_some_and(is_short) {
        return config_error(format!(
            "cluster.secret must be at least {CLUSTER_SECRET_MIN_BYTES} bytes long; generate one with `openssl rand -hex 32`. To admit everyone who can reach the cluster port, set it to `{NO_SECRET}`"
        ));
    }
    if let Some(previous) = settings.text("cluster.previous_secret") {
        if is_short(&previous) {
            return config_error(format!(
                "cluster.previous_secret must be the old cluster.secret ({CLUSTER_SECRET_MIN_BYTES} bytes or more), or `{NO_SECRET}` if the cluster had no secret"
            ));
        }
        warnings.push(
            "cluster.previous_secret is set, so nodes without the current cluster.secret are still accepted; remove it once every node has the current secret"
                .to_owned(),
        );
    }
    let is_default = settings.text("cluster.join_user").is_none_or(|user| user == "default");
    if !is_default
        && !settings.is_explicit("cluster.join_password")
        && settings.is_explicit("auth.password")
    {
        warnings.push(
            "cluster.join_user logs in with auth.password, which is also the password of the default user, who has all permissions on this node; set cluster.join_password instead"
                .to_owned(),
        );
    }
    Ok(())
}

fn check_sizes(
    settings: &mut Settings,
    cluster: Option<&ClusterConfig>,
) -> Result<(), ConfigError> {
    let buckets = settings.number("bucket.count");
    let partitions = settings.number("partition.count");
    if partitions < buckets {
        return config_error(format!("too few partitions ({partitions}) for {buckets} buckets"));
    }
    if !partitions.is_multiple_of(buckets) {
        return config_error(format!(
            "partition.count {partitions} is not a multiple of bucket.count {buckets}"
        ));
    }
    let segment = settings.number("segment.size_bytes");
    let (smallest, largest) = SEGMENT_SIZE_BYTES;
    if segment < smallest {
        return config_error(format!(
            "segment size {segment} is too small (minimum: {smallest} bytes)"
        ));
    }
    if segment > largest {
        return config_error(format!(
            "segment size {segment} is too large (maximum: {largest} bytes)"
        ));
    }
    let quarter = segment / 4;
    let default = DEFAULT_MAX_TRANSACTION_BYTES.min(quarter);
    settings.set_default("append.max_transaction_bytes", Value::Number(default));
    let transaction = settings.number("append.max_transaction_bytes");
    if transaction > quarter {
        return config_error(format!(
            "append.max_transaction_bytes {transaction} is more than a quarter of segment.size_bytes {segment}"
        ));
    }
    if cluster.is_some() && transaction > CLUSTER_TRANSACTION_MAX {
        return config_error(format!(
            "append.max_transaction_bytes {transaction} is too large for a cluster (maximum: {CLUSTER_TRANSACTION_MAX} bytes)"
        ));
    }
    let request = settings.number("network.max_request_bytes");
    if request < transaction * 2 {
        return config_error(format!(
            "network.max_request_bytes {request} is less than twice append.max_transaction_bytes {transaction}"
        ));
    }
    let op_log = settings.number("debug.op_log_bytes");
    if (1..OP_LOG_MIN_BYTES).contains(&op_log) {
        return config_error(format!(
            "debug.op_log_bytes must be 0 or at least {OP_LOG_MIN_BYTES}; found {op_log}"
        ));
    }
    settings.set_default("threads.write", Value::Number(buckets));
    Ok(())
}

/// Sets the values that the key rule `single` implies, and refuses other explicit values.
fn check_single_key(settings: &mut Settings) -> Result<(), ConfigError> {
    if settings.text("partition.key_rule").as_deref() != Some(KeyRule::Single.name()) {
        return Ok(());
    }
    let implied = [("partition.count", Value::Number(1)), ("bucket.count", Value::Number(1))];
    for (name, value) in implied {
        if !settings.is_explicit(name) {
            settings.map.insert(name, Setting { value, origin: Origin::Default });
        } else if settings.text(name) != Some(value.to_string()) {
            return config_error(format!(
                "partition.key_rule = \"single\" requires {name} = {value}; remove the setting {name}"
            ));
        }
    }
    Ok(())
}

fn check_key_rule(settings: &Settings) -> Result<KeyRule, ConfigError> {
    let name = settings.text("partition.key_rule");
    let rule = name.as_deref().and_then(KeyRule::named).unwrap_or_default();
    // The `braces` key rule is saved as an internal log record. Each bucket stores such records in an extra, hidden
    // partition, and all partition ids must fit in a `u16`.
    let count = settings.number("partition.count") + settings.number("bucket.count");
    if rule == KeyRule::Braces && u16::try_from(count).is_err() {
        return config_error(format!(
            "partition.key_rule = \"braces\" requires that partition.count and bucket.count add up to at most {}; found {count}",
            u16::MAX
        ));
    }
    Ok(rule)
}

fn check_network(settings: &Settings) -> Result<NetworkConfig, ConfigError> {
    let client_address = settings.text("network.client_address").unwrap_or_default();
    let invalid = || {
        ConfigError(format!(
            "invalid client address: {client_address}; write host:port, such as 127.0.0.1:9090 for this machine, or 0.0.0.0:9090 for all"
        ))
    };
    let (host, port) = split_address(&client_address).ok_or_else(invalid)?;
    Ok(NetworkConfig {
        client_host: host.to_owned(),
        client_port: port,
        default_resp3: settings.number("network.default_protocol") == 3,
        max_clients: to_usize(settings.number("network.max_clients")),
        max_request_bytes: to_usize(settings.number("network.max_request_bytes")),
        reply_max_bytes: to_usize(settings.number("network.reply_max_bytes")),
        output_max_bytes: to_usize(settings.number("network.output_max_bytes")),
        client_address,
    })
}

fn check_tls(settings: &Settings, machine: &MachineInfo) -> Result<Option<TlsConfig>, ConfigError> {
    let files = TlsFiles {
        certificate: settings.path("tls.certificate_file", machine),
        key: settings.path("tls.key_file", machine),
        authorities: settings.path("tls.client_ca_file", machine),
    };
    let plain = match settings.text("tls.allow_plain").as_deref() {
        Some("nobody") => PlaintextPolicy::Nobody,
        Some("anybody") => PlaintextPolicy::Anybody,
        _ => PlaintextPolicy::Local,
    };
    if files == TlsFiles::default() && plain != PlaintextPolicy::Nobody {
        return Ok(None);
    }
    if files.certificate.is_none() || files.key.is_none() {
        return config_error("TLS requires both tls.certificate_file and tls.key_file");
    }
    Ok(Some(TlsConfig { files, plain }))
}

fn database_options(settings: &Settings) -> Result<sierradb::DatabaseOptions, ConfigError> {
    let small = |key: &str| {
        let number = settings.number(key);
        u16::try_from(number).map_err(|_| ConfigError(format!("{key} {number} is too large")))
    };
    Ok(sierradb::DatabaseOptions {
        partition_count: small("partition.count")?,
        bucket_count: small("bucket.count")?,
        segment_size_bytes: settings.number("segment.size_bytes"),
        max_transaction_bytes: Some(settings.number("append.max_transaction_bytes")),
        append_buffer_count: to_usize(settings.number("replication.buffer_size")),
        append_timeout: Duration::from_millis(settings.number("replication.buffer_timeout_ms")),
        write_threads: Some(to_usize(settings.number("threads.write"))),
        cache_capacity_bytes: settings.number("cache.capacity_bytes"),
        min_free_bytes: settings.number("storage.min_free_bytes"),
        preallocate: match settings.text("segment.preallocate").as_deref() {
            Some("reserve") => sierradb::Preallocate::Reserve,
            _ => sierradb::Preallocate::Zero,
        },
        ..sierradb::DatabaseOptions::default()
    })
}

fn config_error<T>(text: impl Into<String>) -> Result<T, ConfigError> {
    Err(ConfigError(text.into()))
}

fn to_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// Typed access to the loaded settings. `load` has checked types against [`keys`]; absent values read as zero, false or
/// empty.
struct Settings {
    map: BTreeMap<&'static str, Setting>,
}

impl Settings {
    fn set_default(&mut self, name: &'static str, value: Value) {
        self.map.entry(name).or_insert(Setting { value, origin: Origin::Default });
    }

    fn is_explicit(&self, name: &str) -> bool {
        self.map.get(name).is_some_and(|setting| setting.origin != Origin::Default)
    }

    fn text(&self, name: &str) -> Option<String> {
        self.map.get(name).map(|setting| setting.value.to_string())
    }

    fn path(&self, name: &str, machine: &MachineInfo) -> Option<PathBuf> {
        self.text(name).map(|path| expand_tilde(&path, machine.home.as_deref()).into())
    }

    fn number(&self, name: &str) -> u64 {
        match self.map.get(name).map(|setting| &setting.value) {
            Some(Value::Number(number)) => *number,
            _ => 0,
        }
    }

    fn boolean(&self, name: &str) -> bool {
        matches!(self.map.get(name).map(|setting| &setting.value), Some(Value::Switch(true)))
    }

    fn list(&self, name: &str) -> Vec<String> {
        match self.map.get(name).map(|setting| &setting.value) {
            Some(Value::List(items)) => items.clone(),
            _ => Vec::new(),
        }
    }

    fn non_secret_values(&self) -> BTreeMap<&'static str, String> {
        let open = keys::KEYS.iter().filter(|key| key.kind != ValueKind::Secret);
        open.filter_map(|key| Some((key.name, self.text(key.name)?))).collect()
    }
}

#[cfg(test)]
mod tests;
