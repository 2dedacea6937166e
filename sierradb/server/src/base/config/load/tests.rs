use super::*;

fn file(name: &str, text: &str) -> Sources {
    Sources {
        file: Some(ConfigFile { name: name.to_owned(), text: text.to_owned() }),
        ..Sources::default()
    }
}

fn environment(pairs: &[(&str, &str)]) -> Sources {
    let environment = pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    Sources { environment, ..Sources::default() }
}

fn text(loaded: &LoadedSettings, key: &str) -> String {
    loaded.settings[key].value.to_string()
}

fn error(sources: &Sources) -> String {
    load(sources).unwrap_err().to_string()
}

#[test]
fn node_index_is_optional_if_the_config_file_lists_only_one_node() {
    let entry = "[[nodes]]\n[nodes.threads]\nread = 4\n";
    let read =
        |text_of_file: &str| text(&load(&file("a.toml", text_of_file)).unwrap(), "threads.read");
    assert_eq!(read(entry), "4");
    assert_eq!(read(&entry.repeat(2)), "8", "which of two is not known");
}

#[test]
fn sources_override_each_other_in_precedence_order() {
    let mut sources = file(
        "./sierra.toml",
        "[bucket]\ncount = 2\n[partition]\ncount = 8\n[threads]\nread = 3\n[node]\nindex = 1\n\
         [network]\nmax_clients = 10\n[[nodes]]\n[[nodes]]\n[nodes.threads]\nread = 4\nwrite = 5\n\
         [nodes.network]\nmax_clients = 11",
    );
    sources.environment = vec![
        ("SIERRA_THREADS_WRITE".into(), "6".into()),
        ("SIERRA_NETWORK_MAX_CLIENTS".into(), "12".into()),
    ];
    sources.flags = vec![("--client-address", "network.max_clients", "13".to_owned())];
    let loaded = load(&sources).unwrap();
    assert_eq!(text(&loaded, "cache.capacity_bytes"), "268435456");
    assert_eq!(text(&loaded, "bucket.count"), "2");
    assert_eq!(text(&loaded, "threads.read"), "4");
    assert_eq!(loaded.settings["threads.read"].origin, Origin::Node(1));
    assert_eq!(text(&loaded, "threads.write"), "6");
    assert_eq!(text(&loaded, "network.max_clients"), "13");
    assert_eq!(loaded.node_entries, 2);
}

#[test]
fn env_variables_accept_three_separators_and_double_underscore_takes_precedence() {
    for name in [
        "SIERRA_NETWORK__CLIENT_ADDRESS",
        "SIERRA_NETWORK_CLIENT_ADDRESS",
        "SIERRA_NETWORK.CLIENT_ADDRESS",
    ] {
        let loaded = load(&environment(&[(name, "h:1")])).unwrap();
        assert_eq!(text(&loaded, "network.client_address"), "h:1", "{name}");
    }
    for order in [[0, 1], [1, 0]] {
        let both = [
            ("SIERRA_NETWORK__CLIENT_ADDRESS", "strong:1"),
            ("SIERRA_NETWORK_CLIENT_ADDRESS", "weak:1"),
        ];
        let loaded = load(&environment(&order.map(|at| both[at]))).unwrap();
        assert_eq!(text(&loaded, "network.client_address"), "strong:1");
    }
    let loaded =
        load(&environment(&[("SIERRA_DIR", "/d"), ("SIERRA_CLUSTER_SEEDS", "a, b")])).unwrap();
    assert_eq!(text(&loaded, "dir"), "/d");
    assert_eq!(loaded.settings["cluster.seeds"].value, Value::List(vec!["a".into(), "b".into()]));
}

#[test]
fn an_unknown_key_is_rejected_with_a_suggestion() {
    assert_eq!(
        error(&file("./sierra.toml", "[network]\nclient_adress = 'x'")),
        "unknown key 'network.client_adress' in ./sierra.toml; did you mean 'network.client_address'?"
    );
    assert_eq!(
        error(&environment(&[("SIERRA_NETWORK_CLIENT_ADRESS", "x")])),
        "unknown key 'network.client_adress' in the environment (SIERRA_NETWORK_CLIENT_ADRESS); \
         did you mean 'network.client_address'?"
    );
}

#[test]
fn env_variable_that_matches_no_config_section_is_ignored_with_a_warning() {
    let loaded =
        load(&environment(&[("SIERRA_PORT", "tcp://10.0.0.1:9090"), ("PATH", "/bin")])).unwrap();
    assert_eq!(loaded.warnings, ["ignoring environment variable SIERRA_PORT: it is not a setting"]);
}

#[test]
fn kubernetes_service_link_variables_are_ignored_with_a_warning() {
    for name in [
        "SIERRA_CLUSTER_SERVICE_HOST",
        "SIERRA_CLUSTER_SERVICE_PORT",
        "SIERRA_CLUSTER_SERVICE_PORT_REDIS",
        "SIERRA_CLUSTER_PORT",
        "SIERRA_CLUSTER_PORT_9090_TCP",
        "SIERRA_CLUSTER_PORT_9090_TCP_ADDR",
        "SIERRA_NETWORK_BLUE_PORT_53_UDP_PROTO",
    ] {
        let loaded = load(&environment(&[(name, "tcp://10.0.0.1:9090")])).unwrap();
        let expected = format!("ignoring environment variable {name}: it is not a setting");
        assert_eq!(loaded.warnings, [expected]);
    }
    assert!(load(&environment(&[("SIERRA_CLUSTER_PORT_NAME", "x")])).is_err());
}

#[test]
fn empty_setting_value_is_rejected_in_the_environment_config_file_and_flags() {
    for (name, key) in [
        ("SIERRA_AUTH_PASSWORD", "auth.password"),
        ("SIERRA_LOG", "log"),
        ("SIERRA_DIR", "dir"),
        ("SIERRA_CLUSTER__NAME", "cluster.name"),
    ] {
        for blank in ["", " "] {
            let expected = format!(
                "invalid value for {key} in {name}: the value is empty; give a value or remove the setting"
            );
            assert_eq!(error(&environment(&[(name, blank)])), expected);
        }
    }
    let in_file = error(&file("a.toml", "[auth]\npassword = ''"));
    assert!(in_file.starts_with("invalid value for auth.password in a.toml: the value is empty"));
    let flags = vec![("--log", "log", String::new())];
    assert!(
        error(&Sources { flags, ..Sources::default() })
            .contains("log in --log: the value is empty")
    );
    assert!(load(&environment(&[("SIERRA_CLUSTER_SEEDS", "")])).is_ok(), "a list may be empty");
}

#[test]
fn obsolete_keys_are_accepted_with_a_warning() {
    let warning = |key| format!("config key '{key}' has no effect: it is obsolete, so remove it");
    let loaded =
        load(&file("old.toml", "[sync]\ninterval_ms = 5\n[bucket]\nids = [0, 1]")).unwrap();
    assert_eq!(loaded.warnings, ["bucket.ids", "sync.interval_ms"].map(warning));
    let loaded = load(&environment(&[("SIERRA_SYNC_IDLE_INTERVAL_MS", "50")])).unwrap();
    assert_eq!(loaded.warnings, [warning("sync.idle_interval_ms")]);
    let loaded = load(&file("a.toml", "segment.compression = true")).unwrap();
    assert!(loaded.warnings[0].contains("only if segment.compress_after_ms is set"));
}

#[test]
fn invalid_value_errors_name_the_key_and_its_source() {
    assert_eq!(
        error(&file("a.json", r#"{"threads": {"read": "many"}}"#)),
        "invalid value for threads.read in a.json: expected a number, not text in quotes"
    );
    assert_eq!(
        error(&environment(&[("SIERRA_THREADS_READ", "0")])),
        "invalid value for threads.read in SIERRA_THREADS_READ: expected a number between 1 and 1024"
    );
    assert_eq!(
        error(&file("a.toml", "[segment]\npreallocate = 'all'")),
        "invalid value for segment.preallocate in a.toml: expected zero or reserve"
    );
}

#[test]
fn a_syntax_error_reports_its_line() {
    let message = error(&file("a.toml", "[bucket]\ncount = = 3"));
    assert!(message.starts_with("a.toml line 2: "), "{message}");
    assert_eq!(error(&file("a.yaml", "")), "config file a.yaml must end in .toml or .json");
}

#[test]
fn whitespace_is_trimmed_from_addresses_but_reported_in_passwords() {
    let environment = [
        ("SIERRA_HTTP_ADDRESS", " 127.0.0.1:9190\r"),
        ("SIERRA_TLS_ALLOW_PLAIN", "Nobody "),
        ("SIERRA_AUTH_USERS", "user ann on\n"),
        ("SIERRA_AUTH_PASSWORD", "hush\n"),
    ];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let loaded = load(&Sources { environment, ..Sources::default() }).unwrap();
    let values = ["http.address", "tls.allow_plain", "auth.password"]
        .map(|name| loaded.settings[name].value.to_string());
    assert_eq!(values, ["127.0.0.1:9190", "nobody", "hush\n"]);
    let cause = "begins or ends with whitespace, which counts as part of the value";
    let places = ["auth.password in SIERRA_AUTH_PASSWORD"];
    assert_eq!(loaded.warnings, places.map(|place| format!("{place} {cause}")));
}
