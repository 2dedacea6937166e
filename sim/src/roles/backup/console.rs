//! Captures the output of a tool, and checks its progress reports and warnings.

use std::io::Write;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use indicatif::{HumanBytes, HumanCount, HumanDuration};
use sierradb::backup::{Progress, Report};
use sierradb_io::{Io, Mono, Objects};
use sierradb_server::tool::{ToolOutput, parse_time};

use super::catalog::{Catalog, MAIN, Snapshot};
use crate::roles::console::CapturedText;
use crate::roles::files::DirView;
use crate::violation::{CheckResult, Violation, require};

/// A progress report or warning captured from the backup or restore tool.
#[derive(Debug, Clone)]
pub(super) struct CapturedReport {
    /// The time since the tool started.
    pub(super) at: Duration,
    pub(super) report: Report,
    /// The number of events that the durable catalog covered when the report was made.
    pub(super) saved_events: u64,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Output {
    /// The exit code, or `None` if the tool crashed.
    pub(super) code: Option<u8>,
    pub(super) out: String,
    pub(super) err: String,
    pub(super) reports: Vec<CapturedReport>,
}

pub(super) struct OutputCapture {
    io: Io,
    began: Mono,
    mirror: DirView,
    /// The store behind `s3://` targets.
    pub(super) objects: Option<Arc<dyn Objects>>,
    out: CapturedText,
    err: CapturedText,
    reports: Mutex<Vec<CapturedReport>>,
}

impl OutputCapture {
    pub(super) fn new(io: &Io, mirror: &DirView) -> Self {
        let (began, mirror) = (io.clock().now(), mirror.durable());
        let (out, err, reports) = Default::default();
        Self { io: io.clone(), began, mirror, objects: None, out, err, reports }
    }

    pub(super) fn finish(&self, code: Option<u8>) -> Output {
        let reports = self.reports.lock().unwrap_or_else(PoisonError::into_inner).clone();
        Output { code, out: self.out.text(), err: self.err.text(), reports }
    }
}

impl ToolOutput for OutputCapture {
    fn stdout(&self) -> Box<dyn Write + '_> {
        Box::new(&self.out)
    }

    fn stderr(&self) -> Box<dyn Write + '_> {
        Box::new(&self.err)
    }

    fn object_store(&self) -> Option<Arc<dyn Objects>> {
        self.objects.clone()
    }

    fn on_report(&self, report: &Report) {
        let at = self.io.clock().now().since(self.began);
        let catalog = matches!(report, Report::Copying(_) | Report::Snapshot(_))
            .then(|| Catalog::read(&self.mirror, MAIN));
        let saved_events = catalog.flatten().map_or(0, |catalog| catalog.copied_events());
        let mut reports = self.reports.lock().unwrap_or_else(PoisonError::into_inner);
        reports.push(CapturedReport { at, report: report.clone(), saved_events });
    }
}

impl Output {
    pub(super) fn is_success(&self) -> bool {
        self.code == Some(0)
    }

    /// Whether the tool exited with `code`, and its error contains `text`.
    pub(super) fn failed_with(&self, code: u8, text: &str) -> bool {
        let error = self.err.split_once("error: ");
        self.code == Some(code) && error.is_some_and(|(_, error)| error.contains(text))
    }

    pub(super) fn violation(&self, code: &str, expected: &str) -> Violation {
        let Self { code: exit, out, err, .. } = self;
        let detail =
            format!("expected {expected}; got exit code {exit:?}, stdout {out:?}, stderr {err:?}");
        Violation::new("backup", code, detail)
    }

    pub(super) fn require(
        &self,
        holds: bool,
        code: &str,
        expected: impl FnOnce() -> String,
    ) -> CheckResult {
        if holds { Ok(()) } else { Err(self.violation(code, &expected())) }
    }

    pub(super) fn has_report(&self, is_wanted: impl Fn(&Report) -> bool) -> bool {
        self.reports.iter().any(|it| is_wanted(&it.report))
    }

    pub(super) fn copy_progress(&self) -> Vec<(&CapturedReport, Progress)> {
        let progress =
            |it: &CapturedReport| if let Report::Copying(it) = it.report { Some(it) } else { None };
        self.reports.iter().filter_map(|it| Some((it, progress(it)?))).collect()
    }

    /// Returns the bytes read and the total bytes from the tool's last `Verifying` progress report.
    pub(super) fn verified_bytes(&self) -> Option<(u64, u64)> {
        self.reports.iter().rev().find_map(|it| match it.report {
            Report::Verifying { bytes, total_bytes } => Some((bytes, total_bytes)),
            _ => None,
        })
    }

    /// Checks the progress reports of a finished copy. `steps` has the cumulative events and bytes after each frame.
    /// Each report must match a step, and the last step must be reported with the exact total. Earlier totals must be
    /// exact too, unless the copy `is_cut` at a closed time. They may then be higher, and never rise.
    pub(super) fn check_copying(&self, steps: &[(u64, u64)], is_cut: bool) -> CheckResult {
        let (last, mut left) = (steps.last().copied().unwrap_or_default(), steps.iter());
        let reports: Vec<_> =
            self.copy_progress().into_iter().map(|(_, progress)| progress).collect();
        let has_right_totals = reports.last().is_none_or(|it| it.total_events == last.0)
            && reports.is_sorted_by(|a, b| {
                a.total_events == b.total_events || is_cut && a.total_events > b.total_events
            });
        // A step is reported again only with a lower total.
        let mut distinct = reports.clone();
        distinct.dedup_by(|b, a| {
            (a.events, a.bytes) == (b.events, b.bytes) && a.total_events > b.total_events
        });
        let is_step = |it: &Progress| left.any(|step| *step == (it.events, it.bytes));
        let is_exact = has_right_totals && distinct.iter().all(is_step) && left.next().is_none();
        require(is_exact, "backup", "progress", || {
            format!("a copy of {last:?} events and bytes reported {reports:?}")
        })
    }

    /// Checks that stderr contains every warning, one progress line after the first second, and another every five
    /// seconds.
    pub(super) fn check_stderr(&self) -> CheckResult {
        let (mut expected, mut due) = (String::new(), Duration::from_secs(1));
        let (mut stage, mut began, mut last) = ("", Duration::ZERO, Duration::ZERO);
        for CapturedReport { at, report, .. } in &self.reports {
            let (name, bytes, done, total) = match *report {
                Report::Copying(it) => ("copying", it.bytes, it.events, it.total_events),
                Report::Verifying { bytes, total_bytes } => {
                    ("verifying", bytes, bytes, total_bytes)
                }
                Report::Erasing { bytes, total_bytes } => {
                    ("applying erasures", bytes, bytes, total_bytes)
                }
                Report::Pruning { bytes, total_bytes } => ("pruning", bytes, bytes, total_bytes),
                Report::Indexing { bytes, total_bytes } => ("indexing", bytes, bytes, total_bytes),
                _ => {
                    let text = expected_warning(report);
                    self.require(self.err.contains(&text), "output/warning", || text.clone())?;
                    continue;
                }
            };
            self.require(done <= total, "progress", || format!("no report such as {report:?}"))?;
            began = if stage == name { began } else { last };
            (stage, last) = (name, *at);
            if *at >= due {
                due = *at + Duration::from_secs(5);
                expected += &progress_line(name, bytes, done, total, at.saturating_sub(began));
            }
        }
        let lines: String =
            self.err.split_inclusive('\n').filter(|it| it.ends_with(" left\n")).collect();
        self.require(lines == expected, "output/progress", || format!("the lines {expected:?}"))
    }
}

fn progress_line(stage: &str, bytes: u64, done: u64, total: u64, elapsed: Duration) -> String {
    let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(0);
    let left = (elapsed_ms * (total - done)).checked_div(done).map(Duration::from_millis);
    let left = left.map_or("unknown time".to_owned(), |left| HumanDuration(left).to_string());
    let percent = (done * 100).checked_div(total).unwrap_or(100);
    format!("{stage}: {}, {percent} %, {left} left\n", HumanBytes(bytes))
}

/// Returns text that the warning for `report` must contain.
fn expected_warning(report: &Report) -> String {
    match report {
        Report::Resumed { events } => format!("which has copied {} events", HumanCount(*events)),
        Report::Repaired(fault) => format!("check the backup's disk: {}", fault.path.display()),
        Report::FetchedWithoutContent { path, .. } => {
            format!("{} were fetched without their content", path.display())
        }
        Report::SnapshotsRemoved { snapshots } => format!("removed {snapshots} snapshots"),
        Report::VersionsKept => "has versioning enabled".to_owned(),
        Report::SpareCatalogUsed(_) => "using its spare copy".to_owned(),
        Report::DirectoriesNotSynced => "cannot sync directories".to_owned(),
        _ => String::new(),
    }
}

/// Splits the description of a snapshot at the start of `text` into its time and the rest.
pub(super) fn split_time(text: &str) -> Option<(u64, &str)> {
    let (time, rest) = text.split_once(": ")?;
    Some((parse_time(time).ok()?, rest))
}

pub(super) fn describes_snapshot(text: &str, snapshot: &Snapshot, suffix: &str) -> bool {
    let rest = format!("{} events{suffix}", HumanCount(snapshot.total_events()));
    split_time(text) == Some((snapshot.time_ms, &rest))
}
