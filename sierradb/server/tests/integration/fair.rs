//! Tests that one connection's backlog does not delay other connections. The server runs on a simulated machine.

use std::assert_matches;
use std::time::Duration;

use sierradb_protocol::Value;

use crate::resp::text;
use crate::simulated::{SimClient, simulate};
use crate::wire::harness::LARGE_SEGMENTS;

/// Encodes the start of an append whose payload has `len` bytes.
fn append_head(len: usize) -> String {
    format!("*5\r\n$7\r\nEAPPEND\r\n$1\r\ns\r\n$1\r\nE\r\n$7\r\nPAYLOAD\r\n${len}\r\n")
}

async fn append(client: &mut SimClient, len: usize) {
    let reply = client.call(&(append_head(len) + &"x".repeat(len))).await;
    assert_matches!(reply, Value::Array(_));
}

#[test]
fn a_pipeline_of_scans_does_not_starve_other_connections() {
    simulate("", async |server, mut scanner| {
        let mut other = server.connect().await;
        for _ in 0..40 {
            append(&mut scanner, 200).await;
        }
        scanner.raw("ESCAN s - +\r\n".repeat(200)).await;
        let clients = text(&other.call("CLIENT LIST").await);
        let unsent = clients.split(' ').find_map(|it| it.strip_prefix("omem=")).unwrap();
        // The replies to all 200 scans would total 2.5 MB.
        assert!(unsent.parse::<usize>().unwrap() < 250_000, "{unsent} bytes of scans came first");
    });
}

#[test]
fn stalled_uploads_are_disconnected_when_another_upload_is_waiting() {
    simulate(LARGE_SEGMENTS, async |server, mut client| {
        let mut stalled = Vec::new();
        for nth in 0..8 {
            stalled.push(server.connect().await);
            stalled[nth].raw(append_head(2 << 20) + &"x".repeat(100_000)).await;
        }
        server.io.sleep(Duration::from_millis(100)).await;
        let ((), waited) = server.timed(append(&mut client, 2 << 20)).await;
        assert!(waited > Duration::from_secs(9) && waited < Duration::from_secs(13), "{waited:?}");
        assert_eq!(server.host.mark_hits("uploads.closed_slow"), 8);
    });
}

#[test]
fn clients_that_do_not_read_are_disconnected_when_output_memory_is_full() {
    let settings = format!("network.output_max_bytes = 33554432\n{LARGE_SEGMENTS}");
    simulate(&settings, async |server, mut writer| {
        append(&mut writer, 4 << 20).await;
        let mut slow = Vec::new();
        for nth in 0..10 {
            slow.push(server.connect().await);
            slow[nth].raw("ESCAN s - +\r\n").await;
        }
        server.io.sleep(Duration::from_secs(9)).await;
        assert_eq!(server.host.mark_hits("output.closed_slow"), 0, "each client has 10 seconds");
        server.io.sleep(Duration::from_secs(5)).await;
        assert!(server.host.mark_hits("output.closed_slow") > 0);
        assert_eq!(text(&writer.call("PING").await), "PONG", "an idle client stays connected");
    });
}
