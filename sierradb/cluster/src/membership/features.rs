//! Enables a [`Feature`] on all nodes before any of them stores data that needs it.
//!
//! Enabling a feature checks that every node in the node table is up and supports it. Each node then adds the feature to
//! its manifest and confirms. Last, a note (internal log record) in bucket 0 records that all nodes have the feature, so
//! that it can be used while a node is down.
//!
//! The [capabilities](Feature::capabilities) are enabled together, in a step that every server tries from its start
//! until it succeeds. It cannot succeed before the last node knows them, so a node can be downgraded until then.
//!
//! A node's greeting lists the features that it supports and the features that it has enabled. The receiver enables a
//! trusted peer's enabled features before it accepts anything else from that peer. This is how joining nodes learn of
//! features, and how an interrupted attempt is completed.
//!
//! Each node confirms with the version of its node table, which must equal the asker's, so that no new member is
//! missed. If a node is down or lacks the feature, the request fails and changes nothing. The founders of a cluster try
//! for up to ten seconds before they serve clients.
//!
//! # Invariant
//!
//! A node refuses a peer that does not support every feature that the node has enabled.

use std::sync::{Arc, Mutex};

use futures_util::future::try_join_all;
use sierradb::internal::note::{self, NoteStream};
use sierradb::internal::{Feature, Features};
use sierradb::{AppendError, ExpectedVersion, ReadRange};
use sierradb_io::{NodeId, site};

use crate::append::AppendRouter;
use crate::base::limits::{CALL_TIMEOUT, ENABLE_ATTEMPTS};
use crate::base::{NodeContext, lock, node_index};
use crate::message::{Greeting, Rpc};
use crate::peers::{FEATURE_UNSUPPORTED, NOT_SAVED, Peers};
use crate::read::{ReadMode, ReadRouter};
use crate::topology::NodeRow;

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

/// Enables features on this node and on its peers.
pub(crate) struct FeatureFlags {
    cx: Arc<NodeContext>,
    peers: Arc<Peers>,
    appends: Arc<AppendRouter>,
    reads: Arc<ReadRouter>,
    /// The features that all nodes are known to have enabled.
    agreed_features: Mutex<Features>,
}

impl FeatureFlags {
    pub(crate) fn new(
        cx: Arc<NodeContext>,
        peers: Arc<Peers>,
        appends: Arc<AppendRouter>,
        reads: Arc<ReadRouter>,
    ) -> Arc<Self> {
        Arc::new(Self { cx, peers, appends, reads, agreed_features: Mutex::default() })
    }

    /// Enables every capability, or those before the first one that a node lacks.
    pub(crate) async fn enable_capabilities(&self, mode: ReadMode) -> Result<(), EnableError> {
        for feature in Feature::capabilities() {
            self.enable(mode, feature).await?;
        }
        Ok(())
    }

    /// Succeeds if all nodes have enabled `capability`. If that is not known yet, first tries to finish the step that
    /// enables it, so that a request does not depend on the timing of the server's next attempt.
    pub(crate) async fn require(
        &self,
        mode: ReadMode,
        capability: Feature,
    ) -> Result<(), EnableError> {
        if self.is_agreed(capability) {
            return Ok(());
        }
        let step = Box::pin(self.enable_capabilities(mode)).await;
        if self.is_agreed(capability) { Ok(()) } else { step }
    }

    fn is_agreed(&self, feature: Feature) -> bool {
        lock(&self.agreed_features).contains(feature)
    }

    fn record_agreed(&self, features: Features) {
        let mut agreed = lock(&self.agreed_features);
        *agreed = agreed.union(features);
    }

    pub(crate) async fn enable(&self, mode: ReadMode, feature: Feature) -> Result<(), EnableError> {
        for _ in 0..ENABLE_ATTEMPTS {
            if self.is_agreed(feature) {
                return Ok(());
            }
            if self.try_enable(mode, feature).await? {
                self.record_agreed(feature.into());
                return Ok(());
            }
        }
        Err(EnableError::Unavailable)
    }

    /// Returns true if all nodes are known to have enabled `feature`. The local flag alone does not prove that, because an
    /// attempt to enable it may have failed halfway.
    pub(crate) async fn is_enabled(&self, mode: ReadMode, feature: Feature) -> bool {
        self.is_agreed(feature)
            || (self.cx.database.features().contains(feature)
                && self.missing_record(mode, feature).await == Ok(None))
    }

    /// Returns the expected version with which to append the log record that enables `feature`, or `None` if the log
    /// already has that record.
    async fn missing_record(
        &self,
        mode: ReadMode,
        feature: Feature,
    ) -> Result<Option<ExpectedVersion>, EnableError> {
        let hidden = self.cx.database.hidden_partition(0).ok_or(EnableError::TooManyPartitions)?;
        // Read the log records of enabled features only if `Feature::Notes` is enabled. They are in a hidden partition,
        // which the nodes that hold bucket 0 may not support otherwise.
        if !self.cx.database.features().contains(Feature::Notes) {
            return Ok(Some(ExpectedVersion::Empty));
        }
        let (stream, all) = (NoteStream::Features.id(), ReadRange::from(0, usize::MAX));
        let notes = self.reads.read_stream(mode, hidden, &stream, all).await;
        let notes = notes.map_err(|_| EnableError::Unavailable)?.events;
        self.record_agreed(note::enabled_by(&notes).unwrap_or_default());
        if self.is_agreed(feature) {
            return Ok(None);
        }
        let last = notes.last().map(|it| ExpectedVersion::Exact(it.stream_version));
        Ok(Some(last.unwrap_or(ExpectedVersion::Empty)))
    }

    /// Makes one attempt to enable `feature` on all nodes and to record that in the log. Returns false if a concurrent
    /// attempt appended its log record first.
    async fn try_enable(&self, mode: ReadMode, feature: Feature) -> Result<bool, EnableError> {
        let Some(expected) = self.missing_record(mode, feature).await? else { return Ok(true) };
        // A key rule needs no request to the other nodes, because each member enables it at startup.
        if !feature.is_key_rule() {
            self.enable_everywhere(feature).await?;
            self.cx.io.chaos(site!("feature.confirmed")).await;
        }
        match self.appends.append_events(note::enabled(&self.cx.io, feature, expected)).await {
            Ok(_) => Ok(true),
            Err(AppendError::WrongVersion { .. }) => Ok(false),
            Err(_) => Err(EnableError::Unavailable),
        }
    }

    async fn enable_everywhere(&self, feature: Feature) -> Result<(), EnableError> {
        let layout = self.peers.topology();
        let nodes = || layout.table.rows.iter().map(NodeRow::node);
        for node in nodes().filter(|node| *node != self.cx.id) {
            match self.peers.greetings().get(&node).map(|it| it.supports(feature.into())) {
                Some(true) => {}

                Some(false) => return Err(EnableError::Unsupported(node_index(node))),
                None => return Err(EnableError::Unconfirmed(node_index(node))),
            }
        }
        self.cx.io.mark(site!("feature.enabling"));
        // Require the same node table version from every node. A different version may list a member that this node has
        // not asked.
        let confirm = |node| {
            let wanted = layout.table.version;
            async move {
                let is_confirmed = self.enable_on_node(node, feature).await == Some(wanted);
                is_confirmed.then_some(()).ok_or(EnableError::Unconfirmed(node_index(node)))
            }
        };
        try_join_all(nodes().map(confirm)).await.map(drop)
    }

    /// Enables `feature` on `node`, and returns the version of the node table that `node` then has.
    pub(crate) async fn enable_on_node(&self, node: NodeId, feature: Feature) -> Option<u64> {
        if node == self.cx.id {
            let stored =
                self.cx.io.timeout(CALL_TIMEOUT, self.store_features(feature.into())).await;
            return stored?.then(|| self.peers.topology().table.version);
        }
        let feature = feature.name().to_owned();
        match self.peers.calls.call(node, Rpc::Enable { feature }).await? {
            Rpc::Enabled(version) => version,
            _ => None,
        }
    }

    /// Returns true if the sender of `greeting` supports every feature that is enabled on this node.
    pub(crate) fn is_supported_by(&self, greeting: &Greeting) -> bool {
        greeting.supports(self.cx.database.features())
    }

    /// Enables on this node the features that a trusted peer has enabled.
    ///
    /// # Errors
    /// Fails with the reason why this node cannot work with the peer.
    pub(crate) async fn adopt_peer_features(
        &self,
        greeting: &Greeting,
    ) -> Result<(), &'static str> {
        // Skip key rules, because a node's partition key rule never changes while it runs.
        let names = greeting.enabled_features();
        let names = names.filter(|name| !Feature::named(name).is_some_and(Feature::is_key_rule));
        let features = Features::named(names).ok();
        let features = features.filter(|_| self.is_supported_by(greeting));
        let is_stored = self.store_features(features.ok_or(FEATURE_UNSUPPORTED)?).await;
        is_stored.then_some(()).ok_or(NOT_SAVED)
    }

    async fn store_features(&self, features: Features) -> bool {
        // Only a node's own backfill replaces the pointers that its repair has lost.
        let features = match self.cx.database.features().contains(Feature::LostPointers) {
            true => features.without(Feature::UniqueIds),
            false => features,
        };
        let stored =
            self.cx.database.require_features(features.without(Feature::LostPointers)).await;
        if let Err(error) = &stored {
            tracing::error!(%error, "failed to enable the features that the cluster uses; check the disk");
        }
        stored.is_ok()
    }
}
