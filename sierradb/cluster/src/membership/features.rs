//! Enables a [`Feature`] on all nodes before any of them stores data that needs it.
//!
//! The first use of a feature checks that every node in the node table is up and supports it. Each node then adds the
//! feature to its manifest and confirms. Last, a note (internal log record) in bucket 0 records that all nodes have the
//! feature, so that later uses work while a node is down.
//!
//! A node's greeting lists the features that it supports and the features that it has enabled. The receiver enables a
//! trusted peer's enabled features before it accepts anything else from that peer. This is how joining nodes learn of
//! features, and how an interrupted attempt is completed.
//!
//! # Invariant
//!
//! A node refuses a peer that does not support every feature that the node has enabled.

use std::sync::Arc;

use futures_util::future::try_join_all;
use sierradb::note::{self, NoteStream};
use sierradb::{AppendError, ExpectedVersion, Feature, Features, ReadRange};
use sierradb_io::{NodeId, mutant, site};

use crate::base::ids::index_of;
use crate::base::limits::{CALL_TIMEOUT, ENABLE_ATTEMPTS};
use crate::message::rpc::Content;
use crate::node::handle::{Node, Shared};
use crate::peers::calls::CallId;
use crate::peers::trust::{FEATURE_UNSUPPORTED, Greeting, NOT_NOTED};
use crate::topology::table::Row;

/// Why a feature could not be enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum EnableError {
    /// The node with this index is down, or did not confirm.
    #[error("node {0} did not confirm")]
    Unconfirmed(u32),
    /// The node with this index runs a release without the feature.
    #[error("node {0} runs an older release")]
    Unsupported(u32),
    /// The database has so many partitions that the hidden partitions, which store internal records, would get numbers
    /// above 65,535.
    #[error("the database has too many partitions")]
    TooManyPartitions,
    /// Bucket 0 could not be read or written.
    #[error("bucket 0 is unavailable")]
    Unavailable,
}

impl Greeting {
    /// Returns the names of the features that the sender of this greeting has enabled.
    pub(crate) fn enabled(&self) -> impl Iterator<Item = &str> {
        self.extras.iter().flat_map(|extras| &extras.enabled).map(String::as_str)
    }

    pub(crate) fn supports(&self, features: Features) -> bool {
        let supported = || self.extras.iter().flat_map(|extras| &extras.supported);
        features.names().all(|name| supported().any(|it| it == name))
    }
}

impl Node {
    /// Makes sure that all nodes have enabled `feature`. After its first success this returns at once.
    ///
    /// # Errors
    /// Fails with an [`EnableError`]. If a node was down or too old from the start, nothing has changed.
    pub async fn enable(&self, feature: Feature) -> Result<(), EnableError> {
        let shared = &self.shared;
        for _ in 0..ENABLE_ATTEMPTS {
            if shared.agreed_features().contains(feature) {
                return Ok(());
            }
            if self.try_enable(feature).await? {
                let mut agreed = shared.agreed_features();
                *agreed = agreed.union(feature.into());
                return Ok(());
            }
        }
        Err(EnableError::Unavailable)
    }

    /// Makes one attempt to enable `feature` on all nodes and to record that in the log. Returns false if a concurrent
    /// attempt appended its log record first.
    async fn try_enable(&self, feature: Feature) -> Result<bool, EnableError> {
        let shared = &self.shared;
        let hidden = shared.database.hidden_partition(0).ok_or(EnableError::TooManyPartitions)?;
        let mut expected = ExpectedVersion::Empty;
        // Read the log records of enabled features only if `Feature::Notes` is enabled. They are in a hidden partition,
        // which the nodes that hold bucket 0 may not support otherwise.
        if shared.database.features().contains(Feature::Notes) {
            let (stream, all) = (NoteStream::Features.id(), ReadRange::from(0, usize::MAX));
            let notes = self.read_stream(hidden, &stream, all).await;
            let notes = notes.map_err(|_| EnableError::Unavailable)?.events;
            if note::enabled_by(&notes).is_ok_and(|enabled| enabled.contains(feature)) {
                return Ok(true);
            }
            expected =
                notes.last().map_or(expected, |it| ExpectedVersion::Exact(it.stream_version));
        }
        // A key rule needs no request to the other nodes, because each member enables it at startup.
        if !feature.is_key_rule() {
            shared.enable_everywhere(feature).await?;
            shared.io.chaos(site!("feature.confirmed")).await;
        }
        match self.append_events(note::enabled(&shared.io, feature, expected)).await {
            Ok(_) => Ok(true),
            Err(AppendError::WrongVersion { .. }) => Ok(false),
            Err(_) => Err(EnableError::Unavailable),
        }
    }
}

impl Shared {
    async fn enable_everywhere(&self, feature: Feature) -> Result<(), EnableError> {
        let layout = self.layout();
        let nodes = || layout.table.rows.iter().map(Row::node);
        for node in nodes().filter(|node| *node != self.id()) {
            match self.greetings().get(&node).map(|it| it.supports(feature.into())) {
                Some(true) => {}
                _ if mutant!(self.io, flag_before_confirmation) => {}
                Some(false) => return Err(EnableError::Unsupported(index_of(node))),
                None => return Err(EnableError::Unconfirmed(index_of(node))),
            }
        }
        self.io.mark(site!("feature.enabling"));
        // Require the same node table version from every node. A different version may list a member that this node has
        // not asked.
        let confirm = |node| {
            let wanted = layout.table.version;
            async move {
                let is_confirmed = self.enable_on(node, feature).await == Some(wanted)
                    || mutant!(self.io, flag_before_confirmation);
                is_confirmed.then_some(()).ok_or(EnableError::Unconfirmed(index_of(node)))
            }
        };
        try_join_all(nodes().map(confirm)).await.map(drop)
    }

    /// Enables `feature` on `node`, and returns the version of the node table that `node` then has.
    async fn enable_on(&self, node: NodeId, feature: Feature) -> Option<u64> {
        if node == self.id() {
            let stored = self.io.timeout(CALL_TIMEOUT, self.store_features(feature.into())).await;
            return stored?.then(|| self.layout().table.version);
        }
        let asked = self.calls.ask(node, Content::Enable { feature: feature.name().to_owned() });
        match self.io.timeout(CALL_TIMEOUT, asked.ok()?).await?.ok()? {
            Content::Enabled(version) => version,
            _ => None,
        }
    }

    /// Turns on the salting of new events once all nodes support redaction, and turns it off if any node does not. A
    /// leader on an older release would mistake the retry of a salted append for a different append.
    pub(crate) fn decide_on_salts(&self) {
        let layout = self.layout();
        let others = layout.table.rows.iter().map(Row::node).filter(|node| *node != self.id());
        let known: Vec<_> = others
            .map(|node| {
                self.greetings().get(&node).map(|it| it.supports(Feature::Redaction.into()))
            })
            .collect();
        if known.contains(&Some(false)) {
            self.database.set_salting(false);
        } else if !known.contains(&None) {
            self.database.set_salting(true);
        }
    }

    /// Returns true if the sender of `greeting` supports every feature that is enabled on this node.
    pub(crate) fn is_supported_by(&self, greeting: &Greeting) -> bool {
        greeting.supports(self.database.features())
    }

    /// Enables on this node the features that a trusted peer has enabled.
    ///
    /// # Errors
    /// Fails with the reason why this node cannot work with the peer.
    pub(crate) async fn share_features(&self, greeting: &Greeting) -> Result<(), &'static str> {
        // Skip key rules, because a node's partition key rule never changes while it runs.
        let names = greeting
            .enabled()
            .filter(|name| !Feature::named(name).is_some_and(Feature::is_key_rule));
        let features = Features::named(names).ok();
        let features = features.filter(|_| self.is_supported_by(greeting));
        let is_stored = self.store_features(features.ok_or(FEATURE_UNSUPPORTED)?).await;
        is_stored.then_some(()).ok_or(NOT_NOTED)
    }

    async fn store_features(&self, features: Features) -> bool {
        if features.contains(Feature::SingleKey) && mutant!(self.io, joiner_uses_whole_names) {
            return true;
        }
        if features.contains(Feature::BraceKeys) && mutant!(self.io, joiner_keeps_own_rule) {
            return true;
        }
        let stored = self.database.require_features(features).await;
        if let Err(error) = &stored {
            tracing::error!(%error, "failed to enable the features that the cluster uses; check the disk");
        }
        stored.is_ok()
    }
}

/// Handles a peer's request to enable a feature on this node, and replies with the node table version on success.
pub(crate) fn answer(shared: &Arc<Shared>, id: CallId, feature: &str) {
    let (node, feature) = (Arc::clone(shared), Feature::named(feature));
    shared.serve("enable", id.peer, async move {
        let version = match feature {
            Some(feature) => node.enable_on(node.id(), feature).await,
            None => None,
        };
        node.calls.answer(id, Content::Enabled(version));
    });
}
