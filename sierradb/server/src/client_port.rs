//! The client port during startup.
//!
//! It stays closed while a server recovers or waits, so that clients go to another node. But a node that cannot have the port
//! must not get a number in a cluster, so a joining node holds it from just before it asks for one.

use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

use sierradb_io::{Io, Listener};

use crate::run::StartError;

/// The client port of a server that is starting.
pub(crate) struct ClientPort {
    io: Io,
    address: SocketAddr,
    /// As the settings have it.
    name: String,
    held: Mutex<Option<Box<dyn Listener>>>,
}

impl ClientPort {
    pub(crate) fn new(io: &Io, address: SocketAddr, name: &str) -> Self {
        Self { io: io.clone(), address, name: name.to_owned(), held: Mutex::new(None) }
    }

    /// Binds the port and keeps it. Connections wait until the server serves.
    pub(crate) async fn hold(&self) -> Result<(), StartError> {
        let listener = self.open().await?;
        *self.held() = Some(listener);
        Ok(())
    }

    /// Closes the port if it is held.
    pub(crate) fn release(&self) {
        *self.held() = None;
    }

    /// The listener that is held, or else a new one.
    pub(crate) async fn open(&self) -> Result<Box<dyn Listener>, StartError> {
        let held = self.held().take();
        let failed = |source| StartError::Listen { address: self.name.clone(), source };
        match held {
            Some(listener) => Ok(listener),
            None => self.io.net().bind(self.address).await.map_err(failed),
        }
    }

    fn held(&self) -> MutexGuard<'_, Option<Box<dyn Listener>>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
