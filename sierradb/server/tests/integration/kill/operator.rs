//! Tests the output of `sierradb cluster`, `sierradb ping` and the health checks while nodes are down, paused or
//! moving.

use std::assert_matches;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::kill::fleet::{FIRST, Site, multiaddr};
use crate::kill::raw::{Connection, Reply};
use crate::process::{Outcome, Process, command, eventually, run_at, until};

#[track_caller]
fn expect_soon(at: SocketAddr, line: &str, code: i32, words: &str) {
    eventually(words, || {
        Some(run_at(at, line)).filter(|it| it.code == code && it.text().contains(words))
    });
}

/// Waits until `ping` fails with `cause`, then asserts that `ECLUSTER` and `INFO` show no leader for any bucket.
#[track_caller]
fn expect_unready(at: SocketAddr, cause: &str) {
    expect_soon(at, "ping", 3, cause);
    let mut connection = Connection::open(at).unwrap();
    let status = connection.ask("ECLUSTER STATUS");
    assert_eq!((status.number("ready"), status.number("without_leader")), (0, 4));
    let leaders = connection.ask("ECLUSTER LEADERS");
    assert!(leaders.items().iter().all(|it| *it.get("leader") == Reply::Null), "{leaders:?}");
    let Reply::Text(info) = connection.ask("INFO consensus") else { panic!() };
    assert!(String::from_utf8(info).unwrap().contains("unavailable_buckets:4"));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn non_voting_node_reports_ready_only_while_the_sole_voter_is_reachable() {
    let site = Site::new();
    let (first, http) = (site.begin(0, &[FIRST]).ready(), site.addrs[5].to_string());
    let settings =
        [("SIERRA_CLUSTER_JOIN", &*first.addr.to_string()), ("SIERRA_HTTP_ADDRESS", &http)];
    let second = site.begin(1, &settings).ready();
    let readyz = || {
        let (mut stream, mut reply) = (TcpStream::connect(&http).unwrap(), String::new());
        stream.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").unwrap();
        stream.read_to_string(&mut reply).unwrap();
        reply
    };
    let at = second.addr;
    run_at(at, "cluster wait").exits(0).says("learning");
    run_at(at, "cluster can-stop 0").exits(3).says("the node is its only voter");
    run_at(at, "cluster can-stop 1").exits(0).says("node 1 can be stopped safely");

    first.signal("STOP");
    expect_unready(at, "has no leader");
    first.signal("CONT");
    until(|| readyz().ends_with("\r\n\r\nready\n"));
    first.kill();
    expect_unready(at, "no majority: node 0 is down");
    assert!(readyz().contains(" 503 "));
    run_at(at, "cluster status").exits(3).says("no majority: node 0 is down");
}

/// Uses a cluster whose membership has never changed. That is a special case, because such nodes exchange no status
/// reports.
#[test]
#[ignore = "slow: .ci/run includes it"]
fn can_stop_command_reports_which_nodes_of_a_static_cluster_are_safe_to_stop() {
    let site = Site::new();
    let seeds = site.addrs.map(multiaddr)[..4].join(",");
    let begin = |node: usize| {
        let settings = [
            ("SIERRA_NODE_COUNT", "4"),
            ("SIERRA_NODE_INDEX", &*node.to_string()),
            ("SIERRA_BUCKET_COUNT", "1"),
            ("SIERRA_CLUSTER_SEEDS", &seeds),
            ("SIERRA_AUTH_PASSWORD", "secret"),
        ];
        site.begin(node, &settings)
    };
    let nodes = [0, 1, 2, 3].map(begin).map(Process::ready);
    let with_password = |line: &str| format!("{line} --password secret");
    run_at(nodes[0].addr, &with_password("cluster wait")).exits(0).says("up");
    let mut connection = Connection::open(nodes[0].addr).unwrap();
    connection.ask("HELLO 3 AUTH default secret");
    let place = eventually("a leader", || {
        Some(connection.ask("ECLUSTER WHERE 0")).filter(|it| *it.get("leader") != Reply::Null)
    });
    let votes = |node: &i64| place.list("replicas").contains(&Reply::Number(*node));
    let (leader, outsider) = (place.number("leader"), (0..4).find(|it| !votes(it)).unwrap());
    let followers: Vec<i64> = (0..4).filter(|it| votes(it) && *it != leader).collect();
    let process = |node: i64| &nodes[usize::try_from(node).unwrap()];
    let (at, can_stop) =
        (process(outsider).addr, |node| with_password(&format!("cluster can-stop {node}")));
    (0..4).for_each(|node| expect_soon(at, &can_stop(node), 0, "can be stopped safely"));
    run_at(at, &can_stop(4)).exits(4).says("node 4 does not exist");

    // A paused node still looks connected for a few seconds, but `can-stop` must notice that it does not respond.
    process(followers[0]).signal("STOP");
    run_at(at, &can_stop(leader)).exits(3).says("cannot be stopped safely");
    process(followers[0]).signal("KILL");
    let down = format!("node {} is down", followers[0]);
    expect_soon(at, &can_stop(followers[1]), 3, &down);
    expect_soon(at, &can_stop(outsider), 0, "can be stopped safely");
    expect_soon(at, &with_password("cluster status"), 0, &down);
    let gave_up = format!("gave up after 1 s without progress:\n  {down}");
    run_at(at, &with_password("cluster wait --timeout 1")).exits(3).says(&gave_up);

    // The leader is still up, but has no majority.
    process(followers[1]).signal("KILL");
    let lost = format!("no majority: nodes {} and {} are down", followers[0], followers[1]);
    for at in [at, process(leader).addr] {
        expect_soon(at, &with_password("ping"), 3, &lost);
        run_at(at, &with_password("cluster status")).exits(3).says(&lost);
    }
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn membership_changes_report_progress_and_are_idempotent() {
    let site = Site::new();
    let slow = ("SIERRA_REPLICATION_COPY_BYTES_PER_SECOND", "1048576");
    let first = site.begin(0, &[FIRST, slow]).ready();
    let (at, mut connection) = (first.addr, Connection::open(first.addr).unwrap());
    for _ in 0..30 {
        let reply = connection.call(&[b"EAPPEND", b"s", b"E", b"PAYLOAD", &[7; 100_000]]).unwrap();
        assert_matches!(reply, Reply::Map(_));
    }
    let second = site.join(1, at);
    let is_midway = |it: &Reply| {
        matches!(it.get("bytes_left"), Reply::Number(1..2_500_000))
            && it.number("bytes") >= 3_000_000
    };
    until(|| connection.ask("ECLUSTER MOVES").items().iter().any(is_midway));
    let (third, mut fourth) = (site.join(2, at), site.join(3, at));
    let waited = run_at(at, "cluster wait");
    assert!(!waited.text().contains("entries left"), "every move has a size: {}", waited.text());
    waited.exits(0).says(" MiB, ");

    third.kill();
    expect_soon(at, "cluster replace 2", 3, "nothing to replace: no empty directory is waiting");
    std::fs::remove_dir_all(site.dir(2)).unwrap();
    let empty =
        site.begin(2, &[("SIERRA_CLUSTER_JOIN", &at.to_string()), ("SIERRA_NODE_INDEX", "2")]);
    expect_soon(
        at,
        "cluster status",
        0,
        &format!("run `sierradb cluster replace 2 --server {at}`"),
    );
    run_at(at, "cluster replace 2 --no-wait").exits(0).says("OK");
    let third = empty.ready();
    expect_soon(at, "cluster replace 2", 0, "nothing to replace: node 2 is up");

    run_at(at, "cluster drain 1").exits(0).says("   1  up       draining      0      0");
    run_at(at, "cluster drain 1 --no-wait").exits(0).says("OK");
    expect_soon(second.addr, "ping", 0, "PONG");
    third.kill();
    fourth.child.kill().unwrap();
    expect_unready(second.addr, "no majority: nodes 2 and 3 are down");
    run_at(at, "cluster status").exits(3).says("no majority: nodes 2 and 3 are down");
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn can_stop_has_its_own_exit_code_if_it_cannot_run_the_check() {
    let site = Site::new();
    let users = ("SIERRA_AUTH_USERS", "user mute on nopass");
    let server = site.begin(0, &[("SIERRA_AUTH_PASSWORD", "secret"), users]).ready();
    let at = server.addr;
    for (arguments, code, cause) in [
        ("0", 4, "requires a password"),
        ("0 --password wrong", 4, "rejected the user name or password"),
        ("0 --user mute", 4, "NOPERM"),
        ("--zone a --password secret", 4, "no node is in zone"),
        ("0 --password secret", 3, "cannot be stopped safely"),
    ] {
        run_at(at, &format!("cluster can-stop {arguments}")).exits(code).says(cause);
    }
    site.run("cluster can-stop 0 --config missing.toml").exits(4).says("missing.toml");
    server.kill();
    run_at(at, "cluster can-stop 0").exits(4).says("failed to connect");
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_removal_that_needs_a_dead_node_is_refused_with_advice_that_works() {
    let site = Site::new();
    let first = site.begin(0, &[FIRST]).ready();
    let at = first.addr;
    let [_second, _third, fourth] = [1, 2, 3].map(|node| site.join(node, at));
    run_at(at, "cluster wait").exits(0);
    fourth.kill();
    expect_soon(at, "cluster status", 0, "node 3 is down");
    let remove = format!("run `sierradb cluster remove 3 --server {at}`");
    for line in ["cluster remove 2", "cluster drain 2"] {
        run_at(at, line).exits(3).says("nothing was changed").says(&remove);
    }
    run_at(at, "cluster status").says("   2  up       active");

    run_at(at, "cluster remove 2 --no-wait").exits(0).says("warning: too few nodes are up");
    let advice = format!("run `sierradb cluster keep 2 --server {at}`, and then {remove}");
    expect_soon(at, "cluster status", 0, &advice);
    run_at(at, "cluster wait --timeout 1").exits(3).says(&advice);
    for line in ["cluster keep 2", "cluster remove 3", "cluster wait"] {
        run_at(at, line).exits(0);
    }
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_single_server_reports_cluster_status_but_refuses_membership_changes() {
    let site = Site::new();
    let server = site.begin(0, &[]).ready();
    for line in ["status", "wait", "resume", "keep 0", "replace 0"] {
        run_at(server.addr, &format!("cluster {line}")).exits(0);
    }
    for line in ["pause", "drain 0", "remove 0", "remove 1", "keep 1", "replace 1"] {
        run_at(server.addr, &format!("cluster {line}")).exits(3).says("--allow-join");
    }
    run_at(server.addr, "cluster can-stop 0").exits(3).says("it is a single-node server");
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn docker_health_check_works_with_the_default_user_disabled() {
    let dockerfile = include_str!("../../../../../ci/docker/Dockerfile");
    let line = dockerfile.lines().find(|line| line.starts_with("HEALTHCHECK")).unwrap();
    let words: Vec<String> = serde_json::from_str(line.split_once(" CMD ").unwrap().1).unwrap();
    let site = Site::new();
    let http = site.addrs[5].to_string();
    let http = [("SIERRA_HTTP_ADDRESS", http.as_str())];
    let check = |at: SocketAddr, settings: &[(&str, &str)]| {
        let mut check = command(&site.root, &[]);
        check.env("SIERRA_NETWORK_CLIENT_ADDRESS", at.to_string());
        Outcome::of(check.envs(settings.iter().copied()).args(&words[1..]))
    };
    let server = site.begin(0, &http).ready();
    let (at, mut connection) = (server.addr, Connection::open(server.addr).unwrap());
    for line in ["ACL SETUSER admin on >change-me ~* +@all", "ACL SETUSER default off"] {
        assert_eq!(connection.ask(line), Reply::Text(b"OK".into()));
    }
    run_at(at, "ping").exits(3).says("requires a password");
    check(at, &[]).exits(0).says("was not checked for accepting appends");
    assert_eq!(check(at, &http).exits(0).text(), "PONG\n");
    server.kill();
    check(at, &[]).exits(3).says("failed to connect");

    let full = site.begin(0, &[http[0], ("SIERRA_STORAGE_MIN_FREE_BYTES", "9000000000000000000")]);
    let full = full.ready();
    check(full.addr, &http).exits(3).says("appends are refused");
}
