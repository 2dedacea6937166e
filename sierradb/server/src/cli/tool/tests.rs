//! Tests the subcommands against a server that stops replying, in simulated time.

use std::future::Future;
use std::time::Duration;

use clap::Parser;
use sierradb_io::sim::run;
use sierradb_io::{Io, TaskName};
use sierradb_net::{Endpoint, RespClient};
use sierradb_protocol::Command;
use tokio::io::AsyncWriteExt;

use crate::cli::flags::{Command as Tool, Flags};
use crate::cli::output::EXIT_FAILED;
use crate::cli::tool::stdio::Stdio;
use crate::cli::tool::{run_backup_on, run_bench, run_import};

pub(super) const HELLO: &[u8] = b"%7\r\n$6\r\nserver\r\n$8\r\nsierradb\r\n$7\r\nversion\r\n$5\r\n0.8.0\r\n$5\r\nproto\r\n:3\r\n\
    $2\r\nid\r\n:1\r\n$7\r\npeer_id\r\n$1\r\np\r\n$14\r\nnum_partitions\r\n:32\r\n\
    $11\r\ndatabase_id\r\n$36\r\n17c974b9-da4e-49d9-84c3-ba537f911e12\r\n";

/// Starts a server that answers the first `HELLO`, sends `replies` and then hangs: it accepts connections but never replies.
async fn paused_server(io: &Io, replies: &'static [u8]) -> String {
    let listener = io.net().bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let address = listener.local_addr().to_string();
    let serve = async move {
        let mut open = vec![listener.accept().await.unwrap().0];
        open[0].write_all(&[HELLO, replies].concat()).await.unwrap();
        while let Ok((stream, _)) = listener.accept().await {
            open.push(stream);
        }
    };
    io.spawner().spawn(TaskName { role: "paused", key: 0 }, Box::pin(serve));
    address
}

async fn seconds_until_failure(io: &Io, tool: impl Future<Output = std::io::Result<u8>>) -> u64 {
    let began = io.clock().now();
    assert_eq!(tool.await.unwrap(), EXIT_FAILED);
    io.clock().now().since(began).as_secs()
}

#[test]
fn peer_request_fails_if_the_reply_exceeds_the_timeout_or_size_limit() {
    run(1, |host| async move {
        let (io, timeout) = (&host.boot(), Duration::from_secs(5));
        let connect = async |replies| {
            let server =
                Endpoint { address: paused_server(io, replies).await, ..Endpoint::default() };
            RespClient::connect_with_limits(io, &server, timeout, 1_000).await.unwrap()
        };
        let mut peer = connect(b"").await;
        let began = io.clock().now();
        assert!(peer.request(&Command::Ping(None)).await.unwrap_err().is_timeout());
        assert_eq!(io.clock().now().since(began).as_secs(), 5);

        let mut peer = connect(b"$5000\r\n").await;
        let error = peer.next_reply().await.unwrap_err().to_string();
        assert!(error.ends_with("the reply is too large"), "{error}");
    });
}

#[test]
fn backup_import_and_bench_fail_after_30_s_if_the_server_stops_replying() {
    for line in ["backup /mirror", "import /events", "bench --clients 1 --seconds 600"] {
        run(1, |host| async move {
            host.put_file("/events", br#"{"stream_id":"order-1","event_name":"Placed"}"#);
            let io = &host.boot();
            let line = format!("sierradb {line} --server {}", paused_server(io, b"").await);
            let seconds = match Flags::parse_from(line.split(' ')).command {
                Some(Tool::Backup(args)) => {
                    seconds_until_failure(io, run_backup_on(io, &args, &Stdio)).await
                }
                Some(Tool::Import(args)) => seconds_until_failure(io, run_import(io, &args)).await,
                Some(Tool::Bench(args)) => seconds_until_failure(io, run_bench(io, &args)).await,
                other => panic!("{other:?}"),
            };
            assert_eq!(seconds, 30, "{line}");
        });
    }
}
