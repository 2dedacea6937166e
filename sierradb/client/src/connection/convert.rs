//! Builds requests for the `redis` crate, and converts each `redis::Value` reply to the protocol crate's `Value`.

use std::time::Duration;

use sierradb_protocol::command::Properties;
use sierradb_protocol::reply::ReplyError;
use sierradb_protocol::{Command, ErrorCode, Value};

use crate::base::error::ClientError;
use crate::base::limits::REMOVAL_TIMEOUT;

/// Builds a request. An option, tuple or list stands for the words in it.
macro_rules! words {
    ($($word:expr),+ $(,)?) => {{
        // A load or a small append fits without reallocation.
        let mut words = redis::Cmd::with_capacity(16, 256);
        $(words.arg($word);)+
        words
    }};
}
pub(crate) use words;

pub(crate) fn encode_command(command: &Command) -> redis::Cmd {
    let mut packed = redis::Cmd::new();
    for word in command.to_args() {
        packed.arg(&*word);
    }
    packed
}

/// Returns how long the server may wait for events, or work on a removal, before it replies.
pub(crate) fn blocking_time(command: &Command) -> Option<Duration> {
    let Properties { block_ms, is_long_running, .. } = Properties::of(command);
    if is_long_running {
        return Some(REMOVAL_TIMEOUT);
    }
    block_ms.map(|wait| if wait == 0 { Duration::MAX } else { Duration::from_millis(wait) })
}

/// Converts a `redis` reply to a protocol `Value`, and an error reply to `Err`.
///
/// # Errors
///
/// Fails if the server rejected the request, or sent a RESP type that SierraDB never uses.
pub(crate) fn from_redis_reply(reply: redis::Value) -> Result<Value, ClientError> {
    match from_redis_value(reply)? {
        Value::Error { code, text } => Err(ClientError::Refused { code, text }),
        reply => Ok(reply),
    }
}

/// Converts a `redis` value to a protocol `Value`.
///
/// # Errors
///
/// Fails if the value contains a RESP type or an error code that SierraDB never uses.
pub(crate) fn from_redis_value(reply: redis::Value) -> Result<Value, ClientError> {
    let values = |items: Vec<redis::Value>| {
        items.into_iter().map(from_redis_value).collect::<Result<Vec<_>, ClientError>>()
    };
    Ok(match reply {
        redis::Value::Nil => Value::Null,
        redis::Value::Int(number) => Value::Integer(number),
        redis::Value::BulkString(bytes) => Value::Bulk(bytes.into()),
        redis::Value::SimpleString(text) => Value::Simple(text),
        redis::Value::Okay => Value::Simple("OK".to_owned()),
        redis::Value::Boolean(flag) => Value::Boolean(flag),
        redis::Value::Array(items) => Value::Array(values(items)?),
        redis::Value::Map(entries) => {
            let entry = |(key, entry)| Ok((from_redis_value(key)?, from_redis_value(entry)?));
            Value::Map(entries.into_iter().map(entry).collect::<Result<_, ClientError>>()?)
        }
        redis::Value::Push { kind, data } => {
            let mut items = vec![Value::Simple(push_kind_name(&kind))];
            items.append(&mut values(data)?);
            Value::Push(items)
        }
        redis::Value::ServerError(error) => {
            let text = error.details().unwrap_or_default();
            match ErrorCode::from_word(error.code()) {
                Some(code) => Value::Error { code, text: text.to_owned() },
                None => return Err(ClientError::from_error_reply(error.code(), text)),
            }
        }
        other => {
            let found = format!("{other:?}");
            return Err(ReplyError::Unexpected { expected: "a supported RESP type", found }.into());
        }
    })
}

/// Returns the name of a push kind, which is the first element of the push on the wire.
fn push_kind_name(kind: &redis::PushKind) -> String {
    match kind {
        redis::PushKind::Message => "message".to_owned(),
        redis::PushKind::Subscribe => "subscribe".to_owned(),
        redis::PushKind::Other(word) => word.clone(),
        other => format!("{other:?}").to_lowercase(),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn converts_every_resp_type_that_the_server_sends() {
        let text = |text: &str| redis::Value::SimpleString(text.into());
        let reply = redis::Value::Map(vec![
            (text("has_more"), redis::Value::Boolean(true)),
            (
                text("events"),
                redis::Value::Array(vec![
                    redis::Value::Nil,
                    redis::Value::Int(7),
                    redis::Value::BulkString(b"x".to_vec()),
                    redis::Value::Okay,
                ]),
            ),
        ]);
        let simple = |text: &str| Value::Simple(text.into());
        let items = vec![Value::Null, Value::Integer(7), Value::Bulk("x".into()), simple("OK")];
        let expected = Value::Map(vec![
            (simple("has_more"), Value::Boolean(true)),
            (simple("events"), Value::Array(items)),
        ]);
        assert_eq!(from_redis_value(reply).unwrap(), expected);
        let kind = redis::PushKind::Other("event".into());
        let push = redis::Value::Push { kind, data: vec![redis::Value::Nil] };
        let expected = Value::Push(vec![simple("event"), Value::Null]);
        assert_eq!(from_redis_value(push).unwrap(), expected);
    }

    #[test]
    fn unsupported_resp_types_are_rejected() {
        assert_matches!(from_redis_value(redis::Value::Double(1.0)), Err(ClientError::Reply(_)));
        assert!(from_redis_value(redis::Value::Array(vec![redis::Value::Set(vec![])])).is_err());
    }
}
