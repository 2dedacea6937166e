//! Runs `sierradb backup --follow`, and starts it again after every failure that can pass by itself.

use std::io::Write;
use std::time::Duration;

use sierradb::OpenError;
use sierradb::backup::{self, BackupError, BackupOptions, Report};
use sierradb_io::{DiskErrorKind, Io, Mono, ObjectError, Shutdown};

use super::progress::ProgressDisplay;
use super::remote::RemoteSource;
use super::target::BackupTarget;
use super::{BackupArgs, advice_for_run, describe_snapshot, report_error};
use crate::cli::tool::ToolOutput;

/// The pause after the first failure, which doubles up to the second value.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(5));

/// A failure that lasts is printed this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// How long the last copy may take after a signal. Then the tool exits without it.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// The exit code after a failure that a new process can overcome. The package's unit restarts the tool then.
const EXIT_RESTART: u8 = 1;

/// Follows the database until `stop` is cancelled or a permanent error occurs. Returns the exit code.
pub(super) async fn run(
    io: &Io,
    args: &BackupArgs,
    target: &BackupTarget<'_>,
    options: BackupOptions,
    stop: &Shutdown,
    console: &dyn ToolOutput,
) -> std::io::Result<u8> {
    let too_late = async {
        stop.cancelled().await;
        io.sleep(STOP_TIMEOUT).await;
    };
    let mut newest = None;
    let ended = tokio::select! {
        biased; // prefer the complete result
        ended = follow_with_retries(io, args, target, options, stop, console, &mut newest) => Some(ended),
        () = too_late => None,
    };
    let (target, mut out) = (args.target.display(), console.stdout());
    match (ended, newest) {
        (Some(Err(error)), _) if is_poisoned(&error) => {
            let advice = "Check the disk, then start the backup again, which continues it.";
            return report_error(console, &error, advice).map(|_| EXIT_RESTART);
        }
        (Some(Err(error)), _) => return report_error(console, &error, &advice_for_run(&error)),
        (Some(Ok(())), Some(newest)) => {
            writeln!(out, "stopped; {target} holds the snapshot {}", describe_snapshot(&newest))?;
        }
        (None | Some(Ok(())), _) => writeln!(
            console.stderr(),
            "warning: stopped before the last copy was complete, so {target} can lack the newest events and erasures; the next run continues it"
        )?,
    }
    Ok(0)
}

async fn follow_with_retries(
    io: &Io,
    args: &BackupArgs,
    target: &BackupTarget<'_>,
    options: BackupOptions,
    stop: &Shutdown,
    console: &dyn ToolOutput,
    newest: &mut Option<backup::Snapshot>,
) -> Result<(), BackupError> {
    let mut meter = ProgressDisplay::new(io, console);
    let warn = meter.printer();
    let mut origin = RemoteSource::following(io, &args.server, &warn)?;
    let (mut pause, mut warned_at) = (RETRY_PAUSES.0, None::<Mono>);
    let (mut was_superseded, mut is_announced) = (false, false);
    loop {
        let (mut has_snapshot, began) = (false, io.clock().now());
        let has_worked = newest.is_some();
        meter.restart();
        let on_report = &mut |report| match report {
            Report::Snapshot(ref snapshot) => {
                console.on_report(&report);
                has_snapshot = true;
                if !std::mem::replace(&mut is_announced, true) {
                    meter.clear();
                    let (target, text) = (args.target.display(), describe_snapshot(snapshot));
                    // A closed stdout must not stop the backup.
                    writeln!(console.stdout(), "{target} holds the snapshot {text}; following")
                        .unwrap_or_default();
                }
                *newest = Some(snapshot.clone());
            }
            // Routine work would fill the log.
            Report::Copying(_)
            | Report::Verifying { .. }
            | Report::Erasing { .. }
            | Report::Pruning { .. }
            | Report::SnapshotsRemoved { .. }
                if has_snapshot =>
            {
                console.on_report(&report);
            }
            report => meter.show(report),
        };
        let attempt = async {
            if has_worked {
                target.require_present(io).await?;
            }
            backup::follow(io, &mut origin, target.location(), options, stop, on_report).await
        };
        let Err(error) = attempt.await else { return Ok(()) };
        // Before an attempt's first snapshot, a late write of the previous attempt can look like another run, but only once.
        let is_superseded = matches!(error, BackupError::Superseded { .. });
        if (is_superseded && (has_snapshot || was_superseded))
            || is_permanent(&error, newest.is_some())
        {
            return Err(error);
        }
        was_superseded = is_superseded;
        let now = io.clock().now();
        // A snapshot alone does not end a failure, which can be in the maintenance after it.
        if has_snapshot && now.since(began) >= WARNING_INTERVAL {
            (pause, warned_at) = (RETRY_PAUSES.0, None);
        }
        if warned_at.is_none_or(|it| now.since(it) >= WARNING_INTERVAL) {
            (warned_at, is_announced) = (Some(now), false);
            warn(
                format!(
                    "warning: the backup is interrupted, and retries: {error}\n{}",
                    advice_for_run(&error)
                )
                .trim_end(),
            );
        }
        io.sleep(pause).await;
        pause = (2 * pause).min(RETRY_PAUSES.1);
    }
}

/// Returns whether a retry is pointless. `has_worked` says whether any attempt has added a snapshot.
fn is_permanent(error: &BackupError, has_worked: bool) -> bool {
    match error {
        _ if is_poisoned(error) => true,
        BackupError::Damaged { .. }
        | BackupError::Diverged { .. }
        | BackupError::OtherDatabase { .. }
        | BackupError::NotEmpty { .. }
        | BackupError::InUse { .. }
        | BackupError::Format { .. }
        | BackupError::Unconditional { .. }
        | BackupError::Undeleted { .. }
        | BackupError::NotClosed => true,
        BackupError::Disk(it) | BackupError::Open(OpenError::Disk(it))
            if it.kind == DiskErrorKind::NoSpace || it.is_stale() =>
        {
            false
        }
        // A wrong password or path is a mistake in the command at first, but later it is more likely a passing change.
        BackupError::Origin(_)
        | BackupError::Disk(_)
        | BackupError::Open(_)
        | BackupError::ConditionRefused { .. } => !has_worked,
        BackupError::Objects(error) => !has_worked && is_refusal(error),
        _ => false,
    }
}

/// Returns whether a file has had an I/O error, after which only a new process may write it.
fn is_poisoned(error: &BackupError) -> bool {
    matches!(
        error,
        BackupError::Disk(it) | BackupError::Open(OpenError::Disk(it)) if it.kind == DiskErrorKind::Poisoned
    )
}

/// Returns whether a request has failed because of the keys, the bucket, the region or the endpoint.
fn is_refusal(ObjectError(text): &ObjectError) -> bool {
    let reply = text.split_once("the server replied ").map_or("", |(_, reply)| reply);
    let status = reply.get(..3).and_then(|it| it.parse::<u16>().ok());
    status.is_some_and(|it| matches!(it, 400..=407 | 410..=428 | 501))
        || reply.starts_with("with a ") // a redirect or a web page
        || ["does not lead to this bucket", "invalid peer certificate", "no CA certificates"].iter().any(|it| text.contains(it))
}

#[cfg(test)]
mod tests {
    use sierradb_io::{DiskError, DiskOp};

    use super::*;

    #[test]
    fn only_mistakes_in_the_command_end_a_backup_that_has_never_worked() {
        let objects = |text: &str| BackupError::Objects(ObjectError(format!("get x: {text}")));
        for reply in ["403 Forbidden", "405", "501", "with a redirect (301)", "with a web page"] {
            let error = objects(&format!("the server replied {reply}"));
            assert!(is_permanent(&error, false) && !is_permanent(&error, true), "{reply}");
        }
        for text in
            ["the server replied 429", "the server replied 503", "s3://certificates: no reply"]
        {
            assert!(!is_permanent(&objects(text), false), "{text}");
        }
        let disk = |kind| {
            let (op, path) = (DiskOp::Write, "backup.tmp".into());
            BackupError::Disk(DiskError { op, path, offset: None, kind, errno: None })
        };
        assert!(!is_permanent(&disk(DiskErrorKind::NoSpace), false));
        assert!(is_permanent(&disk(DiskErrorKind::ReadOnly), false));
    }
}
