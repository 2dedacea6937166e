//! `sierradb import`: JSON becomes events. What is stored already is not stored again, so an import that was interrupted is
//! started again from the beginning.
//!
//! `source` brings the bytes, `unpack` makes text of them, `values` finds the JSON objects in it, `line` makes an event of
//! each, and `gather` puts events that belong together into appends, and appends into batches.

mod fields;
mod gather;
mod line;
mod source;
mod unpack;
mod values;

use std::io::Write;
use std::time::Duration;

use indicatif::{HumanCount, ProgressBar};
use sierradb_io::{Io, TaskName};
use tokio::sync::mpsc;

use crate::cli::tool::ImportArgs;
use crate::cli::tool::args::FAILED;
use crate::cli::tool::dump::progress;
use crate::cli::tool::peer::PeerError;
use crate::cli::tool::settle::{SettleError, Settler, Stored};
use crate::cli::tool::verdict::Versions;

pub(super) use gather::{Append, InputError, gather};
pub(super) use line::Line;
pub(super) use source::Source;

/// How often it says how far it is where no bar can be drawn.
const TOLD_EVERY: Duration = Duration::from_secs(10);

/// Batches that wait while one is stored.
const BATCHES_AHEAD: usize = 1;

/// Said where events were taken for those of an earlier import, since their lines have no ids.
const ABOUT_MADE_IDS: &str = "\
Events without event_id are known by the first event of the file, their line and its text. If these are others than \
those from before, name the file with --source.";

const ABOUT_GOING_ON: &str = "\
The same command goes on from there, and nothing is stored twice. A line that is wrong can be mended or left empty; the \
lines behind it must keep their numbers.";

/// Why the import ended early.
#[derive(Debug, thiserror::Error)]
enum ImportError {
    #[error(transparent)]
    Intake(#[from] InputError),
    #[error("{0}")]
    Settle(#[from] SettleError),
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("reading ended for no reason: this is a bug")]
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
    format!("{all} {what} stored: {new} new, {before} from before")
}

async fn import(io: &Io, args: &ImportArgs, outcome: &mut Outcome) -> Result<(), ImportError> {
    let source = Source::open(io, &args.file).await?;
    let versions = if args.renumber { Versions::New } else { Versions::Held };
    let mut settler = Settler::connect(io, &args.server, versions).await?;
    outcome.stored = Some(settler.stored);
    let bar = progress(source.len, "bytes");
    let (sender, mut batches) = mpsc::channel(BATCHES_AHEAD);
    let reading = gather(source, args.source.clone(), sender);
    io.spawner().dedicated(TaskName { role: "import", key: 0 }, Box::pin(reading));
    let mut told = io.clock().now();
    loop {
        let batch = batches.recv().await.ok_or(ImportError::NoEnd)??;
        outcome.has_made_ids |= batch.has_made_ids;
        let settled = settler.settle(batch.appends, &|text| tell(&bar, text)).await;
        outcome.stored = Some(settler.stored);
        settled?;
        bar.set_position(batch.position);
        if bar.is_hidden() && io.clock().now().since(told) >= TOLD_EVERY {
            told = io.clock().now();
            tell(&bar, &format!("so far, {}", summary(settler.stored)));
        }
        if batch.is_last {
            bar.finish_and_clear();
            return Ok(());
        }
    }
}

/// Says why it takes longer. If stderr takes no more, the import goes on all the same.
fn tell(bar: &ProgressBar, text: &str) {
    bar.suspend(|| writeln!(std::io::stderr(), "{text}").unwrap_or_default());
}
