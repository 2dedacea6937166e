//! Presents events as Redis pub/sub messages, for clients that use `SUBSCRIBE` and `PSUBSCRIBE`.
//!
//! Every event appears on three channels: `es:stream:<id>`, `es:partition:<n>` and `es:all`. There is no separate message bus.
//! A channel subscription is an ordinary [subscription](crate::serve::subscription) that reads from the log, so it has the same
//! ordering guarantees. Its [`PushFormat`] selects the frame format, and [`json`] encodes the event as the message payload.
//!
//! [`PubSubRegistry`] lists the pub/sub subscriptions of the whole node. `PUBSUB` counts them there, and `EACK` finds them there, because
//! a subscribed connection often cannot send other commands.

pub(crate) mod json;
pub(crate) mod push_format;
mod registry;

pub(crate) use push_format::PushFormat;
pub(crate) use registry::PubSubRegistry;
