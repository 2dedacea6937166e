//! Checks that all connections of a client lead to the same database.
//!
//! A restored or recovered database reuses versions and sequences for different events, which a client would not notice
//! when it reconnects. So the client checks the `database_id` of every new connection before it uses it.

use std::sync::{Mutex, MutexGuard, PoisonError};

use redis::aio::MultiplexedConnection;
use sierradb_protocol::command::Hello;
use sierradb_protocol::reply::{Fields, HelloReply};
use sierradb_protocol::{Command, ErrorCode, Value};
use uuid::Uuid;

use crate::connection::convert;
use crate::base::error::ClientError;

/// The id of the database that a client is bound to.
#[derive(Debug)]
pub(crate) struct DatabaseIdentity {
    /// The database id that the application configured, or else the first database id that a server reported.
    expected: Mutex<Option<Uuid>>,
    is_given: bool,
    version_min: Option<&'static str>,
}

impl DatabaseIdentity {
    pub(crate) fn new(given: Option<Uuid>, version_min: Option<&'static str>) -> Self {
        Self { expected: Mutex::new(given), is_given: given.is_some(), version_min }
    }

    pub(crate) fn get(&self) -> Option<Uuid> {
        *self.lock()
    }

    /// Fails if `connection` leads to a different database or too old a server, or if a configured id cannot be verified.
    /// Returns the reply to `HELLO`.
    pub(crate) async fn check(
        &self,
        connection: &mut MultiplexedConnection,
    ) -> Result<Value, ClientError> {
        let hello = convert::send_command(connection, &Command::Hello(Hello::default())).await?;
        if let Some(needed) = self.version_min {
            check_version(&hello, needed)?;
        }
        let Some(found) = fetch_database_id(connection, &hello).await? else {
            return if self.is_given { Err(ClientError::NoDatabaseId) } else { Ok(hello) };
        };
        match *self.lock().get_or_insert(found) {
            expected if expected == found => Ok(hello),
            expected => Err(ClientError::OtherDatabase { expected, found }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Uuid>> {
        self.expected.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn check_version(hello: &Value, needed: &'static str) -> Result<(), ClientError> {
    let fields = Fields::of(hello)?;
    let [server, version] =
        ["server", "version"].map(|name| fields.get(name).and_then(Value::text).unwrap_or("?"));
    let numbers = |text: &str| -> Vec<u64> {
        text.split(['.', '-', '+']).map_while(|it| it.parse().ok()).collect()
    };
    if server == "sierradb" && numbers(version) >= numbers(needed) {
        return Ok(());
    }
    Err(ClientError::Unsupported { found: format!("{server} {version}"), needed })
}

/// Returns the server's database id, or `None` if the server is too old to report it to this user.
async fn fetch_database_id(
    connection: &mut MultiplexedConnection,
    hello: &Value,
) -> Result<Option<Uuid>, ClientError> {
    let id = HelloReply::read_database_id(hello)?;
    if id.is_some() || HelloReply::read(hello).is_err() {
        return Ok(id);
    }
    // Older servers report the database id only in `INFO`, which the user may lack permission to run.
    match convert::send_command(connection, &Command::Info(vec!["server".into()])).await {
        Ok(info) => {
            let id = info.text()?.lines().find_map(|line| line.strip_prefix("database_id:"));
            Ok(id.and_then(|id| id.parse().ok()))
        }
        Err(error) if error.code() == Some(ErrorCode::NoPerm) => Ok(None),
        Err(error) => Err(error),
    }
}
