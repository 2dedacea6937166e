//! The greeting, with which a node identifies itself on every new link. Each release has added fields at its end.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sierradb::Features;
use uuid::Uuid;

use super::rpc::{Envelope, Rpc, default_if_missing};
use super::{AuthSummary, SecretUsers};
use crate::topology::{Names, NodeName, NodeTable, Zone, Zones};

/// The inter-node protocol version, which determines the messages that a node understands. A release that adds a kind
/// of message increments it. Releases that send no version are treated as version 0.
pub(crate) const PROTOCOL: u32 = 4;

/// The reason for refusing a peer when another process is connected with the same node id. The id of that process's
/// data directory follows this prefix.
pub(crate) const NODE_ID_TAKEN: &str = "NODE_ID_TAKEN ";

/// The message with which a node identifies itself on every new link.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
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
    /// The fields added in release 0.5.0. Release 0.4.0 neither sends nor reads them.
    #[serde(deserialize_with = "default_if_missing")]
    pub(crate) sequel: Option<TableTrailer>,
    /// The fields added in protocol version 1. Release 0.5.0 neither sends nor reads them.
    #[serde(deserialize_with = "default_if_missing")]
    pub(crate) extras: Option<ProtocolTrailer>,
    /// The zones. Release 0.6.0 neither sends nor reads them.
    #[serde(deserialize_with = "default_if_missing")]
    pub(crate) zones: Option<ZoneTrailer>,
    /// The names. Release 0.7.0 neither sends nor reads them.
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

/// The part of a greeting that is sent by releases which support zones.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ZoneTrailer {
    /// The zone that the sender was started with.
    pub(crate) own: Option<Zone>,
    /// The zones of the sender's node table.
    pub(crate) table: Option<Zones>,
}

/// The part of a greeting that nodes send from protocol 1 on.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct ProtocolTrailer {
    /// The sender's [`PROTOCOL`].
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
}

/// The part of a greeting that is sent by versions which support membership changes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct TableTrailer {
    /// The sender's node table, if it belongs to a cluster.
    pub(crate) table: Option<NodeTable>,
}

impl Greeting {
    pub(crate) fn set_table(&mut self, table: &NodeTable) {
        self.members = table.rows.iter().map(|row| (row.node().0, row.incarnation)).collect();
        self.sequel = Some(TableTrailer { table: Some(table.clone()) });
        self.zones.iter_mut().for_each(|it| it.table.clone_from(&table.zones));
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
        self.extras.as_ref().is_some_and(|extras| extras.is_stand_in)
    }

    /// Whether the sender's version is too old to support membership changes.
    pub(crate) fn is_old_release(&self) -> bool {
        self.sequel.is_none()
    }

    pub(crate) fn protocol(&self) -> u32 {
        self.extras.as_ref().map_or(0, |extras| extras.protocol)
    }

    /// Returns the greeting as release 0.5.0, which has protocol 0, reads and sends it.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn into_protocol_0(self) -> Self {
        Self { extras: None, zones: None, names: NameTrailer::default(), ..self }
    }

    /// Returns the sender's order clock, or 0 if the sender's release does not send one.
    pub(crate) fn order_clock_ns(&self) -> u64 {
        self.extras.as_ref().map_or(0, |extras| extras.order_clock_ns)
    }

    /// Returns the sender's data directory id if the sender has no cluster yet and is waiting to join one.
    pub(crate) fn joining_incarnation(&self) -> Option<Uuid> {
        (self.members.is_empty() && !self.is_old_release()).then_some(self.incarnation)
    }

    /// Returns the zone that the sender was started with.
    pub(crate) fn zone(&self) -> Option<&Zone> {
        self.zones.as_ref()?.own.as_ref()
    }

    /// Returns the sender's node table, including its zones and names.
    pub(crate) fn table(&self) -> Option<NodeTable> {
        let zones = self.zones.as_ref().and_then(|it| it.table.clone());
        Some(
            self.sequel
                .as_ref()?
                .table
                .clone()?
                .with_zones(zones)
                .with_names(self.names.table.clone()),
        )
    }

    /// Returns the names of the features that the sender of this greeting has enabled.
    pub(crate) fn enabled_features(&self) -> impl Iterator<Item = &str> {
        self.extras.iter().flat_map(|extras| &extras.enabled).map(String::as_str)
    }

    pub(crate) fn supports(&self, features: Features) -> bool {
        let supported = || self.extras.iter().flat_map(|extras| &extras.supported);
        features.names().all(|name| supported().any(|it| it == name))
    }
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
