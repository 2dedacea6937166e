//! Errors in the RESP framing of a request.

/// Input that is not a valid request. The server replies to all earlier requests, sends this error and closes the
/// connection. `docs/reference/errors.md` lists the texts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// An argument of a type that is none.
    #[error("Protocol error: expected '$', got '{}'", char::from(*.got))]
    ArgumentType {
        /// The byte in place of the type.
        got: u8,
    },
    /// The count of arguments is no number, or too large.
    #[error("Protocol error: invalid multibulk length")]
    Count,
    /// The length of an argument is no number, or negative.
    #[error("Protocol error: invalid bulk length")]
    Length,
    /// An argument is longer than a whole request may be.
    #[error(
        "Protocol error: invalid bulk length: {len} bytes, but the request limit is {limit} (network.max_request_bytes). Store large data elsewhere and put a reference in the event"
    )]
    ArgumentTooLarge {
        /// Bytes of the argument.
        len: usize,
        /// Bytes that a request may have.
        limit: usize,
    },
    /// All arguments together are too large.
    #[error(
        "Protocol error: request too large: the limit is {limit} bytes (network.max_request_bytes). Split it into several requests"
    )]
    RequestTooLarge {
        /// Bytes that a request may have.
        limit: usize,
    },
    /// No line end where the argument has to end.
    #[error("Protocol error: invalid bulk terminator")]
    Terminator,
    /// The line with the count does not end.
    #[error("Protocol error: too big mbulk count string")]
    CountTooLong,
    /// The line with a length, or a simple argument, does not end.
    #[error("Protocol error: too big bulk count string")]
    LengthTooLong,
    /// An inline request does not end.
    #[error("Protocol error: too big inline request")]
    InlineTooLong,
    /// Quotes of an inline request are not closed, or something follows them directly.
    #[error("Protocol error: unbalanced quotes in request")]
    Quotes,
    /// Too many arguments for a client that must still log in.
    #[error("Protocol error: unauthenticated multibulk length")]
    CountBeforeAuth,
    /// Too long an argument for a client that must still log in.
    #[error("Protocol error: unauthenticated bulk length")]
    LengthBeforeAuth,
    /// An HTTP request, which a browser was tricked into sending: close without a reply.
    #[error("received an HTTP request on the client port")]
    Http,
}

impl ProtocolError {
    /// The text behind `ERR `; `None` where the connection closes without a reply.
    pub fn reply(&self) -> Option<String> {
        (*self != Self::Http).then(|| self.to_string())
    }
}
