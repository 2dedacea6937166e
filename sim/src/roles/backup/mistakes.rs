//! Checks that backup and restore refuse unsuitable directories without modifying them, and runs several tools
//! concurrently on one mirror.

use sierradb_io::{Io, Prng};
use sierradb_server::tool::{run_backup_on, run_restore_on};

use super::catalog::{Catalog, MAIN, MAX_SNAPSHOTS, Position};
use super::check::check_args;
use super::console::Capture;
use super::machine::{self, Conditions};
use super::operator::{Operator, Start};
use crate::roles::files::{View, encode, joined};
use crate::violation::Checked;
use crate::workload::stage::sleep_ms;

/// How long the operator waits for a tool that needs a server.
const PATIENCE_MS: u64 = 3_000;

/// A reason for which the backup or restore tool must refuse its target directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    /// Another process holds the directory lock.
    Locked,
    /// The directory contains unrelated files.
    Occupied,
    /// The directory is a server's data directory.
    DataDirectory,
    OtherDatabase,
    OtherSizes,
    OtherFormat,
    /// The mirror's last frame differs from the frame at the same position in the server's log.
    Diverged,
    /// The server's log has fewer events than the mirror.
    Ahead,
}

impl Mistake {
    const ALL: [Self; 8] = [
        Self::Locked,
        Self::Occupied,
        Self::DataDirectory,
        Self::OtherDatabase,
        Self::OtherSizes,
        Self::OtherFormat,
        Self::Diverged,
        Self::Ahead,
    ];

    /// Makes `dir` unsuitable in the way that `self` describes, and returns a substring of the error that the tool must
    /// report.
    fn prepare(
        self,
        dir: &View,
        mirror: &View,
        catalog: &Catalog,
        draw: &mut Prng,
    ) -> Option<&'static str> {
        let mut fields = catalog.fields.clone();
        fields.retain(|key, _| !key.starts_with("resume"));
        let used: Vec<_> =
            catalog.logs.iter().enumerate().filter(|(_, end)| end.start > 0).collect();
        let (bucket, Position { segment, start, end, next_index, term, checksum, events }) =
            draw.pick(&used).map(|(bucket, end)| (*bucket, **end))?;
        let log = |checksum, events| {
            (
                format!("bucket.{bucket}"),
                joined(&[segment, start, end, next_index, term, checksum, events]),
            )
        };
        let field = |key: &str, value: String| (key.to_owned(), value);
        let ((key, value), error) = match self {
            Self::Locked => {
                dir.host.make_dir(&dir.dir);
                return Some("is in use by another process");
            }
            Self::Occupied => {
                dir.put(draw.pick(&["notes.txt", "buckets/00000/state"])?, b"of somebody else");
                return Some("is not empty");
            }
            Self::DataDirectory => {
                dir.put("manifest", b"of a server");
                (log(checksum, events), "is not empty")
            }
            Self::OtherDatabase => {
                (field("database", uuid::Uuid::max().to_string()), "of another database")
            }
            Self::OtherSizes => {
                let key = draw.pick(&["partition_count", "segment_size_bytes"])?;
                (field(key, (catalog.number(key) * 2).to_string()), "of another database")
            }
            Self::OtherFormat => (field("format", "3".to_owned()), "has format 3"),
            Self::Diverged => (log(checksum ^ 1, events), "has diverged"),
            Self::Ahead => (log(checksum, events + 1_000_000), "has diverged"),
        };
        fields.insert(key, value);
        mirror.copy_to(dir);
        dir.put(MAIN, &encode(&fields));
        Some(error)
    }
}

impl Operator<'_> {
    pub(super) async fn make_mistake(&mut self, draw: &mut Prng) -> Checked {
        let (seat, survey) = (self.seat, self.survey(&self.mirror));
        let Some(catalog) = survey.sound().filter(|it| self.is_current(it)) else { return Ok(()) };
        let (dir, mistake) =
            (self.new_directory("other"), *draw.pick(&Mistake::ALL).unwrap_or(&Mistake::Locked));
        let Some(error) = mistake.prepare(&dir, &self.mirror, catalog, draw) else {
            return Ok(());
        };
        let is_restore =
            matches!(mistake, Mistake::Locked | Mistake::Occupied) && draw.chance(1, 2);
        let (backup, contents) = (self.backup_args(&dir, draw), dir.contents());
        let (restore, lock) = (self.restore_args(&dir, None), dir.dir.join("LOCK"));
        let tool = async |io: &Io, console: &Capture| {
            let _lock =
                if mistake == Mistake::Locked { io.disk().lock(&lock).await.ok() } else { None };
            match is_restore {
                true => Box::pin(run_restore_on(io, &restore, console)).await,
                false => run_backup_on(io, &backup, console).await,
            }
        };
        let conditions = Conditions { patience_ms: Some(PATIENCE_MS), ..Conditions::default() };
        let start = Start::now(seat);
        let output = machine::run(seat, &dir, conditions, draw, tool).await?.output;
        let is_excused = output.code.is_none()
            || start.era != seat.stage.era()
            || start.explains_failure(seat, &output);
        let is_refused = (output.failed_with(3, error) || is_excused) && dir.contents() == contents;
        dir.remove_files();
        output.require(is_refused, "not-refused", || {
            format!("{error:?} and no change for {mistake:?}")
        })
    }

    /// Runs two backups and a check concurrently. At most one backup may be locked out, and the check must find no
    /// corruption.
    pub(super) async fn overlap(&mut self, draw: &mut Prng) -> Checked {
        let (seat, mirror, survey) = (self.seat, self.mirror.clone(), self.survey(&self.mirror));
        let Some(old) = survey.sound().filter(|it| self.is_current(it)) else { return Ok(()) };
        let commands =
            [self.backup_args(&mirror, draw), self.backup_args(&mirror, draw), check_args(&mirror)];
        let commands = commands.map(|args| (args, draw.below(60)));
        let (start, mut outputs) = (Start::now(seat), Vec::new());
        let tools = async |io: &Io, _: &Capture| {
            let runs = commands.iter().map(async |(args, delay_ms)| {
                sleep_ms(*delay_ms).await;
                let console = Capture::new(io, &mirror);
                let code = run_backup_on(io, args, &console).await.ok();
                console.finish(code)
            });
            outputs = futures_util::future::join_all(runs).await;
            Ok(0)
        };
        let conditions = Conditions { patience_ms: Some(PATIENCE_MS), ..Conditions::default() };
        machine::run(seat, &mirror, conditions, draw, tools).await?;
        self.extend_reference()?;
        if start.era != seat.stage.era() {
            self.replace_mirror();
            return Ok(());
        }
        let [first, second, check] = outputs.as_slice() else { return Ok(()) };
        check.require(check.is_success(), "check/false-alarm", || {
            "sound beside a backup".to_owned()
        })?;
        let is_locked_out =
            |it: &super::console::Output| it.failed_with(3, "is in use by another process");
        for (output, other) in [(first, second), (second, first)] {
            let is_right = output.is_success()
                || (is_locked_out(output) && !is_locked_out(other))
                || start.explains_failure(seat, output);
            output.require(is_right, "failed", || "success beside another backup".to_owned())?;
        }
        let added = usize::from(first.is_success()) + usize::from(second.is_success());
        let (expected, now) =
            (MAX_SNAPSHOTS.min(old.snapshots.len() + added), self.survey(&mirror));
        first.require(now.sound().is_some_and(|it| it.snapshots.len() >= expected), "lost", || {
            format!("a sound mirror with {expected} snapshots after two runs")
        })
    }
}
