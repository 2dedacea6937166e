//! Tests the output of `sierradb cluster`, `sierradb ping` and the health checks while nodes are down, paused or
//! moving.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::kill::members::{Site, tool};
use crate::kill::raw::{Connection, PATIENCE, Reply};
use crate::kill::{Process, Starting};

const FIRST: (&str, &str) = ("SIERRA_CLUSTER_ALLOW_JOIN", "true");

/// The exit code of a tool, and all that it printed.
type Outcome = (i32, String);

fn outcome(output: std::process::Output) -> Outcome {
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

fn run(at: SocketAddr, line: &str) -> Outcome {
    outcome(tool(&format!("{line} --server {at}").split(' ').collect::<Vec<_>>()))
}

#[track_caller]
fn expect((code, text): Outcome, expected: i32, words: &str) {
    assert!(code == expected && text.contains(words), "expected {words:?}, got {code}: {text}");
}

#[track_caller]
fn eventually<T: std::fmt::Debug>(mut read: impl FnMut() -> T, is_so: impl Fn(&T) -> bool) -> T {
    let late_at = Instant::now() + PATIENCE;
    loop {
        let found = read();
        if is_so(&found) {
            return found;
        }
        assert!(Instant::now() < late_at, "{found:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[track_caller]
fn expect_soon(at: SocketAddr, line: &str, code: i32, words: &str) {
    eventually(|| run(at, line), |it| it.0 == code && it.1.contains(words));
}

fn call(connection: &mut Connection, line: &str) -> Reply {
    connection.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()).unwrap()
}

fn list(connection: &mut Connection, line: &str) -> Vec<Reply> {
    match call(connection, line) {
        Reply::List(items) => items,
        other => panic!("{other:?}"),
    }
}

fn signal(process: &Process, name: &str) {
    let id = process.child.id().to_string();
    assert!(Command::new("kill").args([name, &id]).status().unwrap().success());
}

/// Waits until `ping` fails with `cause`, then asserts that `ECLUSTER` and `INFO` show no leader for any bucket.
#[track_caller]
fn expect_unready(at: SocketAddr, cause: &str) {
    expect_soon(at, "ping", 3, cause);
    let mut connection = Connection::open(at).unwrap();
    let status = call(&mut connection, "ECLUSTER STATUS");
    assert_eq!((status.number("ready"), status.number("without_leader")), (0, 4));
    let leaders = list(&mut connection, "ECLUSTER LEADERS");
    assert!(leaders.iter().all(|it| *it.get("leader") == Reply::Null), "{leaders:?}");
    let Reply::Text(info) = call(&mut connection, "INFO consensus") else { panic!() };
    assert!(String::from_utf8(info).unwrap().contains("unavailable_buckets:4"));
}

#[test]
fn a_second_node_is_ready_only_while_it_reaches_the_first() {
    let site = Site::new();
    let (first, http) = (site.begin(0, &[FIRST]).ready(), format!("127.0.0.1:{}", site.ports[5]));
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
    expect(run(at, "cluster wait"), 0, "learning");
    expect(run(at, "cluster can-stop 0"), 3, "the node is its only voter");
    expect(run(at, "cluster can-stop 1"), 0, "node 1 can be stopped safely");

    signal(&first, "-STOP");
    expect_unready(at, "has no leader");
    signal(&first, "-CONT");
    eventually(readyz, |it| it.ends_with("\r\n\r\nready\n"));
    first.kill();
    expect_unready(at, "no majority: node 0 is down");
    assert!(readyz().contains(" 503 "));
    expect(run(at, "cluster status"), 3, "no majority: node 0 is down");
}

/// Covers a cluster whose membership has never changed, because its nodes exchange no status reports.
#[test]
fn can_stop_reports_safe_nodes_in_a_static_cluster_with_a_password() {
    let site = Site::new();
    let seeds: Vec<_> =
        site.ports[..4].iter().map(|it| format!("/ip4/127.0.0.1/tcp/{it}")).collect();
    let begin = |node: usize| {
        let settings = [
            ("SIERRA_NODE_COUNT", "4"),
            ("SIERRA_NODE_INDEX", &*node.to_string()),
            ("SIERRA_BUCKET_COUNT", "1"),
            ("SIERRA_CLUSTER_SEEDS", &seeds.join(",")),
            ("SIERRA_AUTH_PASSWORD", "secret"),
        ];
        site.begin(node, &settings)
    };
    let nodes = [0, 1, 2, 3].map(begin).map(Starting::ready);
    let with_password = |line: &str| format!("{line} --password secret");
    expect(run(nodes[0].addr, &with_password("cluster wait")), 0, "up");
    let mut connection = Connection::open(nodes[0].addr).unwrap();
    call(&mut connection, "HELLO 3 AUTH default secret");
    let place = eventually(
        || call(&mut connection, "ECLUSTER WHERE 0"),
        |it| *it.get("leader") != Reply::Null,
    );
    let votes = |node: &i64| place.list("replicas").contains(&Reply::Number(*node));
    let (leader, outsider) = (place.number("leader"), (0..4).find(|it| !votes(it)).unwrap());
    let followers: Vec<i64> = (0..4).filter(|it| votes(it) && *it != leader).collect();
    let process = |node: i64| &nodes[usize::try_from(node).unwrap()];
    let (at, can_stop) =
        (process(outsider).addr, |node| with_password(&format!("cluster can-stop {node}")));
    (0..4).for_each(|node| expect_soon(at, &can_stop(node), 0, "can be stopped safely"));
    expect(run(at, &can_stop(4)), 3, "node 4 does not exist");

    // The link to a paused node stays up for some seconds, but the node confirms nothing.
    signal(process(followers[0]), "-STOP");
    expect(run(at, &can_stop(leader)), 3, "cannot be stopped safely");
    signal(process(followers[0]), "-KILL");
    let down = format!("node {} is down", followers[0]);
    expect_soon(at, &can_stop(followers[1]), 3, &down);
    expect_soon(at, &can_stop(outsider), 0, "can be stopped safely");
    expect_soon(at, &with_password("cluster status"), 0, &down);
    let gave_up = format!("gave up after 1 s without progress:\n  {down}");
    expect(run(at, &with_password("cluster wait --timeout 1")), 3, &gave_up);

    // The leader is still up, but has no majority.
    signal(process(followers[1]), "-KILL");
    let lost = format!("no majority: nodes {} and {} are down", followers[0], followers[1]);
    for at in [at, process(leader).addr] {
        expect_soon(at, &with_password("ping"), 3, &lost);
        expect(run(at, &with_password("cluster status")), 3, &lost);
    }
}

#[test]
fn membership_changes_report_progress_and_are_idempotent() {
    let site = Site::new();
    let slow = ("SIERRA_REPLICATION_COPY_BYTES_PER_SECOND", "1048576");
    let first = site.begin(0, &[FIRST, slow]).ready();
    let (at, mut connection) = (first.addr, Connection::open(first.addr).unwrap());
    for _ in 0..30 {
        let reply = connection.call(&[b"EAPPEND", b"s", b"E", b"PAYLOAD", &[7; 100_000]]).unwrap();
        assert!(matches!(reply, Reply::Map(_)), "{reply:?}");
    }
    let second = site.join(1, at);
    let is_midway = |it: &Reply| {
        matches!(it.get("bytes_left"), Reply::Number(1..2_500_000))
            && it.number("bytes") >= 3_000_000
    };
    eventually(|| list(&mut connection, "ECLUSTER MOVES"), |moves| moves.iter().any(is_midway));
    let (third, mut fourth) = (site.join(2, at), site.join(3, at));
    let waited = run(at, "cluster wait");
    assert!(!waited.1.contains("entries left"), "every move has a size: {}", waited.1);
    expect(waited, 0, " MiB, ");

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
    expect(run(at, "cluster replace 2 --no-wait"), 0, "OK");
    let third = empty.ready();
    expect_soon(at, "cluster replace 2", 0, "nothing to replace: node 2 is up");

    expect(run(at, "cluster drain 1"), 0, "   1  up       draining      0      0");
    expect(run(at, "cluster drain 1 --no-wait"), 0, "OK");
    expect_soon(second.addr, "ping", 0, "PONG");
    third.kill();
    fourth.child.kill().unwrap();
    expect_unready(second.addr, "no majority: nodes 2 and 3 are down");
    expect(run(at, "cluster status"), 3, "no majority: nodes 2 and 3 are down");
}

#[test]
fn a_single_server_reports_cluster_status_but_refuses_membership_changes() {
    let site = Site::new();
    let server = site.begin(0, &[]).ready();
    for line in ["status", "wait", "resume", "keep 0", "replace 0"] {
        expect(run(server.addr, &format!("cluster {line}")), 0, "");
    }
    for line in ["pause", "drain 0", "remove 0", "remove 1", "keep 1", "replace 1"] {
        expect(run(server.addr, &format!("cluster {line}")), 3, "--allow-join");
    }
    expect(run(server.addr, "cluster can-stop 0"), 3, "it is a single-node server");
}

#[test]
fn the_health_check_of_the_image_works_without_the_default_user() {
    let dockerfile = include_str!("../../../../../ci/docker/Dockerfile");
    let line = dockerfile.lines().find(|line| line.starts_with("HEALTHCHECK")).unwrap();
    let words: Vec<String> = serde_json::from_str(line.split_once(" CMD ").unwrap().1).unwrap();
    let site = Site::new();
    let http = format!("127.0.0.1:{}", site.ports[5]);
    let http = [("SIERRA_HTTP_ADDRESS", http.as_str())];
    let check = |at: SocketAddr, settings: &[(&str, &str)]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_sierradb"));
        command.env_clear().env("SIERRA_NETWORK_CLIENT_ADDRESS", at.to_string());
        outcome(command.envs(settings.iter().copied()).args(&words[1..]).output().unwrap())
    };
    let server = site.begin(0, &http).ready();
    let (at, mut connection) = (server.addr, Connection::open(server.addr).unwrap());
    for line in ["ACL SETUSER admin on >change-me ~* +@all", "ACL SETUSER default off"] {
        assert_eq!(call(&mut connection, line), Reply::Text(b"OK".into()));
    }
    expect(run(at, "ping"), 3, "requires a password");
    expect(check(at, &[]), 0, "was not checked for accepting appends");
    assert_eq!(check(at, &http), (0, "PONG\n".to_owned()));
    server.kill();
    expect(check(at, &[]), 3, "failed to connect");

    let full = site.begin(0, &[http[0], ("SIERRA_STORAGE_MIN_FREE_BYTES", "9000000000000000000")]);
    let full = full.ready();
    expect(check(full.addr, &http), 3, "appends are refused");
}
