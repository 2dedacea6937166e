//! `sierradb import`: appends events from JSON to a running server.
//!
//! A reader thread prepares the next batch while the current one is stored. `source` reads the bytes, `unpack` decompresses
//! and decodes them, `values` finds the JSON objects, `line` parses each into an event, `keys` chooses its partition key, and
//! `gather` groups events into appends and appends into batches. The sibling module `settle` pipelines a batch to the server
//! and retries it, and `verdict` interprets the replies.
//!
//! Invariants:
//!
//! - An import is idempotent, so an interrupted one is simply run again. Every event has an id: its own, or a hash of its text,
//!   its position in the file and the source name. The server does not store an id twice.
//! - Every append carries an expected version, so a retry cannot reorder the events of a stream.
//! - Consecutive events with the same transaction id and partition key are one atomic append. A transaction that an input
//!   error cuts short is not sent.
//! - A partition key in the file is kept, unless `--rekey` converts it.
//! - Only transactions with tags use `EWRITE`, so other events can be imported into an older server.

mod fields;
mod gather;
mod keys;
mod line;
mod source;
mod unpack;
mod values;

use std::io::Write;
use std::time::Duration;

use indicatif::HumanCount;
use sierradb_io::{Io, TaskName};
use tokio::sync::mpsc;

use crate::cli::output::{FAILED, print_above};
use crate::cli::tool::ImportArgs;
use crate::cli::tool::dump::progress;
use crate::cli::tool::import::keys::Keys;
use crate::cli::tool::peer::{Peer, PeerError};
use crate::cli::tool::settle::{SettleError, Settler, Stored};
use crate::cli::tool::verdict::Versions;

pub(super) use gather::{Append, InputError, gather};
pub(super) use line::Line;
pub(super) use source::Source;

/// How often it says how far it is where no bar can be drawn.
const TOLD_EVERY: Duration = Duration::from_secs(10);

/// Batches that wait while one is stored.
const BATCHES_AHEAD: usize = 1;

/// Printed if the file has events without ids, and some events were skipped as already stored.
const ABOUT_MADE_IDS: &str = "\
Events without event_id are identified by their text, their line number and the first event of the file. If the skipped \
events are not duplicates, import the file with a new --source name.";

const ABOUT_GOING_ON: &str = "\
Run the same command again to resume; no event is stored twice. You can correct an invalid line or leave it empty, but the \
lines after it must keep their line numbers.";

/// Why the import ended early.
#[derive(Debug, thiserror::Error)]
enum ImportError {
    #[error(transparent)]
    Intake(#[from] InputError),
    #[error("{0}")]
    Settle(#[from] SettleError),
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("the input reader stopped unexpectedly; this is a bug")]
    NoEnd,
}

/// What is known at the end.
#[derive(Default)]
struct Outcome {
    /// Once the file was opened and the server answered.
    stored: Option<Stored>,
    /// Some lines have no event_id.
    has_made_ids: bool,
}

/// Appends the events of a file, and returns the exit code: 0 all are stored, 3 not.
///
/// # Errors
/// If stderr takes no more.
pub async fn run_import(io: &Io, args: &ImportArgs) -> std::io::Result<u8> {
    let mut outcome = Outcome::default();
    let result = import(io, args, &mut outcome).await;
    let mut err = std::io::stderr().lock();
    if let Err(error) = &result {
        writeln!(err, "error: {error}")?;
    }
    if let Some(stored) = outcome.stored {
        writeln!(err, "{}", summary(stored))?;
        if stored.before > 0 && outcome.has_made_ids {
            writeln!(err, "{ABOUT_MADE_IDS}")?;
        }
        if result.is_err() {
            writeln!(err, "{ABOUT_GOING_ON}")?;
        }
    }
    Ok(if result.is_ok() { 0 } else { FAILED })
}

fn summary(Stored { new, before }: Stored) -> String {
    let what = if new + before == 1 { "event is" } else { "events are" };
    let [all, new, before] = [new + before, new, before].map(HumanCount);
    format!("{all} {what} stored: {new} new, {before} already present")
}

async fn import(io: &Io, args: &ImportArgs, outcome: &mut Outcome) -> Result<(), ImportError> {
    let source = Source::open(io, &args.file).await?;
    let versions = if args.renumber { Versions::New } else { Versions::Held };
    let mut peer = Peer::connect(io, &args.server).await?;
    let keys = Keys::ask(&mut peer, args.rekey).await?;
    let mut settler = Settler::new(io, &args.server, peer, versions);
    outcome.stored = Some(settler.stored);
    let bar = progress(source.len, "bytes");
    let (sender, mut batches) = mpsc::channel(BATCHES_AHEAD);
    let reading = gather(source, args.source.clone(), keys, sender);
    io.spawner().dedicated(TaskName { role: "import", key: 0 }, Box::pin(reading));
    let mut told = io.clock().now();
    loop {
        let batch = batches.recv().await.ok_or(ImportError::NoEnd)??;
        outcome.has_made_ids |= batch.has_made_ids;
        if let Some(warning) = &batch.warning {
            print_above(&bar, warning);
        }
        let settled = settler.settle(batch.appends, &|text| print_above(&bar, text)).await;
        outcome.stored = Some(settler.stored);
        settled?;
        bar.set_position(batch.position);
        if bar.is_hidden() && io.clock().now().since(told) >= TOLD_EVERY {
            told = io.clock().now();
            print_above(&bar, &format!("so far, {}", summary(settler.stored)));
        }
        if batch.is_last {
            bar.finish_and_clear();
            return Ok(());
        }
    }
}
