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
        ("SIERRA_AUTH_PASSWORD", "hush # production", "has a comment"),
        ("SIERRA_DIR", "/srv/hush ", "whitespace"),
    ] {
        let (code, line) = refused(dir, &SERVE, &[(name, value)]);
        assert!(code == 1 && line.contains(cause) && !line.contains("hush"), "{line}");
    }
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
