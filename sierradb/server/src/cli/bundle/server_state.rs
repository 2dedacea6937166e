//! Fetches `INFO` and the settings from a running server.

use std::collections::BTreeMap;

use sierradb_io::Io;
use sierradb_net::{RespClient, RespError};
use sierradb_protocol::command::ConfigQuery;
use sierradb_protocol::{Command, Value};

use crate::base::limits::{BUNDLE_REPLY_MAX_BYTES, BUNDLE_REPLY_TIMEOUT};
use crate::cli::tool::ServerArgs;

/// The server's replies to `INFO` and `CONFIG GET`.
pub(super) struct ServerState {
    /// All sections of INFO.
    pub(super) info: String,
    pub(super) config: BTreeMap<String, String>,
}

/// Fetches `INFO` and the settings. The time and size limits are lower than those of other subcommands, because bundles
/// are often taken from a server that hangs.
pub(super) async fn fetch_state(io: &Io, server: &ServerArgs) -> Result<ServerState, RespError> {
    let mut peer = RespClient::connect_with_limits(
        io,
        &server.endpoint(),
        BUNDLE_REPLY_TIMEOUT,
        BUNDLE_REPLY_MAX_BYTES,
    )
    .await?;
    let info = peer.request(&Command::Info(vec!["everything".into()])).await?;
    let settings = peer.request(&Command::Config(ConfigQuery::Get(vec!["*".into()]))).await?;
    let text = |it: &Value| String::from_utf8_lossy(&it.bytes().unwrap_or_default()).into_owned();
    let settings = if let Value::Map(entries) = settings { entries } else { Vec::new() };
    let config = settings.iter().map(|(name, value)| (text(name), text(value))).collect();
    Ok(ServerState { info: text(&info), config })
}
