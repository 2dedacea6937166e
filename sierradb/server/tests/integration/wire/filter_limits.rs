//! Tests the limits on the total memory used by the filters of groups, subscriptions and reads.

use sierradb::ExpectedVersion;
use sierradb::internal::Engine;
use sierradb::internal::note::{self, NoteStream};
use sierradb_io::{Io, os};
use sierradb_protocol::Value;

use crate::resp::{items, text};
use crate::wire::harness::TestServer;

/// The memory charged for [`largest_filter`]: 12,288 one-byte values, with 160 bytes of overhead each.
const FILTER_BYTES: usize = 12_288 * 161;

/// The number of maximum-size filters that fit in the limit of 64 MiB.
const FITTING: usize = (64 << 20) / FILTER_BYTES;

/// Returns a filter with the maximum number of values.
fn largest_filter() -> String {
    vec![["NAME n PREFIX p TAG t"; 64].join(" "); 64].join(" OR ")
}

#[test]
fn filter_memory_limit_refuses_new_groups_but_existing_groups_still_load() {
    let mut server = TestServer::start();
    let create = |name: &str| format!("EGROUP CREATE {name} FROM 0 {}", largest_filter());
    let mut client = server.resp3();
    for nth in 0..FITTING {
        client.ok(&create(&format!("g{nth}")));
    }
    let too_large = |count: usize| {
        format!("INVALIDARG the filters of all groups would take {} bytes", count * FILTER_BYTES)
    };
    client.fails(&create("more"), &too_large(FITTING + 1));
    let long_map = format!("EGROUP CREATE more FROM MAP {}", ["0=0"; 20_000].join(" "));
    client.fails(&long_map, "INVALIDARG the filters of all groups");

    // Write a group that exceeds the filter memory limit directly to the log, as release 0.6.0 allowed.
    server.restart_after(|dir| {
        let io = Io::os();
        let options = os::wait(Engine::sizes_of(&io, dir)).unwrap().unwrap();
        let options = sierradb::DatabaseOptions { min_free_bytes: 0, ..options };
        let database = os::wait(Engine::open_with(io.clone(), dir, options)).unwrap();
        let request = create("old");
        let created = serde_json::json!({
            "request": Vec::from_iter(request.split(' ')),
            "starts": vec![0; 32],
            "database_id": database.identity(),
        });
        let content = ("created", created.to_string().into());
        let note = note::new(&io, (0, NoteStream::Groups), content, ExpectedVersion::Any);
        os::wait(database.append_events(note)).unwrap();
        os::wait(database.close());
    });
    let mut client = server.resp3();
    assert_eq!(items(&client.call("EGROUP LIST")).len(), FITTING + 1);
    client.ok(&create("old"));
    client.ok("EGROUP CREATE unfiltered FROM 0");
    client.fails(&create("more"), &too_large(FITTING + 2));
    for name in ["g0", "g1"] {
        client.call(&format!("EGROUP DELETE {name}"));
    }
    client.ok(&create("more"));
}

#[test]
fn subscriptions_and_reads_share_one_memory_limit_for_large_filters() {
    let server = TestServer::start();
    let (mut subscriber, mut reader, filter) = (server.resp3(), server.resp3(), largest_filter());
    let subscribe = format!("EPSUB 0 PUSH event {filter}");
    let ids = Vec::from_iter((0..FITTING).map(|_| text(&subscriber.call(&subscribe))));
    for command in ["EPSUB 0", "EALL 0", "EALL 0 ORDERED", "EREAD KEY k BLOCK 1"] {
        reader.fails(&format!("{command} {filter}"), "TRYAGAIN the large filters");
    }
    reader.store("EALL 0 NAME small");

    subscriber.ok(&format!("EUNSUB {}", ids[0]));
    let mut is_read = || matches!(reader.call(&format!("EREAD KEY k {filter}")), Value::Map(_));
    assert!((0..100).any(|_| is_read()), "an ended subscription frees its memory");
    assert!(is_read(), "a read frees its memory");
}
