//! Tests `SLOWLOG`, `LATENCY`, `MEMORY`, `CONFIG SET`, and the statistics that `INFO` and `DBSIZE` report.

use sierradb_protocol::Value;

use crate::resp::{Fields, get, integer, items, text};
use crate::wire::harness::{TestServer, connected, connected_with};

#[test]
fn slowlog_records_the_stream_id_but_not_the_payload() {
    let (_server, mut client) = connected();
    client.ok("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 3");
    client.call("CLIENT SETNAME me");
    client.call("SLOWLOG RESET");
    client.call("EAPPEND user-1 E PAYLOAD secret");
    client.call("PING");
    let entries = items(&client.call("SLOWLOG GET -1"));
    let words = |entry: &Value| items(&items(entry)[3]).iter().map(text).collect::<Vec<_>>();
    assert_eq!(words(&entries[0]), ["PING"]);
    assert_eq!(words(&entries[1]), ["EAPPEND", "user-1"]);
    assert_eq!(text(&items(&entries[1])[5]), "me");
    (0..5).for_each(|_| drop(client.call("PING")));
    assert_eq!(client.call("SLOWLOG LEN"), Value::Integer(3));
    let entries = items(&client.call("SLOWLOG GET -1")); // reused entries keep no old arguments
    assert_eq!(entries.iter().map(words).collect::<Vec<_>>(), [["SLOWLOG"], ["PING"], ["PING"]]);
    client.call("CONFIG SET slowlog-log-slower-than -1");
    client.call("SLOWLOG RESET");
    assert_eq!(client.call("SLOWLOG LEN"), Value::Integer(0));
}

#[test]
fn latency_histograms_count_calls_until_resetstat() {
    let (_server, mut client) = connected();
    (0..3).for_each(|_| drop(client.call("ESVER s")));
    let found = get(&client.call("LATENCY HISTOGRAM esver"), "esver");
    assert_eq!(found.int("calls"), 3);
    let Value::Map(steps) = get(&found, "histogram_usec") else { panic!("steps") };
    assert_eq!(steps.last().unwrap().1, Value::Integer(3));
    assert!(items(&client.call("LATENCY LATEST")).is_empty());
    client.ok("CONFIG RESETSTAT");
    assert_eq!(client.call("LATENCY HISTOGRAM esver"), Value::Map(vec![]));
}

#[test]
fn memory_of_a_stream_is_estimated_from_its_newest_events() {
    let (_server, mut client) = connected();
    assert_eq!(client.call("MEMORY USAGE s"), Value::Null);
    for _ in 0..20 {
        client.call(&format!("EAPPEND s E PAYLOAD {}", "x".repeat(1_000)));
    }
    for line in ["MEMORY USAGE s", "MEMORY USAGE s SAMPLES 0"] {
        let bytes = integer(&client.call(line));
        assert!((20_000..24_000).contains(&bytes), "{line}: {bytes}");
    }
    assert!(client.call("MEMORY STATS").int("total.allocated") > 0);
}

#[test]
fn config_set_is_atomic() {
    let (_server, mut client) = connected();
    let refused = client.refused("CONFIG SET slowlog-max-len 7 dir /x");
    assert!(refused.ends_with("'dir') - can't set immutable config"), "{refused}");
    assert_eq!(client.call("CONFIG GET slowlog-max-len").string("slowlog-max-len"), "128");
    client.ok("CONFIG SET SLOWLOG-MAX-LEN 7");
    assert_eq!(client.call("CONFIG GET slowlog*").string("slowlog-max-len"), "7");
    client.fails("CONFIG SET nosuch 1", "ERR Unknown option or number of arguments");
    let refused = client.refused("CONFIG SET a 1 b");
    assert_eq!(refused, "ERR wrong number of arguments for 'config|set' command");
}

#[test]
fn manually_triggered_scrub_reads_all_segments() {
    let (_server, mut client) = connected_with("[scrub]\ninterval_hours = 0");
    client.call("EAPPEND order-1 Placed");
    let figure = |scrub: &Value, name| scrub.int(name);
    let before = client.call("ECLUSTER SCRUB");
    assert_eq!((figure(&before, "segments"), figure(&before, "read_bytes")), (1, 0));
    assert_eq!(text(&client.call("ECLUSTER SCRUB NOW")), "OK");
    let mut looks = (0..1_000_000).map(|_| client.call("ECLUSTER SCRUB"));
    let after = looks.find(|scrub| figure(scrub, "passes") == 1).expect("the pass ends");
    assert!(figure(&after, "read_bytes") > 4_096);
    assert_eq!(get(&after, "damaged"), Value::Array(vec![]));
}

#[test]
fn dbsize_counts_each_stream_once_after_index_merges_restarts_and_index_corruption() {
    let segments = "[segment]\nsize_bytes = 131072\npreallocate = 'reserve'";
    let (mut server, mut client) = connected_with(&format!("[bucket]\ncount = 1\n{segments}"));
    let payload = "x".repeat(12_000);
    for number in 0..200 {
        let append = format!("EAPPEND stream-{} E PAYLOAD {payload}", number % 50);
        while !matches!(client.call(&append), Value::Map(_)) {}
        assert_eq!(integer(&client.call("DBSIZE")), 50.min(number + 1));
    }
    let has_merged = |_| client.info("index", "index_runs") != "0";
    assert!((0..1_000_000).any(has_merged));
    let bytes = client.info("segments", "bytes");
    let check = |server: &TestServer| {
        let mut client = server.resp3();
        assert_eq!(integer(&client.call("DBSIZE")), 50);
        assert_eq!(client.call("MEMORY STATS").int("keys.count"), 50);
        assert_eq!(client.info("keyspace", "db0"), "keys=50,expires=0");
        assert_eq!(client.info("partitions", "events"), "200");
        assert_eq!(client.info("segments", "bytes"), bytes);
    };
    check(&server);
    server.restart();
    check(&server);
    server.restart_after(|dir| {
        let bucket =
            std::fs::read_dir(dir.join("buckets")).unwrap().next().unwrap().unwrap().path();
        let files = std::fs::read_dir(bucket).unwrap().map(|entry| entry.unwrap().path());
        let index =
            files.filter(|path| path.extension().is_some_and(|it| it == "idx")).min().unwrap();
        let mut bytes = std::fs::read(&index).unwrap();
        // Corrupt the index's stream entries, but spare the last three pages, which startup reads.
        bytes.chunks_mut(4096).rev().skip(3).for_each(|page| page[20] ^= 1);
        std::fs::write(index, bytes).unwrap();
    });
    check(&server);
}
