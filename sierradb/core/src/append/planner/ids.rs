//! Checks that the streams which a partition lacks exist in no other one. [`crate::base::pointer`] has the protocol.

use std::sync::Arc;

use sierradb_protocol::tenant::{is_tenant_key, tenant_of};
use sierradb_protocol::{Condition, ExpectedVersion, PartitionId, StreamId};
use uuid::Uuid;

use super::{PlanAttempt, PlanOutcome, Planner, check_version};
use crate::append::planned::PlannedEvent;
use crate::base::error::AppendError;
use crate::base::features::{Feature, Features};
use crate::base::feed::Feed;
use crate::base::note;
use crate::base::pointer::{self, Verdict, Want};
use crate::base::transaction::{KeyOrigin, Transaction};

/// What a planner needs to check stream ids.
#[derive(Debug)]
pub(crate) struct IdCheck {
    pub(crate) feed: Arc<Feed>,
    pub(crate) partition_count: u16,
    /// The bucket's hidden partition, if the database can have notes.
    pub(crate) hidden: Option<PartitionId>,
}

/// The state of the database, as far as it concerns the ids of one transaction.
#[derive(Clone, Copy)]
struct IdRules {
    features: Features,
    partition_count: u16,
    /// The hidden partition, if it may have pointers.
    pointers: Option<PartitionId>,
    /// False while a cluster has nodes of an older release, and in a database without hidden partitions.
    can_claim: bool,
}

impl IdRules {
    fn default_key(self, transaction: &Transaction, id: &StreamId) -> Uuid {
        match transaction.key_origin() {
            KeyOrigin::Implied => transaction.partition_key,
            KeyOrigin::Given | KeyOrigin::Copied => self.features.key_rule().key_of(id.as_bytes()),
        }
    }

    fn is_complete(self) -> bool {
        self.partition_count == 1 || self.features.contains(Feature::UniqueIds)
    }
}

/// The streams that a write's conditions require to be empty.
fn checked_empty(transaction: &Transaction) -> impl Iterator<Item = &StreamId> {
    transaction.conditions().iter().filter_map(|condition| match condition {
        Condition::Stream { stream_id, expected: ExpectedVersion::Empty } => Some(stream_id),
        Condition::Stream { .. } | Condition::Absent { .. } => None,
    })
}

impl Planner {
    fn id_rules(&self, transaction: &Transaction) -> Option<IdRules> {
        let IdCheck { feed, partition_count, hidden } = self.ids.as_ref()?;
        feed.id_resolver.get().filter(|_| !transaction.is_note())?;
        let features = feed.features();
        let has = |feature| features.contains(feature);
        let is_upgraded = !self.is_replicated || has(Feature::Pointers) || has(Feature::UniqueIds);
        Some(IdRules {
            features,
            partition_count: *partition_count,
            // Another node can enable the feature and claim an id before this one hears of the feature.
            pointers: hidden.filter(|_| self.is_replicated || has(Feature::Pointers)),
            can_claim: is_upgraded && hidden.is_some(),
        })
    }

    /// Checks the ids of a transaction that has passed all other checks, and whose events have got these versions.
    pub(super) fn check_ids(
        &mut self,
        attempt: &mut PlanAttempt<'_>,
        events: &[PlannedEvent],
    ) -> Result<(), PlanOutcome> {
        let transaction = attempt.transaction;
        let Some(rules) = self.id_rules(transaction) else { return Ok(()) };
        let may_be_ambiguous = transaction.key_origin() == KeyOrigin::Implied
            && rules.features.contains(Feature::AmbiguousIds);
        let written = transaction.events.iter().zip(events);
        let written = written.map(|(draft, event)| (&draft.stream_id, event.version == 0));
        let checked = transaction.conditions().iter().filter_map(|condition| match condition {
            Condition::Stream { stream_id, expected } => {
                Some((stream_id, *expected == ExpectedVersion::Empty))
            }
            Condition::Absent { .. } => None,
        });
        let mut is_settled = true;
        for (id, is_new) in written.chain(checked).filter(|it| it.1 || may_be_ambiguous) {
            let want = match is_new {
                true => self.want_for_new(attempt, rules, id)?,
                false => self.has_pointer(attempt, rules, id).then_some(Want::Find),
            };
            if let Some(want) = want {
                is_settled &= self.check_verdict(attempt, id, want)?;
            }
        }
        match attempt.need.take() {
            Some(need) => Err(PlanOutcome::NeedsLookup(need)),
            None if is_settled => Ok(()),
            None => Err(PlanOutcome::NeedsVerdict),
        }
    }

    /// Checks a version conflict of the stream `id`, which is false if the id names a stream in another partition.
    pub(super) fn check_conflict(
        &mut self,
        attempt: &mut PlanAttempt<'_>,
        id: &StreamId,
    ) -> Result<(), PlanOutcome> {
        let Some(rules) = self.id_rules(attempt.transaction) else { return Ok(()) };
        attempt.need = None;
        let is_needed = match self.stream_state(attempt, id, None) {
            Some(stream) if stream.standing.next == 0 => {
                !rules.is_complete()
                    || !self.is_at_home(attempt, rules, id)
                    || self.has_pointer(attempt, rules, id)
            }
            _ => {
                attempt.transaction.key_origin() == KeyOrigin::Implied
                    && rules.features.contains(Feature::AmbiguousIds)
                    && self.has_pointer(attempt, rules, id)
            }
        };
        if let Some(need) = attempt.need.take() {
            return Err(PlanOutcome::NeedsLookup(need));
        }
        match !is_needed || self.check_verdict(attempt, id, Want::Find)? {
            true => Ok(()),
            false => Err(PlanOutcome::NeedsVerdict),
        }
    }

    /// Requests the claims that a transaction will probably need, while it is still queued behind other appends.
    pub(super) fn predict_claims(&mut self, attempt: &mut PlanAttempt<'_>) {
        let transaction = attempt.transaction;
        let Some(rules) = self.id_rules(transaction) else { return };
        let may_create = transaction.events.iter().filter(|draft| {
            matches!(draft.expected, ExpectedVersion::Any | ExpectedVersion::Empty)
        });
        for id in may_create.map(|draft| &draft.stream_id).chain(checked_empty(transaction)) {
            if self.stream_state(attempt, id, None).is_some_and(|it| it.standing.next == 0)
                && let Ok(Some(want)) = self.want_for_new(attempt, rules, id)
            {
                self.claims.predict((attempt.partition, id.detached()), want, attempt.ticket);
            }
        }
    }

    /// Checks the conditions of new pointers: that no stream has their ids in the home partitions.
    pub(super) fn check_homes(&self, attempt: &mut PlanAttempt<'_>) -> Result<(), PlanOutcome> {
        let Some(ids) = &self.ids else { return Ok(()) };
        let transaction = attempt.transaction;
        for id in checked_empty(transaction) {
            let key = ids.feed.features().key_rule().key_of(id.as_bytes());
            let home = PartitionId::of_key(key, ids.partition_count);
            match self.stream_state_in(attempt, (home, key), id, None) {
                Some(it) => check_version(transaction, id, ExpectedVersion::Empty, it.standing)?,
                None => attempt.request_head_in((home, key), id),
            }
        }
        Ok(())
    }

    /// Returns what the creation of the stream `id` needs from the id's home.
    fn want_for_new(
        &self,
        attempt: &mut PlanAttempt<'_>,
        rules: IdRules,
        id: &StreamId,
    ) -> Result<Option<Want>, PlanOutcome> {
        let transaction = attempt.transaction;
        let (got, expected) = (transaction.partition_key, rules.default_key(transaction, id));
        let is_copied = transaction.key_origin() == KeyOrigin::Copied;
        // An older release gave a tenant's stream any key, and its nodes may still do so.
        let is_bound = || rules.can_claim && !is_copied && tenant_of(id.as_bytes()).is_some();
        if got != expected && (is_tenant_key(got) || is_bound()) {
            let error = AppendError::KeyMismatch { stream_id: id.detached(), expected, got };
            return Err(PlanOutcome::Reply(Err(error)));
        }
        let is_foreign = PartitionId::of_key(expected, rules.partition_count) != attempt.partition;
        let needs_claim = is_foreign || self.has_pointer(attempt, rules, id);
        Ok(match (needs_claim || !rules.is_complete(), rules.can_claim) {
            (false, _) => None,
            (true, true) if is_copied => Some(Want::Second),
            (true, true) if needs_claim => Some(Want::Claim),
            (true, false) if is_copied => None,
            (true, _) => Some(Want::Find),
        })
    }

    fn is_at_home(&self, attempt: &PlanAttempt<'_>, rules: IdRules, id: &StreamId) -> bool {
        let key = rules.default_key(attempt.transaction, id);
        PartitionId::of_key(key, rules.partition_count) == attempt.partition
    }

    /// Whether this bucket has a pointer for `id`. If that needs a disk read, requests it and returns false.
    fn has_pointer(&self, attempt: &mut PlanAttempt<'_>, rules: IdRules, id: &StreamId) -> bool {
        let Some(hidden) = rules.pointers else { return false };
        let (place, stream) = ((hidden, note::key_of(self.bucket_id)), pointer::stream_of(id));
        let state = self.stream_state_in(attempt, place, &stream, None);
        if state.is_none() {
            attempt.request_head_in(place, &stream);
        }
        state.is_some_and(|it| it.standing.next > 0)
    }

    /// Returns whether the verdict on `id` has arrived, and fails unless it allows the append.
    fn check_verdict(
        &mut self,
        attempt: &PlanAttempt<'_>,
        id: &StreamId,
        want: Want,
    ) -> Result<bool, PlanOutcome> {
        let key = (attempt.partition, id.detached());
        let error = match self.claims.verdict(&key, want, attempt.ticket) {
            None => return Ok(false),
            Some(Verdict::Free | Verdict::Granted) => return Ok(true),
            Some(&Verdict::Taken(other)) => {
                AppendError::other_key(attempt.transaction, key.1, other)
            }
            Some(Verdict::Failed(error)) => error.clone(),
        };
        Err(PlanOutcome::Reply(Err(error)))
    }
}
