//! Tests the output memory budget that all connections share. Clients that do not read use bounded memory and block no
//! others.

use sierradb_protocol::Value;

use crate::wire::harness::{Client, Frame, TestServer, get, integer, items, request, text};

/// A budget of 32 MiB, half of which covers the allowance that each connection can use without a reservation.
const BUDGET: &str = "[network]\noutput_max_bytes = 33554432\n[segment]\nsize_bytes = 67108864\npreallocate = 'reserve'";

/// A figure of INFO.
fn figure(client: &mut Client, name: &str) -> usize {
    let info = text(&client.call("INFO"));
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("no {name} in {info}")).trim().parse().unwrap()
}

fn append(client: &mut Client, stream: &str, payload: &[u8]) {
    let reply = client.call_words(&[b"EAPPEND", stream.as_bytes(), b"E", b"PAYLOAD", payload]);
    assert!(matches!(reply, Value::Map(_)), "{reply:?}");
}

#[test]
fn stalled_subscribers_share_one_output_budget_and_block_no_others() {
    const EVENTS: i64 = 600;
    let server = TestServer::with(BUDGET);
    let mut writer = server.resp3();
    (0..EVENTS).for_each(|_| append(&mut writer, "s", &[b'x'; 50_000]));
    let mut lazy: Vec<Client> = (0..20).map(|_| server.resp3()).collect();
    lazy.iter_mut().for_each(|client| client.send("EPSUB * FROM 0"));
    lazy.iter_mut().for_each(Client::wait_for_bytes);
    for from in [0, EVENTS / 2] {
        let mut reader = server.resp3();
        reader.send(&format!("ESUB s FROM {from}"));
        reader.reply();
        reader.reply();
        for expected in from..EVENTS {
            let Frame { event, .. } = reader.frame();
            assert_eq!(integer(&get(&event, "stream_version")), expected);
        }
    }
    let list = text(&writer.call("CLIENT LIST TYPE pubsub"));
    let waiting = list.split_whitespace().filter_map(|field| field.strip_prefix("omem="));
    let waiting: usize = waiting.map(|bytes| bytes.parse::<usize>().unwrap()).sum();
    assert!(waiting <= 32 << 20, "{waiting} bytes wait for all together");
    assert!(figure(&mut writer, "output_buffer_bytes") <= 32 << 20);
    assert_eq!(figure(&mut writer, "output_buffer_max_bytes"), 32 << 20);

    // When the subscribers finally read, they receive every event.
    for client in &mut lazy[..3] {
        client.reply();
        client.reply();
        for expected in 0..EVENTS {
            assert_eq!(client.frame().cursor, expected);
        }
    }
    drop(lazy);
    while figure(&mut writer, "output_buffer_bytes") > 0 {
        std::thread::yield_now();
    }
}

#[test]
fn replies_larger_than_the_budget_come_one_after_another() {
    let server = TestServer::with(BUDGET);
    let mut writer = server.resp3();
    append(&mut writer, "large", &vec![b'x'; 15 << 20]);
    (0..10).for_each(|_| append(&mut writer, "small", &[b'x'; 20_000]));
    let mut lazy: Vec<Client> = (0..8).map(|_| server.resp3()).collect();
    for client in &mut lazy {
        client.raw(&request(&[b"ESCAN", b"large", b"-", b"+"]).repeat(3));
        client.send("PING");
    }
    // Small replies are still sent while none of the large ones has been read.
    for _ in 0..5 {
        assert_eq!(items(&get(&writer.call("ESCAN small - +"), "events")).len(), 10);
    }
    assert!(figure(&mut writer, "output_buffer_bytes") <= 48 << 20);
    // Read concurrently, because the server disconnects a client that stalls while others wait for memory.
    std::thread::scope(|scope| {
        for client in &mut lazy {
            scope.spawn(|| {
                for _ in 0..3 {
                    let events = items(&get(&client.reply(), "events"));
                    assert_eq!(text(&get(&events[0], "payload")).len(), 15 << 20);
                }
                assert_eq!(client.reply(), Value::Simple("PONG".into()));
            });
        }
    });
}
