//! Detects positions beyond the next event, which come from another database or from a later state of this one. A client
//! that resumed there would miss events, so the server reports them. Waiting for the very next event is not such a position.

use bytes::Bytes;
use futures_util::future::join_all;
use sierradb::{ReadError, Source, Subject};

use crate::store::Store;
use crate::subscription::read::read_on;

/// A source that ends before its position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ahead {
    /// Its stream id, or the number of its partition.
    pub(crate) name: Bytes,
    /// The version or sequence that comes next there.
    pub(crate) end: u64,
    /// The one that is waited for.
    pub(crate) next: u64,
}

impl Ahead {
    /// As replies and frames have it.
    pub(crate) fn told(ahead: &[Self]) -> impl ExactSizeIterator<Item = (Bytes, u64)> {
        ahead.iter().map(|it| (it.name.clone(), it.end))
    }
}

/// The name by which `FROM MAP` knows a source.
pub(crate) fn name(source: &Source) -> Bytes {
    match &source.subject {
        Subject::Stream(stream_id) => stream_id.to_bytes(),
        Subject::Partition => Bytes::from(source.partition.to_string()),
    }
}

/// Those of `sources` that end before their position. Where nobody can say, nothing is told.
pub(crate) async fn find<'a>(
    database: &Store,
    sources: impl Iterator<Item = &'a Source>,
) -> Vec<Ahead> {
    let look = |source| async move { look_at(database, source).await.ok().flatten() };
    let waiting = sources.filter(|source| source.next > 0 && !source.is_cut());
    join_all(waiting.map(look)).await.into_iter().flatten().collect()
}

async fn look_at(database: &Store, source: &Source) -> Result<Option<Ahead>, ReadError> {
    let (partition, next) = (source.partition, source.next);
    // Nearly always this node has heard of the event before: then nobody else is asked.
    let here = match &source.subject {
        Subject::Stream(id) => after(database.local().stream_version(partition, id).await),
        Subject::Partition => Ok(database.watch_all().watermark(partition)),
    };
    let end = match (here, database.node()) {
        (Ok(end), _) if end >= next => return Ok(None),
        (end, None) => end?,
        (_, Some(_)) => match &source.subject {
            Subject::Stream(id) => after(database.stream_version(partition, id).await)?,
            Subject::Partition => database.next_sequence(partition).await?,
        },
    };
    if end >= next {
        return Ok(None);
    }
    // It may end there because the disk is damaged: a read at that place says so, here and to who goes on from it.
    read_on(database, source, 1, 1).await?;
    Ok(Some(Ahead { name: name(source), end, next }))
}

fn after(last: Result<Option<u64>, ReadError>) -> Result<u64, ReadError> {
    last.map(|last| last.map_or(0, |last| last + 1))
}
