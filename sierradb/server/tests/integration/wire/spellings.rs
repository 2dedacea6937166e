//! Flags, variables, times and health checks as people write them: each works, or the error names its cause.

use crate::process::{Outcome, Process, SERVE, TestDir, command, refused, run};

#[test]
fn a_file_of_variables_may_have_quotes_comments_and_carriage_returns() {
    let dir = &TestDir::new();
    let variables = [
        ("SIERRA_BUCKET_COUNT", "\"2\"\r"),
        ("SIERRA_PARTITION_COUNT", "8 # four for each bucket"),
        ("SIERRA_HTTP_ADDRESS", "'127.0.0.1:0'"),
        ("SIERRA_NETWORK_CLUSTER_ADDRESS", "localhost:0"),
    ];
    let shown = format!("{:?}", Process::start(dir, &variables).resp3().call("CONFIG GET *"));
    assert!(shown.contains("/ip4/127.0.0.1/tcp/0"), "{shown}");

    for (name, value, cause) in [
        ("SIERRA_AUTH_PASSWORD", "\"hush\"", "is in quotes"),
        ("SIERRA_AUTH_PASSWORD", "hush\r", "carriage return"),
        ("SIERRA_AUTH_PASSWORD", "hush #prod", "has a comment"),
        ("SIERRA_DIR", "data\t# ssd", "has a comment"),
        ("SIERRA_AUTH_PASSWORD", "hush # production", "has a comment"),
        ("SIERRA_DIR", "/srv/hush ", "whitespace"),
    ] {
        let (code, line) = refused(dir, &SERVE, &[(name, value)]);
        assert!(code == 1 && line.contains(cause) && !line.contains("hush"), "{line}");
    }
}

#[test]
fn a_misspelt_variable_does_not_lead_to_another_database() {
    let dir = &TestDir::new();
    let home = ("HOME", dir.to_str().unwrap());
    for name in ["SIERRA_DATA_DIR", "SIERRADB_DIR", "SIERRA_DB_PATH", "sierra_dir"] {
        let (_, line) =
            refused(dir, &["--client-address", "127.0.0.1:0"], &[home, (name, "./data")]);
        assert!(line.contains("rename it to SIERRA_DIR"), "{line}");
    }
    let (_, line) = refused(dir, &SERVE, &[("SIERRA_KEY_RULE", "single")]);
    assert!(line.contains("rename it to SIERRA_PARTITION_KEY_RULE"), "{line}");
    assert_eq!(dir.read_dir().unwrap().count(), 0);
    Process::start(dir, &[("SIERRADB_DIR", "./data")]);
}

#[test]
fn a_path_with_a_carriage_return_or_an_unexpanded_variable_is_not_created() {
    let dir = &TestDir::new();
    for path in ["./data\r", "data/${POD}", "nas:orders"] {
        let (code, line) = refused(dir, &["--dir", path, "--client-address", "127.0.0.1:0"], &[]);
        assert!(code == 1 && line.contains("create that directory first"), "{line}");
    }
    assert_eq!(dir.read_dir().unwrap().count(), 0);
    std::fs::create_dir(dir.join("nas:orders")).unwrap();
    let flags = ["--dir", "nas:orders", "--client-address", "127.0.0.1:0"];
    Process::spawn(&mut command(dir, &flags)).ready();
}

#[test]
fn a_health_check_passes_only_if_it_has_reached_the_server() {
    let dir = &TestDir::new();
    let server = Process::start(dir, &[("SIERRA_AUTH__PASSWORD", "hush")]);
    let (addr, port) = (server.addr, server.addr.port());
    let ping = |line: String, password| {
        let words: Vec<_> = line.split(' ').collect();
        Outcome::of(command(dir, &["ping"]).args(words).env("SIERRA_AUTH__PASSWORD", password))
    };
    for address in [format!("{port}"), format!(":{port}"), format!("redis://{addr}/0")] {
        ping(format!("--server {address} --timeout 60s"), "hush").exits(0).prints("PONG");
    }
    ping(format!("--server {addr}"), "hush\r").exits(3).reports("carriage return");
    let said = ping(format!("--server redis://:hush@{addr}"), "").exits(3).reports("--user");
    assert!(!said.text().contains("hush"));
    ping(format!("--server rediss://{addr}"), "hush").exits(3).reports("--cacert");
    // The options of redis-cli must not print the help and pass.
    run(dir, "ping -h db -p 7").exits(2).reports("sierradb ping --server db:7");
    run(dir, "ping db:7").exits(2).reports("sierradb ping --server db:7");
    run(dir, "ping -h").exits(0).prints("Usage");
}

#[test]
fn a_time_without_a_zone_is_refused_unless_the_local_zone_is_utc() {
    let dir = &TestDir::new();
    let restore = |zone, time| {
        Outcome::of(command(dir, &["restore", "backup", "data", "--at", time]).env("TZ", zone))
    };
    for zone in ["CET-1", "GMT0BST,M3.5.0/1,M10.5.0", "Nowhere/Unknown"] {
        for time in ["2027-01-08T10:30:00", "2027-01-08"] {
            restore(zone, time).exits(2).reports("has no time zone");
        }
    }
    for (zone, time) in [
        ("UTC", "2027-01-08 10:30"),
        ("UTC0", "2027-01-08T10:30"),
        ("CET-1", "2027-01-08T11:30+01:00"),
    ] {
        restore(zone, time).reports("up to 2027-01-08T10:30:00.000Z");
    }
    restore("CET-1", "2027-01-08Z").reports("up to 2027-01-08T00:00:00.000Z");
}
