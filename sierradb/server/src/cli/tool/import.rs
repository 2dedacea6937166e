//! `sierradb import`: appends events from JSON to a running server.
//!
//! A reader thread prepares the next batch while the current one is stored. `source` reads the bytes, `decoder` decompresses
//! and decodes them, `json_splitter` finds the JSON objects, `line` parses each into an event, `keys` chooses its partition key, and
//! `batcher` groups events into appends and appends into batches. The sibling module `import_writer` pipelines a batch to the server
//! and retries it, `ordered` keeps the order across partitions, and `import_policy` interprets the replies.
//! After each batch, `removal` trims and erases what the file marks so.
//! `warnings` and `format_hints` explain input that is probably not what its user meant. `integrity` checks a file before all this,
//! `missed_erasures` finds content that should be erased, and `dry_run` takes the place of `import_writer` for `--dry-run`.
//!
//! Invariants:
//!
//! - An import is idempotent, so an interrupted one is simply run again. Every event has an id: its own, or a hash of its text,
//!   its position in the file and the source name. The server does not store an id twice.
//! - Neither a retry nor another writer can reorder the events of a stream. An append either expects the version that the
//!   file gives it, or waits until the previous one is stored (`stream_order`).
//! - Consecutive events with the same transaction id and partition key are one atomic append. A transaction that an input
//!   error cuts short is not sent.
//! - A partition key in the file is kept, unless `--rekey` converts it.
//! - Only transactions that need `EWRITE` use it, so other events can be imported into an older server.
//! - An import removes no content: it trims only its own placeholders, and erases only events that are stored empty.

mod batcher;
mod decoder;
mod dry_run;
mod fields;
mod format_hints;
mod integrity;
mod json_splitter;
mod keys;
mod line;
mod missed_erasures;
mod ordered;
mod removal;
mod source;
mod stream_order;
mod warnings;

use std::io::Write;
use std::time::Duration;

use indicatif::HumanCount;
use sierradb_io::{Io, TaskName};
use tokio::sync::mpsc;

use crate::cli::output::EXIT_FAILED;
use crate::cli::tool::ImportArgs;
use crate::cli::tool::dump::new_progress_bar;
use crate::cli::tool::import::batcher::{BatchOptions, read_batches};
use crate::cli::tool::import::dry_run::DryRun;
use crate::cli::tool::import::json_splitter::LineError;
use crate::cli::tool::import::keys::KeyPolicy;
use crate::cli::tool::import::missed_erasures::MissedErasures;
use crate::cli::tool::import::removal::{RemovalError, Remover, SkippedErasures};
use crate::cli::tool::import_policy::VersionPolicy;
use crate::cli::tool::import_writer::{ImportWriter, InputDeviations, StoredCounts, WriteError};
use crate::cli::tool::server_info::ServerInfo;
use crate::cli::tool::stdio::{Stdio, ToolOutput, print_above_bar};
use crate::data::resp_client::{RespClient, RespError};

pub(super) use batcher::{Append, InputError};
pub(super) use line::{EventLine, LineKind};
pub(super) use ordered::{find_gap, interpret_failures, suit_ordered_mode, switch_ordered_mode};
pub(super) use removal::PendingRemovals;
pub(super) use source::Source;
pub(super) use stream_order::{SerialStreams, Turn};

/// How often progress is printed if there is no progress bar.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The number of batches that may be queued while one is being stored.
const BATCHES_AHEAD: usize = 1;

/// The assumed transaction size limit if the server does not report one: a quarter of a 1 MiB segment.
const ASSUMED_TRANSACTION_BYTES: usize = 256 << 10;

const POSITIONS_WARNING: &str = "\
warning: positions have changed: partition numbers or sequences differ from those in the dumped database. A consumer that \
continues from a stored position can miss events, so start it again from the beginning.";

const VERSIONS_WARNING: &str = "\
warning: stream versions have changed, so snapshots of those streams, and anything else that names their old versions, are wrong. If the file lacks \
trimmed events, `dump --trimmed` keeps the versions.";

const ORDER_WARNING: &str = "\
warning: some lines were stored ahead of an earlier line, so ordered reads may differ from the file. For the exact \
order, import into an empty database again.";

/// The explanation that is printed if the input has events without ids, and some events were skipped as already stored.
const GENERATED_IDS_HINT: &str = "\
Events without event_id are identified by their text, their line number and the first event of the file. If the skipped \
events are not duplicates, import the file with a new --source name.";

const RESUME_HINT: &str = "\
Run the same command again to resume; no event is stored twice. If the line itself is invalid, correct it or leave it empty, but the \
lines after it must keep their line numbers. --dry-run lists all invalid lines. Replace a truncated file instead, because its \
last transaction may be incomplete.";

const UNVERIFIED_WARNING: &str = "\
The checksum of the compressed input was not confirmed, so the stored events may be wrong. Save the input as a file, and import \
that, which checks it first. If it is corrupt, import an intact copy into an empty database.";

const EMPTY_INPUT_HINT: &str = "\
warning: the input has no events. If you expected some, check the program that wrote it.";

#[derive(Debug, thiserror::Error)]
enum ImportError {
    #[error(transparent)]
    Input(#[from] InputError),
    #[error("{0}")]
    Write(#[from] WriteError),
    #[error(transparent)]
    Removal(#[from] RemovalError),
    #[error(transparent)]
    Peer(#[from] RespError),
    #[error("the input reader stopped unexpectedly; this is a bug")]
    NoEnd,
}

#[derive(Default)]
struct ImportReport {
    /// The counts of stored events. `None` until the file is open and the server has replied.
    stored: Option<StoredCounts>,
    /// Whether any input line had no `event_id`, so that an id was generated for it.
    has_derived_ids: bool,
    /// The number of erasure notices (events that the server appends after an `EERASE`) in the input, which are not
    /// imported.
    notices: u64,
    changes: InputDeviations,
    unerased: Option<SkippedErasures>,
    leftovers: MissedErasures,
    /// Whether the events come from a compressed pipe whose checksum has not been verified.
    is_unverified: bool,
    /// Whether a dry run has found errors.
    has_bad_lines: bool,
}

impl ImportReport {
    /// Returns the extra counts and warnings to print after the import's summary.
    fn detail_lines(&self, stored: StoredCounts) -> Vec<String> {
        let InputDeviations { has_moved, is_renumbered, is_reordered } = self.changes;
        let counts = [
            ("events of the file that this database has trimmed", stored.trimmed),
            ("trimmed versions that were kept", stored.placeholders),
            (
                "notices of erasures that were left out, because the server writes its own",
                self.notices,
            ),
        ];
        let counts = counts.into_iter().filter(|(_, count)| *count > 0);
        let mut lines: Vec<_> =
            counts.map(|(what, count)| format!("{what}: {}", HumanCount(count))).collect();
        // The import adds placeholders for trimmed events and omits erasure notification events. Either can make a
        // partition end at a different sequence than in the dumped database, even if every imported event keeps its
        // sequence.
        let has_other_ends = stored.new > 0 && stored.placeholders + self.notices > 0;
        let texts = [
            (stored.before > 0 && self.has_derived_ids, GENERATED_IDS_HINT),
            (has_moved || has_other_ends, POSITIONS_WARNING),
            (is_renumbered, VERSIONS_WARNING),
            (is_reordered, ORDER_WARNING),
        ];
        lines.extend(texts.into_iter().filter(|(is_due, _)| *is_due).map(|(_, text)| text.into()));
        lines.extend(self.unerased.as_ref().map(SkippedErasures::warning));
        lines
    }
}

/// Imports the events of a file. Returns the exit code: 0 if all are stored and none is left to erase, otherwise 3.
///
/// # Errors
/// Fails if stderr cannot be written.
pub async fn run_import(io: &Io, args: &ImportArgs) -> std::io::Result<u8> {
    run_import_on(io, args, &Stdio).await
}

/// Like [`run_import`], but prints to `console`.
///
/// # Errors
/// Fails if stderr cannot be written.
#[doc(hidden)]
pub async fn run_import_on(
    io: &Io,
    args: &ImportArgs,
    console: &dyn ToolOutput,
) -> std::io::Result<u8> {
    let mut outcome = ImportReport::default();
    let result = import(io, args, console, &mut outcome).await;
    let mut err = console.stderr();
    if let Err(error) = &result {
        writeln!(err, "error: {error}")?;
    }
    if let Some(stored) = outcome.stored {
        writeln!(err, "{}", format_summary(stored))?;
        outcome.detail_lines(stored).iter().try_for_each(|line| writeln!(err, "{line}"))?;
        let is_empty = stored == StoredCounts::default();
        match result {
            Ok(()) if is_empty && outcome.notices == 0 => writeln!(err, "{EMPTY_INPUT_HINT}")?,
            Ok(()) => {}
            Err(_) if outcome.is_unverified && !is_empty => writeln!(err, "{UNVERIFIED_WARNING}")?,
            // The same input would fail in the same way, and has no line to correct.
            Err(ImportError::Input(InputError::File { .. })) => {}
            Err(_) => writeln!(err, "{RESUME_HINT}")?,
        }
    }
    outcome.leftovers.report().iter().try_for_each(|line| writeln!(err, "{line}"))?;
    let is_exact = result.is_ok() && outcome.leftovers.is_empty() && !outcome.has_bad_lines;
    Ok(if is_exact { 0 } else { EXIT_FAILED })
}

fn format_summary(StoredCounts { new, before, .. }: StoredCounts) -> String {
    let what = if new + before == 1 { "event is" } else { "events are" };
    let [all, new, before] = [new + before, new, before].map(HumanCount);
    format!("{all} {what} stored: {new} new, {before} already present")
}

async fn import(
    io: &Io,
    args: &ImportArgs,
    console: &dyn ToolOutput,
    outcome: &mut ImportReport,
) -> Result<(), ImportError> {
    let mut source = Source::open(io, &args.file).await?;
    if !source.is_stdin() && !args.dry_run {
        integrity::check_file(&mut source).await?;
    }
    let versions = if args.renumber { VersionPolicy::Renumber } else { VersionPolicy::Keep };
    let mut peer = RespClient::connect(io, &args.server).await?;
    let server = ServerInfo::fetch(&mut peer).await?;
    let transaction_bytes = server.number("max_transaction_bytes");
    let rules = BatchOptions {
        name: args.source.clone().map(String::into_bytes),
        keys: KeyPolicy::new(&server, args.rekey),
        versions,
        placeholder_bytes: transaction_bytes.unwrap_or(ASSUMED_TRANSACTION_BYTES) / 2,
        is_dry_run: args.dry_run,
    };
    let mut remover = Remover::new(io, &args.server, &server);
    outcome.leftovers.is_rekeyed = args.rekey;
    outcome.leftovers.was_empty = server.is_empty();
    let bar = new_progress_bar(console, source.len, "bytes");
    let (sender, mut batches) = mpsc::channel(BATCHES_AHEAD);
    let reading = read_batches(source, rules, sender);
    io.spawner().dedicated(TaskName { role: "import", key: 0 }, Box::pin(reading));
    let tell = &|text: &str| print_above_bar(console, &bar, text);
    if args.dry_run {
        let (mut run, mut is_last) = (DryRun::new(peer, versions, transaction_bytes), false);
        while !is_last {
            let batch = batches.recv().await.ok_or(ImportError::NoEnd)??;
            is_last = batch.is_last;
            bar.set_position(batch.position);
            batch.warnings.iter().for_each(|warning| tell(warning));
            remover.find_missed_erasures(&batch.erased, &mut outcome.leftovers, tell).await?;
            for LineError { line, cause } in run.check(batch).await? {
                tell(&format!("error: line {line}: {cause}"));
            }
        }
        bar.finish_and_clear();
        tell(&run.summary());
        outcome.has_bad_lines = run.errors > 0;
        return Ok(());
    }
    let mut settler = ImportWriter::new(io, &args.server, peer, versions);
    outcome.stored = Some(settler.stored);
    let mut told = io.clock().now();
    loop {
        let batch = batches.recv().await.ok_or(ImportError::NoEnd)??;
        outcome.has_derived_ids |= batch.has_derived_ids;
        outcome.notices += batch.notices;
        outcome.is_unverified = batch.is_unverified;
        batch.warnings.iter().for_each(|warning| tell(warning));
        remover.check_trim_support(&batch.appends, tell).await?;
        let (marked, trimmed) = (batch.erased_events(), settler.stored.trimmed);
        let settled = settler.write_batch(batch.appends, tell).await;
        (outcome.stored, outcome.changes) = (Some(settler.stored), settler.changes);
        // Trim even if an input line was rejected, so that the placeholder events that were already stored do not
        // remain visible.
        let removed = match &settled {
            Err(WriteError::Peer(_)) => Ok(()),
            Ok(()) | Err(WriteError::Line { .. }) => {
                remover.remove(std::mem::take(&mut settler.removals), tell).await
            }
        };
        outcome.unerased.clone_from(&remover.unerased);
        let leftovers = &mut outcome.leftovers;
        if matches!(settled, Err(WriteError::Line { .. })) {
            remover
                .find_missed_erasures(&[&*marked, &batch.erased].concat(), leftovers, tell)
                .await?;
            // An event that should be erased stops the import. Name all of them, so that it stops only once.
            while !leftovers.is_empty()
                && let Some(Ok(rest)) = batches.recv().await
            {
                outcome.is_unverified = rest.is_unverified;
                let erased = [rest.erased_events(), rest.erased].concat();
                remover.find_missed_erasures(&erased, leftovers, tell).await?;
            }
        }
        settled?;
        removed?;
        // The lines that this database has trimmed could not be compared with their stored content.
        if settler.stored.trimmed > trimmed {
            remover.find_missed_erasures(&marked, leftovers, tell).await?;
        }
        remover.find_missed_erasures(&batch.erased, leftovers, tell).await?;
        bar.set_position(batch.position);
        if bar.is_hidden() && io.clock().now().since(told) >= PROGRESS_INTERVAL {
            told = io.clock().now();
            print_above_bar(console, &bar, &format!("so far, {}", format_summary(settler.stored)));
        }
        if batch.is_last {
            bar.finish_and_clear();
            return Ok(());
        }
    }
}
