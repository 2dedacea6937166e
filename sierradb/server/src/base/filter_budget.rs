//! Limits the memory used by the event filters of subscriptions and reads. A filter can use up to 5 MB, and one
//! connection can have a thousand subscriptions or blocked reads.

use std::ops::Deref;
use std::sync::Arc;

use sierradb::Search;
use sierradb_protocol::{Filter, Key, Refusal};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::base::limits::{
    FILTER_VALUE_OVERHEAD_BYTES, LARGE_FILTERS_MAX_BYTES, SMALL_FILTER_MAX_BYTES,
};

/// A semaphore that tracks this node's remaining memory budget for large event filters, with one permit per byte.
#[derive(Debug)]
pub(crate) struct FilterBudget(Arc<Semaphore>);

/// A search, with the memory reservation for its filter. Dropping the last clone releases the reservation.
#[derive(Debug, Clone)]
pub(crate) struct BudgetedSearch {
    search: Arc<Search>,
    _memory: Option<Arc<OwnedSemaphorePermit>>,
}

impl Default for FilterBudget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(LARGE_FILTERS_MAX_BYTES)))
    }
}

impl FilterBudget {
    /// Builds the search for `filter`. Fails with [`Refusal::FiltersInUse`] if a large filter exceeds the budget.
    pub(crate) fn reserve(&self, filter: &Filter) -> Result<BudgetedSearch, Refusal> {
        let size_bytes = filter_bytes(filter);
        let acquire = || {
            let permits = u32::try_from(size_bytes).unwrap_or(u32::MAX);
            let memory = Arc::clone(&self.0).try_acquire_many_owned(permits);
            memory.map_err(|_| Refusal::FiltersInUse { limit_bytes: LARGE_FILTERS_MAX_BYTES })
        };
        let memory = (size_bytes > SMALL_FILTER_MAX_BYTES).then(acquire).transpose()?;
        Ok(BudgetedSearch {
            search: Arc::new(Search::new(filter.detached())),
            _memory: memory.map(Arc::new),
        })
    }
}

impl BudgetedSearch {
    /// Restricts the search to one partition key. See [`Search::with_key`].
    pub(crate) fn with_key(self, key: Key) -> Self {
        Self { search: Arc::new(Arc::unwrap_or_clone(self.search).with_key(key)), ..self }
    }
}

impl Deref for BudgetedSearch {
    type Target = Search;

    fn deref(&self) -> &Search {
        &self.search
    }
}

pub(crate) fn filter_bytes(filter: &Filter) -> usize {
    let lists = filter.alternatives.iter().flat_map(|it| [&it.names, &it.prefixes, &it.tags]);
    lists.flatten().map(|value| value.len() + FILTER_VALUE_OVERHEAD_BYTES).sum()
}
