//! `sierradb bench` must leave no events in a database that has other streams.

use crate::process::{Process, TestDir, run};
use crate::resp::Fields;

#[test]
fn the_benchmark_stores_nothing_in_a_real_database() {
    let dir = &TestDir::new();
    let server = Process::start(dir, &[]);
    let named = format!("bench --seconds 1s --clients 2 --server {}", server.addr);
    for _ in 0..2 {
        run(dir, &named).exits(0).prints("per second");
    }
    let mut client = server.resp3();
    client.store("EAPPEND bench-press Lifted");
    let ends = |client: &mut crate::resp::Client| client.call("EALL LATEST").string("cursor");
    let before = ends(&mut client);
    run(dir, &named).exits(3).reports("has other streams");

    dir.write("sierra.toml", format!("network.client_address = '{}'", server.addr));
    run(dir, "bench --seconds 1 --clients 2 --config sierra.toml").exits(3);
    run(dir, "bench --seconds 1 --clients 2").exits(0).prints("per second");
    assert_eq!(ends(&mut client), before);
    assert_eq!(dir.read_dir().unwrap().count(), 2, "the temporary database is deleted");
}
