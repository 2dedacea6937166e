//! The Redis serialization protocol, RESP2 and RESP3.
//!
//! [`Decoder`] splits a client's bytes into requests: [`scanner`] finds the bounds of a request and its arguments, and
//! [`inline`](mod@inline) parses requests typed as a line of text. [`Encoder`] writes replies in the [`Dialect`] of the connection,
//! and [`ReplyDecoder`] reads them.
//!
//! # Invariants
//!
//! - Nothing here performs I/O, and the result does not depend on how the input is split into reads.
//! - Malformed or oversized input gives an error, never a panic.

mod decimal;
mod decode;
mod encode;
mod error;
mod inline;
mod reply;
mod scanner;

pub use decode::{AuthState, Decoder};
pub use encode::{Dialect, Encoder};
pub use error::ProtocolError;
pub use reply::{InvalidReply, ReplyDecoder};
