//! Searches that never separate the matches of a transaction.
//!
//! An event does not tell whether it is the last of its transaction. The events of a transaction are adjacent and
//! become visible together, so the first event that a search has not examined decides.

use sierradb::{EventRecord, Matches, ReadError, ReadRange, Search};
use sierradb_protocol::PartitionId;
use tokio::sync::SemaphorePermit;

use super::store::Store;
use crate::base::knobs::{SUBSCRIPTION_BATCH_BYTES, SUBSCRIPTION_BATCH_EVENTS};

/// Like [`Store::search`], but leaves out a last transaction that may have more matches. If that would leave no event,
/// it returns all matches of this one transaction from the start of `range` on, even beyond the limits and the end of
/// `range`. The size limit of transactions then bounds the result. `has_more` can also count events after `range`.
pub(crate) async fn search_transactions(
    store: &Store,
    partition: PartitionId,
    search: &Search,
    range: ReadRange,
) -> Result<Matches, ReadError> {
    let mut permit = None;
    // The second attempt has a permit, so it is the last.
    loop {
        if let Some(found) = try_search(store, partition, search, range, permit).await? {
            return Ok(found);
        }
        permit =
            Some(store.large_whole_reads.acquire().await.expect("the semaphore is never closed"));
    }
}

/// Returns `None` if the matches outgrow a batch and no permit is free, so that the caller waits without holding them.
async fn try_search<'a>(
    store: &'a Store,
    partition: PartitionId,
    search: &Search,
    range: ReadRange,
    mut permit: Option<SemaphorePermit<'a>>,
) -> Result<Option<Matches>, ReadError> {
    let mut found = store.search(partition, search, range).await?;
    let Some(last_id) = found.events.last().map(|it| it.transaction_id) else {
        return Ok(Some(found));
    };
    let is_at_log_end = !found.has_more && found.next <= range.end;
    if is_at_log_end {
        return Ok(Some(found));
    }
    let is_other = |event: &EventRecord| event.transaction_id != last_id;
    let kept = loop {
        // A watermark is always the end of a transaction.
        if found.next == store.watermark(partition) {
            break found.events.len();
        }
        let held_bytes = || found.events.iter().map(EventRecord::data_len).sum::<usize>();
        if permit.is_none() && held_bytes() > SUBSCRIPTION_BATCH_BYTES.get() / 2 {
            let Ok(free) = store.large_whole_reads.try_acquire() else { return Ok(None) };
            permit = Some(free);
        }
        let following = store.read_timed(partition, ReadRange::from(found.next, 1)).await;
        if following.as_ref().is_ok_and(|it| it.iter().all(|(_, event)| is_other(event))) {
            break found.events.len();
        }
        if found.events.first().is_some_and(is_other) {
            break found.events.iter().rposition(is_other).map_or(0, |at| at + 1);
        }
        following?;
        let (len, max_bytes) = (found.events.len(), SUBSCRIPTION_BATCH_BYTES.get() / 2);
        let rest = ReadRange::from(found.next, (2 * len).min(SUBSCRIPTION_BATCH_EVENTS.get()));
        let more = store.search(partition, search, ReadRange { max_bytes, ..rest }).await?;
        if more.next <= found.next {
            return Err(store.log_replaced_error(partition));
        }
        let other = more.events.iter().position(is_other);
        found.events.extend(more.events);
        found.append_times_ns.extend(more.append_times_ns);
        found.trimmed += more.trimmed;
        (found.next, found.has_more) = (more.next, more.has_more);
        match other {
            Some(at) => break len + at,
            None => tokio::task::yield_now().await,
        }
    };
    if let Some(next) = found.events.get(kept).map(|it| it.partition_sequence) {
        if found.trimmed > 0 {
            found.trimmed = store.count_trimmed(partition, search, range.start..next).await?;
        }
        found.events.truncate(kept);
        found.append_times_ns.truncate(kept);
        (found.next, found.has_more) = (next, true);
    }
    Ok(Some(found))
}
