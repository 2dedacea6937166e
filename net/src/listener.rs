//! Accepts clients up to a limit, and reports when all have disconnected.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use sierradb_io::{Io, Listener, NetError, NetErrorKind, Stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits;

/// The error that a client over the limit receives before it is disconnected.
const MAX_CLIENTS_REPLY: &[u8] = b"-ERR max number of clients reached\r\n";

/// A listening socket with a limit of clients.
pub struct Acceptor {
    io: Io,
    listener: Box<dyn Listener>,
    counts: Arc<ClientCounts>,
    /// Whether the warning about exhausted file descriptors has been logged.
    has_warned: AtomicBool,
}

/// Counters of current and past clients, shared with the code that reports them.
#[derive(Debug)]
pub struct ClientCounts {
    max_clients: u32,
    slots: Arc<Semaphore>,
    /// The number of open connections. It cannot be derived from the semaphore, because [`ClientCounts::wait_drained`] also
    /// acquires permits.
    open: AtomicUsize,
    accepted: AtomicU64,
    rejected: AtomicU64,
}

/// An accepted client.
pub struct Client {
    /// The client's socket.
    pub stream: Box<dyn Stream>,
    /// The client's address.
    pub peer: SocketAddr,
    /// The client's connection slot. Keep it for as long as the client is served.
    pub slot: ClientSlot,
}

/// A slot within the client limit, released when dropped.
#[derive(Debug)]
pub struct ClientSlot {
    counts: Arc<ClientCounts>,
    _permit: OwnedSemaphorePermit,
}

impl Drop for ClientSlot {
    fn drop(&mut self) {
        self.counts.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Acceptor {
    /// Creates an acceptor that allows at most `max_clients` concurrent clients on `listener`.
    pub fn new(io: Io, listener: Box<dyn Listener>, max_clients: u32) -> Self {
        let places = usize::try_from(max_clients).unwrap_or(usize::MAX);
        let counts = ClientCounts {
            max_clients,
            slots: Arc::new(Semaphore::new(places.min(Semaphore::MAX_PERMITS))),
            open: AtomicUsize::new(0),
            accepted: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
        };
        Self { io, listener, counts: Arc::new(counts), has_warned: AtomicBool::new(false) }
    }

    /// Accepts the next client. A client over the limit receives an error and is disconnected, as is one that arrives
    /// while no file descriptor is free.
    ///
    /// Cancel-safe.
    pub async fn accept(&self) -> Client {
        let counts = &self.counts;
        loop {
            let (mut stream, peer) = match self.listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    self.handle_accept_error(&error).await;
                    continue;
                }
            };
            match Arc::clone(&counts.slots).try_acquire_owned() {
                Ok(permit) => {
                    counts.accepted.fetch_add(1, Ordering::Relaxed);
                    counts.open.fetch_add(1, Ordering::Relaxed);
                    let slot = ClientSlot { counts: Arc::clone(counts), _permit: permit };
                    return Client { stream, peer, slot };
                }
                Err(_full) => {
                    counts.rejected.fetch_add(1, Ordering::Relaxed);
                    refuse(stream.as_mut());
                }
            }
        }
    }

    /// Handles a failed `accept`, which usually means that file descriptors ran out. If possible, sends the "max number
    /// of clients" error to the waiting client.
    async fn handle_accept_error(&self, error: &NetError) {
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                target: "sierradb",
                "failed to accept a client connection ({error}); raise the open file limit (ulimit -n) or lower network.max_clients. This warning is logged only once"
            );
        }
        if error.kind == NetErrorKind::Exhausted && self.listener.turn_away(MAX_CLIENTS_REPLY).await
        {
            self.counts.rejected.fetch_add(1, Ordering::Relaxed);
        } else {
            self.io.sleep(limits::ACCEPT_PAUSE).await;
        }
    }

    /// Returns the listening address, with the port that was actually bound.
    pub fn local_addr(&self) -> SocketAddr {
        self.listener.local_addr()
    }

    /// Returns the client counters, which outlive the acceptor. To shut down, drop the acceptor and await `wait_drained`.
    pub fn counts(&self) -> Arc<ClientCounts> {
        Arc::clone(&self.counts)
    }
}

impl ClientCounts {
    /// Returns the number of connected clients.
    pub fn open(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    /// Returns the number of clients accepted since startup.
    pub fn accepted(&self) -> u64 {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Returns the number of clients rejected since startup.
    pub fn rejected(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }

    /// Waits until all clients have disconnected.
    pub async fn wait_drained(&self) {
        // The semaphore is never closed, so this cannot fail.
        drop(self.slots.acquire_many(self.max_clients).await);
    }
}

/// Sends the "max number of clients" error without waiting, so that other clients are not delayed. The send buffer of a
/// new socket has room for this one line.
fn refuse(stream: &mut dyn Stream) {
    let mut context = Context::from_waker(Waker::noop());
    let mut stream = Pin::new(stream);
    if let Poll::Ready(Ok(_)) = stream.as_mut().poll_write(&mut context, MAX_CLIENTS_REPLY) {
        drop(stream.as_mut().poll_shutdown(&mut context));
    }
}

#[cfg(test)]
mod tests;
