//! The temporary server of `sierradb bench`.
#![expect(
    clippy::disallowed_methods,
    reason = "the server needs threads of its own, and leaves no files on the real disk"
)]

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;

use sierradb_io::{Io, Shutdown};
use tokio::sync::oneshot;

use crate::base::config::environment::prefixed_variables;
use crate::base::config::{self, Sources};
use crate::cli::process::server_runtime;
use crate::run::run_with_ready_hook;
use crate::serve::shared::Shared;

/// A server with the default settings in a new folder. Dropping it stops the server and deletes the folder.
pub(super) struct TemporaryServer {
    pub(super) address: SocketAddr,
    stop: Shutdown,
    thread: Option<JoinHandle<Result<(), String>>>,
    dir: PathBuf,
}

impl TemporaryServer {
    /// The folder is in the working directory, because that of temporary files is often in memory, where a sync costs nothing.
    pub(super) async fn start(io: &Io) -> Result<Self, String> {
        let mut random = [0; 8];
        io.entropy().fill_secret(&mut random);
        let dir = format!("./.sierradb-bench-{:016x}", u64::from_le_bytes(random));
        let flags = vec![
            ("--dir", "dir", dir.clone()),
            ("--client-address", "network.client_address", "127.0.0.1:0".to_owned()),
        ];
        let mut config = prefixed_variables("SIERRA_MEMORY")
            .and_then(|environment| config::load(&Sources { file: None, environment, flags }))
            .and_then(|loaded| config::check(loaded, &config::detect_machine()))
            .map_err(|error| error.to_string())?;
        std::fs::create_dir(&dir).map_err(|error| {
            format!("failed to create {dir}: {error}; run this in a writable folder on the disk to measure")
        })?;
        let (stop, (ready, address)) = (Shutdown::new(), oneshot::channel());
        let stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            let (runtime, io) = server_runtime(&mut config)?;
            // Sending fails only if the benchmark has ended.
            let ready = |shared: &Arc<Shared>| ready.send(shared.addr).unwrap_or_default();
            runtime
                .block_on(run_with_ready_hook(io, config, stopped, ready))
                .map_err(|it| it.to_string())
        });
        let unknown = ([127, 0, 0, 1], 0).into();
        let mut server = Self { address: unknown, stop, thread: Some(thread), dir: dir.into() };
        server.address = address.await.map_err(|_| {
            let cause = server.join().err().unwrap_or_default();
            format!("failed to start a temporary server: {cause}")
        })?;
        Ok(server)
    }

    fn join(&mut self) -> Result<(), String> {
        self.thread.take().and_then(|it| it.join().ok()).unwrap_or(Ok(()))
    }
}

impl Drop for TemporaryServer {
    fn drop(&mut self) {
        self.stop.cancel();
        // The results are printed by now, and a failure here does not change them.
        drop(self.join());
        drop(std::fs::remove_dir_all(&self.dir));
    }
}
