//! Ordered dumps that continue each other must add up to one final dump, while clients append and servers are killed.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use sierradb_io::Prng;
use sierradb_io::sim::search_size;

use crate::kill::fleet::{Unit, grown};
use crate::kill::raw::Connection;
use crate::process::{Outcome, READY, command, eventually, run_at};
use crate::wire::harness::unmarked;

const WRITERS: usize = 8;
const DUMPS_PER_KILL: usize = 5;
const SETTINGS: &[(&str, &str)] = &[("SIERRA_MEMORY_LIMIT_BYTES", "268435456")];

/// Appends transfers until `running` is dropped, and returns the payloads of the acknowledged ones.
fn write(writer: usize, addr: SocketAddr, running: &Weak<()>) -> Vec<String> {
    let (mut acknowledged, mut connection) = (Vec::new(), None);
    for number in (0_u64..).take_while(|_| running.strong_count() > 0) {
        let (key, name) = (format!("{writer}-{}", number % 50), format!("{writer}-{number}"));
        let request =
            format!("EWRITE * KEY {key} EVENT a{key} Debit EVENT b{key} Credit PAYLOAD {name}");
        connection = connection.or_else(|| Connection::open(addr).ok());
        match connection.as_mut().map(|it| it.try_ask(&request)) {
            Some(Ok(reply)) if reply.is_ok() => acknowledged.push(name),
            _ => connection = None,
        }
        // The pause keeps the writers from outrunning the dumps.
        std::thread::sleep(Duration::from_millis(if connection.is_some() { 4 } else { 50 }));
    }
    acknowledged
}

/// Checks that a dump has whole transfers and admits a failure. Returns it if it has succeeded.
fn successful(dump: Outcome) -> Option<Outcome> {
    assert_eq!(dump.stdout.matches("Debit").count(), dump.stdout.matches("Credit").count());
    let is_marked = dump.stdout.lines().last().is_some_and(|it| it.contains("dump_failed"));
    assert_eq!(dump.code, if is_marked { 3 } else { 0 }, "{}", dump.stderr);
    (!is_marked).then_some(dump)
}

fn check_continued_dumps(units: &mut [Unit]) {
    let addrs: Vec<_> = units.iter().map(|unit| unit.client).collect();
    let (dumps, mut prng) = (search_size(6, 100), Prng::new(7));
    let (mut line, mut joined) = ("dump --ordered".to_owned(), String::new());
    let dump = |addr, line: &str| eventually(line, || successful(run_at(addr, line)));
    let acknowledged: Vec<_> = std::thread::scope(|scope| {
        let running = Arc::new(());
        let writers =
            Vec::from_iter((0..WRITERS).zip(addrs.iter().cycle()).map(|(writer, addr)| {
                let running = Arc::downgrade(&running);
                scope.spawn(move || write(writer, *addr, &running))
            }));
        for (round, addr) in (1..dumps).zip(addrs.iter().cycle()) {
            let mut tool = command(Path::new("/"), &Vec::from_iter(line.split(' ')));
            let child = tool.args(["--server", &addr.to_string()]).spawn().unwrap();
            if round % DUMPS_PER_KILL == 0 {
                std::thread::sleep(Duration::from_millis(prng.below(60)));
                units[round / DUMPS_PER_KILL % addrs.len()].kill().start().logs(READY);
            }
            let part = successful(Outcome::new(child.wait_with_output().unwrap()));
            let part = part.unwrap_or_else(|| dump(*addr, &line));
            let (_, position) = part.stderr.trim().rsplit_once("last position: ").unwrap();
            line = format!("dump --ordered --after {position}");
            joined.push_str(&part.stdout);
        }
        drop(running);
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    });
    joined.push_str(&dump(addrs[0], &line).stdout);
    let (joined, whole) = (unmarked(&joined), unmarked(&dump(addrs[0], "dump").stdout));
    let events = whole.lines().count();
    assert!(joined == whole, "the parts have {} of {events} events", joined.lines().count());
    let payloads = whole.split(r#""payload":""#).filter_map(|rest| rest.split('"').next());
    let payloads: BTreeSet<_> = payloads.collect();
    assert!(!acknowledged.is_empty());
    assert_eq!(acknowledged.iter().find(|it| !payloads.contains(it.as_str())), None);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn continued_dumps_of_one_server_equal_a_final_dump() {
    check_continued_dumps(&mut [Unit::new(&[], SETTINGS).started()]);
}

#[test]
#[ignore = "slow: .ci/run includes it"]
fn continued_dumps_of_three_nodes_equal_a_final_dump() {
    check_continued_dumps(&mut grown(SETTINGS));
}
