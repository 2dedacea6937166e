//! MULTI, EXEC, DISCARD, WATCH and UNWATCH.

use sierradb_protocol::{PartitionId, Refusal};

use crate::base::errors::internal;
use crate::serve::handler::append::{build_transaction, queue};
use crate::serve::handler::explain_duplicate::SubmittedEvents;
use crate::serve::handler::large_append::{self, is_large};
use crate::serve::handler::{Caller, Target, run};
use crate::serve::session::multi::{Multi, QueuedKind};
use crate::serve::session::state::SessionState;
use crate::serve::session::{ExecEntry, Reply, ReplyFormat, Work};

pub(crate) fn begin(caller: &mut Caller<'_>) -> Reply {
    if caller.state.multi.is_some() {
        return Refusal::NestedMulti.into();
    }
    caller.state.is_multi_refused = false;
    caller.state.multi = Some(Box::new(Multi::new(caller.shared, caller.client)));
    Reply::OK
}

pub(crate) fn discard(caller: &mut Caller<'_>) -> Reply {
    match caller.state.multi.take() {
        Some(_) => Reply::OK,
        None if std::mem::take(&mut caller.state.is_multi_refused) => Reply::OK,
        None => Refusal::WithoutMulti { command: "DISCARD" }.into(),
    }
}

/// Takes the open transaction from the connection for `EXEC`, and returns it as a dispatch `Target`. The transaction
/// ends even if `EXEC` is refused.
pub(crate) fn take_exec_target(state: &mut SessionState) -> Target {
    if std::mem::take(&mut state.is_multi_refused) {
        return Target::Refused(Refusal::Discarded);
    }
    let Some(mut multi) = state.multi.take() else {
        return Target::Refused(Refusal::WithoutMulti { command: "EXEC" });
    };
    match multi.take_error() {
        Some(fault) => Target::Refused(fault),
        None => {
            let partition = multi.partition();
            Target::Transaction(multi, partition)
        }
    }
}

/// Runs `EXEC`, which appends all queued events as one transaction.
pub(crate) fn execute(
    caller: &mut Caller<'_>,
    mut multi: Multi,
    partition: Option<PartitionId>,
) -> Work {
    let queued = std::mem::take(&mut multi.queued).into_iter();
    let parts = queued.map(|queued| {
        let answer = match queued.kind {
            QueuedKind::One => ReplyFormat::One,
            QueuedKind::Many(streams) => ReplyFormat::Many(streams),
            QueuedKind::Other(command) => {
                let reply = match run(caller, *command, Target::Nothing) {
                    Work::Done(reply) => reply,
                    _ => internal("a queued command did not complete synchronously").into(),
                };
                ReplyFormat::Ready(Box::new(reply))
            }
        };
        ExecEntry { command: queued.command, answer }
    });
    let parts = parts.collect();
    let (Some(key), Some(partition)) = (multi.key.take(), partition) else {
        return Work::Done(Reply::Executed(None, parts));
    };
    let events = std::mem::take(&mut multi.events);
    if is_large(&events) {
        let format = Some(ReplyFormat::Parts(parts));
        return large_append::append(caller, key, partition, events, format);
    }
    let given = SubmittedEvents::from_append(
        caller.shared,
        caller.state.user.as_ref(),
        key.partition_key(),
        &events,
    );
    let answer = ReplyFormat::Parts(parts);
    match build_transaction(caller, &key, events.into_iter()) {
        Ok(transaction) => queue(caller, partition, transaction, answer, given),
        Err(refusal) => Work::Done(refusal.into()),
    }
}
