//! Subscriptions to streams and partitions that survive reconnects.
//!
//! The subscriptions of a [`SubscriptionManager`] share one connection, and [`PushRoutes`] sorts its pushes into one queue
//! per subscription. Each subscription has a window: the server sends at most that many unacknowledged events, which
//! bounds the memory that a slow application needs. When the application asks for the next event, the earlier ones are
//! acknowledged, in batches of half a window.
//!
//! A [`Subscription`] tracks the next position of each source in [`Positions`]. If the connection breaks, or the server
//! ends the subscription with a transient error, it subscribes again from those positions, with the same filter.
//!
//! Invariants:
//!
//! - The events of each source reach the application in order and without duplicates. Only trimmed events are left out.
//! - "Latest" is resolved to fixed positions before the first subscribe, so a reconnect cannot move the start.
//! - [`Subscription::next_message`] is cancel safe, because pending work is stored in the subscription.

mod manager;

use std::convert::Infallible;
use std::num::NonZeroU32;
use std::sync::Arc;

use redis::{AsyncConnectionConfig, Cmd};
use sierradb_protocol::command::{EAck, EUnsub};
use sierradb_protocol::reply::{Event, Frame};
use sierradb_protocol::{Command, ErrorCode, Value};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc};
use uuid::Uuid;

use super::client::SierraClient;
use super::limits::SUBSCRIPTION_WINDOW;
use super::positions::Positions;
use super::push_routes::{PushHandler, PushRoutes};
use super::retry::{is_transient, last_error};
use crate::base::error::ClientError;
use crate::base::sync::BoxFuture;
use crate::connection::convert::encode_command;
use crate::connection::failover::{Cause, Failure};
use crate::connection::pool::Link;
use crate::connection::send::{Attempt, Reason, SendOptions};

/// Creates subscriptions that share one connection. Get one from [`SierraClient::subscription_manager`].
#[derive(Debug, Clone)]
pub struct SubscriptionManager {
    hub: Arc<SubscriptionHub>,
}

/// Owns the connection that a manager's subscriptions share, and reopens it when it is lost.
struct SubscriptionHub {
    client: SierraClient,
    /// The runtime on which dropped subscriptions send their `EUNSUB`.
    runtime: Handle,
    connection: Mutex<Option<PushConnection>>,
}

#[derive(Clone)]
struct PushConnection {
    link: Arc<Link>,
    routes: PushRoutes,
}

/// A subscription to streams or partitions. It delivers the stored events from its start position, and then new ones.
///
/// The events of each stream or partition arrive in order, without gaps or duplicates, also across reconnects and
/// server restarts. There is no order between different sources. [Trimmed events](Self::trimmed) are left out.
///
/// Dropping a subscription ends it in the background. Use [`Subscription::unsubscribe`] to wait for that.
pub struct Subscription {
    hub: Arc<SubscriptionHub>,
    window: NonZeroU32,
    positions: Positions,
    feed: Option<ServerFeed>,
    /// The subscribe request in flight. It is stored here so that [`Subscription::next_message`] is cancel safe.
    subscribing: Option<SubscribeFuture>,
    delivered: u64,
    /// The number of trimmed events that the server skipped before the current `feed` was opened.
    trimmed: u64,
}

type SubscribeFuture = BoxFuture<'static, Result<ServerFeed, ClientError>>;

/// One server-side subscription on one connection. A reconnect replaces it.
struct ServerFeed {
    id: Uuid,
    frames: mpsc::Receiver<Frame>,
    pushes: PushConnection,
    /// The cursor of the last event taken from the queue.
    last: Option<u64>,
    unacknowledged: u32,
    /// The acknowledgement in flight and its cursor. It is stored here for cancel safety, like
    /// [`Subscription::subscribing`].
    acking: Option<(u64, AckFuture)>,
}

type AckFuture = BoxFuture<'static, Result<Value, ClientError>>;

/// An event delivered by a [`Subscription`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SierraMessage {
    /// The number of this message in its subscription, from 0. It keeps counting across reconnects. To resume after a
    /// restart of the application, save the event's version or sequence instead.
    pub cursor: u64,
    /// The event.
    pub event: Event,
}

impl SubscriptionHub {
    /// Returns the shared connection, and reconnects first if it is closed.
    async fn connection(&self, attempt: Attempt) -> Result<PushConnection, Reason> {
        let mut current = self.connection.lock().await;
        if let Some(lane) = current.as_ref().filter(|lane| !lane.routes.is_closed()) {
            return Ok(lane.clone());
        }
        let window = usize::try_from(SUBSCRIPTION_WINDOW.get()).unwrap_or(usize::MAX);
        let routes = PushRoutes::new(window);
        let sink = Arc::new(PushHandler(routes.clone()));
        let push = move |info| {
            sink.0.push(info);
            Ok::<_, Infallible>(())
        };
        let config = AsyncConnectionConfig::new().set_push_sender(push);
        let link = self.client.connections.open(attempt, config).await?;
        Ok(current.insert(PushConnection { link, routes }).clone())
    }

    /// Subscribes, and retries transient errors until the client's retry period ends.
    async fn subscribe(&self, command: Command) -> Result<ServerFeed, ClientError> {
        let words = encode_command(&command);
        let subscribe = |attempt| self.try_subscribe(&words, attempt);
        self.client.connections.retry(SendOptions::default(), subscribe).await.map_err(last_error)
    }

    async fn try_subscribe(&self, words: &Cmd, attempt: Attempt) -> Result<ServerFeed, Reason> {
        let pushes = self.connection(attempt).await?;
        let reply = self.client.connections.exchange(&pushes.link, words).await;
        let reply = reply.inspect_err(|failure| {
            if matches!(*failure.error, ClientError::Connection(_)) {
                pushes.routes.close();
            }
        })?;
        let claimed = reply.uuid().and_then(|id| {
            let frames = pushes.routes.take_queue(id);
            Ok((id, frames.ok_or_else(|| reply.unexpected("an unused subscription id"))?))
        });
        let (id, frames) = claimed.map_err(|error| Failure::new(Cause::Final, error.into()))?;
        Ok(ServerFeed { id, frames, pushes, last: None, unacknowledged: 0, acking: None })
    }

    /// Sends a request about a subscription. It is not retried, because the subscription ends with its connection.
    async fn send(&self, link: &Link, command: Command) -> Result<Value, ClientError> {
        let reply = self.client.connections.exchange(link, &encode_command(&command)).await;
        reply.map_err(|failure| *failure.error)
    }
}

impl Subscription {
    /// Waits for the next event, reconnecting if necessary.
    ///
    /// Calling it marks the earlier events as processed, and the client acknowledges them in batches. It currently
    /// never returns `Ok(None)`, which is reserved for subscriptions that end.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. No event is lost if its future is dropped, for example in `tokio::select!`.
    ///
    /// # Errors
    ///
    /// - Fails if no node is reachable for [`ClientOptions::retry_for`](crate::ClientOptions::retry_for), or the server
    ///   ends the subscription with an error such as [`ErrorCode::ReadErr`](crate::ErrorCode::ReadErr). The next call
    ///   retries from the same position.
    /// - Returns [`ClientError::Ahead`] if the start position is past the end of a stream or partition. If you call it
    ///   again, the subscription waits until the source reaches that position.
    /// - Returns [`ClientError::OtherDatabase`] if it reconnects and finds that the database was restored or replaced.
    pub async fn next_message(&mut self) -> Result<Option<SierraMessage>, ClientError> {
        loop {
            self.ack_at_half_window().await?;
            let feed = self.ensure_feed().await?;
            match feed.frames.recv().await {
                Some(Frame::Event { cursor, event, .. }) => {
                    feed.last = Some(cursor);
                    feed.unacknowledged += 1;
                    if self.positions.advance(&event) {
                        let message = SierraMessage { cursor: self.delivered, event: *event };
                        self.delivered += 1;
                        return Ok(Some(message));
                    }
                }
                Some(Frame::Ended { code, text, .. }) => {
                    self.end_feed();
                    let ended = ClientError::Refused { code, text };
                    if !is_transient(&ended) {
                        return Err(ended);
                    }
                }
                Some(Frame::Ahead { ends, .. }) => {
                    if let Some(error) = self.positions.past_end_error(&ends) {
                        return Err(error);
                    }
                }
                Some(Frame::Subscribed { .. } | Frame::Trimmed { .. }) => {}
                None => self.drop_connection(),
            }
        }
    }

    /// Returns the number of trimmed events that the server has skipped for this subscription. Skipped events are
    /// counted before the event that follows them is delivered. A reconnect resumes after the last delivered event, so
    /// events skipped after that one are counted twice.
    #[must_use]
    pub fn trimmed(&self) -> u64 {
        self.trimmed.saturating_add(
            self.feed.as_ref().map_or(0, |feed| feed.pushes.routes.trimmed_count(feed.id)),
        )
    }

    /// Returns the current server-side subscription (`ServerFeed`). If there is none, subscribes again first.
    async fn ensure_feed(&mut self) -> Result<&mut ServerFeed, ClientError> {
        if self.feed.is_none() {
            let (hub, command) = (Arc::clone(&self.hub), self.positions.subscribe_command());
            let coming = self
                .subscribing
                .get_or_insert_with(|| Box::pin(async move { hub.subscribe(command).await }));
            let came = coming.await;
            self.subscribing = None;
            self.feed = Some(came?);
        }
        Ok(self.feed.as_mut().expect("the feed was opened above"))
    }

    async fn ack_at_half_window(&mut self) -> Result<(), ClientError> {
        let waiting = self.feed.as_ref().map_or(0, |feed| feed.unacknowledged);
        if waiting >= self.window.get().div_ceil(2) {
            return self.acknowledge().await;
        }
        Ok(())
    }

    /// Acknowledges all events delivered so far, without waiting for a full batch. Call this when the application is
    /// idle, so that the server does not count processed events as consumer lag.
    ///
    /// # Errors
    ///
    /// Fails if the server rejects the acknowledgement. A lost connection is not an error, because the subscription
    /// resumes after the last delivered event.
    pub async fn acknowledge(&mut self) -> Result<(), ClientError> {
        while let Some(feed) = &mut self.feed
            && let Some(last) = feed.last
        {
            let (id, hub, link) = (feed.id, Arc::clone(&self.hub), Arc::clone(&feed.pushes.link));
            let (cursor, acking) = feed.acking.get_or_insert_with(|| {
                let command = Command::EAck(EAck { subscription_id: id, cursor: last });
                (last, Box::pin(async move { hub.send(&link, command).await }))
            });
            let (cursor, outcome) = (*cursor, acking.await);
            feed.acking = None;
            match outcome {
                // The positions are tracked locally, so the next connection resumes after the last delivered event.
                Err(ClientError::Connection(_)) => self.drop_connection(),
                Err(error)
                    if !is_transient(&error) && error.code() != Some(ErrorCode::NotFound) =>
                {
                    return Err(error);
                }
                // If the server ended the subscription, the end frame is queued after the events still to be delivered.
                _ if cursor == last => {
                    feed.unacknowledged = 0;
                    return Ok(());
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Ends the subscription and waits for the server to confirm. Buffered events that were not delivered are
    /// discarded.
    ///
    /// # Errors
    ///
    /// Fails if the server rejects the request or the connection fails.
    pub async fn unsubscribe(mut self) -> Result<(), ClientError> {
        let Some(feed) = &self.feed else { return Ok(()) };
        let end = Command::EUnsub(EUnsub { subscription_id: feed.id });
        let (hub, link) = (Arc::clone(&self.hub), Arc::clone(&feed.pushes.link));
        hub.send(&link, end).await?;
        // The server sends no frames after its reply, so the queue can be removed.
        self.end_feed();
        Ok(())
    }

    /// Discards the server-side subscription after the server has ended it, but keeps the connection.
    fn end_feed(&mut self) {
        self.trimmed = self.trimmed();
        if let Some(feed) = self.feed.take() {
            feed.pushes.routes.remove(feed.id);
        }
    }

    /// Discards the server-side subscription and marks its connection as closed, so that the other subscriptions on
    /// that connection reconnect too.
    fn drop_connection(&mut self) {
        if let Some(feed) = &self.feed {
            feed.pushes.routes.close();
        }
        self.end_feed();
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let (feed, coming) = (self.feed.take(), self.subscribing.take());
        if feed.is_none() && coming.is_none() {
            return;
        }
        let hub = Arc::clone(&self.hub);
        self.hub.runtime.spawn(async move {
            let coming = async { coming?.await.ok() };
            let feed = match feed {
                Some(feed) => Some(feed),
                None => coming.await,
            };
            let Some(feed) = feed else { return };
            let end = Command::EUnsub(EUnsub { subscription_id: feed.id });
            // A failure means that the connection is closed, which also ends the subscription.
            drop(hub.send(&feed.pushes.link, end).await);
            feed.pushes.routes.remove(feed.id);
        });
    }
}

impl std::fmt::Debug for SubscriptionHub {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("SubscriptionHub")
            .field("client", &self.client)
            .finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Subscription {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut shown = formatter.debug_struct("Subscription");
        shown.field("positions", &self.positions).field("handed_out", &self.delivered);
        shown.finish_non_exhaustive()
    }
}
