//! Sleeps in simulated time outside of any host.

use std::time::Duration;

/// Sleeps in global simulated time, outside of any host.
#[expect(clippy::disallowed_methods, reason = "the harness has no clock but the world's")]
pub(crate) async fn world_sleep(duration: Duration) {
    tokio::time::sleep(duration).await;
}
