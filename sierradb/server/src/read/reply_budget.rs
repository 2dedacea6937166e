//! Accounts for the memory of a reply while it is built.
//!
//! A long reply leases memory in steps from the server-wide output budget. If the budget is exhausted, the data read so
//! far is dropped, and the read continues only to measure the size of the full reply. The caller can then lease that
//! amount and retry the read.

use sierradb_net::limits::{OUTPUT_GROWTH, UNBUDGETED_OUTPUT_BYTES};
use sierradb_net::{OutputBudget, OutputLease};

use crate::base::knobs::SUBSCRIPTION_BATCH_BYTES;

/// One merge of partitions leases at most this fraction of the spare output memory.
const MERGE_BUFFER_DIVISOR: usize = 8;

/// A merge may always buffer this much for each partition, so that it does not read small events twice.
const MERGE_PARTITION_BYTES: usize = 2 << 10;

/// Leases output memory for one reply as it grows.
pub(crate) struct ReplyBudget {
    budget: OutputBudget,
    pub(crate) leases: Vec<OutputLease>,
    allowed: usize,
    /// The largest size that the reply has asked for.
    pub(crate) needed: usize,
    /// Whether this is a retried read that has already waited for its memory. Such a read may exceed its lease, because
    /// its reply can only have grown by the few events that were appended during the wait.
    has_waited: bool,
    is_exhausted: bool,
}

impl ReplyBudget {
    pub(crate) fn new(budget: OutputBudget, lease: Option<OutputLease>) -> Self {
        let allowed = lease.as_ref().map_or(0, OutputLease::bytes).max(UNBUDGETED_OUTPUT_BYTES);
        let has_waited = lease.is_some();
        let leases = lease.into_iter().collect();
        Self { budget, leases, allowed, needed: 0, has_waited, is_exhausted: false }
    }

    /// Returns whether the reply may grow to `bytes`, leasing more output memory if necessary.
    #[inline]
    pub(crate) fn try_reserve(&mut self, bytes: usize) -> bool {
        (bytes <= self.allowed && !self.is_exhausted) || self.try_grow(bytes)
    }

    /// Returns the size that the reply may reach without another lease.
    pub(crate) fn allowed_bytes(&self) -> usize {
        self.allowed
    }

    /// Returns how many bytes of events a merge of `partitions` may read ahead, and the lease for them. The more merges
    /// run, the less each of them gets.
    pub(crate) fn lease_merge_buffer(
        &self,
        partitions: usize,
        max_bytes: usize,
    ) -> (usize, Option<OutputLease>) {
        // Replies keep at least half of the memory that is granted without waiting.
        let spare_bytes = self.budget.available_bytes().saturating_sub(self.budget.max_bytes() / 4);
        let lease = self.budget.try_reserve((spare_bytes / MERGE_BUFFER_DIVISOR).min(max_bytes));
        let own_bytes =
            (SUBSCRIPTION_BATCH_BYTES.get() / 2).max(partitions * MERGE_PARTITION_BYTES);
        ((own_bytes + lease.as_ref().map_or(0, OutputLease::bytes)).min(max_bytes), lease)
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.is_exhausted
    }

    fn try_grow(&mut self, bytes: usize) -> bool {
        self.needed = self.needed.max(bytes);
        if self.is_exhausted || self.has_waited {
            return self.has_waited;
        }
        let step = (bytes - self.allowed).max(self.allowed.saturating_mul(OUTPUT_GROWTH));
        match self.budget.try_reserve(step) {
            Some(lease) => {
                self.allowed = self.allowed.saturating_add(step);
                self.leases.push(lease);
            }
            None => {
                self.is_exhausted = true;
                self.leases.clear();
            }
        }
        !self.is_exhausted
    }
}
