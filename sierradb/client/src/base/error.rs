#![deny(clippy::wildcard_enum_match_arm)]
//! The errors of single requests, and how to classify them.

use redis::RedisError;
use sierradb_protocol::reply::ReplyError;
use sierradb_protocol::{ErrorCode, EventNameError, FilterError, Quoted, StreamId, StreamIdError};
use uuid::Uuid;

/// Any error of the application, such as one of a [`Codec`](crate::store::Codec).
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// An error of a [`SierraClient`](crate::SierraClient).
///
/// Use [`code`](Self::code), [`is_retryable`](Self::is_retryable) and [`is_outcome_unknown`](Self::is_outcome_unknown)
/// to decide how to handle it.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum ClientError {
    /// The server replied with an error.
    #[error("{code} {text}")]
    Refused { code: ErrorCode, text: String },
    /// The server replied with an error code that this version of the client does not know.
    #[error("{code} {text}")]
    UnknownCode { code: String, text: String },
    /// The URL is invalid, or the connection failed, timed out or violated the protocol. The source has the cause.
    #[error("the connection to the server failed")]
    Connection(#[source] RedisError),
    /// The reply does not have the form that the command should return.
    #[error("the server sent an unexpected reply")]
    Reply(#[source] ReplyError),
    /// A stream id is invalid.
    #[error(transparent)]
    StreamId(#[from] StreamIdError),
    /// An event name is invalid.
    #[error(transparent)]
    EventName(#[from] EventNameError),
    /// A filter is invalid.
    #[error(transparent)]
    Filter(#[from] FilterError),
    /// The start of a scan is neither `-` nor a number.
    #[error("invalid scan start {word}: expected - or a number")]
    ScanStart { word: Quoted },
    /// A start position for `EREAD PARTITIONS` is keyed by a name that is neither a partition number nor a partition
    /// key.
    #[error("invalid partition {word} in read positions: expected a number or a partition key")]
    PartitionName { word: Quoted },
    /// A subscription names the same stream id with two partition keys. The client tracks positions by stream id, so it
    /// could not distinguish the two streams.
    #[error("stream {stream_id} is listed with two partition keys; use one subscription per key")]
    TwoKeys { stream_id: StreamId },
    /// The requested position `next` is past the end of the stream or partition `name`, whose next event will have the
    /// position `end`.
    ///
    /// The position probably comes from another database, or from before a restore. Continuing from it would skip the
    /// events in between.
    #[error(
        "position {next} is past the end of stream or partition {name}, whose next position is {end}; check whether the database was restored or replaced"
    )]
    Ahead { name: String, next: u64, end: u64 },
    /// The stream cannot be loaded because required events have been trimmed. State rebuilt from only the remaining
    /// events would be wrong.
    #[error(
        "stream {stream_id} is trimmed before version {first_version}; undo the trim, or read from that version on"
    )]
    Trimmed { stream_id: String, first_version: u64 },
    /// The server has a different database than the client is bound to, so the client did not send it the request.
    /// Rebuild or roll back any state derived from events, and then create a new client.
    #[error(
        "the server has database {found}, not {expected}; if it was restored, recovered or replaced, saved positions may refer to other events, so rebuild derived state"
    )]
    OtherDatabase { expected: Uuid, found: Uuid },
    /// The server is too old for this client, or is no SierraDB.
    #[error(
        "the server runs {found}, but this client needs SierraDB {needed} or later; check the address, or upgrade the server"
    )]
    #[non_exhaustive]
    Unsupported { found: String, needed: &'static str },
}

impl ClientError {
    /// Returns true if the same call may succeed later. See [`ErrorCode::is_retryable`].
    ///
    /// Repeating an append is safe only if you have set a write id or the id of every event, because each call
    /// generates new ids otherwise. See [`ClientError::is_outcome_unknown`].
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Refused { code, .. } => code.is_retryable(),
            Self::Connection(error) => {
                error.is_io_error() || error.is_timeout() || error.is_connection_dropped()
            }
            Self::UnknownCode { .. }
            | Self::Reply(_)
            | Self::StreamId(_)
            | Self::EventName(_)
            | Self::Filter(_)
            | Self::ScanStart { .. }
            | Self::PartitionName { .. }
            | Self::TwoKeys { .. }
            | Self::Ahead { .. }
            | Self::Trimmed { .. }
            | Self::OtherDatabase { .. }
            | Self::Unsupported { .. } => false,
        }
    }

    /// Returns true if an append that failed with this error may have been stored anyway.
    pub fn is_outcome_unknown(&self) -> bool {
        match self {
            Self::Refused { code, .. } => code.is_outcome_unknown(),
            Self::Connection(error) => !error.is_connection_refusal(),
            // The reply could not be decoded, but it was not an error, so the server executed the request.
            Self::Reply(_) => true,
            Self::UnknownCode { .. }
            | Self::StreamId(_)
            | Self::EventName(_)
            | Self::Filter(_)
            | Self::ScanStart { .. }
            | Self::PartitionName { .. }
            | Self::TwoKeys { .. }
            | Self::Ahead { .. }
            | Self::Trimmed { .. }
            | Self::OtherDatabase { .. }
            | Self::Unsupported { .. } => false,
        }
    }

    /// Returns true if the node has refused the connection because it has too many.
    pub(crate) fn is_node_full(&self) -> bool {
        matches!(self, Self::Refused { code: ErrorCode::Err, text } if text.starts_with("max number of clients"))
    }

    /// Returns the error code of the server's reply, or `None` if the error is not a reply with a known code.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Refused { code, .. } => Some(*code),
            Self::UnknownCode { .. }
            | Self::Connection(_)
            | Self::Reply(_)
            | Self::StreamId(_)
            | Self::EventName(_)
            | Self::Filter(_)
            | Self::ScanStart { .. }
            | Self::PartitionName { .. }
            | Self::TwoKeys { .. }
            | Self::Ahead { .. }
            | Self::Trimmed { .. }
            | Self::OtherDatabase { .. }
            | Self::Unsupported { .. } => None,
        }
    }
}

impl From<ReplyError> for ClientError {
    fn from(error: ReplyError) -> Self {
        if let ReplyError::Refused { code, text } = error {
            return Self::Refused { code, text };
        }
        Self::Reply(error)
    }
}

impl From<RedisError> for ClientError {
    fn from(error: RedisError) -> Self {
        match (error.code(), error.detail()) {
            (Some(word), text) => Self::from_error_reply(word, text.unwrap_or_default()),
            (None, _) => Self::Connection(error),
        }
    }
}

impl ClientError {
    pub(crate) fn from_error_reply(word: &str, text: &str) -> Self {
        let text = text.to_owned();
        match ErrorCode::from_word(word) {
            Some(code) => Self::Refused { code, text },
            None => Self::UnknownCode { code: word.to_owned(), text },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_replies_keep_their_code_and_text() {
        let error = ClientError::from_error_reply("WRONGVER", "current stream version is 0");
        assert_eq!(error.code(), Some(ErrorCode::WrongVer));
        assert_eq!(error.to_string(), "WRONGVER current stream version is 0");
        let error = ClientError::from_error_reply("DBOPFAILED", "old server");
        assert_eq!((error.code(), error.to_string()), (None, "DBOPFAILED old server".into()));
    }

    #[test]
    fn only_transient_errors_are_retryable() {
        let retryable = |word| ClientError::from_error_reply(word, "").is_retryable();
        assert!(retryable("TRYAGAIN") && retryable("TIMEOUT"));
        assert!(!retryable("WRONGVER") && !retryable("INVALIDARG") && !retryable("OTHER"));
    }

    #[test]
    fn append_outcome_is_unknown_after_a_timeout_error_but_not_after_tryagain() {
        assert!(ClientError::from_error_reply("TIMEOUT", "").is_outcome_unknown());
        assert!(!ClientError::from_error_reply("TRYAGAIN", "").is_outcome_unknown());
    }
}
