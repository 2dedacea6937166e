//! `sierradb recover`: reports which data survives in a cluster that has lost its majority and, with `--new-quorum`, turns it
//! into a single-node server.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::{HumanBytes, HumanDuration};
use sierradb_cluster::{BucketRecovery, IntegrityReport, QuorumRecovery, RecoveryProgress};
use sierradb_io::Io;
use sierradb_protocol::{Syntax, quote_word};

use crate::cli::flags::RecoverArgs;
use crate::cli::output::{EXIT_OK, EXIT_REPORT_ONLY, fail, stderr, stdout};
use crate::services::users::take_newest_users;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Whether to exit or recover after the report has been printed.
enum NextStep {
    Exit(u8),
    /// Proceed with the recovery. The buckets in `to_repair` will still be corrupt afterwards.
    Recover {
        integrity: IntegrityReport,
        to_repair: BTreeSet<u16>,
    },
}

/// Prints the report and, with `--new-quorum`, recovers. Returns the exit code: 0 recovered, 1 report only, 3 failed.
///
/// # Errors
/// Fails if stdout cannot be written. Until the whole report has been printed, only corrupt bytes are replaced.
pub async fn run_recover(io: &Io, args: &RecoverArgs) -> std::io::Result<u8> {
    let (dir, others): (_, Vec<_>) = (&args.dir, args.with.iter().map(PathBuf::from).collect());
    let opened = match QuorumRecovery::open(io, Path::new(dir), &others).await {
        Ok(recovery) if args.new_quorum => recovery.repair_logs().await,
        opened => opened,
    };
    let recovery = match opened {
        Ok(recovery) => recovery,
        Err(error) => return fail(error),
    };
    let (integrity, to_repair) = match report_and_decide(io, &recovery, args).await {
        Ok(NextStep::Recover { integrity, to_repair }) => (integrity, to_repair),
        Ok(NextStep::Exit(code)) => {
            recovery.close().await;
            return Ok(code);
        }
        Err(error) => {
            recovery.close().await;
            return Err(error);
        }
    };
    if let Err(error) = take_newest_users(io, Path::new(dir), &others).await {
        recovery.close().await;
        return fail(error);
    }
    let identity = match recovery.run(&integrity, &mut progress_printer(io, "copying")).await {
        Ok(identity) => identity,
        Err(error) => return fail(format!("{error}; run the same command again")),
    };
    let mut out = stdout();
    for place in &integrity.repairable {
        writeln!(out, "repaired {place}")?;
    }
    writeln!(
        out,
        "{dir} is now the data directory of a single-node server, with the new database_id {identity}. The file `history` in it \
         lists, for each partition, the first sequence that clients must read again."
    )?;
    writeln!(
        out,
        "It has the newest users of the given directories. Changes of users, erasures and trims that only the lost nodes had \
         are lost like appends, so repeat recent ones before clients connect."
    )?;
    for bucket in to_repair {
        writeln!(
            out,
            "Bucket {bucket} is still corrupt. Before you start the server, run: sierradb repair {} --bucket {bucket} --accept-hole",
            quote_word(dir, Syntax::Shell)
        )?;
    }
    writeln!(
        out,
        "To rebuild the cluster, stop the other nodes and delete the contents of their data directories, also of those that \
         were started empty. If the nodes have names, start all with their usual command lines, this one as a founder. \
         Otherwise start this server with --cluster-address and --allow-join, and without --node-count, --node-index or \
         --join, and then the others with --join."
    )?;
    Ok(EXIT_OK)
}

/// Verifies and reports the data that would be kept, and decides whether to recover.
async fn report_and_decide(
    io: &Io,
    recovery: &QuorumRecovery,
    args: &RecoverArgs,
) -> std::io::Result<NextStep> {
    for warning in recovery.warnings() {
        writeln!(stderr(), "warning: {warning}")?;
    }
    let salvage = recovery.plan();
    salvage.iter().try_for_each(|it| writeln!(stdout(), "{}", describe_bucket(it)))?;
    let integrity = match recovery.verify(&mut progress_printer(io, "verifying")).await {
        Ok(integrity) => integrity,
        Err(error) => return fail(error).map(NextStep::Exit),
    };
    let mut out = stdout();
    for place in &integrity.repairable {
        writeln!(out, "corruption in {place}: another directory has an intact copy")?;
    }
    for place in &integrity.unrepairable {
        writeln!(out, "CORRUPTION in {place}: no directory has an intact copy")?;
    }
    if !args.new_quorum {
        if salvage.iter().any(|it| it.reached.is_some()) {
            writeln!(
                out,
                "An incomplete log may still be completed: --new-quorum first repairs unreadable parts from the other directories, and stops if a loss remains."
            )?;
        }
        writeln!(
            out,
            "Appends that were stored only on the lost nodes are missing, even if they were acknowledged.\n\
             Nothing was changed. With --new-quorum, {} leaves its cluster permanently and keeps the data listed above.",
            args.dir
        )?;
        return Ok(NextStep::Exit(EXIT_REPORT_ONLY));
    }
    let corrupt = integrity.unrepairable.iter().map(|place| place.bucket);
    let partial = salvage.iter().filter(|it| it.source.is_none() || it.reached.is_some());
    let lost: BTreeSet<u16> = partial.map(|it| it.bucket).chain(corrupt.clone()).collect();
    if !lost.is_empty() && !args.accept_lost_buckets {
        let first = integrity.unrepairable.first().map(|place| format!(" (corruption in {place})"));
        let cause = format!(
            "found no complete copy of buckets {:?}{}: add the data directories of other nodes with --with, or accept the loss with --accept-lost-buckets",
            Vec::from_iter(lost),
            first.unwrap_or_default()
        );
        return fail(cause).map(NextStep::Exit);
    }
    let cut_short = salvage.iter().filter(|it| it.ends_in_corruption).map(|it| it.bucket);
    let to_repair = corrupt.chain(cut_short).collect();
    Ok(NextStep::Recover { integrity, to_repair })
}

/// Returns a callback that prints the progress of a step from time to time.
fn progress_printer(io: &Io, step: &'static str) -> impl FnMut(RecoveryProgress) + Send {
    let begun = io.clock().now();
    let mut due = begun + PROGRESS_INTERVAL;
    move |progress| {
        let now = io.clock().now();
        if now >= due {
            due = now + PROGRESS_INTERVAL;
            let line = describe_progress(progress, now.since(begun));
            // Ignore a failed write, so that a closed terminal does not abort the recovery.
            writeln!(stderr(), "{step}: {line}").unwrap_or_default();
        }
    }
}

fn describe_progress(progress: RecoveryProgress, took: Duration) -> String {
    let RecoveryProgress { done_bytes, total_bytes } = progress;
    let percent = done_bytes.saturating_mul(100) / total_bytes.max(1);
    let left_ms = took.as_millis() * u128::from(total_bytes.saturating_sub(done_bytes))
        / u128::from(done_bytes.max(1));
    let left = HumanDuration(Duration::from_millis(u64::try_from(left_ms).unwrap_or(u64::MAX)));
    let (done, total) = (HumanBytes(done_bytes), HumanBytes(total_bytes));
    format!("{done} of {total} ({percent} %), about {left} left")
}

fn describe_bucket(
    BucketRecovery { bucket, source, last, committed, reached, is_non_voter, .. }: &BucketRecovery,
) -> String {
    let Some(source) = source else { return format!("bucket {bucket}: no copy found") };
    let mut line = format!("bucket {bucket}: entries up to {last}, from {}", source.display());
    if committed < last {
        let first = committed + 1;
        line += &format!("; entries {first} to {last} may not have been committed, but are kept");
    }
    if let Some(reached) = reached {
        line += &format!("; INCOMPLETE: the log had reached at least entry {reached}");
    } else if *is_non_voter {
        line += "; this copy is from a non-voting replica and may lag far behind";
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_shows_bytes_percent_and_time_left() {
        let progress = RecoveryProgress { done_bytes: 1 << 30, total_bytes: 4 << 30 };
        let line = describe_progress(progress, Duration::from_secs(10));
        assert_eq!(line, "1.00 GiB of 4.00 GiB (25 %), about 30 seconds left");
    }
}
