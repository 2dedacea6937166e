//! Fetches `INFO` and the settings from a running server.

use std::collections::BTreeMap;

use sierradb_io::Io;
use sierradb_protocol::command::ConfigQuery;
use sierradb_protocol::{Command, Value};

use crate::base::limits::{ASK_REPLY_BYTES, ASK_TIMEOUT};
use crate::cli::tool::ServerArgs;
use crate::data::peer::{Peer, PeerError};

/// The server's replies to `INFO` and `CONFIG GET`.
pub(super) struct Answers {
    /// All sections of INFO.
    pub(super) info: String,
    /// The server's settings, by name.
    pub(super) config: BTreeMap<String, String>,
}

/// Fetches `INFO` and the settings. The time and size limits are lower than those of other subcommands, because bundles
/// are often taken from a server that hangs.
pub(super) async fn ask(io: &Io, server: &ServerArgs) -> Result<Answers, PeerError> {
    let mut peer = Peer::connect_with_limits(io, server, ASK_TIMEOUT, ASK_REPLY_BYTES).await?;
    let info = peer.ask(&Command::Info(vec!["everything".into()])).await?;
    let settings = peer.ask(&Command::Config(ConfigQuery::Get(vec!["*".into()]))).await?;
    let text = |it: &Value| String::from_utf8_lossy(&it.bytes().unwrap_or_default()).into_owned();
    let settings = if let Value::Map(entries) = settings { entries } else { Vec::new() };
    let config = settings.iter().map(|(name, value)| (text(name), text(value))).collect();
    Ok(Answers { info: text(&info), config })
}
