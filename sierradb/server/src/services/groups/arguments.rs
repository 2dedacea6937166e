//! Compares and measures the arguments of `EGROUP CREATE`.

use std::collections::BTreeSet;

use bytes::Bytes;
use sierradb_protocol::command::{EPSub, GroupCreate, PushKind};
use sierradb_protocol::{NoSuchPartition, PartitionId, PartitionSet, Selector};

use crate::base::filters::filter_bytes;
use crate::base::limits::FILTER_VALUE_OVERHEAD_BYTES;

/// Returns each partition's start sequence according to `FROM`. `None` stands for `LATEST`.
pub(super) fn starts(
    create: &GroupCreate,
    partition_count: u16,
) -> Result<Vec<(PartitionId, Option<u64>)>, NoSuchPartition> {
    let (partitions, from) = (PartitionSet::All, create.from.clone());
    EPSub { partitions, from, window: None, push: PushKind::default() }.starts(partition_count)
}

/// The options in which two requests differ. The order of values and alternatives does not count, and neither do repeats.
pub(super) fn differences(
    one: &GroupCreate,
    other: &GroupCreate,
    partition_count: u16,
) -> Vec<&'static str> {
    let differs = |list| values(one, list) != values(other, list);
    let (names, prefixes, tags) =
        (differs(|it| &it.names), differs(|it| &it.prefixes), differs(|it| &it.tags));
    let options = [
        ("FROM", starts(one, partition_count) != starts(other, partition_count)),
        ("LEASE", one.lease_ms != other.lease_ms),
        ("TRIES", one.tries != other.tries),
        ("NAME", names),
        ("PREFIX", prefixes),
        ("TAG", tags),
        // The same values can be divided among the alternatives in another way.
        ("OR", !(names || prefixes || tags) && alternatives(one) != alternatives(other)),
        ("SINCE", one.filter.since_ms != other.filter.since_ms),
        ("NOPAYLOAD", one.filter.omits_payload != other.filter.omits_payload),
    ];
    options.into_iter().filter_map(|(option, differs)| differs.then_some(option)).collect()
}

fn values(create: &GroupCreate, list: fn(&Selector) -> &Vec<Bytes>) -> BTreeSet<&Bytes> {
    create.filter.alternatives.iter().flat_map(list).collect()
}

fn alternatives(create: &GroupCreate) -> BTreeSet<[BTreeSet<&Bytes>; 3]> {
    let selectors = create.filter.alternatives.iter();
    selectors.map(|it| [&it.names, &it.prefixes, &it.tags].map(BTreeSet::from_iter)).collect()
}

/// The bytes that a group counts towards the limit for all filters. A `MAP` can name a partition any number of times, so
/// entries beyond the number of partitions count too.
pub(super) fn size_bytes(create: &GroupCreate, partition_count: usize) -> usize {
    let surplus = create.from.entries().len().saturating_sub(partition_count);
    filter_bytes(&create.filter) + surplus * FILTER_VALUE_OVERHEAD_BYTES
}
