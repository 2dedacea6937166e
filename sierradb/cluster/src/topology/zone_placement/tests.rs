use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::topology::node_table::NodeState::{Active, Draining, Joining, Leaving};
use crate::topology::node_table::tests::table;
use crate::topology::zone::tests::zones;
use crate::topology::{NodeTable, TableChange};

/// Returns the table of a new cluster whose nodes are in the zones that the letters name.
fn cluster(letters: &str, buckets: u16, factor: u16, seed: u64) -> NodeTable {
    let mut table = table(letters.len().try_into().unwrap(), factor);
    (table.charter.bucket_count, table.charter.cluster) = (buckets, Uuid::from_u64_pair(seed, 1));
    table.with_zone_change(zones(letters)).unwrap().unwrap()
}

fn amend(table: &NodeTable, amendment: TableChange) -> NodeTable {
    table.with_change(amendment).ok().flatten().unwrap_or_else(|| table.clone())
}

/// Adds the node whose zone is the last of `letters`.
fn join(table: &NodeTable, letters: &str) -> NodeTable {
    let node = u32::try_from(letters.len()).unwrap();
    let table = amend(table, TableChange::Admit { incarnation: Uuid::from_u128(node.into()) });
    let table = table.with_zone_change(zones(letters)).unwrap().unwrap();
    amend(&table, TableChange::Advance { node, from: Joining, to: Some(Active) })
}

fn load(table: &NodeTable, node: u32) -> usize {
    table.target_placement().iter().filter(|it| it.contains(&NodeId(node))).count()
}

fn moved(before: &NodeTable, after: &NodeTable) -> usize {
    let pairs = before.target_placement().into_iter().zip(after.target_placement());
    pairs.map(|(was, is)| is.iter().filter(|it| !was.contains(it)).count()).sum()
}

/// Returns the largest number of replicas that any bucket has in one zone.
fn most_in_a_zone(table: &NodeTable) -> usize {
    let (zones, wish) = (table.zones.as_ref().unwrap(), table.target_placement());
    wish.iter().flat_map(|all| all.iter().map(|it| zones.count_in_zone_of(*it, all))).max().unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn any_history_gives_an_even_spread_and_a_stable_placement(
        mut letters in "[a-e]{2,9}", buckets in 1..24_u16, factor in 1..6_u16, seed: u64,
        steps in prop::collection::vec((0..5, 1..10_u32, "[a-e]"), 1..8),
    ) {
        let mut table = cluster(&letters, buckets, factor, seed);
        for (kind, node, zone) in steps {
            table = match kind {
                0 => {
                    letters += &zone;
                    join(&table, &letters)
                }
                1 => amend(&table, TableChange::Set { node, state: Draining }),
                2 => amend(&table, TableChange::Set { node, state: Active }),
                3 => {
                    let leaving = amend(&table, TableChange::Set { node, state: Leaving });
                    amend(&leaving, TableChange::Advance { node, from: Leaving, to: None })
                }
                _ => {
                    letters.replace_range(..1, &zone);
                    table.with_zone_change(zones(&letters)).unwrap().unwrap_or(table)
                }
            };
            table.check_placement();
            let again = spread_over_zones(table.target_placement(), &table.active_nodes(), &zones(&letters), &table.charter);
            prop_assert_eq!(again, table.target_placement());
        }
    }

    #[test]
    fn in_three_zones_a_join_or_a_drain_moves_only_the_replicas_of_that_node(
        seed: u64, zone in "[abc]", node in 1..10_u32,
    ) {
        let first = cluster("abcabcabc", 16, 3, seed);
        prop_assert!((5..=6).contains(&load(&first, node)));
        let joined = join(&first, &format!("abcabcabc{zone}"));
        prop_assert_eq!((moved(&first, &joined), load(&joined, 10)), (4, 4));
        let drained = amend(&joined, TableChange::Set { node, state: Draining });
        prop_assert_eq!(moved(&joined, &drained), load(&joined, node));
        prop_assert_eq!([&first, &joined, &drained].map(most_in_a_zone), [1; 3]);
        prop_assert_eq!(amend(&drained, TableChange::Set { node, state: Active }).target_placement(), joined.target_placement());
    }
}

#[test]
fn the_only_node_of_a_zone_holds_every_bucket_unless_there_are_more_zones_than_replicas() {
    assert_eq!(load(&cluster("abbbbcccc", 16, 3, 1), 1), 16);
    assert_eq!(load(&cluster("abbbb", 16, 3, 1), 1), 16);
    assert_eq!(load(&cluster("abbccdde", 16, 3, 1), 1), 6);
}

#[test]
fn five_replicas_have_no_majority_in_one_of_three_zones() {
    assert_eq!(most_in_a_zone(&cluster("aaaaabbc", 16, 5, 1)), 2);
}

#[test]
fn the_placement_matches_a_pinned_value() {
    let wish = cluster("abcabcabd", 8, 3, 7).target_placement();
    let digits = wish.iter().map(|nodes| nodes.iter().map(|it| it.0.to_string()).collect());
    assert_eq!(digits.collect::<Vec<String>>().join(" "), "678 567 189 138 379 129 456 234");
}
