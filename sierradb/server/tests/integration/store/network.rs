//! Slow and silent connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sierradb_client::store::ExpectedVersion::Any;
use sierradb_client::store::{Json, Options, ReadOptions, Store};
use sierradb_client::testing::Server;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpSocket, TcpStream};

use super::{PATIENCE, Shop, start};

const CHUNK_BYTES: usize = 16 << 10;

/// Forwards connections to a server.
#[derive(Default)]
struct Proxy {
    /// The pause before each chunk.
    pause: Duration,
    /// Whether it hides the server's `peer_id`, so that it looks like another node.
    is_disguised: bool,
    is_frozen: AtomicBool,
    connections: AtomicUsize,
}

impl Proxy {
    fn start(self, server: &Server) -> (String, Arc<Self>) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4 * u32::try_from(CHUNK_BYTES).unwrap()).unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(16).unwrap();
        let (address, target) = (listener.local_addr().unwrap(), server.address().to_owned());
        let proxy = Arc::new(self);
        let own = Arc::clone(&proxy);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                own.connections.fetch_add(1, Ordering::Relaxed);
                let client = client.into_split();
                let server = TcpStream::connect(&target).await.unwrap().into_split();
                tokio::spawn(Arc::clone(&own).forward(client.0, server.1));
                tokio::spawn(Arc::clone(&own).forward(server.0, client.1));
            }
        });
        (address.to_string(), proxy)
    }

    async fn forward(self: Arc<Self>, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
        let mut chunk = vec![0; CHUNK_BYTES];
        while let Ok(len @ 1..) = from.read(&mut chunk).await {
            tokio::time::sleep(self.pause).await;
            if self.is_disguised
                && let Some(at) = chunk[..len].windows(7).position(|it| it == b"peer_id")
            {
                chunk[at] = b'_';
            }
            if !self.is_frozen.load(Ordering::Relaxed) && to.write_all(&chunk[..len]).await.is_err()
            {
                return;
            }
        }
    }
}

#[tokio::test]
async fn a_transfer_may_take_longer_than_the_limit_for_silence() {
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    enum File {
        Uploaded(String),
    }
    let server = start();
    // Each direction takes over two seconds, and the limit is one and a half.
    let (address, _) =
        Proxy { pause: Duration::from_millis(10), ..Proxy::default() }.start(&server);
    let options = Options::new([address]).timeout(Duration::from_millis(4500));
    let store = Store::connect_with(options, Json).await.unwrap();
    let file = File::Uploaded("x".repeat(200 * CHUNK_BYTES));
    store.append("a", [file.clone()], Any, None).await.unwrap();
    let event = store.read("a", ReadOptions::new()).next().await.unwrap().unwrap();
    assert!(event.data == Some(file));
}

#[tokio::test]
async fn a_request_that_is_dropped_at_any_point_does_not_affect_the_next() {
    let server = start();
    let (address, proxy) =
        Proxy { pause: Duration::from_millis(5), ..Proxy::default() }.start(&server);
    let store = Store::<Shop>::connect([address]).await.unwrap();
    for time in (0..50).step_by(5).map(Duration::from_millis) {
        // This closes the store's connections, so that some requests are dropped while they connect.
        store.call("CLIENT KILL USER default SKIPME no".split(' ')).await.ok();
        let written = store.append("a", [Shop::Paid(1)], Any, None);
        tokio::time::timeout(time, written).await.ok();
        let receipt = store.append("b", [Shop::Paid(1)], Any, None).await.unwrap();
        assert_eq!(Vec::from_iter(receipt.versions.keys()), ["b"]);
    }
    assert!(proxy.connections.load(Ordering::Relaxed) > 5);
}

#[tokio::test]
async fn requests_that_are_all_dropped_early_still_leave_a_frozen_node() {
    let server = start();
    let (first, proxy) = Proxy { is_disguised: true, ..Proxy::default() }.start(&server);
    let options = Options::new([&first, server.address()]).route(false).timeout(PATIENCE * 10);
    let store = Store::<Shop>::connect_with(options, Json).await.unwrap();
    proxy.is_frozen.store(true, Ordering::Relaxed);
    let hasty = || tokio::time::timeout(Duration::from_millis(200), store.written("id", None));
    let retried = async { while hasty().await.is_err() {} };
    tokio::time::timeout(PATIENCE, retried).await.unwrap();
}
