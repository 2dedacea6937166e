//! The options and the steps of `cargo ci mutate`.

use super::build::{self, MutantsByNumber};
use super::report::{self, MutantResult};
use super::{rare, sample, search, trial};
use crate::error::Failure;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};

/// The folder for the copy of the source, the build and the report.
const FOLDER: &str = "target/mutate";

/// The time after which a run without a mutant counts as a hang.
const CLEAN_LIMIT: Duration = Duration::from_secs(300);

/// The options of `cargo ci mutate`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Test at most this many mutants, drawn at random
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u16).range(1..=20_000))]
    sample: u16,
    /// Mutate only the lines that have changed since this commit, including uncommitted changes
    #[arg(long, value_name = "COMMIT")]
    since: Option<String>,
    /// Draw the sample with this seed, to repeat a measurement [default: a new seed]
    #[arg(long)]
    seed: Option<u64>,
}

/// Tests a sample of mutants, and writes the report. Survivors are no failure, but a seed that fails without a mutant is.
pub(crate) fn run(root: &Path, options: &Options) -> Result<(), Failure> {
    let (started, folder, size) = (Instant::now(), root.join(FOLDER), usize::from(options.sample));
    let _lock = lock(&folder)?;
    let (files, kept) = (sample::read(root)?, rare::read(root)?);
    let mut all = sample::mutants(&files)?;
    if let Some(commit) = &options.since {
        sample::keep_changed(root, commit, &mut all)?;
    }
    if all.is_empty() {
        println!(
            "The selected lines of core, cluster and server have no mutants, so nothing was tested."
        );
        return Ok(());
    }
    let seed = options
        .seed
        .unwrap_or_else(|| SystemTime::UNIX_EPOCH.elapsed().map_or(0, |it| it.as_secs()));
    let origin = format!("The sample is drawn from {} mutants with `--seed {seed}`.", all.len());
    println!("{origin}");
    // The spare mutants replace those that do not compile.
    let mut mutants: MutantsByNumber =
        sample::shuffle(all, seed).into_iter().take(size + size / 10 + 5).enumerate().collect();
    let simulator = build::simulator(&folder, &files, &mut mutants)?;

    let step = |name: &str| println!("--- {name}, after {} s", started.elapsed().as_secs());
    step("running the shadow pass");
    let shadow = on_all_cores(&search::shadow_seeds(&kept, seed), |seed| {
        let clean = trial::run(&simulator, *seed, None, CLEAN_LIMIT)?;
        if let Some(signature) = &clean.failure {
            println!("FAIL without a mutant: sim run {seed}   # {signature}");
        }
        Ok((*seed, clean))
    })?;

    std::fs::write(folder.join("rare-seeds.txt"), rare::text(&rare::choose(&shadow, &kept)))
        .map_err(Failure::file(&folder))?;

    step("running the mutants");
    let judged = on_all_cores(&Vec::from_iter(mutants.iter().take(size)), |&(&number, mutant)| {
        let verdict = search::test_mutant(number, &shadow, |seed, limit| {
            trial::run(&simulator, seed, Some(number), limit)
        })?;
        let judged = MutantResult { number, mutant, verdict };
        println!("{}: {judged}", judged.class());
        Ok(judged)
    })?;

    step(&format!("writing {FOLDER}/report.md"));
    let report = format!("# Generated mutants\n\n{origin}\n\n{}", report::markdown(&judged));
    print!("{report}");
    std::fs::write(folder.join("report.md"), report).map_err(Failure::file(&folder))?;
    match shadow.iter().filter(|(_, clean)| clean.failure.is_some()).count() {
        0 => Ok(()),
        count => Err(Failure::Seeds { count }),
    }
}

/// Locks `folder`, because a second measurement would replace the simulator that the first one is running.
fn lock(folder: &Path) -> Result<std::fs::File, Failure> {
    let file = std::fs::create_dir_all(folder)
        .and_then(|()| std::fs::File::create(folder.join("lock")))
        .map_err(Failure::file(folder))?;
    if file.try_lock().is_err() {
        println!("--- waiting for another `cargo ci mutate` to finish");
        file.lock().map_err(Failure::file(folder))?;
    }
    Ok(file)
}

/// Calls `work` for each item, and returns the results in any order.
fn on_all_cores<T: Sync, R: Send>(
    items: &[T],
    work: impl Fn(&T) -> Result<R, Failure> + Sync,
) -> Result<Vec<R>, Failure> {
    let next = AtomicUsize::new(0);
    let worker = || -> Result<Vec<R>, Failure> {
        let own = std::iter::from_fn(|| items.get(next.fetch_add(1, Ordering::Relaxed)));
        own.map(|item| work(item).inspect_err(|_| next.store(items.len(), Ordering::Relaxed)))
            .collect()
    };
    std::thread::scope(|scope| {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let mut results = Vec::new();
        for thread in Vec::from_iter((0..cores).map(|_| scope.spawn(worker))) {
            results.extend(thread.join().expect("a worker does not panic")?);
        }
        Ok(results)
    })
}
