//! Controls when the client port is bound during startup.
//!
//! The port stays closed while the server recovers or waits for its cluster, so that clients fail over to another node.
//! A joining node binds the port early, just before it requests a node id, so that no id is assigned to a node whose
//! port is unavailable.

use std::net::SocketAddr;
use std::sync::Mutex;

use sierradb_io::{Io, Listener};

use crate::base::mutex::lock;
use crate::base::start_error::StartError;

pub(crate) struct ClientPort {
    io: Io,
    address: SocketAddr,
    /// The address as configured, for error messages.
    name: String,
    bound: Mutex<Option<Box<dyn Listener>>>,
}

impl ClientPort {
    pub(crate) fn new(io: &Io, address: SocketAddr, name: &str) -> Self {
        Self { io: io.clone(), address, name: name.to_owned(), bound: Mutex::new(None) }
    }

    /// Binds the port and keeps the listener. Connections queue until the server starts accepting them.
    pub(crate) async fn bind_early(&self) -> Result<(), StartError> {
        let listener = self.take_or_bind().await?;
        *lock(&self.bound) = Some(listener);
        Ok(())
    }

    /// Closes the listener that `bind_early` has bound, if any.
    pub(crate) fn release(&self) {
        *lock(&self.bound) = None;
    }

    /// Returns the listener that `bind_early` has bound, or else binds a new listener.
    pub(crate) async fn take_or_bind(&self) -> Result<Box<dyn Listener>, StartError> {
        let held = lock(&self.bound).take();
        let failed = |source| StartError::Listen { address: self.name.clone(), source };
        match held {
            Some(listener) => Ok(listener),
            None => self.io.net().bind(self.address).await.map_err(failed),
        }
    }
}
