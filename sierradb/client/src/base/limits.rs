//! The limits that several layers share.

use std::time::Duration;

/// The default time for which a request is retried. It is long enough for a cluster to elect a new leader, or for a
/// service manager to restart a server.
pub(crate) const RETRY_FOR: Duration = Duration::from_secs(30);

/// The time added to the reply timeout for an erasure, and for the dry run or undo of a retention rule. These requests
/// can process millions of events.
pub(crate) const REMOVAL_TIMEOUT: Duration = Duration::from_secs(600);
