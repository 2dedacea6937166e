//! Builds, validates and encodes large appends on another thread, so that they do not block other connections.

use std::sync::Arc;

use bytes::Bytes;
use sierradb::{AppendError, Arrival, PendingAppend};
use sierradb_net::Dialect;
use sierradb_protocol::PartitionId;
use sierradb_protocol::Refusal;
use sierradb_protocol::command::AppendEvent;
use uuid::Uuid;

use crate::compute::apart;
use crate::handler::append::{AppendKey, Drafting};
use crate::handler::{Caller, Given};
use crate::limits::{LARGE_APPEND_BYTES, LARGE_APPEND_EVENTS};
use crate::session::{Answer, Reply, Work, reply_to_append};
use crate::shared::Shared;
use crate::users::User;

/// Whether these events are many, or long.
pub(crate) fn is_large(events: &[AppendEvent]) -> bool {
    let bytes = |of: &Bytes| of.len();
    events.len() > LARGE_APPEND_EVENTS
        || events.iter().map(|it| bytes(&it.payload) + bytes(&it.metadata)).sum::<usize>()
            > LARGE_APPEND_BYTES
}

/// Queues these events to their partition. Without an `answer` they get that of EMAPPEND.
pub(crate) fn append(
    caller: &mut Caller<'_>,
    (key, partition): (AppendKey, PartitionId),
    events: Vec<AppendEvent>,
    answer: Option<Answer>,
) -> Work {
    let drafting = Drafting::of(caller.shared, caller.arrival(), &key);
    // Drawn here: the ids of a connection do not depend on what another thread does.
    let ids = events.iter().filter(|event| drafting.assigns_id(event));
    let ids = ids.map(|_| drafting.event_id(caller.ids)).collect();
    let size_bytes = events.iter().map(AppendEvent::size_bytes).sum();
    let shared = Arc::clone(caller.shared);
    let dialect = caller.state.dialect;
    let large = Large {
        shared: Arc::clone(&shared),
        user: caller.state.user.clone(),
        key,
        events,
        ids,
        drafting,
    };
    let future = async move {
        let arrival = drafting.arrival();
        match apart(&shared.io, move || large.begin(arrival, answer)).await {
            Ok(begun) => begun.reply(&shared, partition, dialect).await,
            Err(refusal) => refusal.into(),
        }
    };
    Work::LargeAppend { future: Box::pin(future), partition, size_bytes }
}

/// What is to be appended.
struct Large {
    shared: Arc<Shared>,
    user: Option<Arc<User>>,
    key: AppendKey,
    events: Vec<AppendEvent>,
    /// For events without one.
    ids: Vec<Uuid>,
    drafting: Drafting,
}

/// It has its place among the appends of its partition.
struct Begun {
    pending: PendingAppend,
    answer: Answer,
    given: Option<Box<Given>>,
}

impl Large {
    fn begin(self, arrival: Arrival, answer: Option<Answer>) -> Result<Begun, Refusal> {
        let Self { shared, user, key, events, ids, drafting } = self;
        let streams = || events.iter().map(|event| event.stream_id.detached()).collect();
        let answer = answer.unwrap_or_else(|| Answer::Many(streams()));
        let given = Given::of((&shared, user.as_ref()), key.partition_key(), &events);
        let mut ids = ids.into_iter();
        let next_id = || ids.next().expect("as many were drawn as are needed");
        let transaction = drafting.transaction(&key, events.into_iter(), next_id)?;
        let pending = shared.database.begin_append(transaction, arrival);
        Ok(Begun { pending, answer, given })
    }
}

impl Begun {
    async fn reply(self, shared: &Shared, partition: PartitionId, dialect: Dialect) -> Reply {
        let Self { pending, answer, given } = self;
        let result = pending.await;
        if let (Err(AppendError::Duplicate { event_id, .. }), Some(given)) = (&result, given) {
            return given.refuse(*event_id, partition).await;
        }
        match (result, answer) {
            (Ok(result), Answer::Many(streams)) => {
                apart(&shared.io, move || Reply::appended_long(result, &streams, dialect)).await
            }
            (result, answer) => reply_to_append(result, answer),
        }
    }
}
