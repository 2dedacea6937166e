//! SUBSCRIBE, PSUBSCRIBE, UNSUBSCRIBE, PUNSUBSCRIBE and PUBSUB.

use bytes::Bytes;
use sierradb::internal::Sources;
use sierradb_io::Io;
use sierradb_protocol::command::{Channel, FollowFrom, Pattern, PubSub, StreamSource, Topic};
use sierradb_protocol::{PartitionItem, PartitionSet, Quoted, Refusal, Value};

use crate::base::limits::MAX_SUBSCRIPTIONS;
use crate::data::store::Store;
use crate::read::{past_end, start_positions};
use crate::serve::handler::Caller;
use crate::serve::pubsub::PushFormat;
use crate::serve::session::{PendingSubscription, Reply, Work};
use crate::serve::subscription::window::Window;

/// Runs `SUBSCRIBE`. If any channel is refused, no subscription is created.
pub(crate) fn subscribe(caller: &mut Caller<'_>, channels: Vec<Channel>) -> Work {
    let joined = channels.into_iter().map(|channel| {
        let name = channel.name.clone();
        (PushFormat::Channel { name, has_window: channel.window.is_some() }, channel)
    });
    subscribe_all(caller, joined.collect())
}

/// Runs `PSUBSCRIBE`. If any pattern is refused, no subscription is created.
pub(crate) fn subscribe_patterns(caller: &mut Caller<'_>, globs: Vec<Bytes>) -> Work {
    let joined = globs.into_iter().map(|name| {
        let Pattern { name, glob, from_start } = Pattern::from_word(name)?;
        let from = from_start.then_some(0);
        let all = Channel { name: name.clone(), topic: Topic::All, from, window: None };
        Ok((PushFormat::Pattern { name, glob }, all))
    });
    match joined.collect::<Result<_, Refusal>>() {
        Ok(joined) => subscribe_all(caller, joined),
        Err(refusal) => Work::Done(refusal.into()),
    }
}

fn subscribe_all(caller: &mut Caller<'_>, channels: Vec<(PushFormat, Channel)>) -> Work {
    let (mut frames, mut wanted) = (Vec::new(), Vec::new());
    for (form, channel) in channels {
        let is_new = !caller.subscriptions.is_subscribed(&form)
            && !wanted.iter().any(|(_, it, _)| *it == form);
        let count = caller.subscriptions.counts_by_kind().pubsub_count()
            + wanted.len()
            + usize::from(is_new);
        frames.push(confirmation_frame("subscribe", &form, Some(channel.name.clone()), count));
        if is_new {
            wanted.push((caller.ids.subscription_id(), form, channel));
        }
        if caller.subscriptions.count() + wanted.len() > MAX_SUBSCRIPTIONS {
            return Work::Done(Refusal::TooManySubscriptions { limit: MAX_SUBSCRIPTIONS }.into());
        }
    }
    let (io, database) = (caller.shared.io.clone(), caller.shared.database.clone());
    let future = Box::pin(async move {
        let mut prepared = Vec::with_capacity(wanted.len());
        for (id, form, channel) in wanted {
            let window = Window::new(channel.window.map(|limit| u64::from(limit.get())));
            let sources = match resolve_channel(&io, &database, channel).await {
                Ok(sources) => sources,
                Err(refusal) => return refusal.into(),
            };
            if let Err(refusal) = refuse_past_end(&database, &form, &sources).await {
                return refusal.into();
            }
            prepared.push(PendingSubscription::new(id, sources, window, form));
        }
        Reply::PubSub(frames, prepared)
    });
    Work::Exclusive { future }
}

/// Resolves a pub/sub channel to its sources and start positions. It does so as `ESUB` and `EPSUB` do, so that a
/// channel has the same guarantees as those commands.
async fn resolve_channel(io: &Io, database: &Store, channel: Channel) -> Result<Sources, Refusal> {
    let partitions = match channel.topic {
        Topic::Stream(stream_id, partition_key) => {
            let from = channel.from.map_or(FollowFrom::Latest, FollowFrom::At);
            let sources = [StreamSource { stream_id, partition_key }];
            return start_positions::resolve_streams(io, database, &sources, &from).await;
        }
        Topic::Partition(partition) => PartitionSet::Some(vec![PartitionItem::One(partition)]),
        Topic::All => PartitionSet::All,
    };
    let from = channel.from.map_or(FollowFrom::Latest, FollowFrom::At);
    start_positions::resolve_partitions(database, &partitions, &from).await
}

/// Refuses a channel whose start position is beyond the next event to be appended. The subscriber would miss the events
/// in between, and the pub/sub format has no way to warn about that.
async fn refuse_past_end(
    database: &Store,
    form: &PushFormat,
    sources: &Sources,
) -> Result<(), Refusal> {
    match (past_end::find(database, sources.iter()).await.first(), form.channel()) {
        (Some(ahead), Some(channel)) => {
            let channel = Quoted::new(channel);
            Err(Refusal::ChannelAhead { channel, next: ahead.next, end: ahead.end })
        }
        _ => Ok(()),
    }
}

/// Unsubscribes from the named channels, or from all channels if `names` is empty.
pub(crate) fn unsubscribe(caller: &mut Caller<'_>, names: Vec<Bytes>) -> Reply {
    let form = |name| PushFormat::Channel { name, has_window: false };
    unsubscribe_names(caller, names, &form)
}

/// Unsubscribes from the given patterns, or from all patterns if `globs` is empty.
pub(crate) fn unsubscribe_patterns(caller: &mut Caller<'_>, globs: Vec<Bytes>) -> Reply {
    unsubscribe_names(caller, globs, &|name| PushFormat::Pattern { glob: name.clone(), name })
}

fn unsubscribe_names(
    caller: &mut Caller<'_>,
    mut names: Vec<Bytes>,
    form: &dyn Fn(Bytes) -> PushFormat,
) -> Reply {
    let any = form(Bytes::new());
    if names.is_empty() {
        names = caller.subscriptions.names_of_kind(&any);
    }
    let mut frames = Vec::new();
    for name in names {
        caller.subscriptions.end_channel(&form(name.clone()));
        let count = caller.subscriptions.counts_by_kind().pubsub_count();
        frames.push(confirmation_frame("unsubscribe", &any, Some(name), count));
    }
    if frames.is_empty() {
        let count = caller.subscriptions.counts_by_kind().pubsub_count();
        frames.push(confirmation_frame("unsubscribe", &any, None, count));
    }
    Reply::PubSub(frames, Vec::new())
}

fn confirmation_frame(word: &str, form: &PushFormat, name: Option<Bytes>, count: usize) -> Value {
    let word = match form {
        PushFormat::Pattern { .. } => format!("p{word}"),
        PushFormat::Push(_) | PushFormat::Channel { .. } => word.to_owned(),
    };
    let count = Value::Integer(i64::try_from(count).unwrap_or(i64::MAX));
    Value::Push(vec![Value::Bulk(word.into()), name.map_or(Value::Null, Value::Bulk), count])
}

pub(crate) fn pubsub(caller: &Caller<'_>, query: &PubSub) -> Reply {
    let bridge = &caller.shared.pubsub;
    let number = |count: usize| Value::Integer(i64::try_from(count).unwrap_or(i64::MAX));
    match query {
        PubSub::Channels(glob) => {
            let names = bridge.channels(glob.as_ref()).into_iter().map(Value::Bulk);
            Reply::Value(Value::Array(names.collect()))
        }
        PubSub::NumSub(names) => {
            let counted = names.iter().flat_map(|name| {
                [Value::Bulk(name.clone()), number(bridge.subscriber_count(name))]
            });
            Reply::Value(Value::Array(counted.collect()))
        }
        PubSub::NumPat => Reply::Value(number(bridge.pattern_count())),
        PubSub::Help => Reply::Help("PUBSUB"),
    }
}
