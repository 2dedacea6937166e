//! Shows the progress of a backup, a check or a restore: as a bar on a terminal, and otherwise as a line every few seconds.

use std::io::Write;
use std::time::Duration;

use indicatif::{HumanBytes, HumanCount, HumanDuration, ProgressBar};
use sierradb::backup::Report;
use sierradb_io::{Io, Mono};

use crate::cli::tool::ToolOutput;

/// The delay before the first progress line when stderr is not a terminal, so that short operations print no progress.
const FIRST_LINE_AFTER: Duration = Duration::from_secs(1);
const LINE_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct ProgressDisplay<'a> {
    io: &'a Io,
    console: &'a dyn ToolOutput,
    bar: ProgressBar,
    /// The name of the current stage, its start time, and the time of its latest progress report.
    stage: (&'static str, Mono, Mono),
    next_line_at: Mono,
}

struct StageProgress {
    stage: &'static str,
    bytes: u64,
    /// Progress towards `total`, in bytes. The copying stage measures progress in events instead, because the number of
    /// bytes to copy is unknown.
    done: u64,
    total: u64,
}

impl<'a> ProgressDisplay<'a> {
    pub(super) fn new(io: &'a Io, console: &'a dyn ToolOutput) -> Self {
        let (bar, now) = (console.progress_bar("{bar:20} {wide_msg}"), io.clock().now());
        Self { io, console, bar, stage: ("", now, now), next_line_at: now + FIRST_LINE_AFTER }
    }

    /// Returns a closure that prints a line above the progress bar. Write errors are ignored, so that a closed stderr
    /// does not abort the operation.
    pub(super) fn printer(&self) -> impl Fn(&str) + Sync + use<'a> {
        let (bar, console) = (self.bar.clone(), self.console);
        move |text| bar.suspend(|| writeln!(console.stderr(), "{text}").unwrap_or_default())
    }

    pub(super) fn show(&mut self, report: Report) {
        self.console.on_report(&report);
        let text = match report {
            Report::Copying(it) => {
                let (bytes, done, total) = (it.bytes, it.events, it.total_events);
                return self.update(&StageProgress { stage: "copying", bytes, done, total });
            }
            Report::Verifying { bytes, total_bytes: total } => {
                return self.update(&StageProgress { stage: "verifying", bytes, done: bytes, total });
            }
            Report::Indexing { bytes, total_bytes: total } => {
                return self.update(&StageProgress { stage: "indexing", bytes, done: bytes, total });
            }
            Report::Erasing { bytes, total_bytes: total } => {
                let stage = "applying erasures";
                return self.update(&StageProgress { stage, bytes, done: bytes, total });
            }
            Report::Pruning { bytes, total_bytes: total } => {
                return self.update(&StageProgress { stage: "pruning", bytes, done: bytes, total });
            }
            Report::SnapshotsRemoved { snapshots } => {
                format!("removed {snapshots} snapshots that are older than --keep")
            }
            Report::Resumed { events } => {
                format!("resuming an interrupted run, which has copied {} events", HumanCount(events))
            }
            Report::Repaired(fault) => format!(
                "warning: repaired corruption in the backup with data from the server; check the backup's disk: {fault}"
            ),
            Report::FetchedWithoutContent { path, events } => format!(
                "warning: {} trimmed events in the corrupt part of {} were fetched without their content, because the server has \
                 compacted them. Snapshots from before their trims cannot restore them; `--check` lists those snapshots",
                HumanCount(events),
                path.display()
            ),
            Report::SpareCatalogUsed(fault) => format!(
                "warning: {fault}; using its spare copy, which may lack the newest snapshots"
            ),
            Report::Undeleted(cause) => format!("warning: {cause}"),
            Report::VersionsKept => {
                "warning: this bucket has versioning enabled or suspended, so its old versions can keep erased and pruned content. \
                 Use a bucket that has never had versioning, or add a lifecycle rule that expires noncurrent versions. \
                 With object lock, they stay until their retention ends"
                    .to_owned()
            }
            Report::DirectoriesNotSynced => {
                "warning: the file system of the target cannot sync directories, so a power loss could lose the newest files. \
                 A later backup fetches such files again, but a server refuses to start on this file system"
                    .to_owned()
            }
            _ => return,
        };
        self.printer()(&text);
    }

    /// Forgets the current stage, so that the time before a retry does not count in the estimate.
    pub(super) fn restart(&mut self) {
        let now = self.io.clock().now();
        (self.stage, self.next_line_at) = (("", now, now), now + FIRST_LINE_AFTER);
    }

    /// Removes the bar.
    pub(super) fn clear(&self) {
        self.bar.finish_and_clear();
    }

    fn update(&mut self, reading: &StageProgress) {
        let now = self.io.clock().now();
        let (stage, began, last) = self.stage;
        let began = if stage == reading.stage { began } else { last };
        self.stage = (reading.stage, began, now);
        if !self.bar.is_hidden() {
            self.bar.set_message(reading.format(now.since(began)));
            self.bar.set_position(reading.percent());
        } else if now >= self.next_line_at {
            self.next_line_at = now + LINE_INTERVAL;
            self.printer()(&reading.format(now.since(began)));
        }
    }
}

impl Drop for ProgressDisplay<'_> {
    fn drop(&mut self) {
        self.clear();
    }
}

impl StageProgress {
    fn percent(&self) -> u64 {
        self.done.saturating_mul(100).checked_div(self.total).unwrap_or(100).min(100)
    }

    fn format(&self, elapsed: Duration) -> String {
        let rest = u128::from(self.total.saturating_sub(self.done));
        let left = match (elapsed.as_millis() * rest).checked_div(self.done.into()) {
            Some(ms) => {
                HumanDuration(Duration::from_millis(ms.try_into().unwrap_or(u64::MAX))).to_string()
            }
            None => "unknown time".to_owned(),
        };
        format!("{}: {}, {} %, {left} left", self.stage, HumanBytes(self.bytes), self.percent())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_progress_line_shows_bytes_percent_and_time_left() {
        let text = |done| {
            StageProgress { stage: "copying", bytes: 3 << 20, done, total: 40 }
                .format(Duration::from_secs(5))
        };
        assert_eq!(text(10), "copying: 3.00 MiB, 25 %, 15 seconds left");
        assert_eq!(text(0), "copying: 3.00 MiB, 0 %, unknown time left");
    }
}
