use super::*;
use crate::base::config::load::{ConfigFile, Sources, load};

const README_SAMPLE: &str = r#"
[bucket]
count = 4                    # Number of buckets
[partition]
count = 32                   # Number of partitions
[segment]
size_bytes = 268435456       # Segment size in bytes
[replication]
factor = 3                   # Data replication factor
buffer_size = 1000           # Replication buffer size
buffer_timeout_ms = 8000     # Buffer timeout
[network]
client_address = "0.0.0.0:9090"           # Client connection address
cluster_address = "/ip4/0.0.0.0/tcp/0"   # Inter-node communication
[threads]
read = 8                     # Read thread pool size
write = 4                    # Write thread pool size
"#;

fn checked(text: &str) -> Result<Config, String> {
    let file = ConfigFile { name: "t.toml".to_owned(), text: format!("dir = './data'\n{text}") };
    let loaded = load(&Sources { file: Some(file), ..Sources::default() }).map_err(|e| e.0)?;
    check(loaded, &MachineInfo::default()).map_err(|e| e.0)
}

fn error(text: &str) -> String {
    checked(text).unwrap_err()
}

#[test]
fn the_readme_sample_is_a_valid_single_node_configuration() {
    let config = checked(README_SAMPLE).unwrap();
    assert_eq!(config.warnings, ["replication.factor 3 is more than node.count 1; using 1"]);
    assert_eq!(config.network.client_port, 9090);
    assert_eq!(config.database.partition_count, 32);
    assert_eq!(config.read_threads, 8);
}

#[test]
fn the_braces_key_rule_is_opt_in_and_needs_spare_partition_ids() {
    assert_eq!(checked("").unwrap().key_rule, KeyRule::WholeName);
    assert_eq!(checked("partition.key_rule = 'braces'").unwrap().key_rule, KeyRule::Braces);
    assert!(
        error("partition.key_rule = 'braces'\npartition.count = 65532").ends_with("found 65536")
    );
}

#[test]
fn invalid_settings_give_exact_error_messages() {
    for (text, expected) in [
        ("bucket.count = 64", "too few partitions (32) for 64 buckets"),
        ("partition.count = 33", "partition.count 33 is not a multiple of bucket.count 4"),
        ("segment.size_bytes = 1000", "segment size 1000 is too small (minimum: 131072 bytes)"),
        (
            "network.client_address = ':9090'",
            "invalid client address: :9090; write host:port, such as 127.0.0.1:9090 for this machine, or 0.0.0.0:9090 for all",
        ),
        (
            "network.client_address = 'h:99999'",
            "invalid client address: h:99999; write host:port, such as 127.0.0.1:9090 for this machine, or 0.0.0.0:9090 for all",
        ),
        (
            "node.count = 3\nnode.index = 3",
            "node index 3 is out of bounds for count 3 (the first node has index 0)",
        ),
        (
            "node.count = 3",
            "node.index is required when node.count > 1 (use --node-index or set it in the config file)",
        ),
        (
            "node.count = 3\nnode.index = 0\nsegment.size_bytes = 1073741824\nappend.max_transaction_bytes = 80000000\nnetwork.max_request_bytes = 200000000",
            "append.max_transaction_bytes 80000000 is too large for a cluster (maximum: 67108864 bytes)",
        ),
        (
            "append.max_transaction_bytes = 67108865",
            "append.max_transaction_bytes 67108865 is more than a quarter of segment.size_bytes 268435456",
        ),
        (
            "network.max_request_bytes = 1048576",
            "network.max_request_bytes 1048576 is less than twice append.max_transaction_bytes 16777216",
        ),
    ] {
        assert_eq!(error(text), expected, "{text}");
    }
}

#[test]
fn size_checks_accept_their_limits_and_refuse_one_beyond() {
    for (name, limit, beyond) in [
        ("segment.size_bytes", 131_072_u64, 131_071_u64),
        ("segment.size_bytes", 10_737_418_240, 10_737_418_241),
        ("network.max_request_bytes", 33_554_432, 33_554_431),
        ("debug.op_log_bytes", 0, 1),
        ("debug.op_log_bytes", 1_048_576, 1_048_575),
    ] {
        assert_eq!(checked(&format!("{name} = {limit}")).err(), None);
        assert!(checked(&format!("{name} = {beyond}")).is_err(), "{name} = {beyond}");
    }
}

#[test]
fn the_transaction_limit_is_lowered_to_fit_small_segments() {
    let config = checked("segment.size_bytes = 131072").unwrap();
    assert_eq!(config.database.max_transaction_bytes, Some(32_768));
}

#[test]
fn max_clients_is_lowered_to_reserve_file_descriptors_for_data() {
    let mut config = checked("").unwrap();
    config.cap_clients_by_fd_limit(1 << 20);
    config.cap_clients_by_fd_limit(u64::MAX);
    assert_eq!((config.network.max_clients, config.warnings.len()), (10_000, 0));
    config.cap_clients_by_fd_limit(1_024);
    assert_eq!((config.network.max_clients, config.warnings.len()), (768, 1));
}

#[test]
fn addresses_may_be_host_names_or_bracketed_ipv6() {
    assert_eq!(split_address("[::1]:9090"), Some(("::1", 9090)));
    assert_eq!(split_address("localhost:0"), Some(("localhost", 0)));
    assert_eq!(split_address("::1:9090"), None);
    assert_eq!(split_address("a b:1"), None);
}

#[test]
fn secrets_are_omitted_from_the_settings_shown_by_config_get() {
    let environment = vec![
        ("SIERRA_AUTH_PASSWORD".to_owned(), "hush".to_owned()),
        ("SIERRA_DIR".to_owned(), "d".to_owned()),
    ];
    let loaded = load(&Sources { environment, ..Sources::default() }).unwrap();
    let config = check(loaded, &MachineInfo::default()).unwrap();
    assert_eq!(config.password.as_deref(), Some("hush"));
    assert!(!config.shown.contains_key("auth.password"));
    assert!(config.shown.values().all(|value| value != "hush"));
    assert_eq!(config.shown["threads.write"], "4");
}

#[test]
fn serve_threads_defaults_to_one_with_few_or_unknown_cores() {
    let serve_threads = |cores, more: &str| {
        let text = format!("dir = './data'\n{more}");
        let file = ConfigFile { name: "t.toml".to_owned(), text };
        let loaded = load(&Sources { file: Some(file), ..Sources::default() }).unwrap();
        check(loaded, &MachineInfo { cores, ..MachineInfo::default() }).unwrap().serve_threads
    };
    assert_eq!([0, 1, 2, 3, 16].map(|cores| serve_threads(cores, "")), [1, 1, 1, 3, 16]);
    assert_eq!(serve_threads(16, "threads.serve = 1"), 1);
}

#[test]
fn a_non_loopback_address_without_a_password_gives_a_warning() {
    let [all, v6, own] =
        ["0.0.0.0:9091", "[::]:9091", "127.0.0.1:9091"].map(|a| a.parse().unwrap());
    for open in [all, v6] {
        let warning = Config::no_password_warning(None, open).unwrap();
        assert!(warning.contains("SIERRA_AUTH_PASSWORD"), "{warning}");
        assert!(warning.contains("--client-address 127.0.0.1:9091"), "{warning}");
        assert_eq!(Config::no_password_warning(Some("secret"), open), None);
    }
    assert_eq!(Config::no_password_warning(None, own), None);
}

#[test]
fn a_tilde_in_the_data_directory_expands_to_home() {
    let file = ConfigFile { name: "t.toml".to_owned(), text: "dir = '~/events'".to_owned() };
    let loaded = load(&Sources { file: Some(file), ..Sources::default() }).unwrap();
    let machine = MachineInfo { home: Some("/home/ann".into()), ..MachineInfo::default() };
    assert_eq!(check(loaded, &machine).unwrap().dir, PathBuf::from("/home/ann/events"));
}

#[test]
fn reusing_the_default_password_for_the_join_user_gives_a_warning() {
    let joining = "[cluster]\njoin_user = 'admin'\n";
    let shared = checked(&format!("{joining}[auth]\npassword = 'secret'")).unwrap();
    assert!(shared.warnings.concat().contains("set cluster.join_password instead"));
    let own = checked(&format!("{joining}join_password = 'secret'")).unwrap();
    assert_eq!((own.password, own.join_password.as_deref()), (None, Some("secret")));
    assert!(own.warnings.is_empty() && !own.shown.contains_key("cluster.join_password"));
}

#[test]
fn previous_secret_must_be_a_valid_secret_or_the_word_none() {
    let previous = |text| checked(&format!("[cluster]\nprevious_secret = '{text}'"));
    assert_eq!(previous("none").unwrap().previous_cluster_secret, Some(None));
    assert!(previous("sixteen letters!").unwrap().warnings.concat().contains("remove it once"));
    assert!(previous("None").unwrap_err().contains("or `none`"));
}
