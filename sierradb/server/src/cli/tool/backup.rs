//! `sierradb backup` and `sierradb restore`.

mod follow;
mod missing;
mod progress;
mod remote;
#[cfg(feature = "s3")]
mod s3;
mod target;

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use indicatif::{HumanBytes, HumanCount};
use sierradb::DatabaseOptions;
use sierradb::backup::{
    self, AccessNotes, BackupError, BackupOptions, Inspection, MoreBuckets, Pace, PointError,
    Report, RestoreOptions, RestorePoint, RestoreRange, Restored, Snapshot,
};
use sierradb::repair::{HoleLoss, LOST_EVENT_NAME, LostPartition};
use sierradb_io::{Io, Shutdown};
use sierradb_protocol::{KeyRule, Position, Syntax, quote_word};

use self::progress::ProgressDisplay;
use self::remote::RemoteSource;
use self::target::BackupTarget;
use crate::base::signals;
use crate::cli::known_paths::{Content, KnownPath};
use crate::cli::output::{
    EXIT_CORRUPT, EXIT_FAILED, describe_lost_notes, fail, is_notes_partition, write_removal_loss,
};
use crate::cli::tool::stdio::{Stdio, ToolOutput};
use crate::cli::tool::time::{format_time, parse_age};
use crate::cli::tool::{ServerArgs, parse_time};
use crate::services::groups::ProgressSplitter;
use crate::services::users::{RestoredAccess, restored_files};

/// Arguments of `backup`.
#[derive(Debug, Clone, Args)]
pub struct BackupArgs {
    /// Directory or s3://BUCKET/PREFIX: new, empty, or an existing backup of the same database
    #[arg(value_name = "TARGET")]
    pub target: PathBuf,
    /// Maximum copy rate in MiB per second; 0 means no limit
    #[arg(long, value_name = "MIB", default_value_t = 32, value_parser = clap::value_parser!(u64).range(..=1 << 20))]
    pub rate: u64,
    /// Keep what a restore to any moment of this age (such as 30d or 12h) needs. Remove older snapshots, drop the trimmed
    /// events that only they need, and compress the backup
    #[arg(long, value_name = "AGE", value_parser = parse_age)]
    pub keep: Option<Duration>,
    /// Keep copying new events every two seconds until stopped, and wait during outages of the servers or the target
    #[arg(long)]
    pub follow: bool,
    /// Verify the whole backup instead of updating it, and list its snapshots and any corrupt files. Needs no server
    #[arg(long, conflicts_with_all = ["server", "rate", "keep", "follow"])]
    pub check: bool,
    /// Use the directory although it was on another disk before, and begin a new backup if it has none
    #[arg(long, conflicts_with = "check")]
    pub accept_new_disk: bool,
    /// The server to connect to
    #[command(flatten)]
    pub server: ServerArgs,
}

/// Arguments of `restore`.
#[derive(Debug, Clone, Args)]
pub struct RestoreArgs {
    /// Directory or s3://BUCKET/PREFIX to restore from
    #[arg(value_name = "TARGET")]
    pub target: PathBuf,
    /// Data directory to create; it must be empty or not exist
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
    /// Restore the newest snapshot taken at or before this time: ISO 8601 with a zone (2024-10-18T10:30:00Z) or
    /// milliseconds since 1970 [default: the newest snapshot]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub until: Option<u64>,
    /// Restore exactly the events up to this moment: a time as for --until, or the position of an event, as EALL ORDERED
    /// and EGET give it
    #[arg(long, value_name = "TIME|POSITION", value_parser = parse_point, conflicts_with_all = ["until", "accept_hole"])]
    pub at: Option<RestorePoint>,
    /// Restore a corrupt backup: keep every readable event, and replace lost events with placeholder events
    #[arg(long)]
    pub accept_hole: bool,
    /// Number of buckets of the restored database: a multiple of the backup's bucket count that divides the partition count
    /// [default: the backup's bucket count]
    #[arg(long, value_name = "N")]
    pub buckets: Option<u16>,
    /// Create the data directory although it was on another disk before
    #[arg(long)]
    pub accept_new_disk: bool,
}

fn parse_point(text: &str) -> Result<RestorePoint, String> {
    let word = text.trim().to_ascii_lowercase();
    if let Some(position) = Position::from_word(word.as_bytes()) {
        return Ok(RestorePoint::Position(position));
    }
    parse_time(text).map(RestorePoint::TimeMs).map_err(|error| {
        match word.len() > 20 && word.bytes().all(|it| it.is_ascii_hexdigit()) {
            true => format!("a position has 36 hexadecimal digits, but this has {}", word.len()),
            false => error,
        }
    })
}

/// Updates or checks a backup. Returns the exit code: 0 success, 2 the backup is corrupt, 3 any other failure.
///
/// # Errors
/// Fails if stdout or stderr cannot be written.
pub async fn run_backup(io: &Io, args: &BackupArgs) -> std::io::Result<u8> {
    let is_written_here = !args.check && target::split_url(&args.target).is_none();
    let dir = is_written_here.then(|| KnownPath::new(Content::Backup, &args.target));
    let stop = if args.follow { signals::stop_on_signal(io) } else { Shutdown::new() };
    if let Some(dir) = dir.as_ref().filter(|_| !args.accept_new_disk) {
        let warn = |text: &str| writeln!(Stdio.stderr(), "{text}").unwrap_or_default();
        match stop.run_until_cancelled(missing::check(io, args, dir, &warn)).await {
            Some(Ok(())) => {}
            Some(Err(error)) => return report_error(&Stdio, &error, ""),
            None => return writeln!(Stdio.stderr(), "stopped before the first copy").map(|()| 0),
        }
    }
    dir.iter().for_each(KnownPath::remember);
    let code = run_backup_until(io, args, &stop, &Stdio).await;
    dir.iter().for_each(KnownPath::forget_if_unused);
    code
}

/// Like [`run_backup`], but prints to `console`, and does not look at the mount points of this machine.
///
/// # Errors
/// If writing to the console fails.
pub async fn run_backup_on(
    io: &Io,
    args: &BackupArgs,
    console: &dyn ToolOutput,
) -> std::io::Result<u8> {
    run_backup_until(io, args, &Shutdown::new(), console).await
}

async fn run_backup_until(
    io: &Io,
    args: &BackupArgs,
    stop: &Shutdown,
    console: &dyn ToolOutput,
) -> std::io::Result<u8> {
    let target = match BackupTarget::open(io, &args.target, console).await {
        Ok(target) => target,
        Err(error) => return report_error(console, &error, ""),
    };
    let mut options = BackupOptions::default();
    (options.pace, options.keep) = (Pace { bytes_per_second: args.rate << 20 }, args.keep);
    if args.follow {
        return Box::pin(follow::run(io, args, &target, options, stop, console)).await;
    }
    let mut meter = ProgressDisplay::new(io, console);
    if args.check {
        let inspected = backup::inspect(io, target.location(), &mut |it| meter.show(it)).await;
        drop(meter);
        return inspected.map_or_else(
            |error| report_error(console, &error, ""),
            |it| print_inspection(console, args, &it),
        );
    }
    let warn = meter.printer();
    let done = async {
        let mut origin = RemoteSource::connect(io, &args.server, &warn).await?;
        backup::back_up_to(io, &mut origin, target.location(), options, &mut |it| meter.show(it))
            .await
    };
    let done = done.await;
    drop(meter);
    match done {
        Ok(done) => {
            let (events, bytes) = (HumanCount(done.added.events), HumanBytes(done.added.bytes));
            let (target, snapshot) = (args.target.display(), describe_snapshot(&done.snapshot));
            let mut out = console.stdout();
            writeln!(out, "{target} holds the snapshot {snapshot}; {events} are new ({bytes})")?;
            Ok(0)
        }
        Err(error) => report_error(console, &error, &advice_for_run(&error)),
    }
}

/// Returns what to do after a backup run has failed, unless the error says that itself.
fn advice_for_run(error: &BackupError) -> String {
    let BackupError::NoFrame { place, .. } = error else { return String::new() };
    format!(
        "If the server's directory was replaced with an older copy or repaired since the last backup, keep this backup, and \
         back up into a new directory. Otherwise the server's log is corrupt at that position: stop the server, run \
         `sierradb repair <data directory> --bucket {}`, which shows what a repair would lose, and after the repair back \
         up into a new directory.",
        place.bucket_id
    )
}

/// Restores a backup into a new data directory. Returns the same exit codes as [`run_backup`].
///
/// # Errors
/// Fails if stdout or stderr cannot be written.
pub async fn run_restore(io: &Io, args: &RestoreArgs) -> std::io::Result<u8> {
    let dir = KnownPath::new(Content::Database, &args.dir);
    if let (Err(error), false) = (dir.check(), args.accept_new_disk) {
        return fail(error);
    }
    let code = run_restore_on(io, args, &Stdio).await?;
    if code == 0 {
        dir.remember();
    }
    Ok(code)
}

/// Like [`run_restore`], but prints to `console`, and does not look at the mount points of this machine.
///
/// # Errors
/// If writing to the console fails.
pub async fn run_restore_on(
    io: &Io,
    args: &RestoreArgs,
    console: &dyn ToolOutput,
) -> std::io::Result<u8> {
    if let Err(error) = target::require_local(io, &args.dir, console).await {
        return report_error(console, &error, "");
    }
    let target = match BackupTarget::open(io, &args.target, console).await {
        Ok(target) => target,
        Err(error) => return report_error(console, &error, ""),
    };
    let options = RestoreOptions {
        until_ms: args.until,
        accept_holes: args.accept_hole,
        at: args.at,
        more_buckets: args.buckets.map(|bucket_count| MoreBuckets {
            bucket_count,
            groups: || Box::new(ProgressSplitter::default()),
        }),
        access_files: Some(restored_files),
    };
    if let Some(RestorePoint::TimeMs(time_ms)) = args.at {
        writeln!(console.stderr(), "restoring the events up to {} (UTC)", format_time(time_ms))?;
    }
    if let Some(until) = args.until.map(format_time) {
        writeln!(
            console.stderr(),
            "restoring the newest snapshot taken at or before {until} (UTC)"
        )?;
    }
    let mut meter = ProgressDisplay::new(io, console);
    let mut has_begun = false;
    let on_report = &mut |report| {
        has_begun |= matches!(report, Report::Copying(_));
        meter.show(report);
    };
    let restored = backup::restore_from(io, target.location(), &args.dir, options, on_report).await;
    drop(meter);
    match restored {
        Ok(restored) => print_restore_summary(console, args, &restored).map(|()| 0),
        Err(error @ BackupError::TooEarly { first_ms }) => {
            let advice = format!(
                "The oldest snapshot was taken at {}. Use --at to restore an earlier moment.",
                format_time(first_ms)
            );
            report_error(console, &error, &advice)
        }
        Err(error @ BackupError::Point { cause: PointError::ClockAhead, .. }) => {
            let advice = "Give --at the position of the last event that you want instead.";
            report_error(console, &error, advice)
        }
        Err(error @ BackupError::Point { cause, range }) => {
            let further = match cause {
                PointError::AfterEnd => {
                    " Without --at, it restores everything that the backup has."
                }
                PointError::ContentDropped => " --until restores a snapshot without such events.",
                _ => "",
            };
            report_error(console, &error, &format!("{}.{further}", describe_range(range)))
        }
        Err(error @ BackupError::Damaged { .. }) if args.at.is_some() && !has_begun => {
            let advice = format!(
                "`sierradb backup {} --check` says which moments can still be restored.",
                quote_word(args.target.as_os_str().as_encoded_bytes(), Syntax::Shell)
            );
            report_error(console, &error, &advice)
        }
        // Suggest `--until` and `--accept-hole` only if copying has begun. Both options require a readable backup
        // catalog, and the start of copying proves that it is readable.
        Err(error @ BackupError::Damaged { .. }) if has_begun && !args.accept_hole => {
            let advice = format!(
                "`sierradb backup {} --check` lists the snapshots that are still good; restore one of them with --until. Or add \
                 --accept-hole to keep all readable events.",
                quote_word(args.target.as_os_str().as_encoded_bytes(), Syntax::Shell)
            );
            report_error(console, &error, &advice)
        }
        Err(error) => report_error(console, &error, ""),
    }
}

fn print_inspection(
    console: &dyn ToolOutput,
    args: &BackupArgs,
    inspection: &Inspection,
) -> std::io::Result<u8> {
    let Inspection { good, trimmed_later, bad, corrupt, mark_error, range, .. } = inspection;
    let mut out = console.stdout();
    for (snapshot, lacking) in good.iter().zip(trimmed_later) {
        write!(out, "{}, good", describe_snapshot(snapshot))?;
        match *lacking {
            0 => writeln!(out)?,
            count => writeln!(out, " except for {count} events that were trimmed later")?,
        }
    }
    bad.iter().try_for_each(|it| writeln!(out, "{}, bad", describe_snapshot(it)))?;
    writeln!(out, "{}", describe_range(*range))?;
    if corrupt.is_empty() {
        return writeln!(out, "sound: each of these snapshots can be restored").map(|()| 0);
    }
    corrupt.iter().try_for_each(|fault| writeln!(out, "corrupt: {fault}"))?;
    let mut err = console.stderr();
    let (target, count) = (args.target.display(), good.len() + bad.len());
    writeln!(
        err,
        "error: the backup in {target} is corrupt; {} of its {count} snapshots can be restored",
        good.len()
    )?;
    match mark_error {
        None => writeln!(err, "The next backup into this directory repairs it from the server.")?,
        Some(error) => writeln!(
            err,
            "Failed to mark the corrupt files ({error}). Run this check with write permission, so that the next backup repairs them."
        )?,
    }
    if let (Some(newest), false) = (good.last(), bad.is_empty()) {
        let time = format_time(newest.time_ms);
        writeln!(err, "`restore --until {time}` restores the newest good snapshot.")?;
    }
    if !bad.is_empty() {
        writeln!(err, "`restore --accept-hole` keeps the readable events of a bad snapshot.")?;
    }
    Ok(EXIT_CORRUPT)
}

fn print_restore_summary(
    console: &dyn ToolOutput,
    args: &RestoreArgs,
    restored: &Restored,
) -> std::io::Result<()> {
    let Restored { snapshot, holes, missing_events, key_rule, access, .. } = restored;
    let mut out = console.stdout();
    let mut lost_events = *missing_events;
    for HoleLoss { bucket_id, segment, offset, cause, partitions, unknown_streams, .. } in holes {
        writeln!(
            out,
            "skipped corruption in bucket {bucket_id}, segment {segment}, offset {offset}: {cause}"
        )?;
        for lost in partitions {
            if is_notes_partition(lost, snapshot.partition_count) {
                writeln!(out, "{}", describe_lost_notes(lost))?;
                continue;
            }
            let LostPartition { partition_id, first_sequence, last_sequence, events, .. } = lost;
            lost_events += events;
            writeln!(
                out,
                "partition {partition_id} has lost {events} events between sequences {first_sequence} and {last_sequence}; \
                 they were replaced with placeholder events named {LOST_EVENT_NAME}"
            )?;
        }
        if *unknown_streams > 0 {
            writeln!(
                out,
                "{unknown_streams} of the lost events belong to unknown streams, so their stream versions may be reused"
            )?;
        }
    }
    restored.removal_losses.iter().try_for_each(|it| write_removal_loss(&mut out, it))?;
    if *missing_events > 0 {
        writeln!(
            out,
            "{missing_events} events at the ends of their partitions are lost; their sequences and versions will be reused"
        )?;
    }
    let what = if args.at.is_some() { "moment" } else { "snapshot" };
    write!(out, "{} holds the {what} {}", args.dir.display(), describe_snapshot(snapshot))?;
    match lost_events {
        0 => writeln!(out)?,
        lost => writeln!(out, ", of which {} are lost", HumanCount(lost))?,
    }
    if let Some(position) = restored.last_event {
        writeln!(
            out,
            "On the old database, `sierradb dump --after {position}` exports all later events."
        )?;
    }
    match restored.closed_ms.map(format_time) {
        _ if !restored.may_miss_events => {}
        Some(time) => writeln!(
            out,
            "note: the backup is known to be complete only up to {time}. The database had no later event at that moment, unless a server's clock was behind."
        )?,
        None => writeln!(
            out,
            "note: the backup is known to be complete only up to the last event of each bucket. Appends that were in flight during its newest snapshot can be missing."
        )?,
    }
    if restored.trimmed_later > 0 {
        writeln!(
            out,
            "{} of these events are missing: they were trimmed later, and the backup does not have their content.",
            HumanCount(restored.trimmed_later)
        )?;
    }
    let counts = |it: DatabaseOptions| (it.partition_count, it.bucket_count);
    let (partitions, buckets) = counts(snapshot.sizes());
    let buckets = args.buckets.unwrap_or(buckets);
    if args.buckets.is_some() || (partitions, buckets) != counts(DatabaseOptions::default()) {
        writeln!(
            out,
            "Start the server with partition.count = {partitions} and bucket.count = {buckets}."
        )?;
    }
    if *key_rule != KeyRule::default() {
        writeln!(out, "Start the server with partition.key_rule = \"{}\".", key_rule.name())?;
    }
    if restored.may_miss_erasures {
        writeln!(
            out,
            "Corruption in the backup may hide erasures, so erased content may be back. If you have ever used EERASE, repeat it."
        )?;
    } else {
        let known = format_time(restored.erasures_until_ms);
        writeln!(
            out,
            "The backup knows the erasures up to {known}. If you have used EERASE since then, repeat it."
        )?;
    }
    if restored.has_trims {
        writeln!(
            out,
            "Trims and retention rules continue when the server starts. To undo one, start it with a long trim.grace_ms."
        )?;
    }
    writeln!(out, "{}", describe_access(access))?;
    writeln!(
        out,
        "New events will reuse the sequences and versions after this snapshot, so a follower whose stored position or cursor is \
         past it can skip events. Before clients append, rebuild such followers, or rewind them to the sequences that {} lists \
         for each partition. Consumer groups are back at their positions in this snapshot.",
        args.dir.join("history").display()
    )
}

fn describe_access(access: &AccessNotes) -> String {
    let users = match (access.is_incomplete, access.users.is_empty()) {
        (true, _) => "Corruption in the backup may hide later changes of users, so check ACL LIST.",
        (false, false) => "The stored users are the newest ones of the backup.",
        (false, true) => {
            "The backup has no users. If you had any, copy users.acl, and run ACL SHARE before other nodes join."
        }
    };
    let login = match RestoredAccess::of(access) {
        RestoredAccess::AsStored => "Backups do not include auth.password and auth.users.",
        RestoredAccess::LocalOnly => {
            "The database may need a login: the restored server refuses clients on other machines until you set auth.password."
        }
        RestoredAccess::Open => {
            "The restored server requires no login until you set auth.password."
        }
    };
    format!("{users} {login}")
}

/// Prints an error, and `advice` unless it is empty. Returns the exit code.
fn report_error(
    console: &dyn ToolOutput,
    error: &BackupError,
    advice: &str,
) -> std::io::Result<u8> {
    writeln!(console.stderr(), "{}", format!("error: {error}\n{advice}").trim_end())?;
    Ok(if matches!(error, BackupError::Damaged { .. }) { EXIT_CORRUPT } else { EXIT_FAILED })
}

fn describe_snapshot(snapshot: &Snapshot) -> String {
    format!("{}: {} events", format_time(snapshot.time_ms), HumanCount(snapshot.event_count()))
}

fn describe_range(range: Option<RestoreRange>) -> String {
    let Some(RestoreRange { first_ms, last_ms }) = range else {
        return "restore --at cannot restore any moment exactly".to_owned();
    };
    let (first, last) = (format_time(first_ms), format_time(last_ms));
    format!("restore --at can restore any moment from {first} to {last}")
}
