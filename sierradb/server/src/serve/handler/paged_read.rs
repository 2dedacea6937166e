//! Converts each form of `EREAD` and `EALL` to a [`ReadPlan`], and starts `ESTREAMS`.

use std::sync::Arc;

use sierradb_net::Dialect;
use sierradb_protocol::command::{
    EAll, EAllFiltered, ERead, EReadFiltered, EStreams, FilteredSources, ReadSources,
};
use sierradb_protocol::{Filter, Refusal};

use super::Caller;
use super::budgeted_read::{BudgetedRead, reserve_reply, run_within_budget};
use crate::base::filter_budget::BudgetedSearch;
use crate::read::plan::{ReadContext, ReadPlan, ReadStart};
use crate::read::reply_budget::ReplyBudget;
use crate::read::{stream_list, unordered};
use crate::serve::session::{Reply, Work};

pub(super) fn eread(caller: &Caller<'_>, command: ERead) -> Work {
    let plan =
        basic_plan(caller, command.count(), command.bytes, ReadStart::Sources(command.sources));
    start_read(caller, ReadRequest::Events(ReadPlan { block_ms: command.block_ms, ..plan }))
}

pub(super) fn eread_filtered(caller: &Caller<'_>, command: EReadFiltered) -> Result<Work, Refusal> {
    let (count, search) = (command.count(), reserve_search(caller, &command.filter)?);
    let (from, search) = match command.sources {
        FilteredSources::Partitions(it) => {
            (ReadStart::Sources(ReadSources::Partitions(it)), search)
        }
        FilteredSources::Key { key, from } => {
            let key = caller.shared.database.key_rule().resolve(&key);
            (ReadStart::Key { key: key.uuid(), from }, search.with_key(key))
        }
    };
    let (plan, search) = (basic_plan(caller, count, command.bytes, from), Some(search));
    let EReadFiltered { block_ms, is_whole, is_reversed, .. } = command;
    let plan = ReadPlan { search, block_ms, is_whole, is_reversed, ..plan };
    Ok(start_read(caller, ReadRequest::Events(plan)))
}

pub(super) fn eall(caller: &Caller<'_>, all: EAll, is_ordered: bool) -> Work {
    let count = all.count();
    let start = ReadStart::Cursor { cursor: all.cursor, start: None, is_ordered };
    let plan = basic_plan(caller, count, None, start);
    start_read(caller, ReadRequest::Events(plan))
}

pub(super) fn eall_filtered(caller: &Caller<'_>, command: EAllFiltered) -> Result<Work, Refusal> {
    let EAllFiltered { is_ordered, with_position, is_whole, is_reversed, .. } = command;
    let EAllFiltered { all, filter, bytes, block_ms, .. } = command;
    let search = (!is_ordered || is_whole || is_reversed || !filter.is_empty())
        .then(|| reserve_search(caller, &filter))
        .transpose()?;
    let count = all.count();
    let start = ReadStart::Cursor { cursor: all.cursor, start: command.start, is_ordered };
    let plan = basic_plan(caller, count, bytes, start);
    let plan = ReadPlan { search, block_ms, with_position, is_whole, is_reversed, ..plan };
    Ok(start_read(caller, ReadRequest::Events(plan)))
}

pub(super) fn estreams(caller: &Caller<'_>, command: EStreams) -> Work {
    start_read(caller, ReadRequest::Streams(command, caller.state.dialect))
}

/// Fails if the server's memory budget for filters is exhausted.
pub(super) fn reserve_search(
    caller: &Caller<'_>,
    filter: &Filter,
) -> Result<BudgetedSearch, Refusal> {
    caller.shared.filters.reserve(filter)
}

/// Plans a read that has no filter and does not block.
fn basic_plan(caller: &Caller<'_>, count: u64, bytes: Option<u64>, start: ReadStart) -> ReadPlan {
    let bytes = bytes.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX);
    let (max_bytes, dialect) =
        (bytes.min(caller.shared.reader.reply_max_bytes), caller.state.dialect);
    ReadPlan {
        start,
        search: None,
        count,
        max_bytes,
        block_ms: None,
        received: caller.now,
        dialect,
        with_position: false,
        is_whole: false,
        is_reversed: false,
    }
}

fn start_read(caller: &Caller<'_>, request: ReadRequest) -> Work {
    let reader = match &request {
        ReadRequest::Events(ReadPlan {
            start: ReadStart::Cursor { is_ordered: true, .. }, ..
        }) => &caller.shared.reader,
        ReadRequest::Events(_) | ReadRequest::Streams(..) => caller.reader(),
    };
    let read = PendingRead { reader: Arc::clone(reader), request };
    let future = Box::pin(run_within_budget(caller.shared.output.clone(), read));
    Work::Read { future, partition: None }
}

enum ReadRequest {
    Events(ReadPlan),
    Streams(EStreams, Dialect),
}

struct PendingRead {
    reader: Arc<ReadContext>,
    request: ReadRequest,
}

impl BudgetedRead for PendingRead {
    async fn read(&self, meter: &mut ReplyBudget) -> Reply {
        let bytes = match &self.request {
            ReadRequest::Events(plan) => unordered::run(&self.reader, plan, meter).await,
            ReadRequest::Streams(command, dialect) => {
                stream_list::list_streams(&self.reader, command, *dialect).await
            }
        };
        reserve_reply(meter, bytes.map(Reply::Encoded))
    }
}
