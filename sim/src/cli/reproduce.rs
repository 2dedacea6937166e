//! `sim reproduce`: tries to reproduce a failure from a debug bundle.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use super::args::{CliError, parse_mutant, print_line, progress_bar};
use super::save_failure::shrink_and_save;
use crate::bundle::data::BundledLog;
use crate::bundle::load::{Bundle, MAX_PACKED_BYTES};
use crate::bundle::record::Recording;
use crate::bundle::{replay, variations};
use crate::files;
use crate::lane::Run;
use crate::lane::everything::{self, Options};
use crate::violation::CheckResult;

#[derive(Debug, clap::Args)]
pub(super) struct ReproduceArgs {
    /// The archive written by `sierradb debug-bundle`.
    bundle: PathBuf,
    /// Number of extra runs with the same appends and simple reads, and additional faults.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// Enable this deliberate bug to compare its symptoms; can be repeated (needs the `mutants` feature).
    #[arg(long = "mutant", value_parser = parse_mutant)]
    mutants: Vec<String>,
    /// Directory for repro files and timelines.
    #[arg(long, default_value = "target/sim")]
    out: PathBuf,
}

pub(super) fn reproduce(args: &ReproduceArgs) -> Result<u8, CliError> {
    let mutants: BTreeSet<String> = args.mutants.iter().cloned().collect();
    if !mutants.is_empty() && !cfg!(feature = "mutants") {
        return Err(CliError::Usage("deliberate bugs need `--features mutants`".to_owned()));
    }
    let file = |source| CliError::File { path: args.bundle.clone(), source };
    let packed = files::read(&args.bundle, MAX_PACKED_BYTES).map_err(file)?;
    let bundle = Bundle::read(&packed)
        .map_err(|source| CliError::Bundle { path: args.bundle.clone(), source })?;
    print_bundle_info(&bundle);
    let record = Recording::from_bundle(&bundle);
    let log = bundle.read_log();
    let mut broken = check_data(&bundle, &record, &log);
    if record.ops.is_empty() && record.dropped == 0 && record.unreadable == 0 {
        print_line("replay   no requests; set `debug.op_log_bytes` on the server to record them");
        return Ok(exit_code(broken));
    }
    let report = replay::run(&bundle, &record, &log, &mutants);
    report.lines().iter().for_each(|line| print_line(line));
    broken += u32::from(!report.violations.is_empty());
    let Some(spec) = variations::build_spec(&record, &bundle.options()) else {
        print_line("seeds    none, because the record has no appends or simple reads");
        return Ok(exit_code(broken));
    };
    let (acts, requests) = spec.size();
    print_line(&format!(
        "seeds    only {requests} appends and simple reads, without tags or conditions, on {} connections over {} s, with {acts} faults",
        spec.clients.len(),
        spec.settings.faults_ms / 1_000
    ));
    let quiet = Options { mutants: mutants.clone(), keeps_events: false };
    let runs = std::iter::once(spec.clone())
        .chain((1..=args.seeds).map(|seed| variations::vary_spec(&spec, seed)));
    let mut seen = BTreeSet::new();
    let progress = progress_bar(args.seeds + 1, "runs");
    for run in runs {
        let outcome = everything::run(&run, &quiet);
        progress.inc(1);
        let Some((violation, _)) = outcome.violation else { continue };
        if seen.insert(violation.signature.clone()) {
            print_line(&format!("FAIL     {violation}"));
            shrink_and_save(&Run::Everything(run), Duration::MAX, &mutants, &args.out)?;
            broken += 1;
        }
        if seen.len() >= 3 {
            break;
        }
    }
    progress.finish_and_clear();
    if seen.is_empty() {
        let seeds = args.seeds;
        print_line(&format!("         no violation in that run and {seeds} variations of it"));
    }
    Ok(exit_code(broken))
}

fn print_bundle_info(bundle: &Bundle) {
    let about = &bundle.about;
    let commit = about.commit.as_deref().unwrap_or("unknown");
    print_line(&format!(
        "bundle   from SierraDB {} (commit {commit}), data {}, redacted: {}, {} parts verified",
        about.version,
        about.data,
        about.redaction,
        about.parts.len()
    ));
    if about.version != env!("CARGO_PKG_VERSION") {
        print_line(&format!(
            "         this simulator is {}; if nothing fails, retry with the bundle's version",
            env!("CARGO_PKG_VERSION")
        ));
    }
}

/// Checks the bundled data and returns the number of violations.
fn check_data(bundle: &Bundle, record: &Recording, log: &BundledLog) -> u32 {
    if !bundle.has_data() {
        print_line("data     none");
        return 0;
    }
    let (events, partitions) = (log.events.len(), log.partitions.len());
    print_line(&format!("data     {events} events in {partitions} partitions"));
    let told = |found: CheckResult<u64>, good: &str| match found {
        Ok(count) => {
            print_line(&format!("         {count} {good}"));
            0
        }
        Err(violation) => {
            print_line(&format!("FAIL     {violation}"));
            1
        }
    };
    told(log.check_acks(&record.ops), "acknowledged events are at their reported positions")
        + told(bundle.check_recovery(), "crashes during recovery left the data unchanged")
}

fn exit_code(broken: u32) -> u8 {
    u8::from(broken > 0)
}
