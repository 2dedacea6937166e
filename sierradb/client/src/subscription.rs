//! Following streams and partitions.
//!
//! A manager has a connection of its own. Subscriptions always have a window: the server sends that many events
//! beyond the last acknowledged one and then waits, so a slow program costs no memory. Events are acknowledged when
//! the next one is asked for, in bundles of half a window.
//!
//! When the connection is lost or the server ends the subscription, the next event is asked for on a new connection,
//! from behind the last one handed out: nothing is skipped, and nothing comes twice.

use std::num::NonZeroU32;
use std::pin::Pin;
use std::sync::Arc;

use redis::aio::MultiplexedConnection;
use sierradb_protocol::command::{EAck, EPSub, ESub, EUnsub, FollowFrom, PushKind, StreamSource};
use sierradb_protocol::reply::{Event, Frame, PulledEvents};
use sierradb_protocol::{Command, PartitionId, PartitionSelector, PartitionSet, StreamId, Value};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc};
use uuid::Uuid;

use crate::ambient::{Attempts, runtime};
use crate::client::SierraClient;
use crate::commands::SierraAsyncClientExt;
use crate::convert;
use crate::error::ClientError;
use crate::limits::{CONNECT_TIMEOUT, SUBSCRIPTION_WINDOW};
use crate::positions::Positions;
use crate::routes::{Routes, Sink};

/// Makes subscriptions on one connection.
#[derive(Debug, Clone)]
pub struct SubscriptionManager {
    hub: Arc<Hub>,
}

/// The connection that the subscriptions of a manager share, made again when it is lost.
struct Hub {
    client: SierraClient,
    /// Where subscriptions end that were dropped.
    runtime: Handle,
    lane: Mutex<Option<Lane>>,
}

#[derive(Clone)]
struct Lane {
    connection: MultiplexedConnection,
    routes: Routes,
}

/// Events of some streams or partitions, from a point of the past into the present.
///
/// Each source comes without gaps and in order, each event once, whatever happens to servers and connections meanwhile.
/// Dropped, it ends a moment later; [`Subscription::unsubscribe`] waits for that.
pub struct Subscription {
    hub: Arc<Hub>,
    window: NonZeroU32,
    positions: Positions,
    feed: Option<Feed>,
    /// A new feed under way: kept here, so that [`Subscription::next_message`] may be dropped at any time.
    coming: Option<ComingFeed>,
    /// How many events were handed out.
    handed_out: u64,
}

type ComingFeed = Pin<Box<dyn Future<Output = Result<Feed, ClientError>> + Send>>;

/// The subscription as one server knows it.
struct Feed {
    id: Uuid,
    frames: mpsc::Receiver<Frame>,
    lane: Lane,
    /// Cursor of the last event handed out, and how many since the last acknowledgement.
    last: Option<u64>,
    unacknowledged: u32,
    /// An acknowledgement under way, and what it acknowledges: kept here for the same reason as [`Subscription::coming`].
    acking: Option<(u64, Acking)>,
}

type Acking = Pin<Box<dyn Future<Output = Result<Value, ClientError>> + Send>>;

/// One event of a subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SierraMessage {
    /// 0, 1, 2 … in the order of delivery, over all connections.
    pub cursor: u64,
    /// The event.
    pub event: Event,
}

impl SubscriptionManager {
    pub(crate) async fn open(client: SierraClient) -> Result<Self, ClientError> {
        let hub = Arc::new(Hub { client, runtime: runtime(), lane: Mutex::default() });
        let mut attempts = Attempts::new(hub.client.retry_for().min(CONNECT_TIMEOUT));
        loop {
            match hub.lane().await {
                Ok(_) => return Ok(Self { hub }),
                Err(error) if error.passes_by_itself() && attempts.next().await => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Follows one stream from now on.
    ///
    /// # Errors
    ///
    /// If the name is none, the server refuses, or the connection fails.
    pub async fn subscribe_to_stream(&mut self, id: &str) -> Result<Subscription, ClientError> {
        self.subscribe_to_streams(&[id], FollowFrom::Latest).await
    }

    /// Follows one stream from `version` on, inclusive.
    ///
    /// # Errors
    ///
    /// If the name is none, the server refuses, or the connection fails.
    pub async fn subscribe_to_stream_from_version(
        &mut self,
        id: &str,
        version: u64,
    ) -> Result<Subscription, ClientError> {
        self.subscribe_to_streams(&[id], FollowFrom::At(version)).await
    }

    /// Follows streams that have their default partition keys.
    ///
    /// # Errors
    ///
    /// If a name is none, the server refuses, or the connection fails.
    pub async fn subscribe_to_streams(
        &mut self,
        ids: &[&str],
        from: FollowFrom<StreamId>,
    ) -> Result<Subscription, ClientError> {
        let source =
            |id: &&str| Ok(StreamSource { stream_id: StreamId::new(*id)?, partition_key: None });
        let sources = ids.iter().map(source).collect::<Result<_, ClientError>>()?;
        self.esub(ESub { sources, from, window: None, push: PushKind::Event }).await
    }

    /// Follows all partitions from `sequence` of each on, inclusive; without it, from now on.
    ///
    /// # Errors
    ///
    /// If the server refuses, or the connection fails.
    pub async fn subscribe_to_all_partitions(
        &mut self,
        sequence: Option<u64>,
    ) -> Result<Subscription, ClientError> {
        let from = sequence.map_or(FollowFrom::Latest, FollowFrom::At);
        let partitions = PartitionSet::All;
        self.epsub(EPSub { partitions, from, window: None, push: PushKind::Event }).await
    }

    /// Follows all partitions, each from the sequence given, inclusive; those without one from their beginning. What a
    /// projection needs that keeps, per partition, the sequence behind the last event it has dealt with.
    ///
    /// # Errors
    ///
    /// If the server refuses, or the connection fails.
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
        let partitions = PartitionSet::All;
        self.epsub(EPSub { partitions, from, window: None, push: PushKind::Event }).await
    }

    /// Follows streams. The frames are this crate's business, so `push` is set; the window is at most
    /// [`SUBSCRIPTION_WINDOW`], which is also taken if there is none.
    ///
    /// # Errors
    ///
    /// [`ClientError::TwoKeys`]; or if the server refuses, or the connection fails.
    pub async fn esub(&mut self, request: ESub) -> Result<Subscription, ClientError> {
        let window = bounded(request.window);
        let request = ESub { window: Some(window), ..request };
        self.subscribe(Positions::of_streams(request)?, window).await
    }

    /// Follows partitions; as [`SubscriptionManager::esub`].
    ///
    /// # Errors
    ///
    /// If the server refuses, or the connection fails.
    pub async fn epsub(&mut self, request: EPSub) -> Result<Subscription, ClientError> {
        let window = bounded(request.window);
        let request = EPSub { window: Some(window), ..request };
        self.subscribe(Positions::of_partitions(request), window).await
    }

    async fn subscribe(
        &mut self,
        mut positions: Positions,
        window: NonZeroU32,
    ) -> Result<Subscription, ClientError> {
        let hub = Arc::clone(&self.hub);
        if let Some(question) = positions.question() {
            let answer = hub.client.run(question).await?;
            positions.answer(&PulledEvents::read(&answer)?);
        }
        let feed = Some(hub.feed(positions.command()).await?);
        Ok(Subscription { hub, window, positions, feed, coming: None, handed_out: 0 })
    }
}

impl Hub {
    /// The connection; a new one if that has ended.
    async fn lane(&self) -> Result<Lane, ClientError> {
        let mut current = self.lane.lock().await;
        if let Some(lane) = current.as_ref().filter(|lane| !lane.routes.is_closed()) {
            return Ok(lane.clone());
        }
        let window = usize::try_from(SUBSCRIPTION_WINDOW.get()).unwrap_or(usize::MAX);
        let routes = Routes::new(window);
        let sink = Arc::new(Sink(routes.clone()));
        let push = move |info| {
            sink.0.push(info);
            Ok(())
        };
        let connection = self.client.open_with_pushes(push).await?;
        Ok(current.insert(Lane { connection, routes }).clone())
    }

    /// Subscribes, for as long as it may yet succeed.
    async fn feed(&self, command: Command) -> Result<Feed, ClientError> {
        let mut attempts = Attempts::new(self.client.retry_for());
        loop {
            let error = match self.try_feed(&command).await {
                Ok(feed) => return Ok(feed),
                Err(error) => error,
            };
            if !error.passes_by_itself() || !attempts.next().await {
                return Err(error);
            }
        }
    }

    async fn try_feed(&self, command: &Command) -> Result<Feed, ClientError> {
        let mut lane = self.lane().await?;
        let reply = match run(&mut lane.connection, command.clone()).await {
            Err(error @ ClientError::Connection(_)) => {
                lane.routes.close();
                return Err(error);
            }
            reply => reply?,
        };
        let id = reply.uuid()?;
        let frames = lane.routes.claim(id);
        let frames = frames.ok_or_else(|| reply.unexpected("a subscription id of its own"))?;
        Ok(Feed { id, frames, lane, last: None, unacknowledged: 0, acking: None })
    }
}

impl Subscription {
    /// Waits until the next event is there, on whatever connection it takes. Asking for it acknowledges those before it.
    /// May be dropped at any time, as in `tokio::select!`: no event is lost by it.
    ///
    /// `Ok(None)` never comes; it leaves room for subscriptions that end.
    ///
    /// # Errors
    ///
    /// If no server can be reached for [`ClientOptions::retry_for`](crate::ClientOptions::retry_for), or the subscription
    /// cannot go on, as with [`ErrorCode::ReadErr`](crate::ErrorCode::ReadErr). Asked again, it tries again from the same
    /// place. [`ClientError::Ahead`] if a stream or partition ends before the position that was asked for: asked again, the
    /// subscription waits until it gets there. [`ClientError::OtherDatabase`] if a new connection leads to a database that
    /// was restored or replaced.
    pub async fn next_message(&mut self) -> Result<Option<SierraMessage>, ClientError> {
        loop {
            self.acknowledge_half().await?;
            let feed = self.feed().await?;
            match feed.frames.recv().await {
                Some(Frame::Event { cursor, event, .. }) => {
                    feed.last = Some(cursor);
                    feed.unacknowledged += 1;
                    if self.positions.pass(&event) {
                        let cursor = self.handed_out;
                        self.handed_out += 1;
                        return Ok(Some(SierraMessage { cursor, event: *event }));
                    }
                }
                Some(Frame::Ended { code, text, .. }) => {
                    self.end_feed();
                    let ended = ClientError::Refused { code, text };
                    if !ended.passes_by_itself() {
                        return Err(ended);
                    }
                }
                Some(Frame::Ahead { ends, .. }) => {
                    if let Some(error) = self.positions.beyond(&ends) {
                        return Err(error);
                    }
                }
                Some(Frame::Subscribed { .. }) => {}
                None => self.lose_feed(),
            }
        }
    }

    /// The feed, made again if there is none.
    async fn feed(&mut self) -> Result<&mut Feed, ClientError> {
        if self.feed.is_none() {
            let (hub, command) = (Arc::clone(&self.hub), self.positions.command());
            let coming =
                self.coming.get_or_insert_with(|| Box::pin(async move { hub.feed(command).await }));
            let came = coming.await;
            self.coming = None;
            self.feed = Some(came?);
        }
        Ok(self.feed.as_mut().expect("it is there now"))
    }

    async fn acknowledge_half(&mut self) -> Result<(), ClientError> {
        let waiting = self.feed.as_ref().map_or(0, |feed| feed.unacknowledged);
        if waiting >= self.window.get().div_ceil(2) {
            return self.acknowledge().await;
        }
        Ok(())
    }

    /// Acknowledges all events handed out so far, without waiting for half a window of them.
    ///
    /// # Errors
    ///
    /// If the server refuses. With a lost connection nothing is left to acknowledge.
    pub async fn acknowledge(&mut self) -> Result<(), ClientError> {
        while let Some(feed) = &mut self.feed
            && let Some(last) = feed.last
        {
            let (id, mut connection) = (feed.id, feed.lane.connection.clone());
            let (cursor, acking) = feed.acking.get_or_insert_with(|| {
                let command = Command::EAck(EAck { subscription_id: id, cursor: last });
                (last, Box::pin(async move { run(&mut connection, command).await }))
            });
            let (cursor, outcome) = (*cursor, acking.await);
            feed.acking = None;
            match outcome {
                // What was handed out is known, so the next connection goes on behind it.
                Err(ClientError::Connection(_)) => self.lose_feed(),
                Err(error) if !error.passes_by_itself() && !error.is_unknown_subscription() => {
                    return Err(error);
                }
                // If it has ended, that is in the queue, behind events that may still be handed out.
                _ if cursor == last => {
                    feed.unacknowledged = 0;
                    return Ok(());
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Ends it. Events not handed out yet are dropped.
    ///
    /// # Errors
    ///
    /// If the server refuses, or the connection fails.
    pub async fn unsubscribe(mut self) -> Result<(), ClientError> {
        let Some(feed) = &mut self.feed else { return Ok(()) };
        let end = Command::EUnsub(EUnsub { subscription_id: feed.id });
        run(&mut feed.lane.connection, end).await?;
        // The server sends nothing behind its reply, so the id can be forgotten.
        self.end_feed();
        Ok(())
    }

    /// The server has forgotten it; its connection may be good.
    fn end_feed(&mut self) {
        if let Some(feed) = self.feed.take() {
            feed.lane.routes.remove(feed.id);
        }
    }

    /// Its connection is of no use any more, for others neither.
    fn lose_feed(&mut self) {
        if let Some(feed) = &self.feed {
            feed.lane.routes.close();
        }
        self.end_feed();
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let (feed, coming) = (self.feed.take(), self.coming.take());
        if feed.is_none() && coming.is_none() {
            return;
        }
        self.hub.runtime.spawn(async move {
            let coming = async { coming?.await.ok() };
            let feed = match feed {
                Some(feed) => Some(feed),
                None => coming.await,
            };
            let Some(mut feed) = feed else { return };
            let end = Command::EUnsub(EUnsub { subscription_id: feed.id });
            // If it fails, the connection has ended, and the subscription with it.
            drop(run(&mut feed.lane.connection, end).await);
            feed.lane.routes.remove(feed.id);
        });
    }
}

impl std::fmt::Debug for Hub {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Hub").field("client", &self.client).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Subscription {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut shown = formatter.debug_struct("Subscription");
        shown.field("positions", &self.positions).field("handed_out", &self.handed_out);
        shown.finish_non_exhaustive()
    }
}

fn bounded(window: Option<NonZeroU32>) -> NonZeroU32 {
    window.unwrap_or(SUBSCRIPTION_WINDOW).min(SUBSCRIPTION_WINDOW)
}

async fn run(
    connection: &mut MultiplexedConnection,
    command: Command,
) -> Result<Value, ClientError> {
    convert::run(connection, &command.into()).await
}
