//! Reads entries from disk for replicas that lag far behind, one read at a time.

use std::collections::VecDeque;

use sierradb::internal::replica::ReplicaEntry;
use sierradb_io::Fut;

use crate::base::knobs::MAX_FETCHES;
use crate::replica::log_storage::FetchRequest;

pub(crate) type FetchResult = (FetchRequest, Vec<ReplicaEntry>);

/// The queue of disk reads for lagging replicas.
#[derive(Default)]
pub(crate) struct FetchQueue {
    /// The queued requests. A read in progress belongs to the first one.
    requests: VecDeque<FetchRequest>,
    reading: Option<Fut<'static, Vec<ReplicaEntry>>>,
}

impl FetchQueue {
    /// Queues a read. Raft repeats its request with every append, so requests for the same index share one read.
    /// Otherwise duplicates would delay all later reads.
    pub(crate) fn push(&mut self, wanted: FetchRequest) {
        let has_room = self.requests.len() < MAX_FETCHES.get();
        let known = self.requests.iter_mut().find(|it| it.index == wanted.index);
        match known {
            Some(known) => known.merge(wanted),
            None if has_room => self.requests.push_back(wanted),
            None => {} // the queue is full; Raft asks again
        }
    }

    pub(crate) fn start_next(&mut self, read: impl FnOnce(u64) -> Fut<'static, Vec<ReplicaEntry>>) {
        if let (None, Some(next)) = (&self.reading, self.requests.front()) {
            self.reading = Some(read(next.index));
        }
    }

    /// Waits for the read in progress. Never completes if there is none.
    pub(crate) async fn next_result(&mut self) -> FetchResult {
        let entries = match &mut self.reading {
            Some(reading) => reading.await,
            None => std::future::pending().await,
        };
        self.reading = None;
        let wanted = self.requests.pop_front().expect("every read has a request");
        (wanted, entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Raft repeats a fetch request with every append. Without shared reads, a lagging replica would receive only one
    /// segment every two seconds.
    #[tokio::test]
    async fn requests_for_the_same_entries_share_a_read() {
        let mut fetches = FetchQueue::default();
        let mut reads = Vec::new();
        for index in [7, 7, 7, 9, 7] {
            fetches.push(FetchRequest::new(index));
            fetches.start_next(|index| {
                reads.push(index);
                Box::pin(async { Vec::new() })
            });
        }
        assert_eq!(fetches.next_result().await.0.index, 7);
        fetches.start_next(|index| {
            reads.push(index);
            Box::pin(async { Vec::new() })
        });
        assert_eq!(fetches.next_result().await.0.index, 9);
        assert_eq!(reads, [7, 9]);
    }
}
