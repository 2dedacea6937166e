//! Runs work on another thread and returns its result.

use std::future::Future;

use sierradb_io::{Fut, Io, TaskName};
use tokio::sync::oneshot;

/// Runs the future `work` on another thread and returns its result. The future must yield regularly; see
/// [`offload`](sierradb_io::Spawner::offload).
pub(crate) async fn offload<T: Send + 'static>(
    io: &Io,
    work: impl Future<Output = T> + Send + 'static,
) -> T {
    let (body, told) = with_result_channel(work);
    io.spawner().offload(body).await;
    told.await.expect("the finished task has sent its result")
}

/// Runs a long computation that does not yield, and returns its result; see [`offload_blocking`](sierradb_io::Spawner::offload_blocking).
pub(crate) async fn offload_blocking<T: Send + 'static>(
    io: &Io,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let (body, told) = with_result_channel(async move { work() });
    io.spawner().offload_blocking(body).await;
    told.await.expect("the finished task has sent its result")
}

/// Runs `work` on a dedicated thread, where blocking disk I/O is allowed. The work runs to completion even if the
/// caller is cancelled. Returns `None` if the process is exiting.
pub(crate) async fn on_own_thread<T: Send + 'static>(
    io: &Io,
    role: &'static str,
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let (body, told) = with_result_channel(work);
    io.spawner().dedicated(TaskName { role, key: 0 }, body);
    told.await.ok()
}

fn with_result_channel<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> (Fut<'static, ()>, oneshot::Receiver<T>) {
    let (tell, told) = oneshot::channel();
    let body = async move {
        // Sending fails only if the caller was dropped, for example because its connection closed.
        drop(tell.send(work.await));
    };
    (Box::pin(body), told)
}
