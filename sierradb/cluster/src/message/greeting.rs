//! The greeting, with which a node identifies itself on every new link. New fields go at its end.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sierradb::internal::Features;
use sierradb_io::NodeId;
use uuid::Uuid;

use super::rpc::{Envelope, EnvelopeError, Rpc, always_some, default_if_missing};
use super::{AuthSummary, SecretUsers};
use crate::base::node_index;
use crate::topology::{Names, NodeName, NodeTable, Zone, Zones};

/// The inter-node protocol version, which determines the messages that a node understands. A release that adds a kind
/// of message increments it.
pub(crate) const PROTOCOL: u32 = 4;

/// The [`PROTOCOL`] of the previous release. A peer with a lower one is refused.
pub(super) const MIN_PROTOCOL: u32 = 4;

/// The reason for refusing a peer when another process is connected with the same node id. The id of that process's
/// data directory follows this prefix.
pub(crate) const NODE_ID_TAKEN: &str = "NODE_ID_TAKEN ";

/// The reason for refusing a peer whose release is older than the previous one.
pub(crate) const RELEASE_TOO_OLD: &str = "RELEASE_TOO_OLD";

/// The message with which a node identifies itself on every new link.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Greeting {
    pub(crate) incarnation: Uuid,
    pub(crate) boot: u64,
    /// The random ids of the sender's most recent startups.
    pub(crate) lives: Vec<u64>,
    /// The data directory id of each member, by node id. Empty if the sender has no cluster yet.
    pub(crate) members: BTreeMap<u32, Uuid>,
    /// The address on which the sender serves clients.
    pub(crate) client_address: String,
    /// Whether the sender wants a greeting in reply.
    pub(crate) asks_back: bool,
    /// The sender's node table, if it belongs to a cluster. [`Self::table`] adds the zones and names.
    #[serde(with = "always_some")]
    pub(crate) bare_table: Option<NodeTable>,
    /// The sender's [`PROTOCOL`].
    #[serde(with = "always_some")]
    pub(crate) protocol: u32,
    /// Whether an existing cluster lists another directory for the sender, which therefore cannot found a cluster.
    pub(crate) is_stand_in: bool,
    pub(crate) cluster_name: String,
    /// The sender's authentication settings; `None` until its server has published them.
    pub(crate) access: Option<AuthSummary>,
    /// Whether the sender asks for the receiver's user definitions.
    pub(crate) wants_users: bool,
    /// The sender's user definitions. They are sent only to a trusted peer that has asked for them.
    pub(crate) users: Option<SecretUsers>,
    /// The names of the features that the sender's release has.
    pub(crate) supported: Vec<String>,
    /// The names of the features that the sender has enabled.
    pub(crate) enabled: Vec<String>,
    /// The sender's order clock (the clock that orders events across buckets). Nodes that join a former single server
    /// cannot recover it from the logs, because a single server serves `EALL ... ORDERED` without logging its clock.
    pub(crate) order_clock_ns: u64,
    /// The zone that the sender was started with.
    #[serde(with = "always_some")]
    pub(crate) zone: Option<Zone>,
    /// The zones of the sender's node table.
    pub(crate) table_zones: Option<Zones>,
    #[serde(
        deserialize_with = "default_if_missing",
        skip_serializing_if = "NameTrailer::is_empty"
    )]
    pub(crate) names: NameTrailer,
}

/// The part of a greeting that is sent if the sender or its node table has a name.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct NameTrailer {
    /// The name that the sender was started with.
    pub(crate) own: Option<NodeName>,
    /// The names in the sender's node table.
    pub(crate) table: Names,
}

impl NameTrailer {
    fn is_empty(&self) -> bool {
        self.own.is_none() && self.table.is_empty()
    }
}

impl Greeting {
    pub(crate) fn set_table(&mut self, table: &NodeTable) {
        self.members = table.rows.iter().map(|row| (row.node().0, row.incarnation)).collect();
        self.bare_table = Some(table.clone());
        self.table_zones.clone_from(&table.zones);
        self.names.table.clone_from(&table.names);
    }

    pub(crate) fn encode(self) -> Bytes {
        Envelope { number: 0, content: Rpc::Greeting(self) }.encode()
    }

    /// Returns the refusal for any other process that claims the node id of this greeting's sender.
    pub(crate) fn duplicate_refusal(&self) -> Bytes {
        let reason = format!("{NODE_ID_TAKEN}{}", self.incarnation);
        Envelope { number: 0, content: Rpc::Dismissed { reason } }.encode()
    }

    pub(crate) fn is_replacement(&self) -> bool {
        self.is_stand_in
    }

    /// Returns the sender's data directory id if the sender has no cluster yet and is waiting to join one.
    pub(crate) fn joining_incarnation(&self) -> Option<Uuid> {
        self.members.is_empty().then_some(self.incarnation)
    }

    /// Returns the sender's node table, including its zones and names.
    pub(crate) fn table(&self) -> Option<NodeTable> {
        let table = self.bare_table.clone()?;
        Some(table.with_zones(self.table_zones.clone()).with_names(self.names.table.clone()))
    }

    /// Returns the names of the features that the sender of this greeting has enabled.
    pub(crate) fn enabled_features(&self) -> impl Iterator<Item = &str> {
        self.enabled.iter().map(String::as_str)
    }

    pub(crate) fn supports(&self, features: Features) -> bool {
        features.names().all(|name| self.supported.iter().any(|it| it == name))
    }
}

pub(crate) fn log_old_release(peer: NodeId) {
    let (index, cause) = (node_index(peer), EnvelopeError::OldRelease);
    tracing::error!("{RELEASE_TOO_OLD}: refused node {index}: {cause}");
}

/// Returns the client address of a greeting's sender. If the sender listens on all interfaces, the host is taken from
/// `link_address`.
pub(crate) fn reachable_client_address(
    greeting: &Greeting,
    link_address: Option<String>,
) -> String {
    with_link_host(&greeting.client_address, link_address)
}

/// Like [`reachable_client_address`], for the address `told`.
pub(crate) fn with_link_host(told: &str, link_address: Option<String>) -> String {
    let port = told.strip_prefix("0.0.0.0:").or_else(|| told.strip_prefix("[::]:"));
    match port.zip(link_address.as_ref().and_then(|address| address.split('/').nth(2))) {
        Some((port, host)) if host.contains(':') => format!("[{host}]:{port}"),
        Some((port, host)) => format!("{host}:{port}"),
        None => told.to_owned(),
    }
}
