//! Shrinks the faults and the workload of the lanes `replica` and `members`.
//!
//! Requests are removed a second of one node at a time.

use super::ConsensusSpec;
use super::params::RunParams;
use crate::lane::replica::ReplicaSpec;
use crate::link::queue::NetConditions;
use crate::shrink::Shrinker;

/// Simplifications of the settings. The network comes first, because its random choices shift with every other change.
const CHANGES: [fn(&mut ReplicaSpec, &mut RunParams); 9] = [
    |spec, _| spec.network = NetConditions::default(),
    |spec, _| spec.network.lost_permille = 0,
    |spec, _| spec.network.repeated_permille = 0,
    |spec, _| spec.network.overtakes = false,
    |_, sizes| sizes.victim = None,
    |_, sizes| (sizes.buckets, sizes.partitions) = (1, 1),
    |_, sizes| sizes.payload_bytes = (0, 100),
    |_, sizes| sizes.clients.0 = 1,
    |_, sizes| sizes.clients.0 = sizes.clients.0.div_ceil(2),
];

impl ConsensusSpec {
    pub(crate) fn shrink(shrinker: &mut Shrinker<'_, Self>) {
        shrink_cluster(shrinker, |it| (&mut it.spec, &mut it.sizes));
    }
}

/// Shrinks the part of a run that `parts` selects.
pub(super) fn shrink_cluster<T: Clone + PartialEq>(
    shrinker: &mut Shrinker<'_, T>,
    parts: fn(&mut T) -> (&mut ReplicaSpec, &mut RunParams),
) {
    let end_ms = shrinker.end_ms();
    shrinker.try_change(|run| parts(run).0.nemesis.retain(|it| it.at_ms < end_ms));
    for change in CHANGES {
        shrinker.try_change(|run| {
            let (spec, sizes) = parts(run);
            change(spec, sizes);
        });
    }
    let acts = parts(&mut shrinker.best).0.nemesis.clone();
    shrinker.shrink_list(acts, |run, acts| parts(run).0.nemesis = acts.to_vec());
    let end_ms = shrinker.end_ms();
    let (spec, sizes) = parts(&mut shrinker.best);
    let (seconds, nodes) = (0..=end_ms / 1_000, u32::from(spec.nodes));
    let all = seconds.flat_map(|second| (1..=nodes).map(move |node| (second, node)));
    let busy = sizes.busy_seconds.clone().unwrap_or_else(|| all.collect());
    shrinker.shrink_list(busy, |run, busy| parts(run).1.busy_seconds = Some(busy.to_vec()));
}
