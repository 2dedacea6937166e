//! Accepts connections until the server stops, and spawns a task for each.

use std::sync::Arc;

use sierradb_io::TaskName;
use sierradb_net::{Acceptor, Client, Connection};

use crate::base::clients::SocketAddrs;
use crate::base::limits::KEEP_ALIVE_SECS;
use crate::serve::conn::task::serve;
use crate::serve::shared::Shared;

/// The limit on unsent bytes in a subscriber's socket buffer when lag metrics are enabled. For a subscription without
/// `EACK`, events in that buffer are not counted as lag, so the buffer must be small. Bytes already on the network are
/// not limited, so distant clients lose no throughput.
const UNSENT_PUSH_BYTES: u32 = 128 << 10;

pub(crate) async fn accept_loop(shared: Arc<Shared>, acceptor: Acceptor) {
    shared.debug.wait_until_open(&shared.io).await;
    loop {
        let accepted = tokio::select! {
            biased; // check shutdown first, so that no connection is accepted after it
            () = shared.stopping.cancelled() => return,
            accepted = acceptor.accept() => accepted,
        };
        set_up_socket(&shared, accepted);
    }
}

fn set_up_socket(shared: &Arc<Shared>, accepted: Client) {
    accepted.stream.set_nodelay(true);
    accepted.stream.set_keepalive_secs(KEEP_ALIVE_SECS);
    let Some(tls) = shared.tls.clone() else { return spawn_connection(shared, accepted) };
    let (name, owner) =
        (TaskName { role: "handshake", key: shared.counts.accepted() }, Arc::clone(shared));
    let body = async move {
        let Client { stream, peer, slot } = accepted;
        if let Some(Some(stream)) = owner.stopping.run_until_cancelled(tls.accept(stream)).await {
            spawn_connection(&owner, Client { stream, peer, slot });
        }
    };
    shared.io.spawner().spawn(name, Box::pin(body));
}

fn spawn_connection(shared: &Arc<Shared>, accepted: Client) {
    let Client { stream, peer, slot } = accepted;
    let ends = SocketAddrs { addr: peer, laddr: stream.local_addr() };
    let connection = Connection::new(stream, shared.config.network.max_request_bytes);
    let mut connection = connection.with_budget(shared.output.clone());
    if shared.config.http_address.is_some() {
        connection.limit_unsent_pushes(UNSENT_PUSH_BYTES);
    }
    let pushes = connection.outgoing().push_sender();
    let client = shared.clients.register(ends, pushes, shared.io.clock().now());
    let name = TaskName { role: "connection", key: client.id };
    let (id, owner) = (client.id, Arc::clone(shared));
    let body = async move {
        serve(Arc::clone(&owner), client, connection).await;
        owner.clients.unregister(id);
        drop(slot);
    };
    shared.io.spawner().spawn(name, Box::pin(body));
}
