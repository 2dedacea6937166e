//! The error types of the console. Page errors are full sentences, because visitors read them.

use hyper::StatusCode;
use sierradb_net::RespError;
use sierradb_protocol::ErrorCode;
use sierradb_protocol::reply::ReplyError;

use crate::limits::EVENT_MAX_BYTES;
use crate::view::format::{size, visible};

/// An error that prevents the console from starting.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum StartError {
    #[error(
        "'{url}' is not a valid address for browsers; write it as https://host/ or https://host/path/"
    )]
    Url { url: String },
    #[error(
        "the server accepts clients without a login, so its console must stay on this machine; set auth.password, or run ACL SETUSER default off"
    )]
    OpenServer,
    #[error("failed to check that the server requires a login. {cause}")]
    Unchecked { cause: String },
}

/// An error from rendering a page or submitting a form.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PageError {
    #[error("The server requires a login.")]
    Login,
    #[error("This needs more permissions. {0}.")]
    Denied(String),
    #[error("The console cannot reach the server: {0}.")]
    Unreachable(String),
    #[error("The server cannot do this now: {0}.")]
    Unavailable(String),
    #[error("{0}")]
    Invalid(String),
    #[error("Nothing was stored: {0}. Look at the stream, and correct the expected version.")]
    WrongVersion(String),
    #[error(
        "Nothing was stored, because a different event has this event id. The form has a new id, with which you can send it again."
    )]
    UsedEventId,
    #[error(
        "Nothing was stored, because the form takes at most {} of payload and metadata. Use a client for larger events.",
        size(EVENT_MAX_BYTES as u64)
    )]
    TooLarge,
    #[error("{0}")]
    NotFound(String),
    #[error("This event is trimmed, so it can no longer be read.")]
    Trimmed,
    #[error("{0}")]
    Busy(&'static str),
}

pub(crate) type Result<T, E = PageError> = std::result::Result<T, E>;

impl PageError {
    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::Login | Self::Denied(_) => StatusCode::FORBIDDEN,
            Self::Unreachable(_) | Self::Unavailable(_) | Self::Busy(_) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            Self::Invalid(_) => StatusCode::BAD_REQUEST,
            Self::WrongVersion(_) | Self::UsedEventId => StatusCode::CONFLICT,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::NotFound(_) | Self::Trimmed => StatusCode::NOT_FOUND,
        }
    }

    /// Whether the same request may succeed once the server is back.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::Unavailable(_))
    }
}

/// Converts a permission error to `Ok(None)`. Use this for optional parts of a page.
pub(crate) fn if_permitted<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(PageError::Denied(_)) => Ok(None),
        other => other.map(Some),
    }
}

impl From<RespError> for PageError {
    fn from(error: RespError) -> Self {
        match error {
            RespError::Refused { code: ErrorCode::NoAuth | ErrorCode::WrongPass, .. } => {
                Self::Login
            }
            RespError::Refused { code: ErrorCode::NoPerm, text } => Self::Denied(visible(&text)),
            RespError::Refused { code: ErrorCode::WrongVer, text } => {
                Self::WrongVersion(visible(&text))
            }
            RespError::Refused { code: ErrorCode::DupEvent, .. } => Self::UsedEventId,
            RespError::Refused { code: ErrorCode::NotFound, text } => {
                Self::NotFound(format!("The server replied: {}.", visible(&text)))
            }
            RespError::PasswordMissing { .. } | RespError::PasswordWrong { .. } => Self::Login,
            RespError::Refused { code, .. }
                if error.is_transient() || code.is_retryable() || code.is_outcome_unknown() =>
            {
                Self::Unavailable(error.to_string())
            }
            RespError::Refused { text, .. } => {
                Self::Invalid(format!("The server refused the request: {}.", visible(&text)))
            }
            error => Self::Unreachable(visible(&error.to_string())),
        }
    }
}

impl From<ReplyError> for PageError {
    fn from(error: ReplyError) -> Self {
        Self::Invalid(format!(
            "The console does not understand a reply: {error}. Use the same version for the console and the server."
        ))
    }
}
