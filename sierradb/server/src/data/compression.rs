//! Applies the setting `segment.compress_after_ms`, and enables the feature flag that it needs.

use std::time::Duration;

use sierradb::internal::Feature;
use sierradb_io::Io;

use super::store::Store;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The number of failed attempts before the warning. A few are normal while the nodes of a cluster start.
const QUIET_ATTEMPTS: u64 = 30;

/// Turns compression on. It returns once all nodes have enabled the flag.
pub(crate) async fn enable(io: &Io, database: &Store, age: Duration) {
    database.local().compress_after(age);
    // The log of an unused server must stay empty, so that it can still join a cluster.
    while database.node().is_none()
        && database.local().stats().buckets.iter().all(|it| it.events == 0)
    {
        io.sleep(RETRY_PAUSE).await;
    }
    let mut attempts = 0;
    while let Err(error) = Box::pin(database.enable_feature(Feature::Compression)).await {
        attempts += 1;
        if attempts == QUIET_ATTEMPTS && !database.has_feature(Feature::Compression) {
            tracing::warn!(%error, "segment.compress_after_ms has no effect until the feature flag `compression` is enabled; retrying");
        }
        io.sleep(RETRY_PAUSE).await;
    }
}
