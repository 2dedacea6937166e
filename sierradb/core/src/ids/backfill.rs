//! Gives the streams of an older release, a restore or a repair their pointers.
//!
//! It reads the first event of every stream. Its position is not saved: after a restart, it passes the streams that have
//! their pointers without a write.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use sierradb_protocol::{Filter, PartitionId, StreamId};

use super::Ids;
use super::claim::Step;
use crate::base::error::AppendError;
use crate::base::features::Feature;
use crate::base::knobs::{BACKFILL_PAGE_STREAMS, CLAIM_BATCH_IDS};
use crate::base::limits::BACKFILL_RETRY_PAUSE;
use crate::base::pointer::{IdRequest, NewPointer, Pointer, Verdict, Want};
use crate::base::search_query::Search;

/// The progress of a backfill. From its start, no stream may be created outside its home without a pointer.
#[derive(Debug, Default)]
pub struct Backfill {
    partition: u16,
    next_sequence: u64,
    has_warned: bool,
}

impl Backfill {
    /// Handles the next page of streams, and returns whether all are done. After a failure, it pauses.
    pub async fn step(&mut self, ids: &Ids<'_>) -> bool {
        if self.partition == ids.local().partition_count() {
            return true;
        }
        match self.try_step(ids).await {
            Ok(()) => tokio::task::yield_now().await,
            Err(error) => {
                let is_lasting =
                    !error.is_retryable() || matches!(error, AppendError::DiskFull { .. });
                if is_lasting && !std::mem::replace(&mut self.has_warned, true) {
                    let error = &error as &dyn std::error::Error;
                    tracing::warn!(
                        partition = self.partition,
                        error,
                        "failed to record where the streams with their own keys are; retrying. Until that succeeds, new and missing streams are looked up in all buckets"
                    );
                }
                ids.local().store.io.sleep(BACKFILL_RETRY_PAUSE).await;
            }
        }
        false
    }

    async fn try_step(&mut self, ids: &Ids<'_>) -> Result<(), AppendError> {
        let partition = PartitionId::new(self.partition);
        let search = Search::new(Filter::default().without_payload()).only_first_events();
        let page =
            ids.0.search(partition, &search, self.next_sequence, BACKFILL_PAGE_STREAMS.get());
        let page = page.await.map_err(AppendError::Read)?;
        let mut by_bucket = BTreeMap::<u16, Vec<IdRequest>>::new();
        for first in page.events.into_iter().filter(|it| it.stream_version == 0) {
            let Ok(stream_id) = StreamId::from_bytes(first.stream_id) else { continue };
            let home = ids.local().home_of(&stream_id);
            if home != partition {
                let request = IdRequest { stream_id, partition, want: Want::Claim };
                by_bucket.entry(ids.bucket_of(home)).or_default().push(request);
            }
        }
        let batches = by_bucket.values().flat_map(|it| it.chunks(CLAIM_BATCH_IDS.get()));
        let adopt = |batch| ids.run_rounds(batch, |request, _| Box::pin(ids.adopt(request)));
        for verdict in join_all(batches.map(adopt)).await.into_iter().flatten() {
            if let Verdict::Failed(error) = verdict {
                return Err(error);
            }
        }
        match page.has_more {
            true => self.next_sequence = page.next,
            false => (self.partition, self.next_sequence) = (self.partition + 1, 0),
        }
        Ok(())
    }
}

impl Ids<'_> {
    /// Decides which pointer a stream that exists needs.
    async fn adopt(&self, request: &IdRequest) -> Result<Step, AppendError> {
        let &IdRequest { stream_id: ref id, partition, .. } = request;
        let mut survey = self.survey(id, self.local().home_of(id), false).await?;
        if !survey.holders.contains(&partition) {
            survey.holders.push(partition);
        }
        self.fence_holder(id, partition, &mut survey).await?;
        let pointer = match survey.named(id) {
            Some(named) if named == survey.home || Some(named) == survey.pointed() => None,
            Some(named) => Some(Pointer::At(named)),
            None => Some(Pointer::Ambiguous),
        };
        // A restore to an earlier moment, or a repair, can keep a pointer and lose the note of its feature.
        if matches!(survey.pointer, Some(Pointer::Ambiguous | Pointer::Chosen(_))) {
            self.0.enable(Feature::AmbiguousIds).await?;
        }
        Ok(match pointer.filter(|it| Some(*it) != survey.pointer) {
            Some(pointer) => {
                Step::Write(NewPointer { id: id.clone(), pointer, replaces: survey.version })
            }
            None => Step::Done(Verdict::Free),
        })
    }
}
