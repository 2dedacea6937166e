//! Timeouts and limits of the client.

use std::num::NonZeroU32;
use std::time::Duration;

/// The timeout for one attempt to connect to a node.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for a reply. A blocking read adds its own wait to this.
///
/// By default a server waits up to 8 seconds for a leader and 8 seconds for the commit. This timeout is longer than
/// both together, so that the client receives the outcome.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The default for [`ClientOptions::retry_for`](crate::ClientOptions::retry_for). It is long enough for a cluster to
/// elect a new leader, or for a service manager to restart a server.
pub const RETRY_FOR: Duration = Duration::from_secs(30);

/// The default and maximum window of a subscription: the number of events that the server sends before it waits for an
/// acknowledgement.
pub const SUBSCRIPTION_WINDOW: NonZeroU32 = NonZeroU32::new(1024).expect("1024 is not zero");

/// The idle time before the first TCP keepalive probe, and the interval between probes. The connection is dropped after
/// three unanswered probes.
pub(crate) const KEEPALIVE: Duration = Duration::from_secs(10);

/// The time added to the reply timeout for an erasure, and for the dry run or undo of a retention rule. These requests
/// can process millions of events.
pub const REMOVAL_TIMEOUT: Duration = Duration::from_secs(600);
