//! Runs one read for each of many streams or partitions, so that their round trips to other nodes overlap.

use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use sierradb::ReadError;
use sierradb_protocol::PartitionId;

use crate::base::knobs::{CLUSTER_LOOKUPS_AT_ONCE, LOCAL_READS_AT_ONCE};
use crate::data::store::Store;

/// Runs `lookups`, whose results are small, and returns the results in order or the first error.
pub(crate) async fn run_lookups<T, F: Future<Output = Result<T, ReadError>>>(
    store: &Store,
    lookups: impl Iterator<Item = F>,
) -> Result<Vec<T>, ReadError> {
    // In a cluster, a lookup in a local replica waits for other nodes too.
    let at_once = match store.node() {
        Some(_) => CLUSTER_LOOKUPS_AT_ONCE.get(),
        None => LOCAL_READS_AT_ONCE.get(),
    };
    stream::iter(lookups).buffered(at_once).try_collect().await
}

/// Runs `read` for each of `requests`, and yields the results in any order. Only a few reads per node run at once,
/// because each can load a large event.
pub(super) fn read_each<T, F: Future>(
    store: &Store,
    requests: Vec<(PartitionId, T)>,
    read: impl Fn((PartitionId, T)) -> F + Copy,
) -> impl Stream<Item = F::Output> {
    let (remote, local): (Vec<_>, Vec<_>) =
        requests.into_iter().partition(|(partition, _)| store.is_remote(*partition));
    let nodes =
        store.node().filter(|_| !remote.is_empty()).map_or(1, |it| it.members().len().max(1));
    stream::select(
        stream::iter(remote).map(read).buffer_unordered(nodes * LOCAL_READS_AT_ONCE.get()),
        stream::iter(local).map(read).buffer_unordered(LOCAL_READS_AT_ONCE.get()),
    )
}
