//! The stream ids that a bucket's waiting appends need claimed or looked up, and the verdicts.
//!
//! Appends get *tickets* in the order of their arrival. All appends that need one id in one partition share a request.
//!
//! Invariants:
//! - A grant is forgotten when its [fence](crate::base::pointer) is planned or the leadership ends, even if it is still on
//!   its way.
//! - Any other verdict applies only to appends that arrived before its request began.

use std::collections::{BTreeMap, VecDeque};

use sierradb_protocol::{PartitionId, StreamId};

use crate::base::knobs::KEPT_VERDICTS;
use crate::base::pointer::{IdRequest, Verdict, Want};

type ClaimKey = (PartitionId, StreamId);

#[derive(Debug, Default)]
pub(crate) struct Claims {
    all: BTreeMap<ClaimKey, Claim>,
    /// The keys of the claims that are `Queued`, and of some that are gone.
    queue: VecDeque<ClaimKey>,
    next_ticket: u64,
    /// The number of claims after the last sweep.
    swept_len: usize,
    /// The last ticket that may use an anticipated claim.
    kept_until: u64,
}

#[derive(Debug)]
struct Claim {
    want: Want,
    /// The ticket of the latest append that needs the claim.
    last_ticket: u64,
    state: State,
}

#[derive(Debug)]
enum State {
    Queued,
    /// The request has begun, and has this ticket.
    Asked(u64),
    Answered(u64, Verdict),
}

impl Claims {
    pub(crate) fn take_ticket(&mut self) -> u64 {
        self.next_ticket += 1;
        self.next_ticket
    }

    /// Queues a request early, unless there is one.
    pub(super) fn predict(&mut self, key: ClaimKey, want: Want, ticket: u64) {
        let claim = self.all.entry(key).or_insert_with_key(|key| {
            self.queue.push_back(key.clone());
            Claim { want, last_ticket: ticket, state: State::Queued }
        });
        claim.last_ticket = claim.last_ticket.max(ticket);
    }

    /// Queues the claim of an append that has yet to arrive, and keeps its verdict for the next few thousand appends.
    pub(crate) fn anticipate(&mut self, key: ClaimKey) {
        self.kept_until = self.next_ticket + 4 * KEPT_VERDICTS.get() as u64;
        self.predict(key, Want::Claim, self.kept_until);
    }

    /// Returns the verdict for the append with `ticket`. If there is none, makes sure that it is requested.
    pub(super) fn verdict(&mut self, key: &ClaimKey, want: Want, ticket: u64) -> Option<&Verdict> {
        self.predict(key.clone(), want, ticket);
        let claim = self.all.get_mut(key)?;
        let is_stale = match &claim.state {
            State::Queued => true,
            State::Asked(_) => return None,
            // No other partition can create the stream while the grant holds.
            State::Answered(_, Verdict::Granted) => {
                want == Want::Find && claim.want == Want::Second
            }
            State::Answered(asked, _) => ticket > *asked || want > claim.want,
        };
        if is_stale {
            if let State::Answered(..) = std::mem::replace(&mut claim.state, State::Queued) {
                claim.want = want;
                self.queue.push_back(key.clone());
            }
            claim.want = claim.want.max(want);
        }
        match &claim.state {
            State::Answered(_, verdict) => Some(verdict),
            State::Queued | State::Asked(_) => None,
        }
    }

    pub(crate) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Begins up to `count` requests, and returns them with their ticket.
    pub(crate) fn take_requests(&mut self, count: usize) -> (u64, Vec<IdRequest>) {
        let (ticket, mut requests) = (self.take_ticket(), Vec::new());
        while requests.len() < count
            && let Some(key) = self.queue.pop_front()
        {
            if let Some(claim @ Claim { state: State::Queued, .. }) = self.all.get_mut(&key) {
                claim.state = State::Asked(ticket);
                requests.push(IdRequest { partition: key.0, stream_id: key.1, want: claim.want });
            }
        }
        (ticket, requests)
    }

    pub(crate) fn answer(&mut self, ticket: u64, request: IdRequest, verdict: Verdict) {
        if let Some(claim) = self.all.get_mut(&(request.partition, request.stream_id))
            && matches!(claim.state, State::Asked(it) if it == ticket)
        {
            claim.state = State::Answered(ticket, verdict);
        }
    }

    pub(super) fn cancel(&mut self, key: &ClaimKey) {
        self.all.remove(key);
    }

    pub(super) fn clear(&mut self) {
        self.all.clear();
        self.queue.clear();
        self.swept_len = 0;
    }

    /// Forgets the claims when no append waits, except for anticipated ones.
    pub(super) fn rest(&mut self) {
        match self.next_ticket < self.kept_until {
            true => self.sweep(self.next_ticket),
            false => self.clear(),
        }
    }

    /// Forgets the claims that only appends before `oldest_ticket` have needed, if there are many.
    pub(super) fn sweep(&mut self, oldest_ticket: u64) {
        if self.all.len() >= KEPT_VERDICTS.get().max(2 * self.swept_len) {
            self.all.retain(|_, it| it.last_ticket >= oldest_ticket);
            self.swept_len = self.all.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> ClaimKey {
        (PartitionId::new(3), StreamId::new("a").unwrap())
    }

    fn begin(claims: &mut Claims) -> impl FnOnce(&mut Claims, Verdict) + use<> {
        let (ticket, mut requests) = claims.take_requests(9);
        assert_eq!(requests.len(), 1);
        move |claims, verdict| claims.answer(ticket, requests.remove(0), verdict)
    }

    #[test]
    fn a_grant_that_a_fence_has_overtaken_is_not_used() {
        let mut claims = Claims::default();
        let ticket = claims.take_ticket();
        assert_eq!(claims.verdict(&key(), Want::Claim, ticket), None);
        let first = begin(&mut claims);
        claims.cancel(&key());
        assert_eq!(claims.verdict(&key(), Want::Claim, ticket), None);
        let second = begin(&mut claims);
        first(&mut claims, Verdict::Granted);
        assert_eq!(claims.verdict(&key(), Want::Claim, ticket), None);
        second(&mut claims, Verdict::Granted);
        assert_eq!(claims.verdict(&key(), Want::Claim, ticket), Some(&Verdict::Granted));
    }

    #[test]
    fn a_lookup_answers_neither_a_later_append_nor_a_claim() {
        for is_later in [true, false] {
            let mut claims = Claims::default();
            let ticket = claims.take_ticket();
            assert_eq!(claims.verdict(&key(), Want::Find, ticket), None);
            let answer = begin(&mut claims);
            let other =
                if is_later { (Want::Find, claims.take_ticket()) } else { (Want::Claim, ticket) };
            answer(&mut claims, Verdict::Free);
            assert_eq!(claims.verdict(&key(), Want::Find, ticket), Some(&Verdict::Free));
            assert_eq!(claims.verdict(&key(), other.0, other.1), None);
            assert_eq!(claims.take_requests(9).1[0].want, other.0);
        }
    }
}
