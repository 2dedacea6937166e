//! Tests the client limit and draining on real sockets.

use sierradb_io::os::wait;
use tokio::io::AsyncReadExt;

use super::*;

async fn acceptor(io: &Io, max_clients: u32) -> Acceptor {
    let listener = io.net().bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    Acceptor::new(io.clone(), listener, max_clients)
}

fn is_pending(future: Pin<&mut impl Future>) -> bool {
    future.poll(&mut Context::from_waker(Waker::noop())).is_pending()
}

#[test]
fn a_client_over_the_limit_gets_an_error_and_is_disconnected() {
    let io = Io::os();
    wait(async {
        let acceptor = acceptor(&io, 1).await;
        let (counts, port) = (acceptor.counts(), acceptor.local_addr().port());
        let first = io.net().connect("127.0.0.1", port).await.unwrap();
        let served = acceptor.accept().await;
        assert_eq!(served.peer, first.local_addr());
        let mut second = io.net().connect("127.0.0.1", port).await.unwrap();
        let mut told = String::new();
        let (third, ()) = tokio::join!(acceptor.accept(), async {
            second.read_to_string(&mut told).await.unwrap();
            drop(served); // frees the slot for the next client
            let third = io.net().connect("127.0.0.1", port).await.unwrap();
            drop(third);
        });
        assert_eq!(told, "-ERR max number of clients reached\r\n");
        assert_eq!((counts.accepted(), counts.rejected(), counts.open()), (2, 1, 1));
        drop(third);
        counts.wait_drained().await;
        assert_eq!(counts.open(), 0);
    });
}

#[test]
fn waiting_for_clients_to_drain_completes_only_after_the_last_client_disconnects() {
    let io = Io::os();
    wait(async {
        let acceptor = acceptor(&io, 10).await;
        let (counts, port) = (acceptor.counts(), acceptor.local_addr().port());
        let client = io.net().connect("127.0.0.1", port).await.unwrap();
        let served = acceptor.accept().await;
        drop(acceptor);
        assert!(io.net().connect("127.0.0.1", port).await.is_err(), "nobody listens any more");
        let mut drained = Box::pin(counts.wait_drained());
        assert!(is_pending(drained.as_mut()));
        assert_eq!(counts.open(), 1, "waiting for the clients does not count as a client");
        drop((client, served));
        drained.await;
    });
}
