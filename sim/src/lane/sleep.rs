//! Sleeps in simulated time outside of any host.

use std::time::Duration;

/// Sleeps in global simulated time, outside of any host.
#[expect(clippy::disallowed_methods, reason = "the harness runs outside any host")]
pub(crate) async fn global_sleep(duration: Duration) {
    tokio::time::sleep(duration).await;
}
