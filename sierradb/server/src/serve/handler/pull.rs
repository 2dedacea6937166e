//! Converts each form of `EREAD` and `EALL` to a [`ReadPlan`], and starts `ESTREAMS`.

use std::sync::Arc;

use sierradb_net::Dialect;
use sierradb_protocol::command::{
    EAll, EAllFiltered, ERead, EReadFiltered, EStreams, FilteredSources, ReadSources,
};
use sierradb_protocol::{Filter, Refusal};

use super::long::{LongRead, admit, measured};
use super::{Caller, mistakes};
use crate::base::filters::HeldSearch;
use crate::read::meter::Meter;
use crate::read::plan::{ReadPlan, Reader, Start};
use crate::read::{list, pull};
use crate::serve::session::{Reply, Work};

pub(super) fn read(caller: &Caller<'_>, command: ERead) -> Work {
    if let ReadSources::Streams(streams) = &command.sources {
        mistakes::check_streams(caller, "EREAD STREAMS", streams);
    }
    let plan = plan(caller, command.count(), command.bytes, Start::Sources(command.sources));
    start(caller, Request::Events(ReadPlan { block_ms: command.block_ms, ..plan }))
}

pub(super) fn read_filtered(caller: &Caller<'_>, command: EReadFiltered) -> Result<Work, Refusal> {
    let (count, search) = (command.count(), hold(caller, &command.filter)?);
    let (from, search) = match command.sources {
        FilteredSources::Partitions(it) => (Start::Sources(ReadSources::Partitions(it)), search),
        FilteredSources::Key { key, from } => {
            let key = caller.shared.database.key_rule().resolve(&key);
            (Start::Key { key: key.uuid(), from }, search.with_key(key))
        }
    };
    let (plan, search) = (plan(caller, count, command.bytes, from), Some(search));
    let EReadFiltered { block_ms, is_whole, is_reversed, .. } = command;
    Ok(start(caller, Request::Events(ReadPlan { search, block_ms, is_whole, is_reversed, ..plan })))
}

pub(super) fn all(caller: &Caller<'_>, all: EAll, is_ordered: bool) -> Work {
    let plan = plan(
        caller,
        all.count(),
        None,
        Start::Cursor { cursor: all.cursor, start: None, is_ordered },
    );
    start(caller, Request::Events(plan))
}

pub(super) fn all_filtered(caller: &Caller<'_>, command: EAllFiltered) -> Result<Work, Refusal> {
    let EAllFiltered {
        all,
        filter,
        bytes,
        block_ms,
        is_ordered,
        with_position,
        is_whole,
        is_reversed,
        ..
    } = command;
    let search = (!is_ordered || is_whole || is_reversed || !filter.is_empty())
        .then(|| hold(caller, &filter))
        .transpose()?;
    let plan = plan(
        caller,
        all.count(),
        bytes,
        Start::Cursor { cursor: all.cursor, start: command.start, is_ordered },
    );
    Ok(start(
        caller,
        Request::Events(ReadPlan {
            search,
            block_ms,
            with_position,
            is_whole,
            is_reversed,
            ..plan
        }),
    ))
}

pub(super) fn streams(caller: &Caller<'_>, command: EStreams) -> Work {
    mistakes::check_values(caller, command.prefix.iter().map(|it| ("PREFIX", it)));
    start(caller, Request::Streams(command, caller.state.dialect))
}

/// Builds the search for the filter of a read or subscription. Fails if the server's memory budget for filters is
/// exhausted.
pub(super) fn hold(caller: &Caller<'_>, filter: &Filter) -> Result<HeldSearch, Refusal> {
    mistakes::check_selectors(caller, filter.alternatives.iter());
    mistakes::check_time(caller, "SINCE", filter.since_ms);
    caller.shared.filters.hold(filter)
}

/// Plans a read that has no filter and does not block.
fn plan(caller: &Caller<'_>, count: u64, bytes: Option<u64>, start: Start) -> ReadPlan {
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

fn start(caller: &Caller<'_>, request: Request) -> Work {
    let reader = match &request {
        Request::Events(ReadPlan { start: Start::Cursor { is_ordered: true, .. }, .. }) => {
            &caller.shared.reader
        }
        Request::Events(_) | Request::Streams(..) => caller.reader(),
    };
    let read = PendingRead { reader: Arc::clone(reader), request };
    Work::Read { future: Box::pin(measured(caller.shared.output.clone(), read)), partition: None }
}

enum Request {
    Events(ReadPlan),
    Streams(EStreams, Dialect),
}

struct PendingRead {
    reader: Arc<Reader>,
    request: Request,
}

impl LongRead for PendingRead {
    async fn read(&self, meter: &mut Meter) -> Reply {
        let bytes = match &self.request {
            Request::Events(plan) => pull::run(&self.reader, plan, meter).await,
            Request::Streams(command, dialect) => list::list(&self.reader, command, *dialect).await,
        };
        admit(meter, bytes.map(Reply::Encoded))
    }
}
