//! Tests clusters whose nodes have names, and all have the same command line.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use crate::kill::fleet::Unit;
use crate::kill::ordered::call;
use crate::kill::raw::Reply;
use crate::ports;
use crate::process::{Outcome, READY, TestDir, command, run, until};

const AUTO_REPLACE: (&str, &str) = ("SIERRA_CLUSTER_AUTO_REPLACE", "true");

/// Returns the nodes `db-0` and so on, of which `count` are founders. None is started.
fn pods<const N: usize>(count: u8, settings: &[(&'static str, &'static str)]) -> [Unit; N] {
    let mut units = [(); N].map(|()| Unit::new(&[], settings));
    let seeds = units.each_ref().map(Unit::multiaddr).join(",");
    for (index, unit) in units.iter_mut().enumerate() {
        let line = format!("--node-name db-{index} --node-index {index} --node-count {count}");
        unit.flags = format!("{line} --seed {seeds}").split(' ').map(str::to_owned).collect();
        unit.settings.push(("SIERRA_HTTP_ADDRESS", ports::address().to_string().leak()));
    }
    units
}

fn start_all(units: &mut [Unit]) {
    for unit in units.iter_mut() {
        unit.start();
    }
    units.iter().for_each(|unit| until(|| is_caught_up(unit)));
}

fn http_address(unit: &Unit) -> &'static str {
    unit.settings.iter().find(|it| it.0 == "SIERRA_HTTP_ADDRESS").unwrap().1
}

/// Returns the whole response, or nothing if the port is closed.
fn get(unit: &Unit, path: &str) -> String {
    let (address, mut response) =
        (http_address(unit).parse::<SocketAddr>().unwrap(), String::new());
    if let Ok(mut stream) = TcpStream::connect(address) {
        drop(write!(stream, "GET {path} HTTP/1.0\r\n\r\n"));
        drop(stream.read_to_string(&mut response));
    }
    response
}

fn is_caught_up(unit: &Unit) -> bool {
    get(unit, "/caught-up").contains(" 200 ")
}

/// Returns the number and the name of each member.
fn members(unit: &Unit) -> Vec<String> {
    let describe = |it: &Reply| format!("{} {}", it.number("node_id"), it.text("name"));
    unit.nodes(&[]).iter().map(describe).collect()
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_joined_node_that_has_lost_its_disk_and_its_address_gets_its_votes_back() {
    let mut units = pods::<4>(3, &[AUTO_REPLACE]);
    start_all(&mut units);
    let [first, .., joined] = &mut units;
    call(first, "EAPPEND orders Placed");
    first.orders(&[], "wait");
    joined.lose_disk().cluster = ports::address();
    joined.start();
    until(|| is_caught_up(joined));
    assert_eq!(members(first), ["0 db-0", "1 db-1", "2 db-2", "3 db-3"]);
    assert_eq!(joined.ask(&[], "ESVER orders"), Some(Reply::Number(0)));
    first.orders(&[], "wait");
    first.tool(&[], "can-stop db-3").exits(0).prints("node 3 (db-3) can be stopped");
    first.tool(&[], "can-stop db-9").exits(4).reports("no node is named db-9");
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn without_auto_replace_an_empty_node_is_alive_and_waits_for_the_operator() {
    let mut units = pods::<3>(3, &[]);
    start_all(&mut units);
    let [first, second, _] = &mut units;
    first.lose_disk().start().logs("sierradb cluster replace 0");
    let mut ping = command(std::path::Path::new("/"), &["ping", "--alive"]);
    ping.env("SIERRA_NETWORK_CLIENT_ADDRESS", first.client.to_string());
    Outcome::of(ping.env("SIERRA_HTTP_ADDRESS", http_address(first))).exits(0).reports("is alive");
    assert!(!is_caught_up(first) && !first.log().contains(READY));
    until(|| second.nodes(&[])[0].text("reason") == "INCARNATION_CHANGED");
    second.orders(&[], "replace db-0");
    until(|| is_caught_up(first));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_removed_node_stays_idle_and_joins_again_at_its_next_start() {
    let mut units = pods::<4>(3, &[]);
    start_all(&mut units);
    let [first, .., last] = &mut units;
    call(first, "EAPPEND orders Placed");
    first.orders(&[], "remove db-3");
    first.tool(&[], "remove db-3").exits(0).prints("no member is named db-3");
    last.logs("Stop it. If it is started again");
    assert!(get(last, "/livez").contains(" 200 ") && get(last, "/readyz").contains("removed"));

    last.kill().start();
    until(|| is_caught_up(last));
    assert_eq!(members(first)[3..], ["4 db-3"]);

    first.orders(&[], "wait");
    last.kill();
    until(|| first.tool(&[], "status").text().contains("sierradb cluster remove db-3"));
    first.orders(&[], "remove db-3");
    last.start().fails_with("was removed from its cluster while it was down");
    last.start();
    until(|| is_caught_up(last));
    assert_eq!(members(first)[3..], ["5 db-3"]);
    assert_eq!(last.ask(&[], "ESVER orders"), Some(Reply::Number(0)));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_restored_founder_begins_a_cluster_only_if_there_is_none() {
    let (single, dir) = (Unit::new(&[], &[]).started(), &TestDir::new());
    call(&single, "EAPPEND orders Placed");
    run(dir, &format!("backup copy --server {}", single.client)).exits(0);
    let restore =
        |unit: &Unit| run(dir, &format!("restore copy {}", unit.dir().display())).exits(0);
    let mut units = pods::<3>(3, &[]);
    restore(&units[1]);
    units[1].start().logs("waiting for founders 0 and 2");
    units[0].start().logs("waiting for founder 2");
    assert!(!units[1].log().contains(READY));
    units[2].start();
    until(|| is_caught_up(&units[1]));
    assert_eq!(units[1].ask(&[], "ECLUSTER STATUS").unwrap().number("voters"), 3);
    assert_eq!(units[2].ask(&[], "ESVER orders"), Some(Reply::Number(0)));

    restore(units[1].lose_disk());
    units[1].start().logs("but a cluster is running at");
    assert!(!units[1].log().contains(READY));

    // It makes no difference that the directory has once been the first node of a cluster.
    let mut first = Unit::new(&["--allow-join"], &[]);
    restore(&first);
    first.start().logs(READY);
    std::fs::rename(first.kill().dir(), units[1].lose_disk().dir()).unwrap();
    units[1].start().logs("but a cluster is running at");
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_waiting_founder_starts_over_if_another_returns_with_events() {
    let mut single = Unit::new(&[], &[]).started();
    call(&single, "EAPPEND orders Placed");
    let mut units = pods::<2>(2, &[]);
    // The second founder answers, but is its own only seed. So the first one begins to found, and cannot finish.
    let (flags, own) = (units[1].flags.clone(), units[1].multiaddr());
    *units[1].flags.last_mut().unwrap() = own;
    units[1].start().logs("waiting for founder 0");
    units[0].start().logs("waiting for the first start");

    std::fs::rename(single.kill().dir(), units[1].kill().dir()).unwrap();
    units[1].flags = flags;
    units[1].start().logs(READY);
    until(|| units[0].ask(&[], "ESVER orders") == Some(Reply::Number(0)));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn founders_may_have_run_as_single_servers_without_events() {
    let mut units = pods::<3>(3, &[]);
    for (unit, buckets) in units.iter_mut().zip(["2", "2", "8"]) {
        let named = std::mem::take(&mut unit.flags);
        unit.settings.push(("SIERRA_BUCKET_COUNT", buckets));
        unit.start().logs(READY);
        unit.kill().flags = named;
        unit.settings.pop();
    }
    units[0].start();
    units[1].start();
    units[2].start().fails_with("holds no events: delete its contents");
    units[2].lose_disk().start();
    units.iter().for_each(|unit| until(|| is_caught_up(unit)));
    call(&units[0], "EAPPEND orders Placed");
    assert_eq!(units[1].ask(&[], "ECLUSTER STATUS").unwrap().number("voters"), 3);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn wait_fails_while_only_one_of_two_nodes_votes() {
    let mut units = pods::<3>(1, &[]);
    start_all(&mut units[..2]);
    units[0].tool(&[], "wait --timeout 2").exits(3).reports("until a third has joined");
    start_all(&mut units[2..]);
    units[0].orders(&[], "wait");
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_member_that_is_not_a_seed_keeps_empty_founders_from_creating_a_cluster() {
    let mut old = Unit::new(&["--allow-join"], &[]);
    let mut units = pods::<2>(2, &[]);
    old.flags.extend(["--seed".to_owned(), units[0].multiaddr()]);
    old.start().logs(READY);
    for unit in &mut units {
        unit.start();
    }
    units[0].logs(&format!("the node at {} belongs to an", old.multiaddr()));
    assert!(units.iter().all(|unit| !unit.log().contains(READY)));
    old.kill();
    units.iter().for_each(|unit| until(|| is_caught_up(unit)));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn five_founders_each_get_their_share() {
    for name in ["a", "b"] {
        let mut units =
            pods::<5>(5, &[("SIERRA_BUCKET_COUNT", "4"), ("SIERRA_CLUSTER_NAME", name)]);
        start_all(&mut units);
        let shares = Vec::from_iter(units[0].nodes(&[]).iter().map(|it| it.number("replicas")));
        assert!(shares.iter().all(|it| (2..=3).contains(it)), "{shares:?}");
    }
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_directory_does_not_start_under_the_name_of_another_member() {
    let mut units = pods::<2>(2, &[]);
    start_all(&mut units);
    units[1].logs("node 0 is named db-0");
    units[1].kill().flags[1] = "db-0".to_owned();
    units[1].start().fails_with("the name db-0 belongs to node 0");
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_password_in_a_file_works_for_the_server_and_its_tools() {
    let dir = &TestDir::new();
    dir.write("password", "change-me\r\n");
    let file = ("SIERRA_AUTH_PASSWORD_FILE", &*dir.join("password").display().to_string().leak());
    let unit = Unit::new(&[], &[file]).started();
    run(dir, &format!("ping --server {}", unit.client)).exits(3).reports("requires a password");
    run(dir, &format!("ping --server {} --password-file password", unit.client)).exits(0);
    let mut local = command(dir, &["ping"]);
    local.env("SIERRA_NETWORK_CLIENT_ADDRESS", unit.client.to_string()).env(file.0, file.1);
    Outcome::of(&mut local).exits(0);
    Unit::new(&[], &[file, ("SIERRA_AUTH_PASSWORD", "x")]).start().fails_with("remove one of them");
    dir.write("password", "\n");
    Unit::new(&[], &[file]).start().fails_with("the file is empty");
}
