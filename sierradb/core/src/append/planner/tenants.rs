//! Refuses the writes of closed tenants.
//!
//! A tenant's status is a stream of its own partition, so one log orders its writes against its closing.

use sierradb_protocol::tenant::{Tenant, is_server_stream, is_tenant_key};

use super::{PlanAttempt, PlanOutcome, Planner};
use crate::base::error::AppendError;
use crate::base::knobs::KEPT_OPEN_TENANTS;
use crate::base::transaction::Transaction;

impl Planner {
    /// Checks a transaction that has passed the checks of its streams, so that a repeated one has got its result.
    #[inline]
    pub(super) fn check_open(&mut self, attempt: &mut PlanAttempt<'_>) -> Result<(), PlanOutcome> {
        let Transaction { partition_key: key, events, .. } = attempt.transaction;
        if !is_tenant_key(*key) {
            return Ok(());
        }
        let mut ids = events.iter().map(|it| it.stream_id.as_bytes());
        if ids.clone().any(is_server_stream) {
            self.open_tenants.swap_remove(key);
            return Ok(());
        }
        if self.open_tenants.contains_key(key) {
            return Ok(());
        }
        let Some(tenant) = ids.find_map(Tenant::of) else { return Ok(()) };
        let status = tenant.status_stream();
        let Some(stream) = self.stream_state(attempt, &status, None) else {
            attempt.request_head(&status);
            return Err(PlanOutcome::NeedsLookup(attempt.need.take().unwrap_or_default()));
        };
        if stream.standing.next % 2 == 1 {
            let error = AppendError::TenantClosed { tenant };
            return Err(match stream.standing.in_flight {
                Some(index) => PlanOutcome::Held { index, error },
                None => PlanOutcome::Reply(Err(error)),
            });
        }
        if self.open_tenants.len() >= KEPT_OPEN_TENANTS.get() {
            self.open_tenants.clear();
        }
        self.open_tenants.insert(*key, ());
        Ok(())
    }
}
