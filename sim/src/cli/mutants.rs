//! `sim mutants`: which deliberate bugs are caught, and how soon.

use std::path::Path;

use super::args::{CliError, parse_mutant, print_line};
use crate::mutants::test_mutants;
use crate::results::{PATH, Results};

#[derive(Debug, clap::Args)]
pub(super) struct MutantArgs {
    /// Test only this deliberate bug; can be repeated.
    #[arg(long = "only", value_parser = parse_mutant)]
    only: Vec<String>,
    /// First seed to try for each bug.
    #[arg(long, default_value_t = 0)]
    first_seed: u64,
    /// Number of threads.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Record the results in sim/results.json. Run it from the repository root.
    #[arg(long)]
    write: bool,
}

pub(super) fn run(args: &MutantArgs) -> Result<u8, CliError> {
    if !cfg!(feature = "mutants") {
        let how = "this build has no deliberate bugs; run `cargo ci mutants` instead";
        return Err(CliError::Usage(how.to_owned()));
    }
    let (mut verdicts, mut survivors, mut has_failed) = (Vec::new(), 0, false);
    for verdict in test_mutants(&args.only, args.first_seed, args.jobs.max(1)) {
        let (name, breaks) = (verdict.mutant.name, verdict.mutant.breaks);
        let lane = verdict.mutant.lane;
        match &verdict.killed {
            Some((seeds, signature)) => {
                print_line(&format!(
                    "killed   {name:<27} {breaks:<81} {lane:<10} after {seeds:>3} seeds by {signature}"
                ));
            }
            None => {
                survivors += 1;
                has_failed = true;
                let budget = verdict.mutant.budget_seeds;

                print_line(&format!("SURVIVED {name:<27} {breaks:<81} {lane:<10} {budget} seeds"));
            }
        }
        if let Some((seed, signature)) = &verdict.unrelated {
            has_failed = true;
            print_line(&format!(
                "FAIL     {name}: the search ended at seed {seed:#x}, which fails without this bug too ({signature})"
            ));
        }
        verdicts.push(verdict);
    }
    print_line(&format!("mutants  {} of {} killed", verdicts.len() - survivors, verdicts.len()));
    if args.write {
        let wrong = |source| CliError::File { path: PATH.into(), source };
        let mut results = Results::load(Path::new(".")).map_err(wrong)?;
        results.record_verdicts(&verdicts);
        results.save(Path::new(".")).map_err(wrong)?;
    }
    Ok(has_failed.into())
}
