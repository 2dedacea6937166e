//! Tests `sierradb backup --follow` and `sierradb restore --at` with real processes.

use std::net::SocketAddr;
use std::path::Path;

use sierradb_io::Prng;
use sierradb_io::sim::search_size;

use crate::kill::cluster::Cluster;
use crate::process::{Process, TestDir, command, run, until};
use crate::resp::{Client, Fields};

const SIZES: [(&str, &str); 3] = [
    ("SIERRA_SEGMENT_SIZE_BYTES", "131072"),
    ("SIERRA_BUCKET_COUNT", "2"),
    ("SIERRA_PARTITION_COUNT", "8"),
];

/// An event as `EALL … ORDERED` returns it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Ordered {
    position: String,
    transaction_id: String,
    payload: String,
}

impl Ordered {
    fn time_ms(&self) -> u64 {
        u64::from_str_radix(&self.position[..16], 16).unwrap() / 1_000_000
    }
}

fn read_ordered(addr: SocketAddr) -> Vec<Ordered> {
    let (mut client, mut cursor, mut all) = (Client::connect(addr).resp3(), "0".to_owned(), vec![]);
    loop {
        let page = client.call(&format!("EALL {cursor} ORDERED WITHPOSITION COUNT 1000"));
        let events = page.list("events");
        if events.is_empty() {
            return all;
        }
        all.extend(events.iter().map(|it| Ordered {
            position: it.string("position"),
            transaction_id: it.string("transaction_id"),
            payload: it.string("payload"),
        }));
        cursor = page.string("cursor");
    }
}

/// Returns the time of the last event at the first moment that the directory `backup` offers to restore.
fn first_restorable_ms(dir: &Path) -> u64 {
    let checked = run(dir, "backup backup --check").exits(0).stdout;
    let (_, range) = checked.split_once("any moment from ").unwrap();
    let (first, _) = range.split_once(' ').unwrap();
    run(dir, &format!("restore backup first/data --at {first}")).exits(0);
    let server = Process::start(&dir.join("first"), &SIZES);
    read_ordered(server.addr).last().map_or(0, Ordered::time_ms)
}

/// Restores `count` random times and positions of `all` from the directory `backup`, a third of them with more buckets.
/// Each result must be that prefix, apart from events that were trimmed later.
fn restores_prefixes(dir: &Path, all: &[Ordered], count: u64) {
    let (mut random, first_ms) = (Prng::new(count), first_restorable_ms(dir));
    let restorable = &all[all.partition_point(|it| it.time_ms() <= first_ms)..];
    for number in 0..count {
        let event = random.pick(restorable).unwrap();
        let (at, last) = match number % 2 {
            0 => (
                event.position.clone(),
                all.iter().rfind(|it| it.transaction_id == event.transaction_id),
            ),
            _ => (
                event.time_ms().to_string(),
                all.iter().rfind(|it| it.time_ms() == event.time_ms()),
            ),
        };
        let buckets = if number % 3 == 0 { "4" } else { "2" };
        run(dir, &format!("restore backup at{number}/data --at {at} --buckets {buckets}"))
            .exits(0)
            .prints("holds the moment");
        let settings = [SIZES[0], ("SIERRA_BUCKET_COUNT", buckets), SIZES[2]];
        let server = Process::start(&dir.join(format!("at{number}")), &settings);
        let mut found = read_ordered(server.addr);
        assert!(found.iter().all(|it| it.time_ms() <= event.time_ms()), "--at {at}");
        found.retain(|it| all.binary_search_by_key(&&it.position, |it| &it.position).is_ok());
        let expected = all.partition_point(|it| it.position <= last.unwrap().position);
        assert!(found == all[..expected], "--at {at}: {} of {expected} events", found.len());
    }
}

fn has_text(dir: &Path, text: &str) -> bool {
    std::fs::read_dir(dir).unwrap().map(|it| it.unwrap().path()).any(|path| match path.is_dir() {
        true => has_text(&path, text),
        false => String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).contains(text),
    })
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_followed_cluster_is_restored_to_any_moment_after_the_loss_of_a_node_and_of_the_tool() {
    let (dir, mut cluster) = (&TestDir::new(), Cluster::with(&SIZES));
    let addrs = cluster.addrs();
    let servers = Vec::from_iter(addrs.iter().map(SocketAddr::to_string)).join(",");
    let follow = || {
        let args = ["backup", "backup", "--follow", "--server", &servers];
        let mut tool = Process::spawn(&mut command(dir, &args));
        tool.read_log_until("; following");
        tool
    };
    let mut client = Client::connect(addrs[1]).resp3();
    let write = |client: &mut Client, name: &str| {
        for number in 0..40 {
            let event = format!("{name}-{number} Placed PAYLOAD {}", name.repeat(500));
            until(|| {
                let key = format!("00000000-0000-0000-{number:04}-{number:012}");
                let reply = client.call(&format!("EMAPPEND {key} {event} {event}"));
                !matches!(reply, sierradb_protocol::Value::Error { .. })
            });
        }
    };
    let tool = follow();
    client.store("EAPPEND person Named PAYLOAD Margarethe");
    write(&mut client, "first");
    until(|| has_text(&dir.join("backup"), "Margarethe"));
    client.call("EERASE STREAM person");
    until(|| !has_text(&dir.join("backup"), "Margarethe"));
    tool.kill();

    let mut tool = follow();
    cluster.kill(0);
    write(&mut client, "second");
    until(|| has_text(&dir.join("backup"), "second-39"));
    write(&mut client, "third");
    tool.signal("TERM");
    let said = tool.tool_exits(0);
    assert!(said.contains("retrying") && said.contains("stopped; backup holds"), "{said}");

    let all = read_ordered(addrs[1]);
    drop(cluster);
    run(dir, "restore backup all/data").exits(0);
    assert!(read_ordered(Process::start(&dir.join("all"), &SIZES).addr) == all);
    restores_prefixes(dir, &all, search_size(4, 100));
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn backups_of_earlier_releases_are_restored_to_any_moment() {
    for release in ["0.5.0", "0.6.0", "0.7.0"] {
        let dir = &TestDir::new();
        super::released::unpack(&format!("released-{release}"), "backup.tar.zst", dir);
        run(dir, "restore backup all/data").exits(0);
        let all = read_ordered(Process::start(&dir.join("all"), &SIZES).addr);
        restores_prefixes(dir, &all, search_size(2, 20));
    }
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_moment_outside_the_backup_is_refused_with_the_range_that_the_check_prints() {
    let dir = &TestDir::new();
    let server = Process::start(dir, &[]);
    server.resp3().store("EAPPEND order-1 Placed");
    run(dir, &format!("backup backup --server {}", server.addr)).exits(0);
    let checked = run(dir, "backup backup --check").exits(0).stdout;
    let range = checked.lines().find(|it| it.contains("any moment from")).unwrap();
    for at in ["2020-01-01", "2200-01-01", &"1".repeat(36)] {
        run(dir, &format!("restore backup new --at {at}")).exits(3).says(range);
        assert!(!dir.join("new").exists());
    }
    assert!(run(dir, &format!("restore backup new --at {}", "1".repeat(35))).text().contains("36"));
    let (_, last) = range.rsplit_once(' ').unwrap();
    run(dir, &format!("restore backup new --at {last}")).exits(0).prints(": 1 events");
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_continuous_backup_ends_at_once_for_a_mistake_and_warns_of_a_missing_permission() {
    let dir = &TestDir::new();
    let server = Process::start(dir, &[]);
    server.resp3().ok("ACL SETUSER saver on >pw %R~* +ebackup");
    let line = format!("backup backup --follow --server {} --user saver --password", server.addr);
    run(dir, &format!("{line} wrong")).exits(3).says("rejected the user name or password");
    run(dir, "backup backup --follow --server 127.0.0.1:1,b:c").exits(3).says("'b:c' is not");

    let line = format!("{line} pw");
    let mut tool = Process::spawn(&mut command(dir, &Vec::from_iter(line.split(' '))));
    tool.read_log_until("+ebackup|done");
    run(dir, &line).exits(3).says("in use");
    tool.signal("INT");
    tool.tool_exits(0);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_restore_and_the_dump_that_it_advises_have_each_event_once() {
    let dir = &TestDir::new();
    let server = Process::start(dir, &[]);
    server.resp3().store("EAPPEND order-1 Placed");
    let time_ms = read_ordered(server.addr)[0].time_ms();
    std::thread::sleep(std::time::Duration::from_millis(5));
    server.resp3().store(&format!("EAPPEND order-1 Paid TIMESTAMP {}", time_ms - 60_000));
    run(dir, &format!("backup backup --server {}", server.addr)).exits(0);
    let said = run(dir, &format!("restore backup new --at {time_ms}")).exits(0).stdout;
    assert!(said.contains(": 1 events"), "{said}");
    let advice = said.split('`').nth(1).unwrap().strip_prefix("sierradb ").unwrap();
    let later = run(dir, &format!("{advice} --server {}", server.addr)).exits(0).stdout;
    assert!(later.lines().count() == 1 && later.contains("Paid"), "{later}");
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_backup_reads_a_password_in_a_pipe_only_once() {
    let dir = &TestDir::new();
    let server = Process::start(dir, &[("SIERRA_AUTH_PASSWORD", "secret")]);
    let pipe = dir.join("pipe");
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let line = format!("backup backup --password-file pipe --server {}", server.addr);
    let mut tool = Process::spawn(&mut command(dir, &Vec::from_iter(line.split(' '))));
    std::fs::write(pipe, "secret").unwrap();
    tool.tool_exits(0);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn a_continuous_backup_waits_for_a_connection_its_disk_and_a_new_password() {
    let dir = &TestDir::new();
    let server = Process::start(dir, &[("SIERRA_NETWORK_MAX_CLIENTS", "2")]);
    let (mut client, other) = (server.resp3(), server.resp3());
    client.ok("ACL SETUSER saver on >first %R~* +ebackup +ebackup|done");
    dir.write("password", "first");
    let line = format!(
        "backup mount/backup --follow --server {} --user saver --password-file password",
        server.addr
    );
    let mut tool = Process::spawn(&mut command(dir, &Vec::from_iter(line.split(' '))));
    tool.read_log_until("max number of clients");
    drop(other);
    tool.read_log_until("; following");

    std::fs::rename(dir.join("mount"), dir.join("unmounted")).unwrap();
    client.store("EAPPEND orders Placed PAYLOAD Margarethe");
    tool.read_log_until("the backup is interrupted");
    client.ok("ACL SETUSER saver resetpass >second");
    dir.write("password", "second");
    client.call("CLIENT KILL USER saver");
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert!(!dir.join("mount").exists());
    std::fs::rename(dir.join("unmounted"), dir.join("mount")).unwrap();
    tool.read_log_until("; following");
    assert!(has_text(&dir.join("mount"), "Margarethe"));

    // The file changes before the server does.
    dir.write("password", "third");
    client.call("CLIENT KILL USER saver");
    client.store("EAPPEND orders Placed PAYLOAD Wilhelmine");
    until(|| has_text(&dir.join("mount"), "Wilhelmine"));
}
