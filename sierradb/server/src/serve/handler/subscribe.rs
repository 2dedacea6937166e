//! ESUB, EPSUB, EACK and EUNSUB.

use sierradb_protocol::Refusal;
use sierradb_protocol::command::{EAck, EPSub, ESub, EUnsub, PushKind};

use crate::base::limits::MAX_SUBSCRIPTIONS;
use crate::read::start_positions;
use crate::serve::handler::Caller;
use crate::serve::pubsub::PushFormat;
use crate::serve::session::{PendingSubscription, Reply, Work};
use crate::serve::subscription::window::Window;

/// The client libraries that get `PushKind::Event` by default, because they mistake every `subscribe` or `message` push
/// for pub/sub: node-redis then crashes, and ioredis matches replies to the wrong requests. redis-rs makes the same
/// mistake but is not listed, because sierradb-client 0.3.1 identifies itself as redis-rs and expects `message`.
const EVENT_LIBRARIES: [&str; 2] = ["node-redis", "ioredis"];

fn choose_push_kind(caller: &Caller<'_>, asked: PushKind) -> PushKind {
    let is_one = |name: &str| EVENT_LIBRARIES.iter().any(|library| name.starts_with(library));
    match asked {
        PushKind::Suited
            if caller.client.with_attributes(|it| is_one(&it.lib_name) || is_one(&it.name)) =>
        {
            PushKind::Event
        }
        PushKind::Suited | PushKind::Message => PushKind::Message,
        PushKind::Event => PushKind::Event,
    }
}

/// Runs `ESUB`. It is asynchronous because the end of a stream may have to be read from disk.
pub(crate) fn esub(caller: &mut Caller<'_>, command: ESub) -> Work {
    if let Err(refusal) = check_subscription_limit(caller) {
        return Work::Done(refusal.into());
    }
    let (io, database) = (caller.shared.io.clone(), caller.shared.database.clone());
    let id = caller.ids.subscription_id();
    let form = PushFormat::Push(choose_push_kind(caller, command.push));

    let window = Window::new(command.window.map(|limit| u64::from(limit.get())));
    let future = Box::pin(async move {
        match start_positions::resolve_streams(&io, &database, &command.sources, &command.from)
            .await
        {
            Ok(sources) => {
                Reply::Subscribed(Box::new(PendingSubscription::new(id, sources, window, form)))
            }
            Err(refusal) => refusal.into(),
        }
    });
    Work::Exclusive { future }
}

/// Runs `EPSUB`.
pub(crate) fn epsub(caller: &mut Caller<'_>, command: EPSub) -> Result<Work, Refusal> {
    let EPSub { partitions, from, filter, .. } = command;
    let search =
        (!filter.is_empty()).then(|| caller.shared.filters.reserve(&filter)).transpose()?;
    check_subscription_limit(caller)?;
    let database = caller.shared.database.clone();
    let id = caller.ids.subscription_id();
    let form = PushFormat::Push(choose_push_kind(caller, command.push));
    let window = Window::new(command.window.map(|limit| u64::from(limit.get())));
    let future = Box::pin(async move {
        match start_positions::resolve_partitions(&database, &partitions, &from).await {
            Ok(sources) => {
                let unfiltered = PendingSubscription::new(id, sources, window, form);
                Reply::Subscribed(Box::new(PendingSubscription { search, ..unfiltered }))
            }
            Err(refusal) => refusal.into(),
        }
    });
    Ok(Work::Exclusive { future })
}

fn check_subscription_limit(caller: &mut Caller<'_>) -> Result<(), Refusal> {
    if caller.subscriptions.count() < MAX_SUBSCRIPTIONS {
        return Ok(());
    }
    Err(Refusal::TooManySubscriptions { limit: MAX_SUBSCRIPTIONS })
}

/// Runs `EACK`. The events of a pub/sub subscription may be acknowledged from any connection to this node, not only
/// from the subscriber's connection.
pub(crate) fn acknowledge(caller: &Caller<'_>, command: EAck) -> Reply {
    let EAck { subscription_id, cursor } = command;
    let done = match caller.subscriptions.acknowledge(subscription_id, cursor) {
        Err(Refusal::NoSuchSubscription) => {
            caller.shared.pubsub.acknowledge(subscription_id, cursor)
        }
        done => done,
    };
    match done {
        Ok(()) => Reply::OK,
        Err(refusal) => refusal.into(),
    }
}

pub(crate) fn unsubscribe(caller: &mut Caller<'_>, command: EUnsub) -> Reply {
    match caller.subscriptions.end(command.subscription_id) {
        Ok(()) => Reply::OK,
        Err(refusal) => refusal.into(),
    }
}
