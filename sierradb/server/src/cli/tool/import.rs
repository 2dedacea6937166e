//! `sierradb import`: appends events from JSON to a running server.
//!
//! The input is read twice. The first pass stores nothing: `preflight` checks it, with `integrity` for dumps that lack lines,
//! `stream_check` and `time_order` for events that are out of order or collide, and `derived_ids` for lines that another file
//! has taken. `probe` looks up trimmed events for it. `dry_run` adds to this pass, and `--dry-run` ends after it.
//!
//! In both passes, a reader thread prepares the next batch. `source` reads the bytes, from a `spool` if they came through stdin.
//! `decoder` decompresses and decodes them, `json_splitter` finds the JSON objects, `line` parses each into an event, `keys` chooses
//! its partition key, and `batcher` groups events into appends and appends into batches. `format_hints` explains foreign formats.
//!
//! The sibling module `import_writer` pipelines a batch to the server and retries it, `ordered` keeps the order across
//! partitions, and `import_policy` interprets the replies. After each batch, `removal` trims and erases what the file marks so,
//! and `missed_erasures` finds content that should be erased.
//!
//! Invariants:
//!
//! - An import is idempotent, so an interrupted one is simply run again. Every event has an id: its own, or a hash of the
//!   source name and its position in the file. The server does not store an id twice.
//! - An import that succeeds has kept the order of the lines that are marked as ordered.
//! - Neither a retry nor another writer can reorder the events of a stream. An append either expects the version that the
//!   file gives it, or waits until the previous one is stored (`stream_order`).
//! - Consecutive events with the same transaction id and partition key are one atomic append. A transaction that an input
//!   error cuts short is not sent.
//! - A partition key in the file is kept, unless `--rekey` converts it.
//! - Only transactions that need `EWRITE` use it, so other events need no permission for it.
//! - An import removes no content: it trims only its placeholders and the file's events before them, and erases only events that are stored empty.

mod batcher;
mod decoder;
mod derived_ids;
mod dry_run;
mod fields;
mod format_hints;
mod integrity;
mod json_splitter;
mod keys;
mod line;
mod missed_erasures;
mod ordered;
mod preflight;
mod probe;
mod removal;
mod source;
mod spool;
mod stream_check;
mod stream_order;
mod time_order;

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use indicatif::{HumanCount, ProgressBar};
use sierradb_io::{Io, TaskName};
use sierradb_net::{RespClient, RespError};
use sierradb_protocol::{Syntax, escape_controls, quote_word};
use tokio::sync::mpsc;

use crate::cli::output::EXIT_FAILED;
use crate::cli::tool::ImportArgs;
use crate::cli::tool::dump::new_progress_bar;
use crate::cli::tool::import::batcher::{Batch, BatchOptions, read_batches};
use crate::cli::tool::import::dry_run::DryRun;
use crate::cli::tool::import::json_splitter::LineError;
use crate::cli::tool::import::keys::{ForeignKeys, KeyPolicy};
use crate::cli::tool::import::missed_erasures::MissedErasures;
use crate::cli::tool::import::preflight::Preflight;
use crate::cli::tool::import::removal::{RemovalError, Remover};
use crate::cli::tool::import::source::Source;
use crate::cli::tool::import_policy::VersionPolicy;
use crate::cli::tool::import_writer::{ImportWriter, InputDeviations, StoredCounts, WriteError};
use crate::cli::tool::server_info::ServerInfo;
use crate::cli::tool::stdio::{Stdio, ToolOutput, print_above_bar};

pub(super) use batcher::{Append, InputError};
#[cfg(test)]
pub(super) use integrity::DumpMarks;
pub(super) use line::{EventLine, LineKind};
pub(super) use ordered::{find_gap, interpret_failures, suit_ordered_mode, switch_ordered_mode};
pub(super) use probe::UNREACHABLE_VERSION;
pub(super) use removal::PendingRemovals;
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
trimmed events, a dump with its trims keeps the versions.";

const ORDER_HINT: &str = "\
Some lines may be stored ahead of an earlier line, and cannot be moved. Import into an empty database again. If no application \
reads in order, you can instead continue with --unordered.";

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
    #[error(
        "the input is empty, and so is the database; check the program that wrote the input, or add --partial if you expect no events"
    )]
    Empty,
}

#[derive(Default)]
struct ImportReport {
    /// The counts of stored events. `None` until the input has passed its checks.
    stored: Option<StoredCounts>,
    /// Whether any input line had no `event_id`, so that an id was generated for it.
    has_derived_ids: bool,
    /// The number of erasure notices (events that the server appends after an `EERASE`) in the input, which are not
    /// imported.
    notices: u64,
    changes: InputDeviations,
    leftovers: MissedErasures,
    /// Whether a dry run has found errors.
    has_bad_lines: bool,
}

impl ImportReport {
    /// Returns the extra counts and warnings to print after the import's summary.
    fn detail_lines(&self, stored: StoredCounts) -> Vec<String> {
        let InputDeviations { has_moved, is_renumbered, .. } = self.changes;
        let counts = [
            ("events of the file that this database has trimmed", stored.trimmed),
            (
                "lines that cannot be compared, because this database has erased their events",
                stored.erased,
            ),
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
        let texts =
            [(has_moved || has_other_ends, POSITIONS_WARNING), (is_renumbered, VERSIONS_WARNING)];
        lines.extend(texts.into_iter().filter(|(is_due, _)| *is_due).map(|(_, text)| text.into()));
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
pub async fn run_import_on(
    io: &Io,
    args: &ImportArgs,
    console: &dyn ToolOutput,
) -> std::io::Result<u8> {
    let mut outcome = ImportReport::default();
    let result = import(io, args, console, &mut outcome).await;
    let mut lines = Vec::from_iter(result.as_ref().err().map(|error| format!("error: {error}")));
    if let Some(stored) = outcome.stored {
        // A failed import does not know about unanswered appends, or about later lines that an earlier run has stored.
        let bound = if result.is_ok() { "" } else { "at least " };
        lines.push(format!("{bound}{}", format_summary(stored)));
        lines.extend(outcome.detail_lines(stored));
    }
    lines.extend(result.as_ref().err().and_then(|error| next_step(args, &outcome, error)));
    lines.extend(outcome.leftovers.report());
    let mut err = console.stderr();
    lines.iter().try_for_each(|line| writeln!(err, "{}", escape_controls(line)))?;
    let is_exact = result.is_ok() && outcome.leftovers.is_empty() && !outcome.has_bad_lines;
    Ok(if is_exact { 0 } else { EXIT_FAILED })
}

fn format_summary(StoredCounts { new, before, .. }: StoredCounts) -> String {
    let what = if new + before == 1 { "event is" } else { "events are" };
    let [all, new, before] = [new + before, new, before].map(HumanCount);
    format!("{all} {what} stored: {new} new, {before} already present")
}

/// Says what a failed import has done, and how to continue.
fn next_step(args: &ImportArgs, outcome: &ImportReport, error: &ImportError) -> Option<String> {
    Some(match error {
        _ if args.dry_run => return None,
        ImportError::Input(InputError::Line { .. }) if outcome.stored.is_none() => {
            "Nothing was imported. --dry-run lists all bad lines.".to_owned()
        }
        _ if outcome.stored.is_none() => "Nothing was imported.".to_owned(),
        _ if outcome.changes.is_reordered => ORDER_HINT.to_owned(),
        _ if outcome.has_derived_ids && args.source.is_none() => format!(
            "To resume, run the command again with --source={}; no event is stored twice.",
            quote_word(args.source_name(), Syntax::Shell)
        ),
        ImportError::Write(WriteError::Line { .. }) => {
            "Resolve this, and run the same command again; no event is stored twice. --dry-run lists all conflicts.".to_owned()
        }
        _ => "Run the same command again to resume; no event is stored twice.".to_owned(),
    })
}

impl ImportArgs {
    fn versions(&self) -> VersionPolicy {
        if self.renumber { VersionPolicy::Renumber } else { VersionPolicy::Keep }
    }

    /// Returns the name from which missing event ids are derived.
    fn source_name(&self) -> &str {
        let file_name = || Path::new(&self.file).file_name()?.to_str().filter(|it| *it != "-");
        self.source.as_deref().or_else(file_name).unwrap_or("stdin")
    }

    fn batch_options(&self, server: &ServerInfo) -> BatchOptions {
        let foreign = match (self.rekey, self.keep_keys) {
            (true, _) => ForeignKeys::Convert,
            (false, true) => ForeignKeys::Keep,
            (false, false) => ForeignKeys::Refuse,
        };
        let transaction_bytes = server.number("max_transaction_bytes");
        BatchOptions {
            name: self.source_name().to_owned(),
            keys: KeyPolicy::new(server, foreign),
            is_partial: self.partial,
            placeholder_bytes: transaction_bytes.unwrap_or(ASSUMED_TRANSACTION_BYTES) / 2,
        }
    }
}

async fn import(
    io: &Io,
    args: &ImportArgs,
    console: &dyn ToolOutput,
    outcome: &mut ImportReport,
) -> Result<(), ImportError> {
    let source = Source::open(io, &args.file).await?;
    let mut peer = args.server.connect(io).await?;
    let server = ServerInfo::fetch(&mut peer).await?;
    let preflight =
        Preflight::new(io, args, &mut peer, server.number("max_transaction_bytes")).await?;
    outcome.leftovers.is_rekeyed = args.rekey;
    outcome.leftovers.was_empty = preflight.is_empty;
    let bar = new_progress_bar(console, source.len, "bytes");
    let tell = &|text: &str| print_above_bar(console, &bar, text);
    let (options, remover) = (args.batch_options(&server), Remover::new(io, &args.server));
    let mut run = Importer { io, args, source, options, remover, bar: &bar, tell, outcome };
    let result = async {
        if args.dry_run {
            return run.dry_run(preflight, peer).await;
        }
        run.check(preflight, &mut peer).await?;
        run.store(peer).await
    };
    let result = result.await;
    bar.finish_and_clear();
    result
}

/// Runs the passes over the input.
struct Importer<'a> {
    io: &'a Io,
    args: &'a ImportArgs,
    source: Source,
    options: BatchOptions,
    remover: Remover<'a>,
    bar: &'a ProgressBar,
    tell: &'a (dyn Fn(&str) + Sync),
    outcome: &'a mut ImportReport,
}

impl Importer<'_> {
    fn start_reader(&self) -> mpsc::Receiver<Result<Batch, InputError>> {
        let (sender, batches) = mpsc::channel(BATCHES_AHEAD);
        let reading = read_batches(self.source.clone(), self.options.clone(), sender);
        self.io.spawner().dedicated(TaskName { role: "import", key: 0 }, Box::pin(reading));
        self.bar.reset();
        batches
    }

    /// Returns the faults of a batch of the first pass, other than its invalid lines.
    async fn check_batch(
        &mut self,
        preflight: &mut Preflight<'_>,
        peer: &mut RespClient,
        batch: &mut Batch,
    ) -> Result<Vec<LineError>, ImportError> {
        self.bar.set_position(batch.position);
        let mut faults = Vec::from_iter(batch.gap.take());
        faults.extend(preflight.check(peer, batch).await?);
        faults.extend(self.remover.check_permissions(&batch.appends, self.tell).await?);
        Ok(faults)
    }

    /// Fails at the first bad line.
    async fn check(
        &mut self,
        mut preflight: Preflight<'_>,
        peer: &mut RespClient,
    ) -> Result<(), ImportError> {
        let mut batches = self.start_reader();
        loop {
            let mut batch = batches.recv().await.ok_or(ImportError::NoEnd)??;
            // What follows an invalid line can be a consequence of it.
            reject_first(std::mem::take(&mut batch.faults))?;
            reject_first(Vec::from_iter(batch.gap.take()))?;
            reject_first(self.check_batch(&mut preflight, peer, &mut batch).await?)?;
            if batch.is_last {
                self.outcome.has_derived_ids = preflight.has_derived_ids;
                return Ok(());
            }
        }
    }

    /// Prints all bad lines.
    async fn dry_run(
        &mut self,
        mut preflight: Preflight<'_>,
        peer: RespClient,
    ) -> Result<(), ImportError> {
        let (mut batches, tell) = (self.start_reader(), self.tell);
        let (mut run, mut is_last) = (DryRun::new(peer, self.args.versions()), false);
        while !is_last {
            let mut batch = batches.recv().await.ok_or(ImportError::NoEnd)??;
            is_last = batch.is_last;
            let mut erased = std::mem::take(&mut batch.erased);
            let known = self.check_batch(&mut preflight, &mut run.peer, &mut batch).await?;
            for LineError { line, cause } in run.check(batch, known).await? {
                tell(&format!("error: line {line}: {cause}"));
            }
            erased.retain(|(_, id)| run.may_be_stored(*id));
            self.remover.find_missed_erasures(&erased, &mut self.outcome.leftovers, tell).await?;
        }
        tell(&run.summary());
        self.outcome.has_bad_lines = run.errors > 0;
        Ok(())
    }

    async fn store(&mut self, peer: RespClient) -> Result<(), ImportError> {
        let mut batches = self.start_reader();
        let Self { io, args, bar, tell, ref mut remover, ref mut outcome, .. } = *self;
        let mut settler =
            ImportWriter::new(io, &args.server, peer, args.versions(), args.keep_keys);
        outcome.stored = Some(settler.stored);
        let mut told = io.clock().now();
        loop {
            let mut batch = batches.recv().await.ok_or(ImportError::NoEnd)??;
            // The file can have been changed since the first pass.
            reject_first(batch.faults.drain(..).chain(batch.gap.take()).collect())?;
            if args.unordered {
                batch
                    .appends
                    .iter_mut()
                    .flat_map(|it| &mut it.lines)
                    .for_each(|it| it.is_ordered = false);
            }
            outcome.notices += batch.notices;
            let (marked, trimmed) = (batch.erased_events(), settler.stored.trimmed);
            let settled = settler.write_batch(batch.appends, tell).await;
            (outcome.stored, outcome.changes) = (Some(settler.stored), settler.changes);
            // Trim even if an input line was rejected, so that the placeholder events that were already stored do not
            // remain visible.
            let removed = match &settled {
                Err(WriteError::Peer(_)) => Ok(()),
                Ok(()) | Err(WriteError::Line { .. } | WriteError::OrderLost) => {
                    remover.remove(std::mem::take(&mut settler.removals), tell).await
                }
            };
            let leftovers = &mut outcome.leftovers;
            if matches!(settled, Err(WriteError::Line { .. })) {
                remover
                    .find_missed_erasures(&[&*marked, &batch.erased].concat(), leftovers, tell)
                    .await?;
                // An event that should be erased stops the import. Name all of them, so that it stops only once.
                while !leftovers.is_empty()
                    && let Some(Ok(rest)) = batches.recv().await
                {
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
                tell(&format!("so far, {}", format_summary(settler.stored)));
            }
            if batch.is_last {
                return Ok(());
            }
        }
    }
}

fn reject_first(faults: Vec<LineError>) -> Result<(), InputError> {
    let first = faults.into_iter().min_by_key(|fault| fault.line);
    first.map_or(Ok(()), |LineError { line, cause }| Err(InputError::Line { line, cause }))
}
