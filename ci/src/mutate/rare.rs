//! Keeps the seeds that reach rare conditions, so that later shadow passes do not have to find them again.

use super::search::{MUTANT_SEEDS, SHADOW_SEEDS};
use super::trial::{Seed, Trial};
use crate::error::Failure;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

const PATH: &str = "sim/rare-seeds.txt";

const HEADER: &str = "# Seeds that reach rare conditions, chosen by `cargo ci mutate`.\n";

/// One shadow pass adds at most this many seeds.
const MAX_ADDED: usize = 50;

/// The list has at most this many seeds. The oldest are dropped, because a seed's run changes with the code.
const MAX_KEPT: usize = 150;

pub(super) fn read(root: &Path) -> Result<Vec<Seed>, Failure> {
    let path = root.join(PATH);
    let invalid =
        |line: &str| io::Error::other(format!("`{line}` is not a lane and a decimal seed"));
    std::fs::read_to_string(&path)
        .and_then(|text| parse(&text).map_err(invalid))
        .map_err(Failure::file(&path))
}

/// Returns the seeds of a list, or its first invalid line.
pub(super) fn parse(text: &str) -> Result<Vec<Seed>, &str> {
    let seed = |line: &str| {
        let (name, number) = line.split_once(' ')?;
        let (lane, _) = SHADOW_SEEDS.into_iter().find(|(lane, _)| *lane == name)?;
        Some(Seed { lane, number: number.parse().ok()? })
    };
    let lines = text.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#'));
    lines.map(|line| seed(line).ok_or(line)).collect()
}

pub(super) fn text(seeds: &[Seed]) -> String {
    let lines: Vec<_> = seeds.iter().map(|it| format!("{} {}\n", it.lane, it.number)).collect();
    HEADER.to_owned() + &lines.concat()
}

/// Returns the seeds in which the mutants differ that seldom do, best first, followed by the other `kept` seeds.
pub(super) fn choose(shadow: &[(Seed, Trial)], kept: &[Seed]) -> Vec<Seed> {
    let mut by_mutant = BTreeMap::<usize, Vec<Seed>>::new();
    for (seed, trial) in shadow.iter().filter(|(_, it)| it.failure.is_none()) {
        for (mutant, _) in trial.differences.iter().filter(|(_, count)| **count > 0) {
            by_mutant.entry(*mutant).or_default().push(*seed);
        }
    }
    // The seeds in which a mutant differs share a fixed weight.
    let mut weights = BTreeMap::<Seed, usize>::new();
    for seeds in by_mutant.values().filter(|it| it.len() < MUTANT_SEEDS) {
        for seed in seeds {
            *weights.entry(*seed).or_default() += 1_000 / seeds.len();
        }
    }
    let mut best: Vec<_> = weights.keys().copied().collect();
    best.sort_by_key(|seed| Reverse(weights.get(seed)));
    best.truncate(MAX_ADDED);
    let older = kept.iter().filter(|it| !best.contains(it));
    best.iter().chain(older).take(MAX_KEPT).copied().collect()
}
