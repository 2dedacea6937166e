//! Claims stream ids for partitions, and takes over the claims that no stream has followed.

use std::time::Duration;

use futures_util::future::join_all;
use sierradb_io::{mutant, site};
use sierradb_protocol::{PartitionId, StreamId};

use super::Ids;
use super::locate::Survey;
use crate::base::error::{AppendError, ReadError};
use crate::base::features::Feature;
use crate::base::limits::{CLAIM_RETRY_PAUSE, TAKEOVER_PAUSE};
use crate::base::pointer::{self, IdRequest, NewPointer, Pointer, Verdict, Want};

/// The most bytes that one pointer adds to a transaction, beside its id.
const POINTER_BYTES: u64 = 300;

/// What one round does for an id.
pub(super) enum Step {
    Done(Verdict),
    /// The id is granted once this is committed.
    Write(NewPointer),
}

impl Ids<'_> {
    /// Returns a verdict for each of `requests`, whose homes are all in one bucket. It retries until the future is dropped.
    pub async fn resolve(&self, requests: &[IdRequest]) -> Vec<Verdict> {
        let decide = async |request: &IdRequest, waited: Option<Duration>| {
            let IdRequest { stream_id: id, partition, want } = request;
            let home = self.local().home_of(id);
            // Nearly all ids are free, so the first round does not ask.
            if waited.is_none()
                && *want > Want::Find
                && home != *partition
                && self.local().has_all_pointers()
            {
                let pointer = Pointer::At(*partition);
                return Ok(Step::Write(NewPointer { id: id.clone(), pointer, replaces: None }));
            }
            self.decide(request, home, waited.unwrap_or_default()).await
        };
        self.run_rounds(requests, |request, waited| Box::pin(decide(request, waited))).await
    }

    /// Repeats `decide` for each request until it is done or its pointer is committed. After the first round, `decide` also
    /// gets the time since that began.
    pub(super) async fn run_rounds<'r>(
        &self,
        requests: &'r [IdRequest],
        decide: impl Fn(
            &'r IdRequest,
            Option<Duration>,
        ) -> sierradb_io::Fut<'r, Result<Step, AppendError>>,
    ) -> Vec<Verdict> {
        let (io, mut verdicts) = (&self.local().store.io, vec![None; requests.len()]);
        let (began, mut waited) = (io.clock().now(), None);
        loop {
            let open: Vec<_> =
                verdicts.iter_mut().zip(requests).filter(|it| it.0.is_none()).collect();
            if open.is_empty() {
                return verdicts.into_iter().flatten().collect();
            }
            let steps = join_all(open.iter().map(|it| decide(it.1, waited))).await;
            let (mut pointers, mut writers) = (Vec::<NewPointer>::new(), Vec::new());
            let mut room = self.local().max_transaction_bytes();
            for ((verdict, _), step) in open.into_iter().zip(steps) {
                match step {
                    Ok(Step::Done(done)) => *verdict = Some(done),
                    Ok(Step::Write(new)) => {
                        let bytes = POINTER_BYTES + new.id.as_bytes().len() as u64;
                        let fits = bytes <= room && pointers.iter().all(|it| it.id != new.id);
                        if fits || pointers.is_empty() {
                            room = room.saturating_sub(bytes);
                            pointers.push(new);
                            writers.push(verdict);
                        }
                    }
                    Err(error) => *verdict = self.verdict_after(error).await,
                }
            }
            let outcome = match self.write_pointers(&pointers).await {
                Ok(()) => Some(Verdict::Granted),
                Err(error) => self.verdict_after(error).await,
            };
            writers.into_iter().for_each(|it| it.clone_from(&outcome));
            waited = Some(io.clock().now().since(began));
        }
    }

    /// Returns the verdict after `error`, or `None` if another round should follow.
    async fn verdict_after(&self, error: AppendError) -> Option<Verdict> {
        let io = &self.local().store.io;
        match error {
            AppendError::WrongVersion { .. } => io.mark(site!("claim.conflict")),
            AppendError::OutcomeUnknown { .. } => io.sleep(CLAIM_RETRY_PAUSE).await,
            AppendError::Read(ReadError::NoLeader { bucket_id }) => {
                let waited = Duration::ZERO;
                return Some(Verdict::Failed(AppendError::NoLeader { bucket_id, waited }));
            }
            error => return Some(Verdict::Failed(error)),
        }
        None
    }

    pub(super) async fn write_pointers(&self, pointers: &[NewPointer]) -> Result<(), AppendError> {
        let Some(first) = pointers.first() else { return Ok(()) };
        let is_ambiguous = pointers.iter().any(|it| !matches!(it.pointer, Pointer::At(_)));
        if !self.local().features().contains(Feature::Pointers) {
            self.0.enable(Feature::Pointers).await?;
        }
        if is_ambiguous {
            self.0.enable(Feature::AmbiguousIds).await?;
        }
        let bucket_id = self.bucket_of(self.local().home_of(&first.id));
        self.0.append(pointer::transaction(&self.local().store.io, bucket_id, pointers)).await
    }

    async fn decide(
        &self,
        &IdRequest { ref stream_id, partition, want }: &IdRequest,
        home: PartitionId,
        waited: Duration,
    ) -> Result<Step, AppendError> {
        let searches = !self.local().has_all_pointers();
        let mut survey = self.survey(stream_id, home, searches).await?;
        if want > Want::Find && survey.holders.is_empty() {
            if survey.pointed().is_some_and(|holder| holder < partition) {
                self.local().store.io.sleep(TAKEOVER_PAUSE + waited).await;
            }
            self.fence_holder(stream_id, partition, &mut survey).await?;
        }
        let named = survey.named(stream_id);
        let other = named.or_else(|| survey.holders.iter().copied().find(|it| *it != partition));
        let (id, replaces) = (stream_id.clone(), survey.version);
        Ok(match (other.filter(|it| *it != partition), want) {
            (Some(_), Want::Second) => {
                let pointer = survey.pointer.filter(|it| matches!(it, Pointer::Chosen(_)));
                Step::Write(NewPointer {
                    id,
                    pointer: pointer.unwrap_or(Pointer::Ambiguous),
                    replaces,
                })
            }
            (Some(other), _) => Step::Done(Verdict::Taken(
                self.key_in(other, &id).await.map_err(AppendError::Read)?,
            )),
            // If the partition has the stream, its planner sees that.
            (None, _) if want == Want::Find || named.is_some() => Step::Done(Verdict::Free),
            (None, _) => Step::Write(NewPointer { id, pointer: Pointer::At(partition), replaces }),
        })
    }

    pub(super) async fn survey(
        &self,
        id: &StreamId,
        home: PartitionId,
        searches: bool,
    ) -> Result<Survey, AppendError> {
        let mut survey = self.read_pointer(id, home).await.map_err(AppendError::Read)?;
        self.find_holders(id, &mut survey, searches).await.map_err(AppendError::Read)?;
        Ok(survey)
    }

    /// If the pointer names another partition than `own` that lacks the stream, cancels its claim. Adds that partition to
    /// the holders if it was faster.
    pub(super) async fn fence_holder(
        &self,
        id: &StreamId,
        own: PartitionId,
        survey: &mut Survey,
    ) -> Result<(), AppendError> {
        let holder = survey.pointed().filter(|it| *it != own && !survey.holders.contains(it));
        let (Some(holder), io) = (holder, &self.local().store.io) else { return Ok(()) };
        io.mark(site!("claim.fence"));
        if !mutant!(io, takeover_without_fence) {
            self.0.append(pointer::fence(io, self.bucket_of(holder), holder, id)).await?;
        }
        if self.has_stream(holder, id).await.map_err(AppendError::Read)? {
            survey.holders.push(holder);
        }
        Ok(())
    }
}
