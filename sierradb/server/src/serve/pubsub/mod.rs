//! Presents events as Redis pub/sub messages, for clients that use `SUBSCRIBE` and `PSUBSCRIBE`.
//!
//! Every event appears on three channels: `es:stream:<id>`, `es:partition:<n>` and `es:all`. There is no separate message bus.
//! A channel subscription is an ordinary [subscription](crate::serve::subscription) that reads from the log, so it has the same
//! ordering guarantees. Its [`Form`] selects the frame format, and [`json`] encodes the event as the message payload.
//!
//! [`Bridge`] lists the pub/sub subscriptions of the whole node. `PUBSUB` counts them there, and `EACK` finds them there, because
//! a subscribed connection often cannot send other commands.

pub(crate) mod form;
pub(crate) mod json;
mod registry;

pub(crate) use form::Form;
pub(crate) use registry::Bridge;
