//! Repeats an append without a key with the key that its stream turns out to have.
//!
//! Invariant: an append is repeated only once it is the oldest request of its connection. The later appends to its stream
//! are refused in the same way, so they keep their order.

use std::sync::Arc;

use sierradb::Transaction;
use sierradb::internal::Arrival;
use sierradb_io::{Fut, site};
use sierradb_net::Dialect;
use sierradb_protocol::StreamId;
use uuid::Uuid;

use super::SubmittedEvents;
use super::large_append::QueuedAppend;
use crate::base::errors;
use crate::serve::session::{Reply, ReplyFormat};
use crate::serve::shared::Shared;

/// An append that has failed with [`AppendError::Misplaced`](sierradb::AppendError::Misplaced).
pub(crate) struct MisplacedAppend {
    pub(crate) stream_id: StreamId,
    /// The key of a stream with that id.
    pub(crate) key: Uuid,
    pub(crate) transaction: Box<Transaction>,
    pub(crate) format: ReplyFormat,
    pub(crate) submitted: Option<Box<SubmittedEvents>>,
    pub(crate) dialect: Dialect,
}

impl MisplacedAppend {
    pub(crate) fn repeat(self, shared: Arc<Shared>) -> Fut<'static, Reply> {
        let Self { stream_id, mut key, transaction, format, mut submitted, dialect } = self;
        Box::pin(async move {
            let (database, clock) = (&shared.database, shared.io.clock());
            shared.io.mark(site!("append.redirected"));
            if database.local().may_have_ambiguous_ids() || !database.local().has_all_pointers() {
                key = match database.ids(database.now()).key_of(&stream_id).await {
                    Ok(key) => key,
                    Err(error) => return errors::read_refusal(error).into(),
                };
            }
            let write_id = submitted.as_ref().and_then(|it| it.write_id.as_deref());
            let transaction = transaction.with_key(key, write_id);
            submitted.iter_mut().for_each(|it| it.follow(&transaction));
            let arrival = Arrival { now: clock.now(), wall_ns: clock.wall_ns() };
            let pending = database.begin_append(transaction, arrival);
            let queued = QueuedAppend { pending, format, submitted };
            queued.reply(&shared, database.partition_of_key(key), dialect).await
        })
    }
}
