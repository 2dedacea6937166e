//! Delivers events to subscribers: `ESUB`, `EPSUB` and the pub/sub channels.
//!
//! Each subscription is one [`task`] with a position for each of its streams or partitions (`read::start_positions`). The task
//! waits until events are committed at one of those positions, reads a batch from the store, and queues its frames on
//! the connection. History and live events take this same path, so there is no handover between them. The [`window`]
//! limits unacknowledged events, `batch_quota` limits memory, and [`scheduler`] keeps many subscriptions from starving requests.
//!
//! Invariants:
//! - The events of a stream or partition are delivered in order, once each, and only after they are committed.
//! - A position advances only after the frames of its batch are queued. It also advances past events that do not match
//!   the filter, and past trimmed events. A subscriber with `PUSH event` is notified of skipped trimmed events.
//! - A slow subscriber falls behind and later reads from the log. It never delays appends.

mod batch_quota;
pub(crate) mod handle;
pub(crate) mod lag;
pub(crate) mod registry;
pub(crate) mod scheduler;
pub(crate) mod task;
pub(crate) mod window;
