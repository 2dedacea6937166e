//! The single definition of every configuration key: its type, default, range and description.

use crate::base::limits::{OUTPUT_MIN_BYTES, TRIM_GRACE_MAX_MS};

/// The type of a key's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueKind {
    /// Any text.
    Text,
    /// Text that no reply and no log may show.
    Secret,
    /// A string that must be one of the listed words.
    Word(&'static [&'static str]),
    /// A whole number within these inclusive limits.
    Number {
        /// Smallest accepted value.
        min: u64,
        /// Largest accepted value.
        max: u64,
    },
    /// `true` or `false`.
    Switch,
    /// A list of strings. In an environment variable, commas separate the items.
    List,
}

/// One configuration key.
#[derive(Debug, Clone, Copy)]
pub struct Key {
    /// Dotted name, as in `network.client_address`.
    pub name: &'static str,
    /// Type and limits.
    pub kind: ValueKind,
    /// The default value, as text. `None` if the default is computed or the key has no default.
    pub default: Option<&'static str>,
    /// The description in the configuration reference: Markdown sentences without the final full stop.
    pub help: &'static str,
}

const fn key(name: &'static str, kind: ValueKind, default: Option<&'static str>) -> Key {
    Key { name, kind, default, help: "" }
}

impl Key {
    const fn help(self, help: &'static str) -> Self {
        Self { help, ..self }
    }
}

const fn number(min: u64, max: u64) -> ValueKind {
    ValueKind::Number { min, max }
}

const fn at_least(min: u64) -> ValueKind {
    number(min, i64::MAX.unsigned_abs())
}

/// Smallest and largest segment in bytes.
pub const SEGMENT_SIZE_BYTES: (u64, u64) = (131_072, 10_737_418_240);

/// Smallest value of `memory.limit_bytes`.
pub(super) const MEMORY_LIMIT_MIN_BYTES: u64 = 64 << 20;

pub(crate) const DEFAULT_CLUSTER_NAME: &str = "sierradb";

/// Every key this version knows, sorted by name.
pub const KEYS: &[Key] = &[
    key("append.max_transaction_bytes", at_least(1024), None).help(
        "Maximum size of one transaction in bytes: at most a quarter of `segment.size_bytes`, and \
         at most 64 MiB in a cluster. The default is 16 MiB, lowered to fit the segment size. \
         Give all nodes the same value. A lower one also refuses retries of larger stored writes",
    ),
    key("append.require_event_id", ValueKind::Switch, Some("false")).help(
        "Refuse events without an `EVENT_ID`. Many client libraries retry requests automatically, \
         and a retry without an id can store the event twice",
    ),
    key("append.strict_versioning", ValueKind::Switch, Some("false"))
        .help("Refuse appends unless `EXPECTED_VERSION` is `empty` or a version number"),
    key("auth.password", ValueKind::Secret, None).help(
        "Password of the user `default`. It has no command-line flag. If it is unset and the \
         users do not restrict `default`, clients need no login",
    ),
    key("auth.password_file", ValueKind::Text, None)
        .help("File that holds `auth.password`. A line break at its end is ignored"),
    key("auth.users", ValueKind::Secret, None)
        .help("Users that `ACL` commands cannot change, one line `user <name> <rule> …` for each"),
    key("auth.users_file", ValueKind::Text, None).help(
        "File that stores the users managed by `ACL` commands. If set, the file must exist. The \
         default is `users.acl` in the data directory, created when needed",
    ),
    key("bucket.count", number(1, 1_024), Some("4")).help(
        "Number of buckets. Each bucket is an independent log on disk and the unit of \
         replication. Fixed when the data directory is created; `sierradb restore --buckets` can \
         raise it",
    ),
    key("cache.capacity_bytes", at_least(0), Some("268435456")).help(
        "Size in bytes of the block cache for reads. The default shrinks if `memory.limit_bytes` \
         is below 2 GiB, and is a 16th of a limit above 4 GiB",
    ),
    key("cache.filter_bytes", at_least(0), Some("268435456")).help(
        "Maximum memory in bytes for index filters, which let lookups skip index files. The \
         default is an eighth of `memory.limit_bytes`",
    ),
    key("cache.head_bytes", at_least(0), Some("100663296")).help(
        "Maximum memory in bytes for caching the latest version of each stream. The default \
         shrinks if `memory.limit_bytes` is below 2 GiB, and is a 32nd of a limit above 3 GiB",
    ),
    key("cache.stream_bytes", at_least(0), None).help(
        "Maximum memory in bytes for the events of recently read streams; 0 turns this cache off. \
         The default is an eighth of `memory.limit_bytes`",
    ),
    key("cluster.allow_join", ValueKind::Switch, Some("false")).help(
        "Run a single server as the first node of a cluster that other nodes can join. Requires a \
         fixed port in `network.cluster_address`",
    ),
    key("cluster.auto_replace", ValueKind::Switch, Some("false")).help(
        "If the data directory is empty, replace the member with this `node.name` without waiting for \
         `sierradb cluster replace`. Set it only if the server cannot start without its disk. It needs the \
         same login as a join",
    ),
    key("cluster.join", ValueKind::Text, None).help(
        "Client address (host:port) of a node in an existing cluster. A server with an empty data \
         directory joins that cluster",
    ),
    key("cluster.join_ca_file", ValueKind::Text, None).help(
        "PEM file with the CA certificates to trust when joining a cluster. If set, the join \
         request uses TLS",
    ),
    key("cluster.join_password", ValueKind::Secret, None).help(
        "Password of `cluster.join_user`. It has no command-line flag. The default is \
         `auth.password`",
    ),
    key("cluster.join_password_file", ValueKind::Text, None)
        .help("File that holds `cluster.join_password`. A line break at its end is ignored"),
    key("cluster.join_user", ValueKind::Text, Some("default")).help(
        "User that this node logs in as to join a cluster. It needs permission for `ECLUSTER`",
    ),
    key("cluster.name", ValueKind::Text, Some(DEFAULT_CLUSTER_NAME)).help(
        "Name of the cluster, 1 to 255 bytes. A node with a different name cannot join, and a member \
         does not start. A joining node without this setting adopts the name of the cluster",
    ),
    key("cluster.previous_secret", ValueKind::Secret, None).help(
        "Old `cluster.secret`, which is still accepted while you change the secret one node at a \
         time. Use `none` if the cluster had no secret",
    ),
    key("cluster.previous_secret_file", ValueKind::Text, None)
        .help("File that holds `cluster.previous_secret`. A line break at its end is ignored"),
    key("cluster.replace_after_ms", at_least(0), Some("900000")).help(
        "Milliseconds that a node may be down before its replicas are rebuilt on other nodes, if \
         there are more nodes than copies. 0 means never",
    ),
    key("cluster.secret", ValueKind::Secret, None).help(
        "Shared secret of at least 16 bytes. Only nodes with the same secret can connect to each \
         other. If unset, a node admits no new node from another machine. `none` admits everyone",
    ),
    key("cluster.secret_file", ValueKind::Text, None)
        .help("File that holds `cluster.secret`. A line break at its end is ignored"),
    key("cluster.seeds", ValueKind::List, Some("")).help(
        "Cluster addresses of other nodes, such as `/ip4/10.0.0.1/tcp/9191` or \
         `/dns4/node-1/tcp/9191`. In the environment, separate them with commas",
    ),
    key("debug.op_log_bytes", number(0, 268_435_456), Some("0")).help(
        "Disk space in bytes for the request log, which records recent requests, without payloads, for debug \
         bundles. 0 disables it; any other value must be at least 1048576",
    ),
    key("dir", ValueKind::Text, None).help(
        "Data directory. The default is `sierradb/db` in `$XDG_DATA_HOME`, or \
         `~/.local/share/sierradb/db`",
    ),
    key("http.address", ValueKind::Text, None).help(
        "Address (host:port) of the HTTP port for `/metrics`, `/livez`, `/readyz` and `/caught-up`. \
         If unset, there is no HTTP port",
    ),
    key("log", ValueKind::Text, Some("info")).help(
        "Log filter: a level such as `info`, or levels per module such as `sierradb=debug,warn`. \
         `CONFIG SET log` changes it at runtime",
    ),
    key("memory.limit_bytes", at_least(MEMORY_LIMIT_MIN_BYTES), None).help(
        "Memory in bytes available to the server; not a hard cap. Below 2 GiB the defaults of \
         `cache.*` and `network.output_max_bytes` shrink in proportion. The default is the cgroup \
         limit or the machine's memory, whichever is lower",
    ),
    key("network.client_address", ValueKind::Text, Some("127.0.0.1:9090")).help(
        "Address (host:port) on which the server listens for clients. The default serves only this \
         machine, and `0.0.0.0:9090` serves all. That is the default of a node that has \
         `auth.password` and seeks other nodes beyond loopback. Port 0 picks a free port",
    ),
    key("network.cluster_address", ValueKind::Text, Some("/ip4/0.0.0.0/tcp/0")).help(
        "Address, as a multiaddr, on which the server listens for other nodes. Port 0 picks a \
         free port; seeds and joining need a fixed one. The default host is 127.0.0.1 if the client \
         address and all seeds are on loopback, and mDNS does not search beyond this machine",
    ),
    key("network.cluster_enabled", ValueKind::Switch, Some("true"))
        .help("Allow connections with other nodes. `false` is valid only for a single-node server"),
    key("network.default_protocol", number(2, 3), Some("2"))
        .help("RESP version that a connection uses until it sends `HELLO`"),
    key("network.max_clients", number(1, 1_000_000), Some("10000")).help(
        "Maximum number of client connections. The server lowers it to at most three quarters of \
         its open file limit",
    ),
    key("network.max_request_bytes", number(1024, 1_073_741_824), Some("67108864")).help(
        "Maximum size of one request in bytes. It must be at least twice \
         `append.max_transaction_bytes`",
    ),
    key("network.mdns", ValueKind::Switch, None).help(
        "Discover other nodes by multicast DNS. It is on by default with several nodes and \
         neither seeds nor `cluster.join`, but searches beyond this machine only if you set it or \
         `cluster.name`",
    ),
    key("network.output_max_bytes", number(OUTPUT_MIN_BYTES, 1 << 40), Some("134217728")).help(
        "Total memory in bytes for replies and events that clients have not read yet. When it is \
         full, clients that have not read for 10 seconds are disconnected. The default shrinks if \
         `memory.limit_bytes` is below 2 GiB",
    ),
    key("network.reply_max_bytes", number(1, 1_073_741_824), Some("16777216")).help(
        "Maximum bytes of event data in one reply to a scan or read. A reply can always hold one \
         event, however large",
    ),
    key("node.count", number(1, 65_535), None).help(
        "Number of nodes that start a new cluster together. The default is the number of \
         `[[nodes]]` entries, or 1",
    ),
    key("node.index", number(0, 65_534), None).help(
        "Index of this node, counted from 0. Required if `node.count` is above 1. With \
         `cluster.join`, it names the node to replace. With `cluster.seeds`, only an index below \
         `node.count` makes the node a founder, and a node with a `node.name` needs none",
    ),
    key("node.name", ValueKind::Text, None).help(
        "Unique name of this node, such as `db-0`, by which the cluster recognizes it after it has lost \
         its disk. The default is `node-<index>` if `node.count` is above 1",
    ),
    key("node.zone", ValueKind::Text, None).help(
        "Availability zone or rack of this node, such as `eu-west-1a`. Once all nodes have one, the \
         replicas of each bucket are spread over the zones",
    ),
    key("partition.count", number(1, 65_535), Some("32")).help(
        "Number of partitions, a multiple of `bucket.count`. Fixed when the data directory is \
         created",
    ),
    key("partition.key_rule", ValueKind::Word(&["whole-name", "braces", "single"]), Some("whole-name")).help(
        "Which part of a stream id decides its default partition key. With `braces`, `order-{7}` \
         and `payment-{7}` share the key of `7`. With `single`, all streams share one key, which \
         implies one partition and one bucket. Fixed when the data directory is created",
    ),
    key("replication.buffer_size", number(1, 1_000_000), Some("1000")).help(
        "Maximum number of appends in flight per bucket, also on a single-node server. Further \
         appends wait",
    ),
    key("replication.buffer_timeout_ms", number(1, 3_600_000), Some("8000")).help(
        "Milliseconds that an append may wait for a buffer slot, a leader or its commit before it \
         gets an error",
    ),
    key("replication.copy_bytes_per_second", at_least(1_048_576), Some("67108864")).help(
        "Maximum rate in bytes per second at which a leader copies one bucket to new replicas. It \
         must exceed the append rate of the bucket",
    ),
    key("replication.factor", number(1, 65_535), None).help(
        "Number of copies of each event, fixed when the cluster is created. The default is \
         `node.count`, at most 3; with `cluster.allow_join` it is 3",
    ),
    key("scrub.bytes_per_second", at_least(1), Some("16777216"))
        .help("Maximum read rate of the scrub in bytes per second"),
    key("scrub.interval_hours", number(0, 87_600), Some("168")).help(
        "Hours between full checksum scans (scrubs) of all stored data. 0 disables periodic \
         scrubs",
    ),
    key("segment.compress_after_ms", at_least(0), None).help(
        "Milliseconds after its last append at which a sealed segment is compressed. If unset, \
         segments are not compressed. Setting it enables the feature flag `compression`, which \
         rules out a downgrade",
    ),
    key("segment.preallocate", ValueKind::Word(&["zero", "reserve"]), Some("zero")).help(
        "How segment files are preallocated: `zero` writes zeros ahead of the log, which makes \
         fsync faster; `reserve` only reserves the space",
    ),
    key("segment.size_bytes", at_least(0), Some("268435456")).help(
        "Size in bytes at which a segment file is sealed and a new one is started, from 131072 to \
         10737418240. Fixed when the data directory is created",
    ),
    key("storage.allow_create", ValueKind::Switch, Some("true")).help(
        "Create a database if the data directory holds none. Turn it off after the first start, so that \
         lost or unmounted disks never lead to a new, empty database. An empty node can still join a \
         cluster or replace a member",
    ),
    key("storage.min_free_bytes", at_least(0), Some("67108864"))
        .help("Free disk space in bytes below which appends are refused. Reads continue"),
    key("threads.read", number(1, 1024), Some("8"))
        .help("Number of threads for reads that miss the page cache"),
    key("threads.serve", number(1, 1024), None).help(
        "Number of threads that serve connections. With 1, that thread also writes and syncs. The \
         default is the number of CPU cores, or 1 with up to two cores",
    ),
    key("threads.write", number(1, 65_535), None)
        .help("Number of threads that write and sync bucket logs. The default is `bucket.count`"),
    key("tls.allow_plain", ValueKind::Word(&["nobody", "local", "anybody"]), Some("local")).help(
        "Which clients may connect without TLS when TLS is enabled. `local` means clients on the \
         same machine",
    ),
    key("tls.certificate_file", ValueKind::Text, None).help(
        "PEM file with the server certificate and its chain. Together with `tls.key_file`, it \
         enables TLS on the client port",
    ),
    key("tls.client_ca_file", ValueKind::Text, None).help(
        "PEM file with CA certificates. If set, every TLS client must present a certificate \
         signed by one of them",
    ),
    key("tls.key_file", ValueKind::Text, None)
        .help("PEM file with the private key of the server certificate, without a passphrase"),
    key("traces.address", ValueKind::Text, None).help(
        "Address (host:port) of an OpenTelemetry collector that receives the slow log as spans, \
         by OTLP over HTTP. If unset, no traces are sent",
    ),
    key("trim.grace_ms", number(0, TRIM_GRACE_MAX_MS), Some("86400000")).help(
        "Milliseconds for which a trim can be undone. After that, compaction may free the space of \
         its events. Give all nodes the same value; otherwise the longest one applies. \
         `CONFIG SET trim.grace_ms` changes it at runtime",
    ),
];

/// Obsolete keys. Setting one of them has no effect other than a warning.
pub const OBSOLETE_KEYS: &[&str] = &[
    "append.strict_keys",
    "append.strict_writes",
    "bucket.ids",
    "heartbeat.interval_ms",
    "heartbeat.timeout_ms",
    "partition.ids",
    "replication.catchup_timeout_ms",
    "segment.compression",
    "sync.idle_interval_ms",
    "sync.interval_ms",
    "sync.max_batch_size",
    "sync.min_bytes",
];

/// Looks up a configuration key by its dotted name.
pub fn find(name: &str) -> Option<&'static Key> {
    KEYS.binary_search_by(|key| key.name.cmp(name)).ok().and_then(|at| KEYS.get(at))
}

/// Returns whether `name` is an obsolete key that is accepted only for compatibility.
pub fn is_obsolete(name: &str) -> bool {
    OBSOLETE_KEYS.contains(&name)
}

/// Returns whether `section` is the part before the dot in any key name, such as `network` in `network.client_address`.
pub fn is_section(section: &str) -> bool {
    let names = KEYS.iter().map(|key| key.name).chain(OBSOLETE_KEYS.iter().copied());
    names.filter_map(|name| name.split_once('.')).any(|(first, _)| first == section)
}

/// Returns the known key that is most similar to `name`, if it is close enough for `name` to be a typo.
pub fn closest_key(name: &str) -> Option<&'static str> {
    KEYS.iter()
        .map(|key| (strsim::damerau_levenshtein(key.name, name), key.name))
        .min()
        .filter(|&(distance, known)| distance * 3 <= known.len().max(name.len()))
        .map(|(_, known)| known)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::config::value::{Value, parse_json, parse_text};

    #[test]
    fn config_keys_are_sorted_so_that_binary_search_finds_every_key() {
        for key in KEYS {
            assert_eq!(find(key.name).map(|found| found.name), Some(key.name));
        }
        assert!(find("nothing.such").is_none());
        assert!(OBSOLETE_KEYS.is_sorted());
    }

    #[test]
    fn every_numeric_key_accepts_its_limits_and_refuses_one_beyond() {
        for key in KEYS {
            let ValueKind::Number { min, max } = key.kind else { continue };
            let (low, high) = (i128::from(min), i128::from(max));
            let cases = [(low - 1, None), (low, Some(min)), (high, Some(max)), (high + 1, None)];
            for (given, expected) in cases {
                let (text, expected) = (given.to_string(), expected.map(Value::Number));
                let json: serde_json::Value = text.parse().unwrap();
                assert_eq!(parse_text(key, &text).ok(), expected, "{} = {text}", key.name);
                assert_eq!(parse_json(key, &json).ok(), expected, "{} = {text}", key.name);
            }
        }
    }

    #[test]
    fn every_key_has_a_description() {
        for key in KEYS {
            assert!(!key.help.is_empty() && !key.help.ends_with('.'), "{}", key.name);
        }
    }

    #[test]
    fn the_closest_known_key_is_suggested_for_a_typo() {
        assert_eq!(closest_key("network.client_adress"), Some("network.client_address"));
        assert_eq!(closest_key("bucket.cuont"), Some("bucket.count"));
        assert_eq!(closest_key("entirely different words"), None);
    }

    #[test]
    fn sections_are_the_prefixes_of_dotted_keys() {
        assert!(is_section("network") && is_section("sync"));
        assert!(!is_section("port") && !is_section("dir"));
    }
}
