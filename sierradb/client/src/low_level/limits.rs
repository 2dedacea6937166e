//! The timeouts and limits of `SierraClient`.

use std::num::NonZeroU32;
use std::time::Duration;

/// The timeout for the first attempt to connect to a node, and the time for which a new client retries connecting.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// An attempt fails once its reply has been silent this long. A blocking read adds its own wait to this.
///
/// By default a server waits up to 8 seconds for a leader and 8 seconds for the commit. This timeout is longer than
/// both together, so that the client receives the outcome.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The default and maximum window of a subscription: the number of events that the server sends before it waits for an
/// acknowledgement.
pub(super) const SUBSCRIPTION_WINDOW: NonZeroU32 = NonZeroU32::new(1024).expect("1024 is not zero");
