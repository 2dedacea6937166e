//! Runs work on another thread and returns its result.

use std::future::Future;

use sierradb_io::{Fut, Io, TaskName};
use tokio::sync::oneshot;

/// The result of `work`, which gives way to others now and then; see [`beside`](sierradb_io::Spawner::beside).
pub(crate) async fn beside<T: Send + 'static>(
    io: &Io,
    work: impl Future<Output = T> + Send + 'static,
) -> T {
    let (body, told) = telling(work);
    io.spawner().beside(body).await;
    told.await.expect("the work has ended, so it has told")
}

/// The result of `work`, which computes for long in one go; see [`apart`](sierradb_io::Spawner::apart).
pub(crate) async fn apart<T: Send + 'static>(
    io: &Io,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let (body, told) = telling(async move { work() });
    io.spawner().apart(body).await;
    told.await.expect("the work has ended, so it has told")
}

/// The result of `work`, which may wait for the disk, and is finished whether or not anybody waits; `None` if the process ends.
pub(crate) async fn on_own_thread<T: Send + 'static>(
    io: &Io,
    role: &'static str,
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let (body, told) = telling(work);
    io.spawner().dedicated(TaskName { role, key: 0 }, body);
    told.await.ok()
}

fn telling<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> (Fut<'static, ()>, oneshot::Receiver<T>) {
    let (tell, told) = oneshot::channel();
    let body = async move {
        // Unheard only if the connection is gone.
        drop(tell.send(work.await));
    };
    (Box::pin(body), told)
}
