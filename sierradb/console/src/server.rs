//! A connection to the SierraDB server, authenticated with one console visitor's login.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use sierradb_net::{Endpoint, RespClient, RespError};
use sierradb_protocol::reply::Fields;
use sierradb_protocol::{Command, DEFAULT_USER, Value};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use uuid::Uuid;

use crate::console::ConsoleOptions;
use crate::error::{PageError, Result, if_permitted};
use crate::http::logins::Login;
use crate::limits::PIPELINE_DEPTH;
use crate::view::format::visible;

/// The name of the console's connections in `CLIENT LIST`.
const CLIENT_NAME: &str = "console";

/// The cluster id of a single-node server.
const NO_CLUSTER: &str = "0000000000000000";

/// A connection to the server. Clones share it, and dropping the last one closes it.
#[derive(Clone)]
pub(crate) struct ServerConnection {
    requests: mpsc::Sender<Request>,
    /// The task that owns the socket. Dropping it cancels the task, even during a request.
    _task: Arc<JoinSet<()>>,
    pub(crate) database_id: Option<Uuid>,
    /// The stream prefixes that the user may read, or `None` if the user may read all streams.
    pub(crate) prefixes: Option<Vec<String>>,
    pub(crate) partitions: u64,
    /// The name with which the visitor has logged in.
    pub(crate) user: Option<String>,
}

type Request = (Command, oneshot::Sender<Result<Value, RespError>>);

/// Sends the waiting requests together, and passes on their replies until the connection fails.
async fn pipeline(mut client: RespClient, mut queue: mpsc::Receiver<Request>) {
    let mut requests = Vec::new();
    while queue.recv_many(&mut requests, PIPELINE_DEPTH).await > 0 {
        requests.iter().for_each(|(command, _)| client.queue(command));
        for (_, caller) in requests.drain(..) {
            let reply = client.next_reply().await;
            let is_usable = matches!(reply, Ok(_) | Err(RespError::Refused { .. }));
            caller.send(reply).unwrap_or_default(); // the page may have failed meanwhile
            if !is_usable {
                return;
            }
        }
    }
}

impl ServerConnection {
    pub(crate) fn connect<'a>(
        options: &'a ConsoleOptions,
        login: Option<&Login>,
    ) -> BoxFuture<'a, Result<Self>> {
        let (user, password) = login.map(|it| (it.user.clone(), it.password.clone())).unzip();
        let endpoint = Endpoint { user, password, ..options.server.clone() };
        Box::pin(async move {
            let client = RespClient::connect(&options.io, &endpoint).await?;
            let ((requests, queue), mut task) = (mpsc::channel(PIPELINE_DEPTH), JoinSet::new());
            let partitions = client.partitions.into();
            task.spawn(pipeline(client, queue));
            let server = Self {
                requests,
                _task: Arc::new(task),
                database_id: None,
                prefixes: None,
                partitions,
                user: endpoint.user,
            };
            let hello = server.call(&["HELLO", "3", "SETNAME", CLIENT_NAME]).await?;
            let prefixes = field(&hello, "read_prefixes").items().ok();
            let prefixes = prefixes.map(|it| it.iter().map(reply_text).collect());
            Ok(Self { database_id: field(&hello, "database_id").uuid().ok(), prefixes, ..server })
        })
    }

    pub(crate) fn call(&self, arguments: &[&str]) -> BoxFuture<'static, Result<Value>> {
        let arguments: Vec<_> =
            arguments.iter().map(|it| Bytes::copy_from_slice(it.as_bytes())).collect();
        let command = Command::from_args(&arguments).map_err(|error| {
            PageError::Invalid(visible(&format!("The request is invalid: {error}.")))
        });
        let connection = self.clone();
        Box::pin(async move {
            let lost = || PageError::Unreachable("the connection has failed".to_owned());
            let (caller, reply) = oneshot::channel();
            connection.requests.send((command?, caller)).await.map_err(|_| lost())?;
            let reply = reply.await.map_err(|_| lost())?;
            drop(connection);
            Ok(reply?)
        })
    }

    /// Fails with the server's reason if the user may not send `request`. This neither runs the request nor adds to
    /// `ACL LOG`. If the request is invalid, only its command is checked.
    pub(crate) fn check_permission(&self, request: &[&str]) -> BoxFuture<'static, Result<()>> {
        let user = self.user.as_deref().unwrap_or(DEFAULT_USER);
        let verdict = self.call(&[&["ACL", "DRYRUN", user], request].concat());
        Box::pin(async {
            match verdict.await.map(|it| reply_text(&it)) {
                Ok(denial) if denial != "OK" => Err(PageError::Denied(visible(&denial))),
                // Servers before 0.9.0 answer only administrators. They still check the request itself.
                Ok(_) | Err(PageError::Denied(_) | PageError::Invalid(_)) => Ok(()),
                Err(error) => Err(error),
            }
        })
    }

    pub(crate) fn may(&self, request: &[&str]) -> BoxFuture<'static, Result<bool>> {
        let checked = self.check_permission(request);
        Box::pin(async { Ok(if_permitted(checked.await)?.is_some()) })
    }

    pub(crate) fn may_append_to(&self, stream: &str) -> BoxFuture<'static, Result<bool>> {
        self.may(&["EAPPEND", stream, "Event"])
    }

    /// Sends the request for an optional part of a page, unless the user may not.
    pub(crate) async fn call_if_permitted(&self, request: &[&str]) -> Result<Option<Value>> {
        if self.may(request).await? { if_permitted(self.call(request).await) } else { Ok(None) }
    }

    pub(crate) async fn info(&self, sections: &[&str]) -> Result<Properties> {
        let reply = self.call(&[&["INFO"], sections].concat()).await?;
        Ok(Properties::parse(reply.text()?, '\n', ':'))
    }
}

/// Named values from a text, such as the reply to `INFO` or a line of `CLIENT LIST`.
pub(crate) struct Properties(pub(crate) BTreeMap<String, String>);

impl Properties {
    pub(crate) fn parse(text: &str, separator: char, equals: char) -> Self {
        let pairs = text.split(separator).filter_map(|pair| pair.trim_end().split_once(equals));
        Self(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// Returns the value of property `name`, or an empty string if it is absent.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Returns the value of property `name` as a number, or 0 if it is absent or not a number.
    pub(crate) fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }
}

/// Returns the field `name` of a map reply, or `Value::Null` if the field is missing.
pub(crate) fn field<'a>(map: &'a Value, name: &'static str) -> &'a Value {
    Fields::of(map).and_then(|fields| fields.get(name)).unwrap_or(&Value::Null)
}

/// Returns true if `status`, a reply to `ECLUSTER STATUS`, comes from a single-node server.
pub(crate) fn is_standalone(status: &Value) -> bool {
    reply_text(field(status, "cluster_id")) == NO_CLUSTER
}

pub(crate) fn number_field(map: &Value, name: &'static str) -> Option<u64> {
    field(map, name).number().ok()
}

/// Converts a string reply to a `String`. Returns an empty string for any other type of reply.
pub(crate) fn reply_text(value: &Value) -> String {
    lossy_string(&value.bytes().unwrap_or_default())
}

pub(crate) fn lossy_string(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
