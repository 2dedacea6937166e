//! Tests that every listed deliberate bug and coverage mark (`site!` call) exists in the product's source. With the
//! feature `mutants`, the simulator must also catch each bug within the number of seeds allotted to it.
#![expect(clippy::disallowed_methods, reason = "the sources are read to find the places")]

use std::collections::BTreeSet;
use std::path::Path;

use sim::marks::REQUIRED_MARKS;

use sim::mutants::all as mutants;
use sim::promises::PROMISES;
use sim::results::Results;

/// The source directories that contain deliberate bugs (`mutant!`) and coverage marks (`site!`).
const SOURCES: [&str; 6] = [
    "../sierradb/core/src",
    "../sierradb/cluster/src",
    "../sierradb/server/src",
    "../net/src",
    "../io/src/os",
    "../io/src/sim",
];

/// The repository root, relative to this package.
const ROOT: &str = "..";

/// Collects the text between each `call` and the next `end` in the sources below `dir`.
fn places(dir: &Path, call: &str, end: &str, found: &mut BTreeSet<String>) {
    for entry in std::fs::read_dir(dir).expect("sources lie beside this package") {
        let path = entry.expect("an entry of a folder").path();
        if path.is_dir() {
            places(&path, call, end, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path).expect("sources are text");
            let arguments = text.split(call).skip(1).filter_map(|it| it.split(end).next());
            found.extend(arguments.map(ToOwned::to_owned));
        }
    }
}

fn all(call: &str, end: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for dir in SOURCES {
        places(&Path::new(env!("CARGO_MANIFEST_DIR")).join(dir), call, end, &mut found);
    }
    found
}

fn results() -> Results {
    Results::load(&Path::new(env!("CARGO_MANIFEST_DIR")).join(ROOT)).expect("they can be read")
}

#[test]
fn the_list_of_deliberate_bugs_matches_the_source() {
    let mut arguments = all("mutant!(", ")");
    arguments.extend(all("mutant_flag!(", ")"));
    let in_product = arguments.iter().filter_map(|it| it.split_once(", ")).map(|(_, name)| name);

    let found: BTreeSet<String> = in_product.map(ToOwned::to_owned).collect();
    let listed = mutants().map(|mutant| mutant.name.to_owned()).collect();
    assert_eq!(found, listed);
}

#[test]
fn every_required_coverage_mark_exists_in_the_source() {
    let sites = all("site!(\"", "\"");
    let lost: Vec<&str> =
        REQUIRED_MARKS.iter().map(|mark| mark.name).filter(|name| !sites.contains(*name)).collect();
    assert!(lost.is_empty(), "no such site: {lost:?}");
}

#[test]
fn every_guarantee_has_a_checker_that_caught_at_least_one_deliberate_bug() {
    let results = results();
    let names = mutants().map(|mutant| mutant.name);
    let judged: BTreeSet<&str> = results.mutants.iter().map(|it| it.name.as_str()).collect();
    assert_eq!(judged, names.collect(), "run `cargo ci mutants --write`");
    for promise in PROMISES {
        let noticed: usize = promise.checkers.iter().map(|it| results.count_caught_by(it)).sum();
        assert!(noticed > 0, "nothing shows that {} is watched: {}", promise.id, promise.text);
    }
}

#[cfg(feature = "mutants")]
#[test]
fn every_deliberate_bug_is_caught_within_its_seed_budget() {
    let verdicts: Vec<_> = sim::mutants::test_mutants(&[], 0, 2).collect();

    let survivors = verdicts.iter().filter(|it| it.killed.is_none()).map(|it| it.mutant.name);
    let surprising: Vec<&str> = survivors.collect();
    assert!(surprising.is_empty(), "nothing noticed {surprising:?}");
}
