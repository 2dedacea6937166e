//! Loads drawn configurations. One that breaks a documented rule must be refused with that rule. Any other must be accepted,
//! with exactly the documented values and warnings.

use std::collections::BTreeSet;

use sierradb_io::Prng;
use sierradb_server::config::{self, Config, ConfigFile, LooksAround, Machine, Sources};

use super::compare::{ensure, pick, same, violation};
use super::settings::{self, Allowed, Values, number};
use crate::violation::Checked;

/// Values near the limits of the rules. Those that start with `!` are invalid, and the error must contain them.
#[rustfmt::skip]
const CHOICES: [(&str, &[&str]); 22] = [
    ("append.max_transaction_bytes", &["1024", "32768", "32769", "67108864", "67108865"]),
    ("bucket.count", &["1", "3", "32", "64"]),
    ("cluster.allow_join", &["true", "true", "false"]),
    ("cluster.join", &["first:9090", "[::1]:9090", "10.0.0.1:1", "!first:0", "!/ip4/10.0.0.1/tcp/9191"]),
    ("cluster.name", &["orders", "o"]),
    ("cluster.previous_secret", &["none", "0123456789abcdef", "0123456789abcde"]),
    ("cluster.secret", &["0123456789abcdef", "0123456789abcde"]),
    ("cluster.seeds", &["/ip4/10.0.0.1/tcp/9191", "/dns4/a/tcp/1,/dns4/b/tcp/2", "!first:9191"]),
    ("debug.op_log_bytes", &["0", "1", "1048575", "1048576"]),
    ("dir", &["/srv/db", "~/db", "~", "~db"]),
    ("http.address", &["127.0.0.1:9190", "[::]:0", "!9190", "!::1:9190"]),
    ("log", &["warn", "sierradb=debug,warn", "sierradb_net::link", "off,sierradb[x]=info", "!info.", "!sierradbx"]),
    ("memory.limit_bytes", &["67108864", "1073741824", "2147483647", "4294967296"]),
    ("network.client_address", &["localhost:0", "[::1]:1", "!localhost", "!:9090", "!a b:1", "!a:65536"]),
    ("network.cluster_address", &["/ip4/0.0.0.0/tcp/9191", "/ip4/0.0.0.0/tcp/9191", "/ip6/::/tcp/1", "!0.0.0.0"]),
    ("network.max_request_bytes", &["2048", "33554431", "33554432", "1073741824"]),
    ("node.count", &["1", "2", "3", "5"]),
    ("node.index", &["0", "0", "1", "2"]),
    ("partition.count", &["1", "32", "33", "192"]),
    ("replication.factor", &["1", "2", "5"]),
    ("segment.size_bytes", &["131071", "131072", "10737418240", "10737418241"]),
    ("traces.address", &["collector:4318", "!http://collector:4318"]),
];

/// Settings that are often drawn together, because a rule relates them.
#[rustfmt::skip]
const GROUPS: [&[&str]; 7] = [
    &["node.count", "node.index", "replication.factor", "network.cluster_address"],
    &["cluster.allow_join", "network.cluster_address", "network.cluster_enabled", "cluster.seeds"],
    &["cluster.join", "network.cluster_address", "node.index", "cluster.name"],
    &["segment.size_bytes", "append.max_transaction_bytes", "network.max_request_bytes", "node.count", "node.index"],
    &["bucket.count", "partition.count"],
    &["tls.certificate_file", "tls.key_file", "tls.client_ca_file", "tls.allow_plain"],
    &["cluster.join_user", "auth.password", "cluster.join_password"],
];

/// A file or an environment variable, whether it is accepted, and what the error or the only warning contains.
#[rustfmt::skip]
const MISTAKES: [(&str, &str, bool, &str); 24] = [
    ("a.toml", "[network]\nclient_adress = 'a:1'", false, "unknown key 'network.client_adress' in a.toml; did you mean 'network.client_address'?"),
    ("a.toml", "# a\n# b\nlog = ", false, "a.toml line 3: "),
    ("a.toml", "nodes = 1", false, "must be [[nodes]]"),
    ("a.toml", "nodes = [1]", false, "must be [[nodes]] tables"),
    ("a.toml", "[[nodes]]\nnode.index = 0", false, "node.index cannot be set inside [[nodes]]"),
    ("a.toml", "[[nodes]]\nlog = 1", false, "invalid value for log in [[nodes]] entry 0: expected a string"),
    ("a.toml", "bucket.count = '4'", false, "expected a number"),
    ("a.toml", "bucket.count = -4", false, "expected a whole number"),
    ("a.toml", "network.mdns = 1", false, "expected true or false"),
    ("a.toml", "cluster.seeds = [1]", false, "expected a list of strings"),
    ("a.toml", "auth.password = ' '", false, "the value is empty"),
    ("a.toml", "auth.password = 'secret '", true, "auth.password in a.toml begins or ends with whitespace"),
    ("a.toml", "sync.interval_ms = 5", true, "config key 'sync.interval_ms' has no effect"),
    ("a.json", "\u{feff}\n", true, "config file a.json is empty; if that is intended, write {} into the file"),
    ("a.json", "[]", false, "expected a table of keys"),
    ("a.yaml", "", false, "must end in .toml or .json"),
    ("SIERRA_BUCKET_CUONT", "4", false, "unknown key 'bucket.cuont' in the environment (SIERRA_BUCKET_CUONT)"),
    ("SIERRA_CLUSTER_PORT_X", "1", false, "unknown key 'cluster.port_x'"),
    ("SIERRA_SEGMENT__PREALLOCATE", "no", false, "in SIERRA_SEGMENT__PREALLOCATE: expected zero or reserve"),
    ("SIERRA_SYNC_MIN_BYTES", "1", true, "config key 'sync.min_bytes' has no effect"),
    ("SIERRA_MEMORY_LIMIT", "1", true, "ignoring environment variable SIERRA_MEMORY_LIMIT"),
    ("SIERRA_CLUSTER_SERVICE_HOST", "a", true, "ignoring environment variable"),
    ("SIERRA_CLUSTER_PORT", "1", true, "ignoring environment variable"),
    ("SIERRA_NODE_PORT_9090_TCP_ADDR", "a", true, "ignoring environment variable"),
];

fn load(sources: &Sources, machine: &Machine) -> Result<Config, String> {
    config::load(sources).and_then(|loaded| config::check(loaded, machine)).map_err(|error| error.0)
}

/// Checks one drawn configuration and one typical mistake.
pub(super) fn check(draw: &mut Prng) -> Checked {
    let machine = Machine {
        default_dir: Some("/default".into()),
        home: Some("/home/ann".into()),
        cores: draw.below(5),
        memory_bytes: pick(draw, &[None, Some(1 << 20), Some(1 << 30)]),
        ..Machine::default()
    };
    let (chosen, mut broken) = draw_settings(draw);
    let (sources, values) =
        (settings::scatter(draw, &chosen), settings::effective(&chosen, &machine));
    broken.extend(broken_rules(&chosen, &values).into_iter().map(str::to_owned));
    match load(&sources, &machine) {
        Err(error) => {
            ensure(broken.iter().any(|rule| error.contains(rule)), "settings/refused", || {
                format!("{sources:?} is refused with {error:?}, but breaks {broken:?}")
            })?
        }
        Ok(config) => {
            ensure(broken.is_empty(), "settings/accepted", || {
                format!("{sources:?} breaks {broken:?}")
            })?;
            same(
                "settings/shown",
                &format!("{sources:?}"),
                &config.shown,
                &settings::shown(&values),
            )?;
            check_fields(&config, &values)?;
            check_cluster(&config, &chosen, &values)?;
            check_warnings(&config, &chosen, &values)?;
        }
    }
    check_mistake(draw)
}

fn check_mistake(draw: &mut Prng) -> Checked {
    let (name, content, is_accepted, message) = pick(draw, &MISTAKES);
    let mut sources =
        Sources { flags: vec![("--dir", "dir", "/db".to_owned())], ..Sources::default() };
    match name.starts_with("SIERRA_") {
        true => sources.environment.push((name.to_owned(), content.to_owned())),
        false => {
            sources.file = Some(ConfigFile { name: name.to_owned(), text: content.to_owned() })
        }
    }
    let result = load(&sources, &Machine::default()).map(|config| config.warnings.join("\n"));
    let (Ok(found) | Err(found)) = &result;
    ensure(result.is_ok() == is_accepted && found.contains(message), "settings/mistake", || {
        format!("{name} with {content:?} gives {result:?}; expected {message:?}")
    })
}

/// Draws some settings, and returns them with what the error may say about those that are invalid by themselves.
fn draw_settings(draw: &mut Prng) -> (Values, Vec<String>) {
    let (group, mut chosen, mut broken) = (pick(draw, &GROUPS), Values::new(), Vec::new());
    for row in settings::rows() {
        if !draw.chance(if group.contains(&row.name) { 12 } else { 1 }, 16) {
            continue;
        }
        let value = match (CHOICES.iter().find(|(name, _)| *name == row.name), &row.allowed) {
            (_, Allowed::Numbers(low, high)) if draw.chance(1, 16) => {
                broken.push(format!("invalid value for {}", row.name));
                low.checked_sub(1).filter(|_| draw.chance(1, 2)).unwrap_or(high + 1).to_string()
            }
            (Some((_, choices)), _) => {
                let choice = pick(draw, choices);
                broken.extend(choice.strip_prefix('!').map(str::to_owned));
                choice.trim_start_matches('!').to_owned()
            }
            (None, Allowed::Numbers(low, high)) => {
                let inside = draw.between(*low, (*high).min(1 << 36));
                pick(draw, &[*low, inside, (*high).min(1 << 40)]).to_string()
            }
            (None, Allowed::Switch) => draw.chance(1, 2).to_string(),
            (None, Allowed::Words(words)) => pick(draw, words).to_owned(),
            (None, Allowed::List | Allowed::Text) => {
                format!("{}-{}", pick(draw, &["~/a", "/b"]), row.name)
            }
        };
        chosen.insert(row.name, value);
    }
    (chosen, broken)
}

fn has(values: &Values, name: &str, value: &str) -> bool {
    values.get(name).is_some_and(|it| it == value)
}

/// Whether the settings ask for a cluster that grows, and whether they have a fixed cluster port.
fn growth(values: &Values) -> (bool, bool) {
    let is_first = number(values, "node.count") == 1 && has(values, "cluster.allow_join", "true");
    (
        is_first || values.contains_key("cluster.join"),
        !has(values, "network.cluster_address", "/ip4/0.0.0.0/tcp/0"),
    )
}

/// The rules between settings that are broken, each by a part of its error.
fn broken_rules(chosen: &Values, values: &Values) -> Vec<&'static str> {
    let (get, is_set) = (|name| number(values, name), |name| chosen.contains_key(name));
    let (count, joins, (grows, has_port)) =
        (get("node.count"), is_set("cluster.join"), growth(values));
    let (segment, transaction) = (get("segment.size_bytes"), get("append.max_transaction_bytes"));
    let (partitions, buckets) = (get("partition.count"), get("bucket.count"));
    let is_isolated = has(values, "network.cluster_enabled", "false");
    let is_short = |name| values.get(name).is_some_and(|it| it.len() < 16 && it != "none");
    let has_keys = is_set("tls.certificate_file") && is_set("tls.key_file");
    let wants_tls =
        ["tls.certificate_file", "tls.key_file", "tls.client_ca_file"].into_iter().any(is_set);
    let rules = [
        (
            count > 1 && !is_set("node.index") && !joins,
            "node.index is required when node.count > 1",
        ),
        (get("node.index") >= count && !joins, "is out of bounds for count"),
        (count > 1 && is_isolated, "network.cluster_enabled = false requires node.count = 1"),
        (grows && is_isolated, "requires network.cluster_enabled = true"),
        (grows && !has_port, "requires a fixed cluster port"),
        (
            count == 1 && is_set("cluster.seeds") && (is_isolated || !has_port),
            "cluster.seeds requires node.count above 1",
        ),
        (partitions < buckets, "too few partitions"),
        (
            partitions > buckets && !partitions.is_multiple_of(buckets),
            "is not a multiple of bucket.count",
        ),
        (segment < 131_072, "is too small (minimum: 131072 bytes)"),
        (segment > 10_737_418_240, "is too large (maximum: 10737418240 bytes)"),
        (transaction > segment / 4, "is more than a quarter of segment.size_bytes"),
        ((count > 1 || grows) && transaction > 64 << 20, "is too large for a cluster"),
        (get("network.max_request_bytes") / 2 < transaction, "is less than twice"),
        (
            (1..1 << 20).contains(&get("debug.op_log_bytes")),
            "debug.op_log_bytes must be 0 or at least 1048576",
        ),
        (is_short("cluster.secret"), "cluster.secret must be at least 16 bytes"),
        (is_short("cluster.previous_secret"), "cluster.previous_secret must be the old"),
        (!has_keys && (wants_tls || has(values, "tls.allow_plain", "nobody")), "TLS requires both"),
    ];
    rules.into_iter().filter(|(is_broken, _)| *is_broken).map(|(_, rule)| rule).collect()
}

/// Checks that each setting has reached the field that the server reads.
fn check_fields(config: &Config, values: &Values) -> Checked {
    let (database, network) = (&config.database, &config.network);
    let path = |path: Option<&std::path::PathBuf>| {
        path.map(|it| it.display().to_string().replace("/home/ann", "~"))
    };
    let previous = config.previous_cluster_secret.clone().map(|it| it.unwrap_or("none".to_owned()));
    let texts = [
        ("dir", path(Some(&config.dir))),
        ("auth.users_file", path(config.users_file.as_ref())),
        ("cluster.join_ca_file", path(config.join_authorities.as_ref())),
        ("log", Some(config.log.clone())),
        ("http.address", config.http_address.clone()),
        ("traces.address", config.traces_address.clone()),
        ("network.client_address", Some(network.client_address.clone())),
        ("auth.password", config.password.clone()),
        ("auth.users", config.users.clone()),
        ("cluster.join_user", config.join_user.clone()),
        ("cluster.join_password", config.join_password.clone()),
        ("cluster.secret", config.cluster_secret.clone()),
        ("cluster.previous_secret", previous),
        ("append.strict_versioning", Some(config.strict_versioning.to_string())),
        ("append.require_event_id", Some(config.require_event_id.to_string())),
        ("segment.preallocate", Some(format!("{:?}", database.preallocate).to_lowercase())),
    ];
    let numbers = [
        ("partition.count", database.partition_count.into()),
        ("bucket.count", database.bucket_count.into()),
        ("segment.size_bytes", database.segment_size_bytes),
        ("append.max_transaction_bytes", database.max_transaction_bytes.unwrap_or(0)),
        ("replication.buffer_size", database.append_buffer_count as u64),
        (
            "replication.buffer_timeout_ms",
            u64::try_from(database.append_timeout.as_millis()).unwrap_or(0),
        ),
        ("threads.write", database.write_threads.unwrap_or(0) as u64),
        ("threads.read", config.read_threads as u64),
        ("threads.serve", config.serve_threads as u64),
        ("cache.capacity_bytes", database.cache_capacity_bytes),
        ("cache.filter_bytes", config.filter_bytes),
        ("cache.head_bytes", config.head_bytes),
        ("cache.stream_bytes", config.stream_bytes),
        ("memory.limit_bytes", config.memory_limit_bytes.unwrap_or(0)),
        ("storage.min_free_bytes", database.min_free_bytes),
        ("trim.grace_ms", u64::try_from(config.trim_grace.as_millis()).unwrap_or(u64::MAX)),
        ("scrub.interval_hours", config.scrub_interval.as_secs() / 3_600),
        ("scrub.bytes_per_second", config.scrub_bytes_per_second),
        ("debug.op_log_bytes", config.op_log_bytes),
        ("network.default_protocol", 2 + u64::from(network.default_resp3)),
        ("network.max_clients", network.max_clients as u64),
        ("network.max_request_bytes", network.max_request_bytes as u64),
        ("network.reply_max_bytes", network.reply_max_bytes as u64),
        ("network.output_max_bytes", network.output_max_bytes as u64),
    ];
    texts.iter().try_for_each(|(name, found)| {
        same("settings/field", name, found.as_ref(), values.get(name))
    })?;
    numbers
        .iter()
        .try_for_each(|(name, found)| same("settings/field", name, *found, number(values, name)))?;
    let has_tilde = config.dir.starts_with("~");
    same("settings/field", "an unexpanded ~ in dir", has_tilde, false)?;
    let plain = config.tls.as_ref().map(|tls| format!("{:?}", tls.plain).to_lowercase());
    let expected = values.get("tls.key_file").and(values.get("tls.allow_plain"));
    same("settings/field", "tls.allow_plain", plain.as_ref(), expected)
}

fn check_cluster(config: &Config, chosen: &Values, values: &Values) -> Checked {
    let (get, is_set) = (|name| number(values, name), |name| chosen.contains_key(name));
    let (count, (grows, has_port)) = (get("node.count"), growth(values));
    let may_be_node = count > 1 || (has_port && has(values, "network.cluster_enabled", "true"));
    let cluster = match (&config.cluster, may_be_node) {
        (Some(cluster), true) => cluster,
        (None, false) => return Ok(()),
        (found, _) => {
            return Err(violation("settings/cluster", format!("{chosen:?} gives {found:?}")));
        }
    };
    let looks_around = match has(values, "network.mdns", "true") {
        false => LooksAround::No,
        true if is_set("network.mdns") || is_set("cluster.name") => LooksAround::Everywhere,
        true => LooksAround::Here,
    };
    let found = (
        (cluster.is_wanted, cluster.is_name_chosen, cluster.looks_around),
        (cluster.count.into(), cluster.index.map(u64::from), cluster.factor.into()),
        (cluster.replace_after.as_millis(), cluster.copy_bytes_per_second),
        (Some(&cluster.name), cluster.join.as_ref(), Some(&cluster.seeds.join(","))),
    );
    let factor = get("replication.factor").min(if grows { u64::MAX } else { count });
    let expected = (
        (count > 1 || grows, is_set("cluster.name"), looks_around),
        (count, is_set("node.index").then(|| get("node.index")), factor),
        (get("cluster.replace_after_ms").into(), get("replication.copy_bytes_per_second")),
        (values.get("cluster.name"), values.get("cluster.join"), values.get("cluster.seeds")),
    );
    same("settings/cluster", &format!("the cluster of {chosen:?}"), found, expected)
}

fn check_warnings(config: &Config, chosen: &Values, values: &Values) -> Checked {
    let (get, is_set) = (|name| number(values, name), |name| chosen.contains_key(name));
    let caches = [
        "cache.capacity_bytes",
        "cache.filter_bytes",
        "cache.head_bytes",
        "cache.stream_bytes",
        "network.output_max_bytes",
    ];
    let shares_password =
        is_set("cluster.join_user") && is_set("auth.password") && !is_set("cluster.join_password");
    let warnings = [
        (!growth(values).0 && get("replication.factor") > get("node.count"), "replication.factor"),
        (is_set("cluster.previous_secret"), "cluster.previous_secret"),
        (shares_password, "cluster.join_user"),
        ((1..caches.map(get).iter().sum()).contains(&get("memory.limit_bytes")), "the"),
    ];
    let expected: BTreeSet<&str> =
        warnings.into_iter().filter(|(is_due, _)| *is_due).map(|(_, word)| word).collect();
    let found: BTreeSet<&str> =
        config.warnings.iter().filter_map(|it| it.split(' ').next()).collect();
    same("settings/warnings", &format!("the first words of {:?}", config.warnings), found, expected)
}
