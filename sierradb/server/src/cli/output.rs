//! Exit codes, output streams and progress bars that the subcommands share.

use std::fmt::Display;
use std::io::Write;

use indicatif::{ProgressBar, ProgressStyle};
use sierradb::repair::{LostPartition, RemovalLoss};
use sierradb_protocol::escape_controls;

/// Exit code: the command did its work, or there was nothing to do.
pub(super) const EXIT_OK: u8 = 0;
/// Exit code: the command only reported what it would change.
pub(super) const EXIT_REPORT_ONLY: u8 = 1;
/// Exit code: stored data is corrupt.
pub(super) const EXIT_CORRUPT: u8 = 2;
pub(super) const EXIT_FAILED: u8 = 3;
/// Exit code: `cluster can-stop` could not run its check. Scripts repeat that command while it exits with [`EXIT_FAILED`].
pub(super) const EXIT_UNCHECKED: u8 = 4;

/// An output stream that escapes all control characters but line feeds, so that neither stored data nor a server's reply
/// can control the terminal. Each write must consist of whole characters.
pub(super) struct Escaped<W>(W);

impl<W: Write> Write for Escaped<W> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        let lines = Vec::from_iter(text.split('\n').map(escape_controls));
        self.0.write_all(lines.join("\n").as_bytes()).map(|()| bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.0.flush()
    }
}

pub(super) fn stdout() -> Escaped<impl Write> {
    Escaped(std::io::stdout())
}

pub(super) fn stderr() -> Escaped<impl Write> {
    Escaped(std::io::stderr())
}

pub(super) fn fail(error: impl Display) -> std::io::Result<u8> {
    writeln!(stderr(), "error: {error}").map(|()| EXIT_FAILED)
}

/// The hidden partitions of internal records (notes) have ids from `partition_count` upwards.
pub(super) fn is_notes_partition(lost: &LostPartition, partition_count: u16) -> bool {
    lost.partition_id >= partition_count
}

/// The message omits the id of the hidden partition.
pub(super) fn describe_lost_notes(lost: &LostPartition) -> String {
    format!(
        "{} internal records of the server are affected; such records hold changes of users, consumer groups and retention \
         rules, and erasures and trims",
        lost.events
    )
}

/// Prints how the lost data affects earlier erasures and trims, such as removed events that become visible again.
pub(super) fn write_removal_loss(out: &mut dyn Write, loss: &RemovalLoss) -> std::io::Result<()> {
    let lines = [
        (loss.trimmed_events, "of the lost events were trimmed, so their placeholders are hidden"),
        (
            loss.recovered_notes,
            "lost records of erasures and trims are recovered from the file `removals`, so their events stay removed",
        ),
        (
            loss.lost_notes,
            "records of erasures and trims cannot be recovered. The events that they trimmed or erased become visible again, \
             unless their content is already gone from the disk; repeat your ETRIM and EERASE commands",
        ),
        (
            loss.undone_events,
            "other trimmed events become visible again, because a lost record may have undone their trims",
        ),
    ];
    let mut lines = lines.iter().filter(|(count, _)| *count > 0);
    lines.try_for_each(|(count, text)| writeln!(out, "{count} {text}"))
}

/// A progress bar on stderr. It is hidden unless stderr is a terminal.
pub(super) fn progress_bar(total: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template);
    ProgressBar::new(total).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}
