//! Sends requests to one node, and turns the replies into operations of the history. It never resends a request.

use crate::history::{Op, Outcome, Stream};
use crate::network;
use crate::node::CLIENT_PORT;
use anyhow::{Context, Result, bail, ensure};
use redis::{Cmd, Connection, FromRedisValue, IntoConnectionInfo, RedisError, Value};
use std::time::Duration;

/// Metadata of up to this size fills segments sooner, and makes events cross sectors.
const MAX_PADDING_BYTES: usize = 1_000;

pub(crate) struct Client {
    connection: Connection,
}

impl Client {
    pub(crate) fn connect(node: usize, timeout: Duration) -> Result<Self> {
        // Without a handshake, requests also queue up at a paused node.
        let settings = redis::RedisConnectionInfo::default().set_skip_set_lib_name();
        let address = (network::address(node), CLIENT_PORT).into_connection_info()?;
        let client = redis::Client::open(address.set_redis_settings(settings))?;
        let connection = client.get_connection_with_timeout(timeout)?;
        connection.set_read_timeout(Some(timeout))?;
        connection.set_write_timeout(Some(timeout))?;
        Ok(Self { connection })
    }

    /// Appends an event whose payload is `id`, if the stream has `expected_len` events.
    pub(crate) fn append(
        &mut self,
        stream: Stream,
        id: u64,
        expected_len: Option<usize>,
    ) -> Result<Op> {
        let expected = match expected_len {
            None => "any".to_owned(),
            Some(0) => "empty".to_owned(),
            Some(len) => (len - 1).to_string(),
        };
        let mut request = request("EAPPEND", stream, &["Tested", "EXPECTED_VERSION", &expected]);
        request.arg("PAYLOAD").arg(id);
        request.arg("METADATA").arg("x".repeat(fastrand::usize(..MAX_PADDING_BYTES)));
        let outcome = match request.query(&mut self.connection) {
            Ok(reply) => Outcome::Stored { version: field(&reply, "stream_version")? },
            Err(error) => classify(&error)?,
        };
        Ok(Op::Append { id, expected_len, outcome })
    }

    pub(crate) fn read_len(&mut self, stream: Stream) -> Result<Op> {
        match request("ESVER", stream, &[]).query::<Option<usize>>(&mut self.connection) {
            Ok(version) => Ok(Op::Len(version.map_or(0, |version| version + 1))),
            Err(error) => classify(&error).map(|_| Op::FailedRead),
        }
    }

    pub(crate) fn scan(&mut self, stream: Stream) -> Result<Op> {
        let request = request("ESCAN", stream, &["-", "+", "COUNT", "1000000"]);
        let reply = match request.query(&mut self.connection) {
            Ok(reply) => reply,
            Err(error) => return classify(&error).map(|_| Op::FailedRead),
        };
        ensure!(!field::<bool>(&reply, "has_more")?, "{stream} does not fit into one reply");
        let events: Vec<Value> = field(&reply, "events")?;
        events.iter().map(|event| field(event, "payload")).collect::<Result<_>>().map(Op::Scan)
    }
}

fn request(command: &str, stream: Stream, arguments: &[&str]) -> Cmd {
    let mut request = redis::cmd(command);
    request.arg(stream.to_string()).arg(arguments).arg("KEY").arg(stream.key);
    request
}

fn field<T: FromRedisValue>(map: &Value, name: &str) -> Result<T> {
    let is_name = |key| String::from_redis_value_ref(key).is_ok_and(|key| key == name);
    let entry = map.as_map_iter().and_then(|mut entries| entries.find(|(key, _)| is_name(key)));
    let (_, value) = entry.with_context(|| format!("a reply has no {name}: {map:?}"))?;
    Ok(T::from_redis_value_ref(value)?)
}

/// Returns what an error says about an append. Fails if no fault explains the error.
fn classify(error: &RedisError) -> Result<Outcome> {
    Ok(match error.code() {
        Some("WRONGVER") => {
            let rest = error.detail().and_then(|it| it.strip_prefix("current stream version is "));
            match rest.and_then(|it| it.split(' ').next()) {
                Some("empty") => Outcome::Conflict { len: 0 },
                Some(version) => Outcome::Conflict { len: version.parse::<usize>()? + 1 },
                None => bail!("an error lacks the current version: {error}"),
            }
        }
        Some("TRYAGAIN" | "CLUSTERDOWN") => Outcome::Refused,
        Some("TIMEOUT") => Outcome::Unknown,
        None if error.is_io_error() => Outcome::Unknown,
        _ => bail!("no fault explains this error: {error}"),
    })
}
