//! Errors in the RESP framing of a request.

/// Input that is not a valid request. The server replies to all earlier requests, sends this error and closes the
/// connection. `docs/reference/errors.md` explains the messages that a user has to act on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// An argument has an unsupported type.
    #[error("Protocol error: expected '$', got '{}'", char::from(*.got))]
    ArgumentType {
        /// The type byte that was received.
        got: u8,
    },
    /// The argument count is not a number, or is too large.
    #[error("Protocol error: invalid multibulk length")]
    Count,
    /// The length of an argument is not a number, or is negative.
    #[error("Protocol error: invalid bulk length")]
    Length,
    /// An argument is longer than a whole request may be.
    #[error(
        "Protocol error: invalid bulk length: {len} bytes, but the request limit is {limit} (network.max_request_bytes). Store large data elsewhere and put a reference in the event"
    )]
    ArgumentTooLarge {
        /// The length of the argument in bytes.
        len: usize,
        /// The maximum request size in bytes.
        limit: usize,
    },
    /// All arguments together are too large.
    #[error(
        "Protocol error: request too large: the limit is {limit} bytes (network.max_request_bytes). Split it into several requests"
    )]
    RequestTooLarge {
        /// The maximum request size in bytes.
        limit: usize,
    },
    /// An argument is not followed by CRLF.
    #[error("Protocol error: invalid bulk terminator")]
    Terminator,
    /// The line with the argument count is too long.
    #[error("Protocol error: too big mbulk count string")]
    CountTooLong,
    /// The line with a length or a simple argument is too long.
    #[error("Protocol error: too big bulk count string")]
    LengthTooLong,
    /// An inline request is too long.
    #[error("Protocol error: too big inline request")]
    InlineTooLong,
    /// An inline request has an unclosed quote, or a closing quote that is not followed by whitespace.
    #[error("Protocol error: unbalanced quotes in request")]
    Quotes,
    /// Too many arguments for a client that must still log in.
    #[error("Protocol error: unauthenticated multibulk length")]
    CountBeforeAuth,
    /// Too long an argument for a client that must still log in.
    #[error("Protocol error: unauthenticated bulk length")]
    LengthBeforeAuth,
    /// The input is an HTTP request, possibly a cross-protocol attack from a browser. The connection closes without a
    /// reply.
    #[error("received an HTTP request on the client port")]
    Http,
}

impl ProtocolError {
    /// Returns the message that follows `ERR `, or `None` if the connection closes without a reply.
    pub fn reply(&self) -> Option<String> {
        (*self != Self::Http).then(|| self.to_string())
    }
}
