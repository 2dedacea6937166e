//! Tests the threads of a server, which the single-threaded simulator cannot cover.

use std::assert_matches;

use sierradb_protocol::Value;

use crate::resp::{Client, integer, ok, text};
use crate::wire::harness::TestServer;

const WRITERS: usize = 6;
const APPENDS: usize = 420;
const PIPELINE: usize = 7;

fn write(mut client: Client, number: usize) {
    for round in 0..APPENDS / PIPELINE {
        for nth in 0..PIPELINE {
            client.send(&format!("EAPPEND s{number}-{nth} E PAYLOAD {round}"));
        }
        for _ in 0..PIPELINE {
            let reply = client.reply();
            assert_matches!(reply, Value::Map(_));
        }
    }
}

#[test]
fn writers_and_subscribers_are_woken_across_threads() {
    let server = TestServer::with("[threads]\nserve = 4\nwrite = 2");
    std::thread::scope(|scope| {
        for window in ["", "", " WINDOW 5"] {
            let mut follower = server.resp3();
            follower.send(&format!("EPSUB * FROM 0{window}"));
            let id = text(&follower.reply());
            follower.reply();
            scope.spawn(move || {
                for cursor in 0..i64::try_from(WRITERS * APPENDS).unwrap() {
                    assert_eq!(follower.frame().cursor, cursor);
                    if !window.is_empty() && cursor % 5 == 4 {
                        follower.send(&format!("EACK {id} {cursor}"));
                        assert_eq!(follower.reply(), ok());
                    }
                }
            });
        }
        for number in 0..WRITERS {
            let client = server.resp3();
            scope.spawn(move || write(client, number));
        }
    });
    assert_eq!(integer(&server.resp3().call("DBSIZE")), i64::try_from(WRITERS * PIPELINE).unwrap());
}

#[cfg(feature = "http")]
#[test]
fn probes_are_answered_while_the_only_worker_is_blocked() {
    use sierradb_io::os::{OsOptions, Syncs};

    let (dir, http) = (crate::process::TestDir::new(), crate::ports::address());
    let worker = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let options = OsOptions { syncs: Syncs::AmongTasks, ..OsOptions::default() };
    let io = sierradb_io::Io::os_on(worker.handle().clone(), options);
    let settings = format!("http.address = '{http}'");
    let server = worker.block_on(crate::wire::harness::launch_on(io, &dir, &settings));
    // The worker does not run outside `block_on`, just as during a stalled sync.
    for path in ["/livez", "/readyz", "/metrics"] {
        let mut probe = Client::connect(http);
        probe.raw(format!("GET {path} HTTP/1.1\r\nHost: test\r\n\r\n").as_bytes());
        probe.expect_bytes(b"HTTP/1.1 200 OK");
    }
    worker.block_on(server.stop());
}
