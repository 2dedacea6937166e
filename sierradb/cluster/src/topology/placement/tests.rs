use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

fn nodes(count: u128) -> Vec<Uuid> {
    // Scramble the numbers, so that ids look random like real ones.
    let id = |it: u128| Uuid::from_u128(it.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c834));
    (1..=count).map(id).collect()
}

fn any_nodes() -> impl Strategy<Value = Vec<Uuid>> {
    prop::collection::btree_set(any::<u128>(), 1..12)
        .prop_map(|ids| ids.into_iter().map(Uuid::from_u128).collect())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]
    #[test]
    fn every_bucket_is_fully_replicated_and_no_node_exceeds_the_load_limit(
        nodes in any_nodes(), bucket_count in 0..200_u16, factor in 0..6_u16,
    ) {
        let placement = place_buckets(&nodes, bucket_count, factor);
        prop_assert_eq!(placement.len(), usize::from(bucket_count));
        for bucket in &placement {
            let distinct: BTreeSet<_> = bucket.iter().collect();
            prop_assert_eq!(distinct.len(), bucket.len());
            prop_assert_eq!(bucket.len(), usize::from(factor).min(nodes.len()));
        }
        let all = placement.concat();
        let most = nodes.iter().map(|id| all.iter().filter(|it| *it == id).count() as u64).max();
        prop_assert!(most <= Some(load_limit(all.len() as u64, nodes.len() as u64)), "{:?}", most);
    }

    #[test]
    fn placement_is_independent_of_the_order_of_the_node_list(nodes in any_nodes(), factor in 1..4_u16) {
        let reversed: Vec<_> = nodes.iter().rev().cloned().collect();
        prop_assert_eq!(place_buckets(&nodes, 32, factor), place_buckets(&reversed, 32, factor));
    }
}

#[test]
fn the_load_limit_is_110_percent_of_an_even_share_rounded_up() {
    assert_eq!(load_limit(4 * 3, 3), 5);
    assert_eq!(load_limit(64 * 3, 5), 43, "38.4 · 1.1 = 42.24");
    assert_eq!(load_limit(4, 1), 5, "one node, one replica each");
    assert_eq!(place_buckets(&[], 4, 3), vec![Vec::<Uuid>::new(); 4]);
}

#[test]
fn adding_a_node_moves_at_most_150_percent_of_its_even_share_of_replicas() {
    for count in 3..9 {
        let before = place_buckets(&nodes(count), 256, 3);
        let after = place_buckets(&nodes(count + 1), 256, 3);
        let added =
            |(old, new): (&Vec<_>, &Vec<_>)| new.iter().filter(|id| !old.contains(*id)).count();
        let moved: usize = before.iter().zip(&after).map(added).sum();
        let share = 256 * 3 / usize::try_from(count + 1).unwrap();
        assert!(moved <= share * 3 / 2, "{count} nodes: {moved} moves for a share of {share}");
    }
}

#[test]
fn the_placement_score_matches_a_pinned_value() {
    assert_eq!(score(Uuid::from_u128(1), 2), 16_020_098_426_777_796_798);
}

/// Each founder computes this placement itself, so all releases must agree on it.
#[test]
fn the_initial_placement_matches_a_pinned_value() {
    let mut charter = crate::topology::node_table::tests::table(5, 3).charter;
    (charter.cluster, charter.bucket_count) = (Uuid::from_u64_pair(7, 7), 16);
    let holders = charter.initial_placement();
    let digits = holders.iter().map(|nodes| nodes.iter().map(|it| it.0.to_string()).collect());
    let expected = "245 134 235 123 134 125 125 234 125 124 145 235 145 235 135 123";
    assert_eq!(digits.collect::<Vec<String>>().join(" "), expected);
}
