//! Passes the [claims](crate::append::claims) of a bucket's waiting appends to the node's resolver, in batches.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use sierradb_protocol::{PartitionId, StreamId};

use super::state::Bucket;
use crate::base::error::AppendError;
use crate::base::knobs::{CLAIM_BATCH_IDS, CLAIM_BATCHES_AT_ONCE};
use crate::base::pointer::{IdRequest, Verdict};

impl Bucket {
    pub(crate) fn claim_ahead(&self, partition: PartitionId, id: &StreamId) {
        self.admission().claims().anticipate((partition, id.detached()));
        self.claims_wake.notify_one();
    }

    /// Never returns.
    pub(super) async fn run_claims(&self, partition_count: u16) {
        let mut running = FuturesUnordered::new();
        loop {
            let room = CLAIM_BATCHES_AT_ONCE.get().saturating_sub(running.len());
            let (timeout, (ticket, requests)) = {
                let mut admission = self.admission();
                (
                    admission.timeout(),
                    admission.claims().take_requests(room * CLAIM_BATCH_IDS.get()),
                )
            };
            let (rule, mut by_home) =
                (self.feed.features().key_rule(), BTreeMap::<_, Vec<_>>::new());
            for request in requests {
                let home =
                    PartitionId::of_key(rule.key_of(request.stream_id.as_bytes()), partition_count);
                by_home
                    .entry(home.get() % self.segment_set.bucket_count())
                    .or_default()
                    .push(request);
            }
            for (home, requests) in by_home {
                // The appends that wait behind a failed claim need the rest of their time.
                let resolve =
                    |it: &[_]| self.resolve_batch(ticket, home, it.to_vec(), timeout * 3 / 4);
                running.extend(requests.chunks(CLAIM_BATCH_IDS.get()).map(resolve));
            }
            let first = tokio::select! {
                biased; // a grant should be used before a fence arrives
                Some(batch) = running.next() => batch,
                () = self.claims_wake.notified(), if running.len() < CLAIM_BATCHES_AT_ONCE.get() => continue,
            };
            let mut ready = vec![first];
            while let Some(Some(batch)) = running.next().now_or_never() {
                ready.push(batch);
            }
            let now_ns = self.io.clock().wall_ns();
            self.with_admission(|admission, view, answers| {
                for (ticket, requests, verdicts) in ready {
                    for (request, verdict) in requests.into_iter().zip(verdicts) {
                        admission.claims().answer(ticket, request, verdict);
                    }
                }
                admission.replan_waiting(view, now_ns, answers)
            });
        }
    }

    async fn resolve_batch(
        &self,
        ticket: u64,
        home: u16,
        requests: Vec<IdRequest>,
        timeout: Duration,
    ) -> (u64, Vec<IdRequest>, Vec<Verdict>) {
        let resolver = self.feed.id_resolver.get().expect("without one, no claim is queued");
        let verdicts = self.io.timeout(timeout, resolver.resolve(&requests)).await;
        let late = |request: &IdRequest| {
            Verdict::Failed(match self.admission().is_standalone() {
                true => AppendError::Busy { partition_id: request.partition.get() },
                false => AppendError::NoLeader { bucket_id: home, waited: timeout },
            })
        };
        let verdicts = verdicts.unwrap_or_else(|| requests.iter().map(late).collect());
        (ticket, requests, verdicts)
    }
}
