//! Detects requested start positions that are beyond the end of a stream or partition.
//!
//! Such a position comes from another database, or from before a restore. A client that resumed there would miss
//! events, so the server reports it. The position of the next event to be appended is valid, and is not reported.

use bytes::Bytes;
use sierradb::ReadError;
use sierradb::internal::{Source, Subject};

use crate::data::store::Store;
use crate::read::batch::read_unfiltered;
use crate::read::concurrent::run_lookups;
use crate::read::start_positions::find_end;

/// A stream or partition that ends before the position from which the client asked to read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StartPastEnd {
    /// The stream id or the partition number.
    pub(crate) name: Bytes,
    /// The version or sequence that the source's next event will get.
    pub(crate) end: u64,
    /// The position that the client requested.
    pub(crate) next: u64,
}

impl StartPastEnd {
    /// Returns the name and end position of each stream or partition, as listed in the `ahead` reply field and push
    /// frame.
    pub(crate) fn reply_entries(ahead: &[Self]) -> impl ExactSizeIterator<Item = (Bytes, u64)> {
        ahead.iter().map(|it| (it.name.clone(), it.end))
    }
}

/// Returns the stream id or partition number of `source`, as a client writes it in `FROM MAP`.
pub(crate) fn source_name(source: &Source) -> Bytes {
    match &source.subject {
        Subject::Stream(stream_id) => stream_id.to_bytes(),
        Subject::Partition => Bytes::from(source.partition.to_string()),
    }
}

/// A source is omitted if looking up its end fails.
pub(crate) async fn find<'a>(
    database: &Store,
    sources: impl Iterator<Item = &'a Source>,
) -> Vec<StartPastEnd> {
    let look =
        |source: Source| async move { Ok(check_source(database, &source).await.ok().flatten()) };
    let waiting: Vec<_> =
        sources.filter(|source| source.next > 0 && !source.is_cut()).cloned().collect();
    let found = run_lookups(database, waiting.into_iter().map(look)).await;
    found.into_iter().flatten().flatten().collect()
}

async fn check_source(
    database: &Store,
    source: &Source,
) -> Result<Option<StartPastEnd>, ReadError> {
    let (partition, next) = (source.partition, source.next);
    // Check the local replica first. It nearly always has the event before the requested position, so no other node has
    // to be asked.
    let here = match &source.subject {
        Subject::Stream(id) => next_position(database.local().stream_version(partition, id).await),
        Subject::Partition => Ok(database.watermark(partition)),
    };
    let (current, mut source) = (database.linearizable(), source.clone());
    let end = match (here, database.node()) {
        (Ok(end), _) if end >= next => return Ok(None),
        (end, None) if !source.is_unplaced() => end?,
        _ => Box::pin(find_end(&current, &mut source)).await?,
    };
    if end >= next {
        return Ok(None);
    }
    // Corruption can make the stream or partition look shorter than it is. In that case this probe read fails, so the
    // position is not reported as being beyond the end.
    read_unfiltered(database, &source, 1, 1).await?;
    Ok(Some(StartPastEnd { name: source_name(&source), end, next }))
}

fn next_position(last: Result<Option<u64>, ReadError>) -> Result<u64, ReadError> {
    last.map(|last| last.map_or(0, |last| last + 1))
}
