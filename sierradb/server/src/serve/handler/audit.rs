//! Logs each destructive request, together with the user who sent it.
//!
//! A request is logged before it runs, because it can take effect although its client gets an error or no reply.
//! `EERASE` and `ACL SETUSER` are logged by their own handlers instead, so that ids and passwords can be left out.

use bytes::Bytes;
use sierradb_protocol::command::{Command, ConfigQuery};

use super::Caller;
use crate::base::limits::AUDIT_REQUEST_MAX_BYTES;

#[cold]
pub(super) fn log(caller: &Caller<'_>, command: &Command) {
    let words = match command {
        // Log only the setting names of `CONFIG SET`: a value may be a password intended for a Redis setting.
        Command::Config(ConfigQuery::Set(settings)) => {
            let names = settings.iter().map(|(name, _)| name.clone());
            [Bytes::from_static(b"CONFIG SET")].into_iter().chain(names).collect()
        }
        _ => command.to_args(),
    };
    let bytes = words.iter().flat_map(|word| b" ".iter().chain(word.iter())).skip(1);
    let request: Vec<u8> = bytes.take(AUDIT_REQUEST_MAX_BYTES).copied().collect();
    let request = &*String::from_utf8_lossy(&request);
    let user = caller.state.user.as_ref().map(|it| it.name.as_str());
    tracing::info!(target: "sierradb_server::handler::audit", user, client = %caller.client.addr, request, "received a destructive command");
}
