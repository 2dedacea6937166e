//! The runtime that drives the connections of a blocking store.
#![expect(clippy::disallowed_types, reason = "the blocking API blocks the application's threads")]

use std::io;
use std::sync::Arc;

use tokio::runtime::{Builder, Runtime};

/// A Tokio runtime that is safe to drop anywhere, even inside a task of another runtime.
#[derive(Debug)]
pub(super) struct OwnedRuntime(Option<Runtime>);

impl OwnedRuntime {
    pub(super) fn start() -> io::Result<Arc<Self>> {
        // A dedicated worker thread keeps driving the connection between calls.
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        Ok(Arc::new(Self(Some(runtime?))))
    }

    pub(super) fn block_on<T>(&self, call: impl Future<Output = T>) -> T {
        self.0.as_ref().expect("only `drop` takes the runtime").block_on(call)
    }
}

impl Drop for OwnedRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
