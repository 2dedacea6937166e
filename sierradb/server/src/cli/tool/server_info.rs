//! Reads `INFO` fields for the `dump` and `import` subcommands, which must also work for a user who may not run `INFO`.

use sierradb::internal::Feature;
use sierradb_net::{RespClient, RespError};
use sierradb_protocol::{Command, Value};

/// The text of `INFO`, or the reason why there is none.
#[derive(Debug)]
pub(super) struct ServerInfo(Result<String, String>);

impl ServerInfo {
    /// Sends `INFO` to the server. An error reply does not fail this call, but is kept in the returned `ServerInfo`.
    pub(super) async fn fetch(peer: &mut RespClient) -> Result<Self, RespError> {
        let sections = ["server", "partitions", "consensus"].map(Into::into).into();
        Ok(Self(match peer.request(&Command::Info(sections)).await {
            Ok(Value::Bulk(text)) => Ok(String::from_utf8_lossy(&text).into_owned()),
            Ok(_) => Err("the server sent an unexpected reply to INFO".to_owned()),
            Err(error @ RespError::Refused { .. }) => Err(error.to_string()),
            Err(error) => return Err(error),
        }))
    }

    /// Returns the value of a field, or `None` if the server has no such field. Fails if `INFO` was unavailable.
    pub(super) fn field(&self, name: &str) -> Result<Option<&str>, String> {
        let text = self.0.as_ref().map_err(String::clone)?;
        Ok(text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')))
    }

    pub(super) fn number(&self, name: &str) -> Option<usize> {
        self.field(name).ok()??.parse().ok()
    }

    /// Whether the feature flag is enabled, if that is known.
    pub(super) fn has_feature(&self, feature: Feature) -> Option<bool> {
        let enabled = self.field("features").ok()??;
        Some(enabled.split(' ').any(|name| name == feature.name()))
    }
}
