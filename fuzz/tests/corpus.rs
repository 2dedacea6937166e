//! Runs each fuzz target on its corpus and on mutations of it, without libFuzzer.

use std::path::Path;

use sierradb_fuzz::{Mutator, TARGETS};
use sierradb_io::sim::search_size;

/// The number of mutated inputs per fuzz target in a long test run. An ordinary test run uses a tenth as many.
const DERIVED_INPUTS: usize = 2000;
/// The number of mutated inputs for the fuzz targets in `RUNS`. It is lower than `DERIVED_INPUTS`, because each input
/// runs a whole simulation.
const DERIVED_RUNS: usize = 300;
const RUNS: [&str; 3] = ["bundle_load", "disk_ops", "repro_load"];

/// Returns the contents of a corpus's files, sorted by file name so that mutated inputs are the same on every machine.
#[expect(clippy::disallowed_methods, reason = "the corpus is a directory of this crate")]
fn corpus(name: &str) -> Vec<Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(name);
    let entries = std::fs::read_dir(&folder).expect("the corpus exists");
    let mut paths: Vec<_> = entries.map(|entry| entry.expect("it can be listed").path()).collect();
    paths.sort();
    paths.iter().map(|path| std::fs::read(path).expect("its files can be read")).collect()
}

#[test]
fn every_target_passes_on_its_corpus() {
    for (name, run) in TARGETS {
        let files = corpus(name);
        assert!(!files.is_empty(), "{name} has a corpus");
        files.iter().for_each(|bytes| run(bytes));
    }
}

#[test]
fn every_target_passes_on_mutations_of_its_corpus() {
    for (name, run) in TARGETS {
        let files = corpus(name);
        let count = if RUNS.contains(&name) { DERIVED_RUNS } else { DERIVED_INPUTS };
        for seed in (0..).take(search_size(count / 20, count)) {
            let bytes = Mutator::new(seed).input(&files);
            // Catch the panic to report the seed, which reproduces the input.
            let outcome = std::panic::catch_unwind(|| run(&bytes));
            assert!(outcome.is_ok(), "{name}, seed {seed}: {}", bytes.escape_ascii());
        }
    }
}

#[test]
fn mutated_inputs_are_varied_and_deterministic() {
    let files = corpus("command_parse");
    let inputs = |seeds: std::ops::Range<u64>| -> std::collections::BTreeSet<Vec<u8>> {
        seeds.map(|seed| Mutator::new(seed).input(&files)).collect()
    };
    assert_eq!(inputs(0..100), inputs(0..100));
    assert!(inputs(0..100).len() > 80, "{}", inputs(0..100).len());
}
