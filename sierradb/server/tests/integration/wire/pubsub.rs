//! Tests `SUBSCRIBE` and the other Pub/Sub commands.

use std::time::Duration;

use sierradb_protocol::Value;

use crate::resp::{Client, integer, items, text};
use crate::wire::harness::{TestServer, connected};

const QUIET: Duration = Duration::from_millis(150);

fn append(client: &mut Client, stream: &str, count: usize) {
    for at in 0..count {
        assert!(!matches!(
            client.call(&format!("EAPPEND {stream} E PAYLOAD {at}")),
            Value::Error { .. }
        ));
    }
}

/// Converts each element of a frame to a string.
fn words(frame: &Value) -> Vec<String> {
    let word = |part: &Value| match part {
        Value::Integer(number) => number.to_string(),
        Value::Null => "nothing".to_owned(),
        other => text(other),
    };
    items(frame).iter().map(word).collect()
}

/// Reads the next pub/sub message, and returns its channel and JSON payload.
fn message(client: &mut Client) -> (String, serde_json::Value) {
    let parts = words(&client.reply());
    assert_eq!((parts[0].as_str(), parts.len()), ("message", 3));
    (parts[1].clone(), serde_json::from_str(&parts[2]).unwrap())
}

#[test]
fn pubsub_messages_are_resp2_arrays_on_a_connection_without_hello() {
    let server = TestServer::start();
    let mut client = server.connect();
    client.send("SUBSCRIBE es:stream:user-1");
    client.expect_bytes(b"*3\r\n$9\r\nsubscribe\r\n$16\r\nes:stream:user-1\r\n:1\r\n");
    let mut writer = server.connect();
    append(&mut writer, "user-2", 1);
    append(&mut writer, "user-1", 1);
    client.expect_bytes(b"*3\r\n$7\r\nmessage\r\n$16\r\nes:stream:user-1\r\n");
    let event: serde_json::Value = serde_json::from_str(&text(&client.reply())).unwrap();
    assert_eq!((&event["stream_id"], &event["payload"]), (&"user-1".into(), &"0".into()));
    assert_eq!(words(&client.call("PING")), ["pong", ""]);
    client.fails("ESVER user-1", "ERR Can't execute 'esver': only ESUB");
    assert_eq!(words(&client.call("UNSUBSCRIBE")), ["unsubscribe", "es:stream:user-1", "0"]);
    assert_eq!(client.call("ESVER user-1"), Value::Integer(0));
    assert_eq!(words(&client.call("UNSUBSCRIBE")), ["unsubscribe", "nothing", "0"]);
}

#[test]
fn flow_controlled_channel_accepts_eack_from_another_connection() {
    let (server, mut writer) = connected();
    append(&mut writer, "s", 5);
    let mut client = server.resp3();
    let channel = "es:stream:s?from=1&window=2";
    assert_eq!(words(&client.call(&format!("SUBSCRIBE {channel}"))), ["subscribe", channel, "1"]);
    let (name, first) = message(&mut client);
    assert_eq!((name.as_str(), &first["stream_version"]), (channel, &1.into()));
    let (_, second) = message(&mut client);
    assert!(client.is_silent(QUIET), "the window is full");
    let acknowledge = format!(
        "EACK {} {}",
        second["subscription_id"].as_str().unwrap(),
        second["cursor"].as_u64().unwrap()
    );
    writer.ok(&acknowledge);
    let versions = [(); 2].map(|()| message(&mut client).1["stream_version"].clone());
    assert_eq!(versions, [3, 4].map(serde_json::Value::from));
    assert_eq!(client.call("ESVER s"), Value::Integer(4), "RESP3 has no subscriber mode");
}

#[test]
fn psubscribe_delivers_events_from_matching_stream_and_partition_channels() {
    let (server, mut client) = connected();
    let joined = client.call("PSUBSCRIBE es:stream:user-* es:partition:*");
    assert_eq!(words(&joined), ["psubscribe", "es:stream:user-*", "1"]);
    assert_eq!(words(&client.reply()), ["psubscribe", "es:partition:*", "2"]);
    append(&mut server.resp3(), "user-123", 1);
    let mut found: Vec<_> = (0..2).map(|_| words(&client.reply())).collect();
    found.sort();
    assert_eq!(found[0][..3], ["pmessage", "es:partition:*", "es:partition:21"]);
    assert_eq!(found[1][..3], ["pmessage", "es:stream:user-*", "es:stream:user-123"]);
    append(&mut server.resp3(), "order-1", 1);
    assert_eq!(words(&client.reply())[1], "es:partition:*");
    assert!(client.is_silent(QUIET));
    let mut operator = server.resp3();
    assert_eq!(operator.call("PUBSUB NUMPAT"), Value::Integer(2));
    let left = client.call("PUNSUBSCRIBE es:partition:* nosuch");
    assert_eq!(words(&left), ["punsubscribe", "es:partition:*", "1"]);
    assert_eq!(words(&client.reply()), ["punsubscribe", "nosuch", "1"]);
    assert_eq!(operator.call("PUBSUB NUMPAT"), Value::Integer(1));
}

#[test]
fn pubsub_lists_channels_and_counts_a_repeated_subscription_once() {
    let (server, mut client) = connected();
    client.send("SUBSCRIBE es:all es:partition:3 es:all");
    let counts: Vec<_> = (0..3).map(|_| integer(&items(&client.reply())[2])).collect();
    assert_eq!(counts, [1, 2, 2]);
    let mut other = server.resp3();
    assert_eq!(integer(&items(&other.call("SUBSCRIBE es:all"))[2]), 1);
    let mut operator = server.resp3();
    let names = |value: &Value| items(value).iter().map(text).collect::<Vec<_>>();
    assert_eq!(names(&operator.call("PUBSUB CHANNELS")), ["es:all", "es:partition:3"]);
    assert_eq!(names(&operator.call("PUBSUB CHANNELS *3")), ["es:partition:3"]);
    assert_eq!(
        words(&operator.call("PUBSUB NUMSUB es:all nosuch")),
        ["es:all", "2", "nosuch", "0"]
    );
    let list = text(&operator.call("CLIENT LIST TYPE pubsub"));
    assert!(list.contains("sub=2 psub=0 esub=0") && list.lines().count() == 2, "{list}");
    drop(client);
    while words(&operator.call("PUBSUB NUMSUB es:all"))[1] != "1" {}
}

#[test]
fn subscribe_fails_entirely_if_any_channel_is_invalid() {
    let (server, mut client) = connected();
    client.fails("SUBSCRIBE es:all news", "ERR unknown channel 'news': expected es:stream:<id>");
    client.fails("SUBSCRIBE es:all es:partition:99", "INVALIDARG partition 99 does not exist");
    append(&mut server.resp3(), "s", 1);
    assert!(client.is_silent(QUIET));
    assert_eq!(client.call("ESVER s"), Value::Integer(0));
}

#[test]
fn shutdown_closes_pubsub_connections_without_a_final_frame() {
    let mut server = TestServer::start();
    let (mut old, mut new) = (server.connect(), server.resp3());
    old.call("SUBSCRIBE es:all");
    new.call("PSUBSCRIBE es:stream:*");
    append(&mut server.resp3(), "s", 1);
    assert_eq!(message(&mut old).1["stream_id"], "s");
    assert_eq!(words(&new.reply())[0], "pmessage");
    let stopping = server.stop_in_background();
    assert!(old.rest().is_empty() && new.rest().is_empty());
    stopping.join().unwrap();
}

#[test]
fn a_pattern_that_can_match_no_channel_is_refused_with_a_suggestion() {
    let (_server, mut client) = connected();
    assert_eq!(
        client.refused("PSUBSCRIBE es:all user-*"),
        "ERR pattern 'user-*' matches no channel: the channels are es:stream:<id>, es:partition:<n> \
         and es:all; did you mean 'es:stream:user-*'?"
    );
    let refused = client.refused("SUBSCRIBE user-123");
    assert!(refused.ends_with("; did you mean 'es:stream:user-123'?"), "{refused}");
    let refused = client.refused("PSUBSCRIBE es:stream:*?from=7");
    assert!(refused.contains("use only from=0"), "{refused}");
    assert_eq!(client.call("PUBSUB NUMPAT"), Value::Integer(0));
    let keyspace = client.call("PSUBSCRIBE __keyspace@0__:*");
    assert_eq!(words(&keyspace), ["psubscribe", "__keyspace@0__:*", "1"]);
}

#[test]
fn psubscribe_from_position_0_replays_existing_events() {
    let (server, mut writer) = connected();
    append(&mut writer, "user-1", 2);
    append(&mut writer, "order-1", 1);
    let mut client = server.resp3();
    let pattern = "es:stream:user-*?from=0";
    assert_eq!(words(&client.call(&format!("PSUBSCRIBE {pattern}"))), ["psubscribe", pattern, "1"]);
    append(&mut writer, "user-2", 1);
    let mut channels: Vec<_> = (0..3).map(|_| words(&client.reply())[..3].to_vec()).collect();
    channels.sort();
    let expected = ["user-1", "user-1", "user-2"]
        .map(|stream| vec!["pmessage".into(), pattern.into(), format!("es:stream:{stream}")]);
    assert_eq!(channels, expected);
    assert_eq!(
        words(&client.call(&format!("PUNSUBSCRIBE {pattern}"))),
        ["punsubscribe", pattern, "0"]
    );
    client.call("SUBSCRIBE es:all?from=LATEST");
    append(&mut writer, "user-3", 1);
    assert_eq!(message(&mut client).1["stream_id"], "user-3");
}
