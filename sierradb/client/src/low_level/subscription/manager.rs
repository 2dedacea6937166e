//! The methods that start subscriptions.

use std::num::NonZeroU32;
use std::sync::Arc;

use sierradb_protocol::command::{EPSub, ESub, FollowFrom, StreamSource};
use sierradb_protocol::reply::PulledEvents;
use sierradb_protocol::{PartitionId, PartitionSelector, PartitionSet, StreamId};
use tokio::sync::Mutex;

use super::{Subscription, SubscriptionHub, SubscriptionManager};
use crate::base::error::ClientError;
use crate::base::system::runtime;
use crate::low_level::client::SierraClient;
use crate::low_level::commands::SierraAsyncClientExt;
use crate::low_level::limits::SUBSCRIPTION_WINDOW;
use crate::low_level::positions::Positions;
use crate::low_level::retry::last_error;

impl SubscriptionManager {
    pub(crate) async fn open(client: SierraClient) -> Result<Self, ClientError> {
        let how = client.connect_options();
        let hub =
            Arc::new(SubscriptionHub { client, runtime: runtime(), connection: Mutex::default() });
        let connect = |attempt| hub.connection(attempt);
        hub.client.connections.retry(how, connect).await.map_err(last_error)?;
        Ok(Self { hub })
    }

    /// Subscribes to the new events of a stream that has the default partition key.
    ///
    /// # Errors
    ///
    /// Fails if the stream id is invalid, the server rejects the request, or the connection fails.
    pub async fn subscribe_to_stream(&mut self, id: &str) -> Result<Subscription, ClientError> {
        self.subscribe_to_streams(&[id], FollowFrom::Latest).await
    }

    /// Subscribes to a stream that has the default partition key, starting at `version` (inclusive).
    ///
    /// # Errors
    ///
    /// Fails if the stream id is invalid, the server rejects the request, or the connection fails.
    pub async fn subscribe_to_stream_from_version(
        &mut self,
        id: &str,
        version: u64,
    ) -> Result<Subscription, ClientError> {
        self.subscribe_to_streams(&[id], FollowFrom::At(version)).await
    }

    /// Subscribes to several streams that have their default partition keys. For other keys, use
    /// [`SubscriptionManager::esub`].
    ///
    /// # Errors
    ///
    /// Fails if a stream id is invalid, the server rejects the request, or the connection fails.
    pub async fn subscribe_to_streams(
        &mut self,
        ids: &[&str],
        from: FollowFrom<StreamId>,
    ) -> Result<Subscription, ClientError> {
        let source =
            |id: &&str| Ok(StreamSource { stream_id: StreamId::new(*id)?, partition_key: None });
        let sources = ids.iter().map(source).collect::<Result<_, ClientError>>()?;
        self.esub(ESub::new(sources, from)).await
    }

    /// Subscribes to all partitions, starting at `sequence` (inclusive) in each. `Some(0)` delivers all events, and
    /// `None` only new ones.
    ///
    /// # Errors
    ///
    /// Fails if the server rejects the request or the connection fails.
    pub async fn subscribe_to_all_partitions(
        &mut self,
        sequence: Option<u64>,
    ) -> Result<Subscription, ClientError> {
        let from = sequence.map_or(FollowFrom::Latest, FollowFrom::At);
        self.epsub(EPSub::new(PartitionSet::All, from)).await
    }

    /// Subscribes to all partitions, each starting at its sequence in `positions` (inclusive). Partitions that are not
    /// listed start at 0.
    ///
    /// Use this to resume a projection that saves, for each partition, the last processed sequence plus one.
    ///
    /// # Errors
    ///
    /// Fails if the server rejects the request or the connection fails.
    pub async fn subscribe_to_all_partitions_from(
        &mut self,
        positions: impl IntoIterator<Item = (PartitionId, u64)>,
    ) -> Result<Subscription, ClientError> {
        let entries = positions.into_iter().map(|(id, next)| (PartitionSelector::Id(id), next));
        let entries: Vec<_> = entries.collect();
        let from = match entries.as_slice() {
            [] => FollowFrom::At(0),
            _ => FollowFrom::Map { entries, default: Some(0) },
        };
        self.epsub(EPSub::new(PartitionSet::All, from)).await
    }

    /// Subscribes to streams with a full `ESUB` request.
    ///
    /// The client ignores `request.push`. The default window is 1,024 events, which is also the maximum.
    ///
    /// # Errors
    ///
    /// Returns [`ClientError::TwoKeys`] if a stream id is listed with two partition keys. Also fails if the server
    /// rejects the request or the connection fails.
    pub async fn esub(&mut self, request: ESub) -> Result<Subscription, ClientError> {
        let window = clamp_window(request.window);
        let request = ESub { window: Some(window), ..request };
        self.subscribe(Positions::for_streams(request)?, window).await
    }

    /// Subscribes to partitions with a full `EPSUB` request, which can have a filter. `push` and `window` are treated as
    /// in [`SubscriptionManager::esub`].
    ///
    /// With a filter, the server searches each partition again after a reconnect, from its last delivered event.
    ///
    /// # Errors
    ///
    /// Fails if the filter is invalid, the server rejects the request, or the connection fails.
    pub async fn epsub(&mut self, request: EPSub) -> Result<Subscription, ClientError> {
        request.filter.check()?;
        let window = clamp_window(request.window);
        let request = EPSub { window: Some(window), ..request };
        self.subscribe(Positions::for_partitions(request), window).await
    }

    async fn subscribe(
        &mut self,
        mut positions: Positions,
        window: NonZeroU32,
    ) -> Result<Subscription, ClientError> {
        let hub = Arc::clone(&self.hub);
        if let Some(question) = positions.start_request() {
            let answer = hub.client.run(question).await?;
            positions.apply_start_reply(&PulledEvents::read(&answer)?);
        }
        let feed = Some(hub.subscribe(positions.subscribe_command()).await?);
        Ok(Subscription {
            hub,
            window,
            positions,
            feed,
            subscribing: None,
            delivered: 0,
            trimmed: 0,
        })
    }
}

fn clamp_window(window: Option<NonZeroU32>) -> NonZeroU32 {
    window.unwrap_or(SUBSCRIPTION_WINDOW).min(SUBSCRIPTION_WINDOW)
}
