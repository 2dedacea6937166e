//! Tests the output memory budget that all connections share. Clients that do not read use bounded memory and block no
//! others.

use std::assert_matches;

use sierradb_protocol::Value;

use crate::process::until;
use crate::resp::{Client, Fields, Frame, request, text};
use crate::wire::harness::connected_with;

/// Settings with an output memory budget of 32 MiB. Half of it is set aside for the small per-connection buffers, which
/// need no reservation.
const BUDGET: &str = "[network]\noutput_max_bytes = 33554432\n[segment]\nsize_bytes = 67108864\npreallocate = 'reserve'";

fn append(client: &mut Client, stream: &str, payload: &[u8]) {
    let reply = client.call_words(&[b"EAPPEND", stream.as_bytes(), b"E", b"PAYLOAD", payload]);
    assert_matches!(reply, Value::Map(_));
}

#[test]
fn stalled_subscribers_respect_the_output_memory_limit_and_do_not_block_other_clients() {
    const EVENTS: i64 = 600;
    let (server, mut writer) = connected_with(BUDGET);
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
            assert_eq!(event.int("stream_version"), expected);
        }
    }
    let list = text(&writer.call("CLIENT LIST TYPE pubsub"));
    let waiting = list.split_whitespace().filter_map(|field| field.strip_prefix("omem="));
    let waiting: usize = waiting.map(|bytes| bytes.parse::<usize>().unwrap()).sum();
    assert!(waiting <= 32 << 20, "{waiting} bytes wait for all together");
    assert!(writer.counter("", "output_buffer_bytes") <= 32 << 20);
    assert_eq!(writer.counter("", "output_buffer_max_bytes"), 32 << 20);

    // When the subscribers finally read, they receive every event.
    for client in &mut lazy[..3] {
        client.reply();
        client.reply();
        for expected in 0..EVENTS {
            assert_eq!(client.frame().cursor, expected);
        }
    }
    drop(lazy);
    until(|| writer.counter("", "output_buffer_bytes") == 0);
}

#[test]
fn an_event_that_waits_for_output_memory_is_not_overtaken_by_other_streams() {
    let (server, mut writer) = connected_with(BUDGET);
    append(&mut writer, "large", &vec![b'x'; 9 << 20]);
    (0..3).for_each(|_| append(&mut writer, "small", b"x"));
    let mut reader = server.resp3();
    reader.send("ESUB large small FROM 0");
    reader.reply();
    reader.reply();
    let lengths = [(); 4].map(|()| reader.frame().event.string("payload").len());
    assert_eq!(lengths, [9 << 20, 1, 1, 1]);
}

#[test]
fn large_replies_wait_for_output_memory_without_blocking_small_replies() {
    let (server, mut writer) = connected_with(BUDGET);
    append(&mut writer, "large", &vec![b'x'; 15 << 20]);
    (0..10).for_each(|_| append(&mut writer, "small", &[b'x'; 20_000]));
    let mut lazy: Vec<Client> = (0..8).map(|_| server.resp3()).collect();
    for client in &mut lazy {
        client.raw(&request(&[b"ESCAN", b"large", b"-", b"+"]).repeat(3));
        client.send("PING");
    }
    // Small replies are still sent while none of the large ones has been read.
    for _ in 0..5 {
        assert_eq!(writer.call("ESCAN small - +").list("events").len(), 10);
    }
    assert!(writer.counter("", "output_buffer_bytes") <= 48 << 20);
    // Read concurrently, because the server disconnects a client that stalls while others wait for memory.
    std::thread::scope(|scope| {
        for client in &mut lazy {
            scope.spawn(|| {
                for _ in 0..3 {
                    let events = client.reply().list("events");
                    assert_eq!(events[0].string("payload").len(), 15 << 20);
                }
                assert_eq!(client.reply(), Value::Simple("PONG".into()));
            });
        }
    });
}
