//! A *ring*: a size-bounded log of JSON lines that discards its oldest lines.
//!
//! A ring has two files, or *halves*: `<name>.0.jsonl` and `<name>.1.jsonl`. When the current file is full, the other
//! file is truncated and writing continues there. Each file starts with a header line that contains its generation
//! number. Lines are buffered in memory and written by a dedicated thread without syncing, so adding a line never waits
//! for the disk. Lines that do not fit in the buffer are dropped and counted. A disk error stops the ring, but does not
//! affect the server.
//!
//! The current file is opened at startup, before the server accepts a client. If it were opened later, the data
//! directory might have been replaced in the meantime, and the ring would write into the replacement.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Bytes, BytesMut};
use serde_json::Value as Json;
use sierradb_io::{
    DiskError, DiskErrorKind, File, Io, OpenOptions, Shutdown, Task, TaskName, cold_sort_by_key,
};
use tokio::sync::Notify;

use crate::base::limits::{
    DEBUG_CLOSE_TIMEOUT, DEBUG_FLUSH_DELAY, DEBUG_OPEN_TIMEOUT, DEBUG_PENDING_BYTES,
};

/// The subdirectory of the data directory that contains the debug logs.
pub(crate) const DIR_NAME: &str = "debug";

/// The format version, recorded in the header line of each file.
pub(crate) const FORMAT: u64 = 1;

/// The write handle of a ring: a size-bounded log that alternates between two files.
pub(crate) struct RingLog {
    state: Arc<RingState>,
    writer: Task,
}

struct RingState {
    /// The ring's files. This lock is taken before `pending`, and held while lines are written.
    files: tokio::sync::Mutex<RingFiles>,
    pending: Mutex<PendingLines>,
    max_pending_bytes: usize,
    /// Wakes the writer when lines are pending, or the ring is cleared or closed.
    wake: Notify,
    /// Signalled once the writer has opened the current log file, or has failed to open it.
    opened: Shutdown,
}

#[derive(Default)]
struct PendingLines {
    text: Vec<u8>,
    dropped: u64,
    is_closed: bool,
}

impl RingState {
    fn lock_pending(&self) -> MutexGuard<'_, PendingLines> {
        // Ignore poisoning: at worst a panic left a partial line, which readers skip.
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RingLog {
    /// Opens or creates the ring `name` in the data directory `dir`. `max_bytes` limits both files together.
    pub(crate) fn start(io: &Io, dir: &Path, name: &'static str, max_bytes: u64) -> Self {
        // Limit the buffer to a quarter of `max_bytes`, so that its whole content always fits in one of the two log
        // files.
        let max_pending_bytes = usize::try_from(max_bytes / 4).unwrap_or(usize::MAX);
        let halves = RingFiles {
            io: io.clone(),
            dir: dir.join(DIR_NAME),
            name,
            max_bytes: max_bytes / 2,
            generation: 0,
            offset: 0,
            is_removed: false,
        };
        let state = Arc::new(RingState {
            files: halves.into(),
            pending: Mutex::default(),
            max_pending_bytes: max_pending_bytes.min(DEBUG_PENDING_BYTES),
            wake: Notify::new(),
            opened: Shutdown::new(),
        });
        let body = run_writer(io.clone(), Arc::clone(&state));
        let writer = io.spawner().dedicated(TaskName { role: name, key: 0 }, Box::pin(body));
        Self { state, writer }
    }

    /// Waits until the writer has opened the current log file or has failed to, for at most `DEBUG_OPEN_TIMEOUT`.
    pub(crate) async fn wait_until_open(&self, io: &Io) {
        io.timeout(DEBUG_OPEN_TIMEOUT, self.state.opened.cancelled()).await.unwrap_or_default();
    }

    /// Buffers a line of JSON, without waiting for the disk.
    pub(crate) fn push(&self, line: &str) {
        let mut pending = self.state.lock_pending();
        let len = pending.text.len() + line.len();
        if pending.is_closed || len >= self.state.max_pending_bytes {
            pending.dropped += 1;
            return;
        }
        let was_empty = pending.text.is_empty();
        pending.text.extend_from_slice(line.as_bytes());
        pending.text.push(b'\n');
        drop(pending);
        if was_empty {
            self.state.wake.notify_one();
        }
    }

    /// Durably deletes all buffered and written lines, even if a disk error has stopped the ring's writer.
    pub(super) async fn clear(&self) -> Result<(), DiskError> {
        let mut halves = self.state.files.lock().await;
        self.state.lock_pending().text.clear();
        halves.is_removed = true;
        self.state.wake.notify_one();
        remove(&halves.io, &halves.dir, halves.name).await
    }

    /// Flushes the pending lines and stops accepting new ones.
    pub(crate) async fn close(&self, io: &Io) {
        self.state.lock_pending().is_closed = true;
        self.state.wake.notify_one();
        if io.timeout(DEBUG_CLOSE_TIMEOUT, self.writer.finished()).await.is_none() {
            tracing::warn!(
                target: "sierradb_server::debug::ring",
                "timed out writing the files in debug/; debug bundles may lack their last lines, but events are not affected"
            );
        }
    }
}

/// Writes lines until the ring is closed or the disk fails.
async fn run_writer(io: Io, lines: Arc<RingState>) {
    if let Err(error) = write_until_closed(&io, &lines).await {
        tracing::warn!(target: "sierradb_server::debug::ring", %error, "failed to write the files in debug/; debug bundles will lack recent activity until the next restart, but events are not affected");
        lines.lock_pending().is_closed = true;
    }
}

async fn write_until_closed(io: &Io, lines: &RingState) -> Result<(), DiskError> {
    let file = lines.files.lock().await.reopen_newest().await;
    lines.opened.cancel();
    let mut file = file?;
    let mut is_closed = false;
    while !is_closed {
        lines.wake.notified().await;
        if !lines.lock_pending().is_closed {
            io.sleep(DEBUG_FLUSH_DELAY).await; // one write for many lines
        }
        let mut halves = lines.files.lock().await;
        if halves.is_removed {
            file = halves.rotate().await?;
        }
        let PendingLines { mut text, dropped, .. } = {
            let mut pending = lines.lock_pending();
            is_closed = pending.is_closed;
            std::mem::replace(&mut *pending, PendingLines { is_closed, ..PendingLines::default() })
        };
        if dropped > 0 {
            text.extend_from_slice(format!("{{\"dropped\":{dropped}}}\n").as_bytes());
        }
        halves.append(&mut file, text.into()).await?;
    }
    Ok(())
}

/// The ring's two files, and the current write position.
struct RingFiles {
    io: Io,
    dir: PathBuf,
    name: &'static str,
    /// The size limit of each file.
    max_bytes: u64,
    /// The generation number to write in the header of the next file that the ring starts.
    generation: u64,
    offset: u64,
    /// Whether the open file was deleted, so that the writer must start a new file.
    is_removed: bool,
}

impl RingFiles {
    /// If `text` does not fit, first switches `file` to the ring's other file.
    async fn append(&mut self, file: &mut Arc<dyn File>, text: Bytes) -> Result<(), DiskError> {
        let len = to_u64(text.len());
        if len == 0 {
            return Ok(());
        }
        if self.offset + len > self.max_bytes {
            *file = self.rotate().await?;
        }
        file.write_all_at(vec![text], self.offset).await?;
        self.offset += len;
        Ok(())
    }

    /// Reopens the newer of the ring's two files for appending, or starts a file if there is none.
    async fn reopen_newest(&mut self) -> Result<Arc<dyn File>, DiskError> {
        match self.io.disk().create_dir(&self.dir).await {
            Err(error) if error.kind != DiskErrorKind::Exists => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let halves = [0, 1].map(|half| file_path(&self.dir, self.name, half));
        let mut newest = None;
        for half in &halves {
            let Ok(file) = self.io.disk().open(half, OpenOptions::WRITE).await else { continue };
            let (head, read) = file.read_at(BytesMut::zeroed(HEADER_MAX_BYTES), 0).await;
            let number = read.ok().and_then(|_| parse_generation(&head));
            if let Some(number) =
                number.filter(|number| Some(*number) > newest.as_ref().map(|(n, _)| *n))
            {
                newest = Some((number, file));
            }
        }
        let Some((number, file)) = newest else { return self.rotate().await };
        (self.generation, self.offset) = (number + 1, file.len().await?);
        // Start a new line, because a crash may have left the last line incomplete.
        file.write_all_at(vec![Bytes::from_static(b"\n")], self.offset).await?;
        self.offset += 1;
        Ok(file)
    }

    /// Truncates the older of the ring's two files, and writes a header with the next generation number to it.
    async fn rotate(&mut self) -> Result<Arc<dyn File>, DiskError> {
        let path = file_path(&self.dir, self.name, self.generation % 2);
        let file = self.io.disk().open(&path, OpenOptions::OPEN_OR_CREATE).await?;
        file.set_len(0).await?;
        let head = format!("{{\"format\":{FORMAT},\"half\":{}}}\n", self.generation);
        self.offset = to_u64(head.len());
        file.write_all_at(vec![head.into()], 0).await?;
        self.generation += 1;
        self.is_removed = false;
        Ok(file)
    }
}

const HEADER_MAX_BYTES: usize = 64;

fn file_path(dir: &Path, name: &str, half: u64) -> PathBuf {
    dir.join(format!("{name}.{half}.jsonl"))
}

/// Any error other than `NotFound` counts as an existing file.
pub(super) async fn may_exist(io: &Io, dir: &Path, name: &str) -> bool {
    for half in [0, 1] {
        let opened = io.disk().open(&file_path(dir, name, half), OpenOptions::READ).await;
        if !opened.is_err_and(|error| error.kind == DiskErrorKind::NotFound) {
            return true;
        }
    }
    false
}

/// Durably deletes both files of the ring `name` from the debug directory `dir`.
pub(super) async fn remove(io: &Io, dir: &Path, name: &str) -> Result<(), DiskError> {
    for half in [0, 1] {
        io.remove_if_present(&file_path(dir, name, half)).await?;
    }
    match io.disk().sync_dir(dir).await {
        Err(error) if error.kind == DiskErrorKind::NotFound => Ok(()),
        synced => synced,
    }
}

fn parse_generation(head: &[u8]) -> Option<u64> {
    let line = head.split(|byte| *byte == b'\n').next()?;
    serde_json::from_slice::<Json>(line).ok()?.get("half")?.as_u64()
}

pub(crate) struct RingContents {
    /// The contents of the two files, older first.
    files: Vec<Vec<u8>>,
}

impl RingContents {
    /// Returns the lines, oldest first. Skips invalid JSON, such as a line torn by a crash.
    pub(crate) fn lines(&self) -> impl Iterator<Item = Json> {
        let lines = self.files.iter().flat_map(|text| text.split(|byte| *byte == b'\n'));
        let lines = lines.filter_map(|line| serde_json::from_slice::<Json>(line).ok());
        lines.filter(|line| line.get("half").is_none())
    }
}

/// Reads both files of the debug log `name` in the data directory `dir`. A running server may be writing to them at the
/// same time.
///
/// # Errors
/// Fails on a disk error, or with `NotFound` if neither file exists.
pub(crate) async fn read(io: &Io, dir: &Path, name: &str) -> Result<RingContents, DiskError> {
    let mut files = Vec::new();
    let mut missing = None;
    for half in [0, 1] {
        match read_file(io, &file_path(&dir.join(DIR_NAME), name, half)).await {
            Ok(text) => files.push(text),
            Err(error) if error.kind == DiskErrorKind::NotFound => missing = Some(error),
            Err(error) => return Err(error),
        }
    }
    if let (true, Some(error)) = (files.is_empty(), missing) {
        return Err(error);
    }
    cold_sort_by_key(&mut files, |text| parse_generation(text));
    Ok(RingContents { files })
}

pub(super) async fn read_file(io: &Io, path: &Path) -> Result<Vec<u8>, DiskError> {
    let file = io.disk().open(path, OpenOptions::READ).await?;
    let len = usize::try_from(file.len().await?).unwrap_or(usize::MAX);
    let (mut bytes, read) = file.read_at(BytesMut::zeroed(len), 0).await;
    bytes.truncate(read?);
    Ok(bytes.to_vec())
}

fn to_u64(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use sierradb_io::sim;

    use super::*;

    const DIR: &str = "/db";

    async fn push_all(io: &Io, numbers: std::ops::Range<u64>) {
        let ring = RingLog::start(io, Path::new(DIR), "test", 4000);
        for number in numbers {
            ring.push(&json!({ "number": number }).to_string());
            if number % 10 == 0 {
                io.sleep(DEBUG_FLUSH_DELAY * 2).await;
            }
        }
        ring.close(io).await;
    }

    #[test]
    fn the_newest_lines_survive_restarts() {
        sim::run(1, async |host| {
            let io = host.boot();
            io.disk().create_dir(Path::new(DIR)).await.unwrap();
            assert!(read(&io, Path::new(DIR), "test").await.is_err());
            for start in 0..5 {
                push_all(&io, start * 100..start * 100 + 100).await;
                let recorded = read(&io, Path::new(DIR), "test").await.unwrap();
                let numbers = recorded.lines().map(|line| line["number"].as_u64().unwrap());
                let numbers: Vec<u64> = numbers.collect();
                let count = u64::try_from(numbers.len()).unwrap();
                assert!(count >= 100, "{count} lines after {start} starts");
                let end = start * 100 + 100;
                assert_eq!(numbers, (end - count..end).collect::<Vec<_>>());
            }
            let halves = io.disk().list(&Path::new(DIR).join(DIR_NAME)).await.unwrap();
            assert!(halves.iter().map(|half| half.len).sum::<u64>() <= 4000);
        });
    }

    #[test]
    fn debug_log_does_not_write_to_a_file_that_replaced_its_open_file() {
        sim::run(1, async |host| {
            let (io, half) = (host.boot(), "/db/debug/test.0.jsonl");
            io.disk().create_dir(Path::new(DIR)).await.unwrap();
            let ring = RingLog::start(&io, Path::new(DIR), "test", 4000);
            ring.wait_until_open(&io).await;
            io.disk().remove(Path::new(half)).await.expect("the file exists before the first line");
            host.put_file(half, b"another file");
            ring.push("1");
            ring.close(&io).await;
            assert_eq!(host.current_image(half).unwrap(), b"another file");
        });
    }

    #[test]
    fn lines_that_overflow_the_buffer_are_dropped_and_counted() {
        sim::run(1, async |host| {
            let io = host.boot();
            io.disk().create_dir(Path::new(DIR)).await.unwrap();
            let ring = RingLog::start(&io, Path::new(DIR), "test", 4000);
            let line = json!("x".repeat(400));
            (0..5).for_each(|_| ring.push(&line.to_string()));
            ring.close(&io).await;
            let recorded = read(&io, Path::new(DIR), "test").await.unwrap();
            let lines: Vec<Json> = recorded.lines().collect();
            assert_eq!(lines, [line.clone(), line, json!({ "dropped": 3 })]);
        });
    }
}
