//! `sierradb backup` and `sierradb restore`.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use indicatif::{HumanBytes, HumanCount, ProgressBar};
use sierradb::DatabaseOptions;
use sierradb::backup::{self, BackupError, Frames, LogPlace, Moment, Origin, Pace, Progress};
use sierradb_io::Io;
use sierradb_protocol::command::EBackup;
use sierradb_protocol::{Command, ErrorCode, Refusal, Value};
use time::OffsetDateTime;

use crate::tool::args::{DAMAGED, FAILED};
use crate::tool::dump::progress;
use crate::tool::peer::{Peer, PeerError};
use crate::tool::{ServerArgs, parse_time};

/// A server that is away, or has no majority, is asked so often, with this pause.
const ATTEMPTS: (u32, Duration) = (15, Duration::from_secs(2));

/// Arguments of `backup`.
#[derive(Debug, Clone, Args)]
pub struct BackupArgs {
    /// Directory of the backup: empty, missing, or of earlier runs
    #[arg(value_name = "TARGET")]
    pub target: PathBuf,
    /// Copy at most so many MiB per second; 0 for no limit
    #[arg(long, value_name = "MIB", default_value_t = 32, value_parser = clap::value_parser!(u64).range(..=1 << 20))]
    pub rate: u64,
    /// Ask no server: read all of the backup, and list its moments
    #[arg(long, conflicts_with_all = ["server", "rate"])]
    pub check: bool,
    /// Which server is asked
    #[command(flatten)]
    pub server: ServerArgs,
}

/// Arguments of `restore`.
#[derive(Debug, Clone, Args)]
pub struct RestoreArgs {
    /// Directory of the backup
    #[arg(value_name = "TARGET")]
    pub target: PathBuf,
    /// The new data directory: empty or missing
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
    /// Take the newest moment that is not after this time (ISO 8601, or ms since 1970) [default: the newest]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub until: Option<u64>,
}

/// Brings a backup up to date, or checks it; returns the exit code: 0 done, 2 the backup is damaged, 3 not possible.
///
/// # Errors
/// If stdout takes no more.
pub async fn run_backup(io: &Io, args: &BackupArgs) -> std::io::Result<u8> {
    let bar = progress(0, "events");
    let on_progress = &mut |at| show(&bar, at);
    let said = if args.check {
        backup::check(io, &args.target, on_progress).await.map(|moments| {
            let lines: String = moments.iter().map(|it| format!("{}\n", told(it))).collect();
            format!("{lines}sound: each of these moments can be restored")
        })
    } else {
        back_up(io, args, on_progress).await
    };
    bar.finish_and_clear();
    end(said)
}

/// Makes a data directory of a backup; returns the exit code, as [`run_backup`].
///
/// # Errors
/// If stdout takes no more.
pub async fn run_restore(io: &Io, args: &RestoreArgs) -> std::io::Result<u8> {
    let bar = progress(0, "events");
    let restored =
        backup::restore(io, &args.target, &args.dir, args.until, &mut |at| show(&bar, at)).await;
    bar.finish_and_clear();
    end(restored.map(|moment| {
        let (sizes, usual) = (moment.sizes(), DatabaseOptions::default());
        let counts = |it: &DatabaseOptions| (it.partition_count, it.bucket_count);
        let mut said = format!("{} holds the moment {}", args.dir.display(), told(&moment));
        if counts(&sizes) != counts(&usual) {
            let (partitions, buckets) = counts(&sizes);
            said += &format!("\nIts server needs partition.count = {partitions} and bucket.count = {buckets}.");
        }
        said + "\nUsers are not in a backup. Programs that have read later events must go back to this moment."
    }))
}

async fn back_up(
    io: &Io,
    args: &BackupArgs,
    on_progress: backup::OnProgress<'_>,
) -> Result<String, BackupError> {
    let peer = Some(Peer::connect(io, &args.server).await.map_err(failed)?);
    let mut origin = Remote { io, server: &args.server, peer };
    let pace = Pace { bytes_per_second: args.rate << 20 };
    let done = backup::back_up(io, &mut origin, &args.target, pace, on_progress).await?;
    let (events, bytes) = (HumanCount(done.added.events), HumanBytes(done.added.bytes));
    Ok(format!(
        "{} holds the moment {}; {events} are new, in {bytes}",
        args.target.display(),
        told(&done.moment)
    ))
}

fn show(bar: &ProgressBar, at: Progress) {
    bar.set_length(at.total_events);
    bar.set_position(at.events);
}

fn end(said: Result<String, BackupError>) -> std::io::Result<u8> {
    let (cause, code) = match said {
        Ok(said) => return writeln!(std::io::stdout(), "{said}").map(|()| 0),
        Err(error @ BackupError::TooEarly { first_ms }) => {
            (format!("{error}: its first is {}", iso(first_ms)), FAILED)
        }
        Err(error @ BackupError::Damaged { .. }) => (error.to_string(), DAMAGED),
        Err(error) => (error.to_string(), FAILED),
    };
    writeln!(std::io::stderr(), "error: {cause}").map(|()| code)
}

fn told(moment: &Moment) -> String {
    format!("{}: {} events", iso(moment.time_ms), HumanCount(moment.event_count()))
}

/// As `--until` takes it.
fn iso(time_ms: u64) -> String {
    let Ok(time) = OffsetDateTime::from_unix_timestamp_nanos(i128::from(time_ms) * 1_000_000)
    else {
        return time_ms.to_string();
    };
    let ((hour, minute, second, milli), month) = (time.to_hms_milli(), u8::from(time.month()));
    format!(
        "{}-{month:02}-{:02}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z",
        time.year(),
        time.day()
    )
}

/// A server as an origin. A connection that breaks is made again: the frames prove that it is the same log.
struct Remote<'a> {
    io: &'a Io,
    server: &'a ServerArgs,
    peer: Option<Peer>,
}

impl Remote<'_> {
    async fn ask(&mut self, question: EBackup) -> Result<Value, BackupError> {
        for _ in 1..ATTEMPTS.0 {
            match self.ask_once(question).await {
                // Each attempt has held the appends of all nodes.
                Err(PeerError::Refused { text, .. }) if text == Refusal::NoMoment.to_string() => {
                    return Err(BackupError::Origin(text.into()));
                }
                Err(error) if error.passes_by_itself() => self.io.sleep(ATTEMPTS.1).await,
                answer => return answer.map_err(failed),
            }
        }
        self.ask_once(question).await.map_err(failed)
    }

    async fn ask_once(&mut self, question: EBackup) -> Result<Value, PeerError> {
        let mut peer = match self.peer.take() {
            Some(peer) => peer,
            None => Peer::connect(self.io, self.server).await?,
        };
        let answer = peer.ask(&Command::EBackup(question)).await?;
        self.peer = Some(peer);
        Ok(answer)
    }
}

impl Origin for Remote<'_> {
    async fn moment(&mut self) -> Result<Moment, BackupError> {
        moment_of(&self.ask(EBackup::Moment).await?).ok_or_else(senseless)
    }

    async fn frames(&mut self, place: LogPlace) -> Result<Frames, BackupError> {
        let LogPlace { bucket_id: bucket, segment, offset, index } = place;
        let Value::Array(parts) =
            self.ask(EBackup::Read { bucket, segment, offset, index }).await?
        else {
            return Err(senseless());
        };
        let [segment, Value::Bulk(bytes)] = parts.as_slice() else { return Err(senseless()) };
        Ok(Frames { segment: number(segment).ok_or_else(senseless)?, bytes: bytes.clone() })
    }
}

fn moment_of(reply: &Value) -> Option<Moment> {
    let Value::Map(entries) = reply else { return None };
    let get = |name: &str| {
        entries
            .iter()
            .find(|(key, _)| matches!(key, Value::Bulk(key) if key == name))
            .map(|(_, value)| value)
    };
    let (Value::Bulk(database), Value::Array(events)) = (get("database")?, get("events")?) else {
        return None;
    };
    Some(Moment {
        database: uuid::Uuid::try_parse_ascii(database).ok()?,
        partition_count: number(get("partition_count")?)?.try_into().ok()?,
        segment_size_bytes: number(get("segment_size_bytes")?)?,
        max_transaction_bytes: number(get("max_transaction_bytes")?)?,
        time_ms: number(get("time")?)?,
        events: events.iter().map(number).collect::<Option<_>>()?,
    })
}

fn number(value: &Value) -> Option<u64> {
    if let Value::Integer(number) = value { u64::try_from(*number).ok() } else { None }
}

fn senseless() -> BackupError {
    BackupError::Origin("the server's reply is none to EBACKUP".into())
}

fn failed(error: PeerError) -> BackupError {
    BackupError::Origin(match &error {
        PeerError::Refused { code: ErrorCode::Err, text } if text.starts_with("unknown command") => {
            "the server is of a version without backups: upgrade it first".into()
        }
        PeerError::Refused { code: ErrorCode::ReadErr, .. } => {
            format!("{error}. Its log is damaged there, or was repaired since the last run: then take a new directory").into()
        }
        _ => error.into(),
    })
}
