//! SLOWLOG, LATENCY, MEMORY, CONFIG SET, and the figures of INFO and DBSIZE.

use sierradb_protocol::Value;

use crate::wire::harness::{Client, TestServer, get, integer, items, ok, text};

#[test]
fn slow_requests_are_kept_with_their_stream_and_without_payload() {
    let server = TestServer::start();
    let mut client = server.resp3();
    assert_eq!(client.call("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 3"), ok());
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
    let entries = items(&client.call("SLOWLOG GET -1")); // in the places of older ones, with nothing left of those
    assert_eq!(entries.iter().map(words).collect::<Vec<_>>(), [["SLOWLOG"], ["PING"], ["PING"]]);
    client.call("CONFIG SET slowlog-log-slower-than -1");
    client.call("SLOWLOG RESET");
    assert_eq!(client.call("SLOWLOG LEN"), Value::Integer(0));
}

#[test]
fn latency_histograms_count_calls_until_resetstat() {
    let server = TestServer::start();
    let mut client = server.resp3();
    (0..3).for_each(|_| drop(client.call("ESVER s")));
    let found = get(&client.call("LATENCY HISTOGRAM esver"), "esver");
    assert_eq!(integer(&get(&found, "calls")), 3);
    let Value::Map(steps) = get(&found, "histogram_usec") else { panic!("steps") };
    assert_eq!(steps.last().unwrap().1, Value::Integer(3));
    assert!(items(&client.call("LATENCY LATEST")).is_empty());
    assert_eq!(client.call("CONFIG RESETSTAT"), ok());
    assert_eq!(client.call("LATENCY HISTOGRAM esver"), Value::Map(vec![]));
}

#[test]
fn memory_of_a_stream_is_estimated_from_its_newest_events() {
    let server = TestServer::start();
    let mut client = server.resp3();
    assert_eq!(client.call("MEMORY USAGE s"), Value::Null);
    for _ in 0..20 {
        client.call(&format!("EAPPEND s E PAYLOAD {}", "x".repeat(1_000)));
    }
    for line in ["MEMORY USAGE s", "MEMORY USAGE s SAMPLES 0"] {
        let bytes = integer(&client.call(line));
        assert!((20_000..24_000).contains(&bytes), "{line}: {bytes}");
    }
    assert!(integer(&get(&client.call("MEMORY STATS"), "total.allocated")) > 0);
}

#[test]
fn config_set_is_atomic() {
    let server = TestServer::start();
    let mut client = server.resp3();
    let refused = client.refused("CONFIG SET slowlog-max-len 7 dir /x");
    assert!(refused.ends_with("'dir') - can't set immutable config"), "{refused}");
    assert_eq!(text(&get(&client.call("CONFIG GET slowlog-max-len"), "slowlog-max-len")), "128");
    assert_eq!(client.call("CONFIG SET SLOWLOG-MAX-LEN 7"), ok());
    assert_eq!(text(&get(&client.call("CONFIG GET slowlog*"), "slowlog-max-len")), "7");
    let refused = client.refused("CONFIG SET nosuch 1");
    assert!(refused.starts_with("ERR Unknown option or number of arguments"), "{refused}");
    let refused = client.refused("CONFIG SET a 1 b");
    assert_eq!(refused, "ERR wrong number of arguments for 'config|set' command");
}

#[test]
fn scrub_now_reads_all_segments() {
    let server = TestServer::with("[scrub]\ninterval_hours = 0");
    let mut client = server.resp3();
    client.call("EAPPEND order-1 Placed");
    let figure = |scrub: &Value, name| integer(&get(scrub, name));
    let before = client.call("ECLUSTER SCRUB");
    assert_eq!((figure(&before, "segments"), figure(&before, "read_bytes")), (1, 0));
    assert_eq!(text(&client.call("ECLUSTER SCRUB NOW")), "OK");
    let mut looks = (0..1_000_000).map(|_| client.call("ECLUSTER SCRUB"));
    let after = looks.find(|scrub| figure(scrub, "passes") == 1).expect("the pass ends");
    assert!(figure(&after, "read_bytes") > 4_096);
    assert_eq!(get(&after, "damaged"), Value::Array(vec![]));
}

/// The value of a line in a section of INFO.
fn info(client: &mut Client, section: &str, name: &str) -> String {
    let page = text(&client.call(&format!("INFO {section}")));
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("{name} is not in {page}")).to_owned()
}

#[test]
fn a_stream_counts_once_after_seals_merges_restarts_and_index_corruption() {
    let segments = "[segment]\nsize_bytes = 131072\npreallocate = 'reserve'";
    let mut server = TestServer::with(&format!("[bucket]\ncount = 1\n{segments}"));
    let mut client = server.resp3();
    let payload = "x".repeat(12_000);
    for number in 0..200 {
        let append = format!("EAPPEND stream-{} E PAYLOAD {payload}", number % 50);
        while !matches!(client.call(&append), Value::Map(_)) {}
        assert_eq!(integer(&client.call("DBSIZE")), 50.min(number + 1));
    }
    let has_merged = |_| info(&mut client, "index", "index_runs") != "0";
    assert!((0..1_000_000).any(has_merged));
    let bytes = info(&mut client, "segments", "bytes");
    let check = |server: &TestServer| {
        let mut client = server.resp3();
        assert_eq!(integer(&client.call("DBSIZE")), 50);
        assert_eq!(integer(&get(&client.call("MEMORY STATS"), "keys.count")), 50);
        assert_eq!(info(&mut client, "keyspace", "db0"), "keys=50,expires=0");
        assert_eq!(info(&mut client, "partitions", "events"), "200");
        assert_eq!(info(&mut client, "segments", "bytes"), bytes);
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
        // The last three pages are read at startup, and the stream entries are in one of the others.
        bytes.chunks_mut(4096).rev().skip(3).for_each(|page| page[20] ^= 1);
        std::fs::write(index, bytes).unwrap();
    });
    check(&server);
}
