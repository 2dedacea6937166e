//! Keeps as many index filters in memory as each bucket's budget allows. Stream filters have priority over event id
//! filters, and newer index files over older ones.

use std::sync::atomic::Ordering;

use sierradb_io::{Mono, site};

use super::indexes::{Indexes, report};
use super::recompute;
use super::retries::Retries;
use crate::bucket::running::Bucket;
use crate::index::file::page::Keys;

/// The number of filters installed at once. They are batched because each update copies the bucket's list of index
/// files.
const BATCH_FILTERS: usize = 64;

/// Loads and evicts index filters whenever the set of index files or the memory budget changes. Never returns.
pub(super) async fn keep(indexes: &Indexes) {
    let mut retries = Retries::default();
    loop {
        let (changed, now) = (indexes.changed.notified(), indexes.io.clock().now());
        let share = indexes.share_of(indexes.filter_max_bytes.load(Ordering::Relaxed));
        for open in indexes.buckets.each() {
            fit(&open.bucket, share, &mut retries, now).await;
        }
        indexes.wait(changed, retries.next_after(now)).await;
    }
}

/// Selects the bucket's highest-priority filters that fit into `room` bytes. Unloads all other filters, then loads the
/// selected ones.
async fn fit(bucket: &Bucket, max_bytes: u64, retries: &mut Retries, now: Mono) {
    let (segment_set, mut room) = (&bucket.segment_set, max_bytes);
    let (mut missing, mut dropped) = (Vec::new(), Vec::new());
    let sealed = segment_set.read().sealed.clone();
    for keys in Keys::ALL {
        for source in sealed.sources().iter().rev() {
            let left = room.checked_sub(source.index.filter_bytes(keys));
            room = left.unwrap_or(room);
            match (left, source.has_filter(keys)) {
                (Some(_), false) => missing.push((source.index.clone(), keys)),
                (None, true) => dropped.push((source.index.clone(), keys)),
                (Some(_), true) | (None, false) => {}
            }
        }
    }
    drop(sealed); // this reference would keep evicted filters alive
    if !dropped.is_empty() {
        bucket.io.mark(site!("index.filter_dropped"));
        segment_set.change_sealed(|sealed| {
            dropped.iter().for_each(|(index, keys)| sealed.set_filter(index, *keys, None));
        });
    }
    bucket.io.recompute(|_| recompute::sources(&segment_set.read().sealed, max_bytes));
    missing.retain(|(index, _)| retries.may_try(bucket.id, index.span(), now));
    for batch in missing.chunks(BATCH_FILTERS) {
        let mut read = Vec::new();
        for (index, keys) in batch {
            match index.read_filter(*keys).await {
                Ok(filter) => read.push((index, *keys, filter)),
                Err(error) => {
                    retries.failed(bucket.id, index.span(), bucket.io.clock().now());
                    report(bucket, index, &error);
                }
            }
        }
        segment_set.change_sealed(|sealed| {
            read.into_iter().for_each(|(index, keys, it)| sealed.set_filter(index, keys, Some(it)));
        });
    }
}
