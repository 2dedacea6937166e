//! ESEEK and EPSEEK: find the first event at or after a timestamp.
//!
//! Client-supplied timestamps need not be monotonic, so all events before the result must be read once. They are read
//! on another thread in fixed-size chunks (runs), and the highest timestamp up to the end of each run is
//! [cached](crate::read::timestamp_cache). A later search reads only one run, plus any events that are not cached yet.
//!
//! This first pass includes trimmed events, so the cache stays valid after a trim or its undo. A second pass continues
//! from the first pass's result to the first untrimmed event at or after the timestamp. The second pass also skips
//! streams that the user may not read, so the reply reveals nothing about their timestamps.

use std::sync::Arc;

use sierradb::internal::Subject;
use sierradb::{EventRef, EventVisitor, ReadError, ReadRange, Visited};
use sierradb_protocol::command::{EPSeek, ESeek};
use sierradb_protocol::{PartitionId, Refusal, Value};

use crate::base::compute::offload;
use crate::base::errors;
use crate::base::event_view::NANOS_PER_MILLI;
use crate::base::knobs::{FIRST_TIMES_READ, TIME_RUN_EVENTS};
use crate::data::store::Store;
use crate::data::stream_ids::Place;
use crate::read::timestamp_cache::{SeekStart, SeekTarget};
use crate::serve::handler::Caller;
use crate::serve::session::{Reply, Work};
use crate::serve::shared::Shared;
use crate::services::users::{Access, User};

pub(crate) fn seek_stream(caller: &Caller<'_>, partition: PartitionId, command: ESeek) -> Work {
    let searched = (
        Place::new(partition, command.partition_key),
        Subject::Stream(command.stream_id.detached()),
    );
    seek(caller, searched, command.timestamp_ms, None)
}

pub(crate) fn seek_partition(caller: &Caller<'_>, partition: PartitionId, command: EPSeek) -> Work {
    let Some(user) = &caller.state.user else { return Work::Done(Refusal::NotLoggedIn.into()) };
    let reads_all = user.prefixes(Access::Read).any(<[u8]>::is_empty);
    let reader = (!reads_all).then(|| Arc::clone(user));
    seek(caller, (Place::Keyed(partition), Subject::Partition), command.timestamp_ms, reader)
}

fn seek(
    caller: &Caller<'_>,
    searched: (Place, Subject),
    time_ms: u64,
    reader: Option<Arc<User>>,
) -> Work {
    let (shared, partition) = (Arc::clone(caller.shared), searched.0.partition());
    let future = Box::pin(async move {
        match find_by_time(&shared, searched, time_ms, reader).await {
            Ok(Some(place)) => Reply::integer(place),
            Ok(None) => Reply::Value(Value::Null),
            Err(error) => errors::read_refusal(error).into(),
        }
    });
    Work::Read { future, partition: Some(partition) }
}

/// Returns the position of the first event at or after `time_ms`, reading at most `TIME_RUN_EVENTS` events at a time.
async fn find_by_time(
    shared: &Shared,
    (place, subject): (Place, Subject),
    time_ms: u64,
    reader: Option<Arc<User>>,
) -> Result<Option<u64>, ReadError> {
    let searched = match &subject {
        Subject::Stream(id) => (shared.database.find(place, id).await?, subject),
        Subject::Partition => (place.partition(), subject),
    };
    let SeekStart { next, latest_ms } = shared.timestamps.seek_start(&searched, time_ms);

    let by_version = matches!(searched.1, Subject::Stream(_));
    let is_limited = reader.is_some();
    let (with_trimmed, found) = (true, None);
    let mut look =
        SeekVisitor { by_version, reader, time_ms, next, latest_ms, with_trimmed, found };
    // Start with a small batch, because the matching event is often close to the start position and each event may cost
    // a disk read.
    let mut count = FIRST_TIMES_READ.get();
    loop {
        let begin = look.next;
        let work = scan_chunk(shared.database.clone(), searched.clone(), look, count);
        count = count.saturating_mul(2);
        let (visited, seen) = offload(&shared.io, work).await?;
        look = seen;
        match look.found {
            Some(next) if look.with_trimmed && (is_limited || shared.database.may_have_trims()) => {
                (look, count) = (SeekVisitor { next, with_trimmed: false, found: None, ..look }, 1);
                continue;
            }
            Some(place) => return Ok(Some(place)),
            None => {}
        }
        if look.with_trimmed && look.next.is_multiple_of(TIME_RUN_EVENTS.get()) && look.next > begin
        {
            shared.timestamps.record(&searched, look.next, look.latest_ms);
        }
        if !visited.has_more {
            return Ok(None);
        }
    }
}

/// Examines up to `count` more events, stopping at the next position that is a multiple of `TIME_RUN_EVENTS`.
async fn scan_chunk(
    database: Store,
    (partition, subject): SeekTarget,
    mut look: SeekVisitor,
    count: u64,
) -> Result<(Visited, SeekVisitor), ReadError> {
    let rest = count.min(TIME_RUN_EVENTS.get() - look.next % TIME_RUN_EVENTS.get());
    let range = ReadRange::from(look.next, usize::try_from(rest).unwrap_or(usize::MAX));
    let visited = if look.with_trimmed {
        database.visit_with_trimmed(partition, &subject, range, &mut look).await
    } else {
        database.visit(partition, &subject, range, &mut look).await
    };
    visited.map(|visited| (visited, look))
}

/// A visitor that finds the first event at or after `time_ms`.
struct SeekVisitor {
    by_version: bool,
    /// The user whose permissions filter the events, or `None` if all searched events are readable.
    reader: Option<Arc<User>>,
    /// Whether this is the search's first pass, which includes trimmed events and events that the user may not read.
    with_trimmed: bool,
    time_ms: u64,
    /// The position after the last examined event.
    next: u64,
    /// The latest timestamp of the events before `next`.
    latest_ms: u64,
    found: Option<u64>,
}

impl EventVisitor for SeekVisitor {
    fn expect(&mut self, _events: usize) {}

    fn event(&mut self, event: &EventRef<'_>) {
        if self.found.is_some() {
            return;
        }
        let place = if self.by_version { event.stream_version } else { event.partition_sequence };
        let time_ms = event.timestamp_ns / NANOS_PER_MILLI;
        let may_read =
            |user: &User| self.with_trimmed || user.may_access(Access::Read, event.stream_id);
        if time_ms >= self.time_ms && self.reader.as_deref().is_none_or(may_read) {
            self.found = Some(place);
        }
        (self.next, self.latest_ms) = (place + 1, self.latest_ms.max(time_ms));
    }
}
