//! Compares the arguments of two `EGROUP CREATE` requests, and estimates the memory that a request's arguments use.

use std::collections::{BTreeSet, VecDeque};
use std::hash::Hash;

use bytes::Bytes;
use sierradb_protocol::command::GroupCreate;
use sierradb_protocol::{NoSuchPartition, PartitionId, PartitionSet, Selector};
use xxhash_rust::xxh3::Xxh3;

use super::definitions::Definition;
use crate::base::filter_budget::filter_bytes;
use crate::base::limits::FILTER_VALUE_OVERHEAD_BYTES;

/// The number of replaced filters that a group remembers besides its first one. `CREATE` fails with an older one.
const FILTERS_REMEMBERED: usize = 64;

/// What `UPDATE` and `SEEK` have changed in a group. Every node derives it from the notes, so it is not stored.
#[derive(Clone, Default)]
pub(super) struct ChangedOptions {
    options: BTreeSet<&'static str>,
    /// The hashes of the replaced filters, newest first.
    filters: VecDeque<u128>,
}

impl ChangedOptions {
    pub(super) fn record(&mut self, old: &GroupCreate, new: &GroupCreate, partition_count: u16) {
        self.options.extend(differing_options(old, new, partition_count));
        if old.filter != new.filter {
            self.filters.push_front(filter_hash(old));
            self.filters.truncate(FILTERS_REMEMBERED);
        }
    }
}

/// Returns each partition's start sequence according to `FROM`. `None` stands for `LATEST`.
pub(super) fn start_sequences(
    create: &GroupCreate,
    partition_count: u16,
) -> Result<Vec<(PartitionId, Option<u64>)>, NoSuchPartition> {
    create.from.partition_starts(&PartitionSet::All, partition_count)
}

/// Returns the options in which `create` contradicts `group`. Applications send `EGROUP CREATE` at every start, and an
/// operator's change must not make that fail. So a changed option may have any value, and the filter any earlier one.
pub(super) fn conflicting_options(
    group: &Definition,
    create: &GroupCreate,
    partition_count: u16,
) -> Vec<&'static str> {
    let (first, current) = (group.original_args(), &group.current_args());
    let changes = group.changes();
    let with_first = differing_options(first, create, partition_count);
    let mut options = differing_options(current, create, partition_count);
    options.retain(|it| with_first.contains(it) && !changes.options.contains(it));
    if !filter_differences(first, create).is_empty()
        && !changes.filters.contains(&filter_hash(create))
    {
        options.extend(filter_differences(current, create));
    }
    options
}

fn differing_options(
    one: &GroupCreate,
    other: &GroupCreate,
    partition_count: u16,
) -> Vec<&'static str> {
    flagged_options([
        (
            "FROM",
            one.start != other.start
                || start_sequences(one, partition_count) != start_sequences(other, partition_count),
        ),
        ("LEASE", one.lease_ms != other.lease_ms),
        ("TRIES", one.tries != other.tries),
        ("DELAY", one.delay_ms != other.delay_ms),
        ("REVISIT", one.revisit_ms != other.revisit_ms),
        ("LANES", one.lanes != other.lanes),
    ])
}

/// Returns the filter options that differ. The order of values and alternatives is ignored, as are duplicates.
fn filter_differences(one: &GroupCreate, other: &GroupCreate) -> Vec<&'static str> {
    let differs = |list| filter_values(one, list) != filter_values(other, list);
    let (names, prefixes, tags) =
        (differs(|it| &it.names), differs(|it| &it.prefixes), differs(|it| &it.tags));
    flagged_options([
        ("NAME", names),
        ("PREFIX", prefixes),
        ("TAG", tags),
        // Report `OR` if both filters have the same values, but group them into different alternatives.
        (
            "OR",
            !(names || prefixes || tags) && filter_alternatives(one) != filter_alternatives(other),
        ),
        ("SINCE", one.filter.since_ms != other.filter.since_ms),
        ("NOPAYLOAD", one.filter.omits_payload != other.filter.omits_payload),
    ])
}

fn filter_hash(create: &GroupCreate) -> u128 {
    let mut hasher = Xxh3::new();
    (filter_alternatives(create), create.filter.since_ms, create.filter.omits_payload)
        .hash(&mut hasher);
    hasher.digest128()
}

fn flagged_options(options: impl IntoIterator<Item = (&'static str, bool)>) -> Vec<&'static str> {
    options.into_iter().filter_map(|(option, differs)| differs.then_some(option)).collect()
}

fn filter_values(create: &GroupCreate, list: fn(&Selector) -> &Vec<Bytes>) -> BTreeSet<&Bytes> {
    create.filter.alternatives.iter().flat_map(list).collect()
}

fn filter_alternatives(create: &GroupCreate) -> BTreeSet<[BTreeSet<&Bytes>; 3]> {
    let selectors = create.filter.alternatives.iter();
    selectors.map(|it| [&it.names, &it.prefixes, &it.tags].map(BTreeSet::from_iter)).collect()
}

/// Returns the bytes that a group is charged against `GROUP_FILTERS_MAX_BYTES`. `FROM MAP` can list a partition any
/// number of times, so its entries beyond `partition_count` are charged too.
pub(super) fn size_bytes(create: &GroupCreate, partition_count: usize) -> usize {
    let surplus = create.from.entries().len().saturating_sub(partition_count);
    filter_bytes(&create.filter) + surplus * FILTER_VALUE_OVERHEAD_BYTES
}
