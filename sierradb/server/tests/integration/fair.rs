//! Tests that one connection's backlog does not delay other connections. The server runs on a simulated machine.
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test fails by panicking, in its helpers too"
)]

use std::time::Duration;

use sierradb_io::{Io, Stream, sim};
use sierradb_server::Server;
use sierradb_server::config::{Machine, Sources, check, load};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

async fn serve(io: &Io) -> Server {
    serve_with(io, &[]).await
}

async fn serve_with(io: &Io, settings: &[(&'static str, &str)]) -> Server {
    let flags = [("--dir", "dir", "/db"), ("-", "network.client_address", "127.0.0.1:9090")];
    let mut flags = Vec::from(flags.map(|(flag, key, value)| (flag, key, value.to_owned())));
    flags.extend(settings.iter().map(|(key, value)| ("-", *key, (*value).to_owned())));
    let config = load(&Sources { flags, ..Sources::default() }).unwrap();
    let server = Server::start(io.clone(), check(config, &Machine::default()).unwrap());
    server.await.unwrap()
}

async fn ask(client: &mut Box<dyn Stream>, line: &str) -> String {
    client.write_all(format!("{line}\r\n").as_bytes()).await.unwrap();
    let mut reply = vec![0; 64 << 10];
    let len = client.read(&mut reply).await.unwrap();
    String::from_utf8_lossy(&reply[..len]).into_owned()
}

#[test]
fn a_pipeline_of_scans_does_not_starve_other_connections() {
    let unsent = sim::run(1, async |host| {
        let io = host.boot();
        let server = serve(&io).await;
        let mut scanner = io.net().connect("localhost", 9090).await.unwrap();
        let mut other = io.net().connect("localhost", 9090).await.unwrap();
        let append = format!("EAPPEND many Happened PAYLOAD {}", "x".repeat(200));
        for _ in 0..40 {
            assert!(ask(&mut scanner, &append).await.starts_with('*'));
        }
        scanner.write_all("ESCAN many - +\r\n".repeat(200).as_bytes()).await.unwrap();
        let clients = ask(&mut other, "CLIENT LIST").await;
        drop((scanner, other));
        server.stop().await;
        let unsent = clients.split_once("omem=").unwrap().1;
        unsent.split_once(' ').unwrap().0.parse::<usize>().unwrap()
    });
    // The replies to all 200 scans would total 2.5 MB.
    assert!(unsent < 250_000, "{unsent} bytes of replies to scans came first");
}

#[test]
fn stalled_uploads_are_disconnected_when_another_upload_is_waiting() {
    const LONG: usize = 2 << 20;
    sim::run(2, async |host| {
        let io = host.boot();
        let server = serve(&io).await;
        let begin =
            format!("*5\r\n$7\r\nEAPPEND\r\n$1\r\ns\r\n$1\r\nE\r\n$7\r\nPAYLOAD\r\n${LONG}\r\n");
        let mut stopped = Vec::new();
        for _ in 0..8 {
            let mut client = io.net().connect("localhost", 9090).await.unwrap();
            client.write_all(begin.as_bytes()).await.unwrap();
            client.write_all(&vec![b'x'; 100_000]).await.unwrap();
            stopped.push(client);
        }
        io.sleep(Duration::from_millis(100)).await;
        let begun = io.clock().now();
        let mut client = io.net().connect("localhost", 9090).await.unwrap();
        client.write_all(begin.as_bytes()).await.unwrap();
        client.write_all(&vec![b'y'; LONG]).await.unwrap();
        assert!(ask(&mut client, "").await.starts_with('*'), "it is stored");
        let waited = io.clock().now().since(begun);
        assert!(waited > Duration::from_secs(9) && waited < Duration::from_secs(13), "{waited:?}");
        assert_eq!(host.mark_hits("uploads.closed_slow"), 8);
        drop((client, stopped));
        server.stop().await;
    });
}

#[test]
fn clients_that_do_not_read_are_disconnected_when_output_memory_is_full() {
    const LONG: usize = 4 << 20;
    sim::run(3, async |host| {
        let io = host.boot();
        let server = serve_with(&io, &[("network.output_max_bytes", "33554432")]).await;
        let mut writer = io.net().connect("localhost", 9090).await.unwrap();
        let begin =
            format!("*5\r\n$7\r\nEAPPEND\r\n$1\r\ns\r\n$1\r\nE\r\n$7\r\nPAYLOAD\r\n${LONG}\r\n");
        writer.write_all(begin.as_bytes()).await.unwrap();
        writer.write_all(&vec![b'x'; LONG]).await.unwrap();
        assert!(ask(&mut writer, "").await.starts_with('*'), "it is stored");
        let mut slow = Vec::new();
        for _ in 0..10 {
            let mut client = io.net().connect("localhost", 9090).await.unwrap();
            client.write_all(b"ESCAN s - +\r\n").await.unwrap();
            slow.push(client);
        }
        io.sleep(Duration::from_secs(9)).await;
        assert_eq!(host.mark_hits("output.closed_slow"), 0, "each client has 10 seconds");
        io.sleep(Duration::from_secs(5)).await;
        assert!(host.mark_hits("output.closed_slow") > 0);
        assert_eq!(ask(&mut writer, "PING").await, "+PONG\r\n", "an idle client stays connected");
        drop((writer, slow));
        server.stop().await;
    });
}
