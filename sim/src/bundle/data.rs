//! Checks a bundle's data directory: compares its log with the recorded replies, and tests recovery on it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use sierradb::internal::Engine;
use sierradb::{DatabaseOptions, PartitionId};
use sierradb_io::sim::{CrashKind, CrashPoint, SimConfig, SimHost, run_with};
use uuid::Uuid;

use super::load::{ArchiveMember, Bundle};
use super::record::RecordedRequest;
use crate::history::SeenEvent;
use crate::reader::{BucketFiles, LogReader, StoredFrame};
use crate::violation::{CheckResult, Violation, require};

pub(super) const DIR: &str = "/data";

/// Maximum number of crash points to test, spread evenly over the disk operations of a startup.
const MAX_CRASHES: u64 = 200;

/// The events read from the segment files that a debug bundle contains in full.
#[derive(Debug, Default)]
pub struct BundledLog {
    /// Events by their ids.
    pub events: BTreeMap<u128, SeenEvent>,
    /// The first and the last event sequence of each partition.
    pub partitions: BTreeMap<u16, (u64, u64)>,
    /// The frames, in log order within each bucket.
    pub frames: Vec<StoredFrame>,
}

struct BundledFiles<'a> {
    host: &'a SimHost,
    dir: PathBuf,
}

impl BucketFiles for BundledFiles<'_> {
    fn read(&self, file: &str, offset: u64, buf: &mut [u8]) -> Option<u64> {
        self.host.read_durable(self.dir.join(file), offset, buf)
    }
}

impl Bundle {
    fn files(&self) -> impl Iterator<Item = (&ArchiveMember, &str)> {
        self.about.parts.iter().filter_map(|part| Some((part, part.file.as_deref()?)))
    }

    /// Returns whether the bundle contains any file of the data directory.
    pub fn has_data(&self) -> bool {
        self.files().next().is_some()
    }

    /// Returns whether the bundle contains every segment in full.
    pub(super) fn has_full_log(&self) -> bool {
        self.has_data() && self.files().all(|(part, file)| part.complete || !file.ends_with(".seg"))
    }

    /// Copies the bundled data directory onto `host`, which must be powered off.
    pub fn install(&self, host: &SimHost) {
        let known = |path: &Path| host.files().iter().any(|(file, _)| file == path);
        for (part, file) in self.files() {
            let path = Path::new(DIR).join(file);
            if !known(&path) {
                host.put_file(&path, &[]);
                host.truncate_file(&path, part.file_len);
            }
            host.overwrite(&path, part.offset, self.member(&part.path).unwrap_or_default());
        }
    }

    /// Returns, for each bucket, the lowest segment number such that the bundle contains that segment and all later
    /// segments in full.
    fn first_full_segments(&self) -> BTreeMap<u16, u64> {
        let mut segments: BTreeMap<u16, BTreeMap<u64, bool>> = BTreeMap::new();
        for (part, file) in self.files() {
            let names = file.strip_prefix("buckets/").and_then(|it| it.split_once('/'));
            let place = names.and_then(|(bucket, name)| {
                Some((bucket.parse().ok()?, name.strip_suffix(".seg")?.parse().ok()?))
            });
            if let Some((bucket, segment)) = place {
                segments.entry(bucket).or_default().insert(segment, part.complete);
            }
        }
        let first = |segments: &BTreeMap<u64, bool>| {
            segments.iter().rev().take_while(|(_, whole)| **whole).last().map(|(number, _)| *number)
        };
        segments.iter().filter_map(|(bucket, it)| Some((*bucket, first(it)?))).collect()
    }

    /// Reads the bundled segments with the simulator's own log parser, which is independent of the store's code.
    pub fn read_log(&self) -> BundledLog {
        let host = SimHost::new(0, SimConfig::default());
        self.install(&host);
        let mut log = BundledLog::default();
        for (bucket, segment) in self.first_full_segments() {
            let files =
                BundledFiles { host: &host, dir: format!("{DIR}/buckets/{bucket:05}").into() };
            let Some(mut reader) = LogReader::at_segment(bucket, &files, segment) else { continue };
            while let Ok(frame) = reader.next_frame(&files) {
                for seen in frame.events.iter().filter(|_| !frame.is_note) {
                    let ends = log.partitions.entry(seen.partition).or_insert((seen.sequence, 0));
                    ends.1 = seen.sequence;
                    log.events.insert(seen.id, seen.clone());
                }
                log.frames.push(frame);
            }
        }
        log
    }

    /// Opens a store on the data, then repeats the startup with a power loss at each of its disk operations, and checks
    /// that no data is lost. Returns the number of crashes tested.
    ///
    /// # Errors
    /// Fails if the store does not open, or if a crash changes the recovered sequences.
    pub fn check_recovery(&self) -> CheckResult<u64> {
        let options = self.options();
        let (first, operations) = self.open_store(&options, None);
        if let Err(error) = &first {
            return Err(Violation::new("recovery", "not-opened", error));
        }
        let step = operations.div_ceil(MAX_CRASHES).max(1);
        let points = (1..=operations).step_by(usize::try_from(step).unwrap_or(1));
        let mut crashes = 0;
        for point in points {
            let (found, _) = self.open_store(&options, Some(point));
            require(found == first, "recovery", "changed-by-crash", || {
                format!("crash at operation {point}/{operations} left {found:?}, not {first:?}")
            })?;
            crashes += 1;
        }
        Ok(crashes)
    }

    /// Opens the store, and returns the last sequence of each partition and the number of disk operations. If `crash`
    /// is set, a first startup crashes at that disk operation, and the result describes the startup after the crash.
    fn open_store(&self, options: &DatabaseOptions, crash: Option<u64>) -> (LastSequences, u64) {
        run_with(crash.unwrap_or(0), SimConfig::default(), |host| async move {
            self.install(&host);
            if let Some(point) = crash {
                host.crash_at(CrashPoint::Completion(point), CrashKind::Power);
                let io = host.boot();
                let started = Engine::open_with(io, Path::new(DIR), options.clone());
                drop(host.until_crash(started).await);
                host.kill();
                host.clear_faults();
            }
            let before = host.disk_op_count();
            let heads = match Engine::open_with(host.boot(), Path::new(DIR), options.clone()).await
            {
                Ok(store) => last_sequences(&store),
                Err(error) => Err(error.to_string()),
            };
            (heads, host.disk_op_count() - before)
        })
    }
}

/// The last sequence of each partition, or the error from opening the store.
type LastSequences = Result<Vec<Result<Option<u64>, String>>, String>;

fn last_sequences(store: &Engine) -> LastSequences {
    let head = |partition| {
        store.partition_sequence(PartitionId(partition)).map_err(|error| error.to_string())
    };
    Ok((0..store.partition_count()).map(head).collect())
}

impl BundledLog {
    pub(super) fn has_start_of(&self, partition: u16) -> bool {
        self.partitions.get(&partition).is_some_and(|(first, _)| *first == 0)
    }

    pub(super) fn notes_before(&self, t_us: u64) -> impl Iterator<Item = &SeenEvent> {
        let frames =
            self.frames.iter().filter(move |it| it.is_note && it.append_time_ns / 1_000 < t_us);
        frames.flat_map(|it| &it.events)
    }

    /// Checks the recorded acknowledgements against the log. Returns the number of events checked.
    ///
    /// # Errors
    /// Fails at the first acknowledged event that is not at its reported position.
    pub fn check_acks(&self, ops: &[RecordedRequest]) -> CheckResult<u64> {
        let mut checked = 0;
        for op in ops {
            let (Some(partition), Some(first)) = (op.partition, op.sequence) else { continue };
            for ((sequence, id), version) in (first..).zip(&op.ids).zip(&op.versions) {
                // Events before the first complete segment are not in the bundle.
                if self.partitions.get(&partition).is_none_or(|(start, _)| sequence < *start) {
                    continue;
                }
                let id = Uuid::parse_str(id).unwrap_or_default().as_u128();
                self.require_event_at(id, (partition, sequence, *version), op)?;
                checked += 1;
            }
        }
        Ok(checked)
    }

    fn require_event_at(
        &self,
        id: u128,
        place: (u16, u64, u64),
        op: &RecordedRequest,
    ) -> CheckResult {
        let found = self.events.get(&id).map(|seen| (seen.partition, seen.sequence, seen.version));
        let code = if found.is_none() { "lost" } else { "moved" };
        require(found == Some(place), "acked", code, || {
            let (partition, sequence, version) = place;
            format!(
                "event {id:032x} was acknowledged at {} us on connection {} as version {version}, sequence {sequence} of partition {partition}; the log has it at {found:?}",
                op.t_us, op.conn
            )
        })
    }
}
