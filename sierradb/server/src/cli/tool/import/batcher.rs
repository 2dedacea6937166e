//! Groups the input into batches of appends. It runs on its own thread, and reads ahead while the previous batch is stored.

use std::ops::Range;

use bytes::BytesMut;
use sierradb_protocol::PartitionId;
use tokio::sync::mpsc::Sender;
use uuid::Uuid;

use crate::base::knobs::IMPORT_BATCH_APPENDS;
use crate::base::limits::{IMPORT_BATCH_BYTES, IMPORT_MAX_BYTES, IMPORT_TRANSACTION_EVENTS};
use crate::cli::tool::dump::Predecessor;
use crate::cli::tool::import::decoder::InputDecoder;
use crate::cli::tool::import::integrity::Completeness;
use crate::cli::tool::import::json_splitter::{JsonSplitter, LineError, RawObject};
use crate::cli::tool::import::keys::KeyPolicy;
use crate::cli::tool::import::line::{EventLine, InputPosition, LineKind};
use crate::cli::tool::import::source::Source;

/// The input is decoded in pieces of this size, because a compressed one can grow a thousandfold.
const PIECE_BYTES: usize = 16 << 10;

/// The maximum number of placeholder events, which stand in for trimmed events, in one transaction.
const PLACEHOLDERS_PER_APPEND: usize = 1_000;

/// The option keywords of `EAPPEND` and `EMAPPEND`. These commands can reject a stream id or event name that equals one
/// of the keywords.
const OPTION_WORDS: [&str; 6] =
    ["EVENT_ID", "PARTITION_KEY", "EXPECTED_VERSION", "TIMESTAMP", "PAYLOAD", "METADATA"];

#[derive(Debug, Clone)]
pub(super) struct BatchOptions {
    /// The source name, which is hashed into the ids of events without an `event_id`.
    pub(super) name: String,
    pub(super) keys: KeyPolicy,
    /// Whether dumps may lack lines.
    pub(super) is_partial: bool,
    /// The maximum size of a transaction that stores placeholders for trimmed events.
    pub(super) placeholder_bytes: usize,
}

#[derive(Debug, thiserror::Error)]
pub(in crate::cli::tool) enum InputError {
    #[error("line {line}: {cause}")]
    Line { line: u64, cause: String },
    #[error("{file}: {cause}")]
    File { file: String, cause: String },
    #[error(
        "failed to use a temporary file: {0}; set TMPDIR to a writable directory with enough space"
    )]
    Spool(sierradb_io::DiskError),
    #[error(transparent)]
    Disk(#[from] sierradb_io::DiskError),
}

/// Events that are stored atomically: either all events of one transaction, or a single event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::cli::tool) struct Append {
    /// The events: at least one, all with the same partition key.
    pub(in crate::cli::tool) lines: Vec<EventLine>,
    pub(in crate::cli::tool) bytes: usize,
    /// Whether the append may create a second stream with an id.
    pub(in crate::cli::tool) is_copy: bool,
}

/// A batch of appends, in the order of the input file.
#[derive(Debug, Default)]
pub(in crate::cli::tool) struct Batch {
    pub(in crate::cli::tool) appends: Vec<Append>,
    /// The number of input bytes read up to the end of this batch.
    pub(in crate::cli::tool) position: u64,
    pub(in crate::cli::tool) is_last: bool,
    /// The input's first event without an id, and the ids that earlier releases may have given it.
    pub(super) first_derived: Option<(EventLine, [Uuid; 2])>,
    /// The first line of each dump that continues one outside the input, and the last event of that one.
    pub(super) continued: Vec<(EventLine, Predecessor)>,
    /// The number of erasure notices (events that the server appends after an `EERASE`) that were left out of this
    /// batch.
    pub(in crate::cli::tool) notices: u64,
    /// The partition key and id of each event that those notices list.
    pub(super) erased: Vec<(Uuid, Uuid)>,
    /// The invalid lines, in ascending order. They are left out of `appends`.
    pub(super) faults: Vec<LineError>,
    /// The first sign that a dump lacks lines.
    pub(super) gap: Option<LineError>,
    bytes: usize,
}

/// Sends the input to `sender` in batches, followed by the error that ended it early, if any. Stops if the receiver is
/// dropped.
pub(super) async fn read_batches(
    mut source: Source,
    rules: BatchOptions,
    sender: Sender<Result<Batch, InputError>>,
) {
    let mut gatherer = Batcher {
        completeness: Completeness::new(rules.is_partial),
        objects: 0,
        first_object: None,
        has_derived_ids: false,
        rules,
        open: None,
        batch: Batch::default(),
        sender,
    };
    let ended = gatherer.read(&mut source).await;
    // Drop an unfinished transaction, because sending it would store only part of it.
    let Batcher { mut batch, sender, .. } = gatherer;
    batch.is_last = ended.is_ok();
    let rest = [Ok(batch)].into_iter().chain(ended.err().map(Err));
    for item in rest {
        if sender.send(item).await.is_err() {
            return;
        }
    }
}

struct Batcher {
    rules: BatchOptions,
    completeness: Completeness,
    /// The number of objects so far.
    objects: u64,
    first_object: Option<Vec<u8>>,
    has_derived_ids: bool,
    /// The current transaction, which later lines may extend.
    open: Option<Append>,
    batch: Batch,
    sender: Sender<Result<Batch, InputError>>,
}

impl Batcher {
    async fn read(&mut self, source: &mut Source) -> Result<(), InputError> {
        let (mut unpack, mut values) = (InputDecoder::new(), JsonSplitter::new());
        let (file, mut chunk) = (source.name.clone(), BytesMut::new());
        loop {
            if chunk.is_empty() {
                chunk = source.read().await?;
            }
            let bytes = chunk.split_to(chunk.len().min(PIECE_BYTES));
            let is_end = bytes.is_empty();
            let unpacked = unpack.push(&bytes, &mut values.text);
            unpacked.map_err(|cause| InputError::File { file: file.clone(), cause })?;
            self.batch.position = source.position;
            while let Some(found) = values.next_object(is_end).transpose() {
                let taken = match found {
                    Ok(found) => self.add_object(&found).await.map_err(|cause| {
                        let line = found.line;
                        values.resync_after(found);
                        LineError { line, cause }
                    }),
                    Err(fault) => Err(fault),
                };
                let is_heard = match taken {
                    Ok(is_heard) => is_heard,
                    Err(fault) => {
                        self.completeness.stop();
                        self.end_transaction();
                        self.batch.faults.push(fault);
                        self.send_if_full().await
                    }
                };
                if !is_heard {
                    return Ok(());
                }
            }
            if is_end {
                self.end_transaction();
                self.batch.gap = self.batch.gap.take().or(self.completeness.check_end());
                return Ok(());
            }
        }
    }

    /// Adds one JSON object to the batch. Returns false if the receiver was dropped.
    async fn add_object(&mut self, found: &RawObject) -> Result<bool, String> {
        if let Some(line) = self.parse(found)? {
            match line.kind {
                LineKind::Trimmed { from, before } => {
                    return Ok(self.add_placeholders(&line, from..before).await);
                }
                LineKind::Event | LineKind::Erased => self.add_line(line)?,
            }
        }
        Ok(self.send_if_full().await)
    }

    /// Sends the current batch. Returns false if the receiver was dropped.
    async fn send(&mut self) -> bool {
        let empty = Batch { position: self.batch.position, ..Batch::default() };
        let batch = std::mem::replace(&mut self.batch, empty);
        self.sender.send(Ok(batch)).await.is_ok()
    }

    /// Sends the current batch if it is full. Returns false if the receiver was dropped.
    async fn send_if_full(&mut self) -> bool {
        !self.batch.is_full() || self.send().await
    }

    /// Parses one JSON object. Returns `None` for an erasure notice (an event that the server appends after an
    /// `EERASE`). Notices are not imported, because the server appends new ones when the import repeats the erasures.
    fn parse(&mut self, found: &RawObject) -> Result<Option<EventLine>, String> {
        let RawObject { line, text } = found;
        let BatchOptions { name, keys, .. } = &mut self.rules;
        let place = InputPosition { source: name.as_bytes(), line: *line, nth: self.objects };
        self.objects += 1;
        let mut line = EventLine::parse(text, place, keys)?;
        let first = self.first_object.get_or_insert_with(|| text.to_vec());
        let is_first_derived =
            line.has_derived_id && !line.is_placeholder() && !self.has_derived_ids;
        let former_ids = is_first_derived.then(|| place.former_event_ids(text, first));
        if line.marks.number == Some(1) {
            keys.dumped_rule = line.marks.key_rule;
        }
        if let Some(gap) = self.completeness.check_line(line.number, line.marks) {
            self.batch.gap = Some(gap);
        }
        if let Some(event) = self.completeness.required_event(&line) {
            let partition_key = keys.convert_key(&line.event.stream_id, line.partition_key);
            let partition_key = partition_key.unwrap_or(line.partition_key);
            self.batch.continued.push((EventLine { partition_key, ..line.clone() }, event));
        }
        if line.is_in_notice_stream() {
            if line.has_notice_name() || line.is_placeholder() {
                self.batch.notices += u64::from(line.has_notice_name());
                self.batch
                    .erased
                    .extend(line.erased_ids().into_iter().map(|id| (line.partition_key, id)));
                // The erased events must be stored by the time that they are looked up.
                if self.open.as_ref().is_some_and(|append| !append.is_same_transaction(&line)) {
                    self.end_transaction();
                }
                return Ok(None);
            }
            // A client appended this event to a stream that also contains the server's erasure notification events. The
            // import omits those notifications, which shifts the stream's versions, so this event cannot keep its
            // version.
            line.version = None;
        }
        self.choose_key(&mut line)?;
        if let Some(ids) = former_ids {
            (self.has_derived_ids, self.batch.first_derived) = (true, Some((line.clone(), ids)));
        }
        Ok(Some(line))
    }

    /// Adds one for each of the `versions`. Returns false if the receiver was dropped.
    async fn add_placeholders(&mut self, line: &EventLine, versions: Range<u64>) -> bool {
        self.end_transaction();
        let size_bytes = line.size_bytes();
        let count = (self.rules.placeholder_bytes / size_bytes).clamp(1, PLACEHOLDERS_PER_APPEND);
        for first in versions.clone().step_by(count) {
            let lines = (first..versions.end).take(count).map(|it| line.placeholder(it)).collect();
            self.open = Some(Append::new(lines));
            self.end_transaction();
            if !self.send_if_full().await {
                return false;
            }
        }
        true
    }

    fn add_line(&mut self, line: EventLine) -> Result<(), String> {
        let bytes = line.size_bytes();
        match &mut self.open {
            Some(append) if append.is_same_transaction(&line) => {
                append.bytes += bytes;
                append.lines.push(line);
                if append.lines.len() > IMPORT_TRANSACTION_EVENTS || append.bytes > IMPORT_MAX_BYTES
                {
                    return Err(
                        "the transaction is too large: only events that were stored together may share a transaction_id"
                            .to_owned(),
                    );
                }
            }
            _ => {
                self.end_transaction();
                self.open = Some(Append { lines: vec![line], bytes, is_copy: false });
            }
        }
        if self.open.as_ref().is_some_and(Append::is_single) {
            self.end_transaction();
        }
        Ok(())
    }

    /// Applies `--rekey` to the partition key of `line`. Fails if that would give the events of one transaction
    /// different keys.
    fn choose_key(&mut self, line: &mut EventLine) -> Result<(), String> {
        let stream = &line.event.stream_id;
        line.partition_key = self.rules.keys.convert_key(stream, line.partition_key)?;
        if let Some(last) = self.open.as_ref().and_then(|append| append.lines.last())
            && last.input_key == line.input_key
            && last.transaction_id == line.transaction_id
            && last.partition_key != line.partition_key
        {
            return Err(format!(
                "streams {} and {stream} are in one transaction, but --rekey would give them different partition keys",
                last.event.stream_id
            ));
        }
        Ok(())
    }

    fn end_transaction(&mut self) {
        if let Some(append) = self.open.take() {
            self.batch.bytes += append.bytes;
            self.batch.appends.push(append);
        }
    }
}

impl Append {
    pub(in crate::cli::tool) fn new(lines: Vec<EventLine>) -> Self {
        Self { bytes: lines.iter().map(EventLine::size_bytes).sum(), lines, is_copy: false }
    }

    /// Returns the line number of the first event.
    pub(in crate::cli::tool) fn line_number(&self) -> u64 {
        self.lines.first().map_or(0, |line| line.number)
    }

    pub(in crate::cli::tool) fn partition(&self, partition_count: u16) -> Option<PartitionId> {
        let first = self.lines.first()?;
        Some(PartitionId::of_key(first.partition_key, partition_count))
    }

    /// Returns whether the append must be sent as `EWRITE`. That is the case for a copy, or if an event has tags, or has an event name
    /// or stream id that `EAPPEND` or `EMAPPEND` would parse as an option keyword.
    pub(in crate::cli::tool) fn needs_ewrite(&self) -> bool {
        self.is_copy
            || self.lines.iter().any(|line| {
                // All fields are listed, so that a new field which only `EWRITE` can carry is not dropped silently.
                let EventLine {
                    event,
                    tags,
                    number: _,
                    partition_key: _,
                    input_key: _,
                    transaction_id: _,
                    version: _,
                    has_derived_id: _,
                    kind: _,
                    is_ordered: _,
                    position: _,
                    marks: _,
                } = line;
                let is_option = |word: &&str| {
                    event.event_name.as_str() == *word
                        || self.lines.len() > 1
                            && event.stream_id.as_str().eq_ignore_ascii_case(word)
                };
                !tags.is_empty() || OPTION_WORDS.iter().any(is_option)
            })
    }

    /// Returns whether `EALL ORDERED` must return this append after the append that precedes it in the input.
    pub(in crate::cli::tool) fn is_ordered(&self) -> bool {
        self.lines.first().is_some_and(|line| line.is_ordered)
    }

    pub(in crate::cli::tool) fn has_placeholders(&self) -> bool {
        self.lines.first().is_some_and(EventLine::is_placeholder)
    }

    fn is_same_transaction(&self, line: &EventLine) -> bool {
        self.lines.last().is_some_and(|last| {
            last.transaction_id == line.transaction_id && last.partition_key == line.partition_key
        })
    }

    /// Returns whether the append has no transaction id, so that no later line can join it.
    fn is_single(&self) -> bool {
        self.lines.iter().any(|line| line.transaction_id.is_none())
    }
}

impl Batch {
    /// Returns the partition key and id of each event whose line is marked as erased.
    pub(super) fn erased_events(&self) -> Vec<(Uuid, Uuid)> {
        let lines = self.appends.iter().flat_map(|append| &append.lines);
        let marked = lines.filter(|line| line.kind == LineKind::Erased);
        marked.filter_map(|line| Some((line.partition_key, line.event.event_id?))).collect()
    }

    fn is_full(&self) -> bool {
        self.appends.len() + self.faults.len() + self.erased.len() >= IMPORT_BATCH_APPENDS.get()
            || self.bytes >= IMPORT_BATCH_BYTES
    }
}
