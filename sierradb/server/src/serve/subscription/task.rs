//! The loop of one subscription: wait for new events, wait until the client can accept more, read a batch, and send its
//! frames.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::future::Either;
use sierradb::ReadError;
use sierradb::internal::{Source, Sources};
use sierradb_cluster::Recency;
use sierradb_cluster::limits::LEADER_WAIT;
use sierradb_io::{mutant, site};
use sierradb_net::{Encoder, PushClosed};
use sierradb_protocol::Refusal;
use sierradb_protocol::command::PushKind;
use sierradb_protocol::reply::{FrameEnd, write_ahead, write_end, write_subscribed, write_trimmed};

use crate::base::clients::Client;
use crate::base::errors;
use crate::base::event_view::view;
use crate::base::filter_budget::BudgetedSearch;
use crate::base::limits::{BROKEN_CHANNEL_PAUSE, EXPLAIN_TIMEOUT};
use crate::read::batch::{SourceBatch, max_batch_events, read_unfiltered, watch_sources};
use crate::read::concurrent::run_lookups;
use crate::read::past_end::{self, StartPastEnd};
use crate::read::prefetch::Prefetcher;
use crate::serve::pubsub::PushFormat;
use crate::serve::shared::Shared;
use crate::serve::subscription::batch_quota::BatchQuota;
use crate::serve::subscription::handle::Subscription;
use crate::serve::subscription::lag::LagTracker;

/// Runs a subscription until it ends or fails. `count` is the number of subscriptions on its connection, including this
/// one.
pub(crate) async fn run_subscription(
    shared: Arc<Shared>,
    subscription: Arc<Subscription>,
    client: Arc<Client>,
    sources: Sources,
    search: Option<BudgetedSearch>,
    count: u64,
) {
    let position = LagTracker::register(&shared, &subscription, client, &sources);
    run_and_send_end(&shared, &subscription, sources, search.as_ref(), position, count).await;
    if subscription.form.channel().is_some() {
        shared.pubsub.unregister(subscription.id);
    }
}

async fn run_and_send_end(
    shared: &Shared,
    subscription: &Subscription,
    mut sources: Sources,
    search: Option<&BudgetedSearch>,
    position: Option<LagTracker<'_>>,
    count: u64,
) {
    let ended = tokio::select! {
        biased; // check for cancellation first, to avoid a useless read
        () = subscription.ends.cancelled() => EndReason::ByServer(Refusal::ShuttingDown),
        ended = run(shared, subscription, &mut sources, search, position, count) => ended,
    };
    if subscription.form.channel().is_some() {
        return end_channel(shared, subscription, ended).await;
    }
    let next = subscription.next_cursor();
    let (end, reason) = match ended {
        EndReason::Closed => return subscription.mark_ended(),
        EndReason::ByServer(reason) => (FrameEnd::End, reason),
        EndReason::Failed(reason) => (FrameEnd::Error, reason),
    };
    let text = reason.to_string();
    let last = encode(subscription, text.len(), |sink| {
        write_end(sink, end, subscription.id, next, reason.code(), &text);
    });
    if subscription.sender.send(last, None).await.is_err() {
        shared.io.mark(site!("subscription.last_frame_unread"));
    }
    subscription.mark_ended();
}

/// Ends a pub/sub subscription, and closes the connection if it failed.
///
/// Pub/sub has no frame for the end of a channel. Client libraries treat an unsolicited `unsubscribe` as final, or as
/// the reply to another request, but all of them handle a closed connection.
async fn end_channel(shared: &Shared, subscription: &Subscription, ended: EndReason) {
    let EndReason::Failed(reason) = ended else { return subscription.mark_ended() };
    let why = format!("{} {reason}", reason.code());
    let last = encode(subscription, why.len(), |sink| subscription.form.write_error(sink, &why));
    if subscription.sender.send(last, None).await.is_err() {
        return subscription.mark_ended();
    }
    tokio::select! {
        biased; // do not disconnect a client that has unsubscribed
        () = subscription.ends.cancelled() => {}
        () = shared.io.sleep(BROKEN_CHANNEL_PAUSE) => subscription.push_context.kill.cancel(),
    }
    subscription.mark_ended();
}

enum EndReason {
    /// The connection no longer accepts the subscription's frames.
    Closed,
    ByServer(Refusal),
    Failed(Refusal),
}

impl From<PushClosed> for EndReason {
    fn from(_: PushClosed) -> Self {
        Self::Closed
    }
}

impl From<ReadError> for EndReason {
    fn from(error: ReadError) -> Self {
        Self::Failed(errors::read_refusal(error))
    }
}

async fn run(
    shared: &Shared,
    subscription: &Subscription,
    sources: &mut Sources,
    search: Option<&BudgetedSearch>,
    position: Option<LagTracker<'_>>,
    count: u64,
) -> EndReason {
    match deliver(shared, subscription, sources, search, position, count).await {
        Ok(never) => match never {},
        Err(ended) => ended,
    }
}

async fn deliver(
    shared: &Shared,
    subscription: &Subscription,
    sources: &mut Sources,
    search: Option<&BudgetedSearch>,
    position: Option<LagTracker<'_>>,
    count: u64,
) -> Result<std::convert::Infallible, EndReason> {
    if subscription.form == PushFormat::Push(PushKind::Message) {
        let frame = encode(subscription, 0, |sink| write_subscribed(sink, subscription.id, count));
        subscription.sender.send(frame, None).await?;
    }
    let feed = shared.database.local().watch_all();
    let begun: Vec<u64> = sources.iter().map(|source| source.next).collect();
    let (mut is_caught_up, mut share) = (false, BatchQuota::Full);
    let mut watch = watch_sources(&shared.database, sources);
    let mut prefetcher = Prefetcher::new(&shared.reader, search);
    // Programs take each message of a channel for an event, so the next event carries this count.
    let mut untold_trims = 0;
    loop {
        shared.io.chaos(site!("step.subscription_waits")).await;
        if sources.needs_place(&feed) {
            Box::pin(place_streams(shared, sources)).await?;
            watch = watch_sources(&shared.database, sources);
            position.iter().for_each(|it| it.follow(sources));
        }
        // The ends of remote partitions are unknown until their watch has begun.
        let starting = watch.as_ref().filter(|it| !is_caught_up && !it.is_ready());
        if !is_caught_up
            && starting.is_none()
            && !sources.is_behind(|partition| feed.watermark(partition))
        {
            is_caught_up = true;
            probe_corrupt_ends(shared, sources, &begun).await?;
            send_ahead_frame(shared, subscription, sources).await?;
        }
        let events = sources.changed(&feed);
        match starting {
            None => events.await,
            Some(watch) => tokio::select! {
                biased; // an unreachable bucket must not delay the others
                () = events => {}
                () = watch.wait_until_ready() => continue,
            },
        }
        if sources.needs_place(&feed) {
            continue;
        }
        while subscription.credit() == 0 {
            shared.io.mark(site!("subscription.window_full"));
            subscription.acknowledged.notified().await;
        }
        wait_for_room(shared, subscription).await?;
        share = share.wait_for_memory(shared, subscription).await?;
        let readers = &subscription.push_context.readers;
        let _reader = readers.acquire().await.map_err(|_closed| EndReason::Closed)?;
        if matches!(share, BatchQuota::Full) {
            prefetcher.start(sources, usize::try_from(subscription.credit()).unwrap_or(usize::MAX));
        }
        let Some(turn) = sources.next_turn(&feed) else {
            match sources.take_error() {
                Some(error) => return Err(error.into()),
                None => continue,
            }
        };
        let limits =
            share.read_limits(&shared.output, max_batch_events(&shared.database, turn.source()));
        let read =
            read_with_retry(shared, subscription, turn.source(), &mut prefetcher, limits).await;
        shared.io.chaos(site!("step.subscription_read")).await;
        let batch = match read {
            Ok(batch) => batch,
            Err(error) => {
                turn.failed(error); // deliver the other sources before reporting the error
                continue;
            }
        };
        let lease = match share.lease(shared, subscription, &batch.events) {
            Ok(lease) => lease,
            Err(later) => {
                // Drop the batch, and reread it when there is memory. Another source must not use up that memory.
                share = later;
                sources.repeat_turn();
                continue;
            }
        };
        share = BatchQuota::Full;
        let first_cursor = subscription.next_cursor();
        if subscription.form.channel().is_some() {
            untold_trims += batch.trimmed;
        } else if batch.trimmed > 0 {
            let name = past_end::source_name(turn.source());
            let encoded = encode(subscription, 0, |sink| {
                write_trimmed(sink, subscription.id, first_cursor, name, batch.trimmed)
            });
            subscription.sender.send(encoded, None).await?;
        }
        for event in &batch.events {
            if mutant!(shared.io, drop_on_full_window) && subscription.credit() == 1 {
                continue;
            }
            let view = view(event);
            if !subscription.form.matches(&view.fields) {
                continue;
            }
            let (cursor, trimmed) =
                (subscription.allocate_cursor(), std::mem::take(&mut untold_trims));
            let frame = encode(subscription, subscription.form.data_len(event), |sink| {
                subscription.form.write(sink, subscription.id, cursor, trimmed, view);
            });
            shared.metrics.push_bytes.add_len(frame.len());
            subscription.sender.send(frame, lease.clone()).await?;
            subscription.mark_queued(cursor);
        }
        // Count sent events by cursors, not by batch size, because a pattern subscription sends only the events that
        // match.
        shared.metrics.events_sent.add(subscription.next_cursor() - first_cursor);
        if let Some(position) = &position {
            position.advance(turn.source(), &batch);
        }
        if turn.passed(batch.next, batch.has_more) {
            shared.io.mark(site!("subscription.overtaken"));
        }
    }
}

/// Moves the streams without a key to the partitions that their pointers name. Waits while a bucket has no leader.
async fn place_streams(shared: &Shared, sources: &mut Sources) -> Result<(), ReadError> {
    let (ids, feed) = (shared.database.ids(Recency::Known), shared.database.local().watch_all());
    loop {
        let failed = sources.place(&ids, &feed, |it| it.needs_place(&feed)).await;
        if failed.is_empty() {
            return Ok(());
        }
        match failed.into_iter().find(|it| !matches!(it.1, ReadError::NoLeader { .. })) {
            Some((_, error)) => return Err(error),
            None => shared.io.sleep(LEADER_WAIT).await,
        }
    }
}

/// Tries to read past the end of each caught-up stream or partition, and fails if corruption hides later events.
///
/// If there are several sources, a source that is still at its start position is not probed, so that its corruption
/// does not end the subscription for the healthy sources. No new events are missed, because a corrupt log accepts no
/// appends.
async fn probe_corrupt_ends(
    shared: &Shared,
    sources: &Sources,
    begun: &[u64],
) -> Result<(), ReadError> {
    let is_only = begun.len() == 1;
    let moved =
        sources.iter().zip(begun).filter(|(source, begun)| is_only || source.next != **begun);
    let moved: Vec<Source> = moved.map(|(source, _)| source.clone()).collect();
    let probes = moved.into_iter().map(|source| async move {
        loop {
            match read_unfiltered(&shared.database, &source, 1, 1).await {
                Err(ReadError::NoLeader { .. }) => shared.io.sleep(LEADER_WAIT).await,
                result => return result.map(drop),
            }
        }
    });
    run_lookups(&shared.database, probes).await.map(drop)
}

/// Sends an `ahead` frame that lists the streams or partitions whose requested start position is beyond their end. The
/// subscriber gets no events from them until they have grown to that position. Does nothing for pub/sub channels,
/// because `SUBSCRIBE` refuses such a start position.
async fn send_ahead_frame(
    shared: &Shared,
    subscription: &Subscription,
    sources: &Sources,
) -> Result<(), PushClosed> {
    if subscription.form.channel().is_some() {
        return Ok(());
    }
    let found =
        shared.io.timeout(EXPLAIN_TIMEOUT, past_end::find(&shared.database, sources.iter())).await;
    let Some(ahead) = found.filter(|ahead| !ahead.is_empty()) else { return Ok(()) };
    let frame = encode(subscription, 0, |sink| {
        let entries = StartPastEnd::reply_entries(&ahead);
        write_ahead(sink, subscription.id, subscription.next_cursor(), entries);
    });
    subscription.sender.send(frame, None).await
}

/// Waits until the connection's push queue has room, and counts the wait in the `throttled` metric.
async fn wait_for_room(shared: &Shared, subscription: &Subscription) -> Result<(), PushClosed> {
    let room = std::pin::pin!(subscription.sender.wait_for_room());
    match futures_util::future::select(room, std::future::ready(())).await {
        Either::Left((result, _)) => result,
        Either::Right(((), room)) => {
            shared.metrics.throttled.add(1);
            room.await
        }
    }
}

/// The approximate size of a frame, excluding its event's data.
const FRAME_OVERHEAD: usize = 512;

fn encode(
    subscription: &Subscription,
    data_len: usize,
    write: impl FnOnce(&mut Encoder<'_>),
) -> Bytes {
    let mut frame = BytesMut::with_capacity(data_len + FRAME_OVERHEAD);
    let dialect = subscription.form.dialect(subscription.push_context.dialect());
    write(&mut Encoder::new(&mut frame, dialect));
    frame.freeze()
}

/// Reads the next batch. Retries indefinitely while the bucket has no leader, because subscriptions have no deadline.
async fn read_with_retry(
    shared: &Shared,
    subscription: &Subscription,
    source: &Source,
    prefetcher: &mut Prefetcher<'_>,
    (events, bytes): (usize, usize),
) -> Result<SourceBatch, ReadError> {
    loop {
        let room = usize::try_from(subscription.credit()).unwrap_or(usize::MAX);
        let events = room.min(events);
        shared.scheduler.acquire().await;
        match prefetcher.read(source, events, bytes).await {
            Err(ReadError::NoLeader { .. }) => shared.io.sleep(LEADER_WAIT).await,
            other => return other,
        }
    }
}
