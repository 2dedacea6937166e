//! Groups the input into batches of appends. It runs on its own thread, and reads ahead while the previous batch is stored.

use sierradb_protocol::PartitionId;
use tokio::sync::mpsc::Sender;
use uuid::Uuid;

use crate::cli::tool::import::keys::Keys;
use crate::cli::tool::import::line::{Line, Place};
use crate::cli::tool::import::source::Source;
use crate::cli::tool::import::unpack::Unpack;
use crate::cli::tool::import::values::{Fault, Found, Values};
use crate::limits::{
    IMPORT_BATCH_APPENDS, IMPORT_BATCH_BYTES, IMPORT_MAX_BYTES, IMPORT_TRANSACTION_EVENTS,
};

/// Why a file cannot be read on.
#[derive(Debug, thiserror::Error)]
pub(in crate::cli::tool) enum InputError {
    #[error("line {line}: {cause}")]
    Line { line: u64, cause: String },
    #[error("{file}: {cause}")]
    File { file: String, cause: String },
    #[error(transparent)]
    Disk(#[from] sierradb_io::DiskError),
}

/// Events that are stored together or not at all: those of one transaction, or a single one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::cli::tool) struct Append {
    /// At least one, all with the same partition key.
    pub(in crate::cli::tool) lines: Vec<Line>,
    pub(in crate::cli::tool) bytes: usize,
}

/// Appends in the order of the file.
#[derive(Debug, Default)]
pub(in crate::cli::tool) struct Batch {
    pub(in crate::cli::tool) appends: Vec<Append>,
    /// Bytes of the file that were read for it and those before.
    pub(in crate::cli::tool) position: u64,
    /// Nothing stands behind it.
    pub(in crate::cli::tool) is_last: bool,
    /// An event in it has no id of its own.
    pub(in crate::cli::tool) has_made_ids: bool,
    /// The warning about the first line of the file whose key follows from the other key rule.
    pub(in crate::cli::tool) warning: Option<String>,
    bytes: usize,
}

/// Sends all that the source has, then the error that ended it early, if there was one. It ends when nobody listens.
pub(in crate::cli::tool) async fn gather(
    mut source: Source,
    name: Option<String>,
    keys: Keys,
    sender: Sender<Result<Batch, InputError>>,
) {
    let mut gatherer = Gatherer {
        name: name.map(String::into_bytes),
        keys,
        has_warned: false,
        last_key: Uuid::nil(),
        open: None,
        batch: Batch::default(),
        sender,
    };
    let ended = gatherer.read(&mut source).await;
    // Events of a transaction whose end was not seen are not sent: it would be torn.
    let Gatherer { mut batch, sender, .. } = gatherer;
    batch.is_last = ended.is_ok();
    let rest = [Ok(batch)].into_iter().chain(ended.err().map(Err));
    for item in rest {
        if sender.send(item).await.is_err() {
            return;
        }
    }
}

struct Gatherer {
    /// Stands for the source in the ids of events that have none.
    name: Option<Vec<u8>>,
    keys: Keys,
    has_warned: bool,
    /// The partition key of the previous line, before any conversion.
    last_key: Uuid,
    /// A transaction that may go on.
    open: Option<Append>,
    batch: Batch,
    sender: Sender<Result<Batch, InputError>>,
}

impl Gatherer {
    async fn read(&mut self, source: &mut Source) -> Result<(), InputError> {
        let (mut unpack, mut values) = (Unpack::new(), Values::new());
        let file = source.name.clone();
        let fault = |Fault { line, cause }| InputError::Line { line, cause };
        loop {
            let bytes = source.read().await?;
            let is_end = bytes.is_empty();
            let unpacked = unpack.push(&bytes, &mut values.text);
            unpacked.map_err(|cause| InputError::File { file: file.clone(), cause })?;
            self.batch.position = source.position;
            while let Some(found) = values.next(is_end).map_err(fault)? {
                let line = found.line;
                self.add(&found).map_err(|cause| fault(Fault { line, cause }))?;
                if self.batch.is_full() && !self.send().await {
                    return Ok(());
                }
            }
            if is_end {
                self.close();
                return Ok(());
            }
            // Whoever writes to stdin may take his time: what is there is stored meanwhile. While the batch before is
            // under way, this one grows.
            let is_wanted = source.is_live() && self.sender.capacity() > 0;
            if is_wanted && !self.batch.appends.is_empty() && !self.send().await {
                return Ok(());
            }
        }
    }

    /// False if nobody listens.
    async fn send(&mut self) -> bool {
        let position = self.batch.position;
        let batch = std::mem::replace(&mut self.batch, Batch { position, ..Batch::default() });
        self.sender.send(Ok(batch)).await.is_ok()
    }

    fn add(&mut self, found: &Found) -> Result<(), String> {
        let Found { line, nth, text } = found;
        // Files that begin with another event are other files, wherever they lie and whatever they are called.
        let source = self.name.get_or_insert_with(|| text.to_vec());
        let mut line = Line::parse(text, Place { source, line: *line, nth: *nth }, &self.keys)?;
        self.choose_key(&mut line)?;
        let bytes = line.size_bytes();
        self.batch.has_made_ids |= line.has_made_id;
        match &mut self.open {
            Some(append) if append.takes(&line) => {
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
                self.close();
                self.open = Some(Append { lines: vec![line], bytes });
            }
        }
        if self.open.as_ref().is_some_and(Append::is_single) {
            self.close();
        }
        Ok(())
    }

    /// Converts the key of `line` or warns about it. A conversion must not split a transaction.
    fn choose_key(&mut self, line: &mut Line) -> Result<(), String> {
        let stream = &line.event.stream_id;
        let had_same_key = self.last_key == line.partition_key;
        self.last_key = line.partition_key;
        line.partition_key = self.keys.converted(stream, line.partition_key)?;
        if let Some(last) = self.open.as_ref().and_then(|append| append.lines.last())
            && had_same_key
            && last.transaction_id == line.transaction_id
            && last.partition_key != line.partition_key
        {
            return Err(format!(
                "streams {} and {stream} are in one transaction, but --rekey would give them different partition keys",
                last.event.stream_id
            ));
        }
        if !self.has_warned
            && let Some(warning) = self.keys.warning(stream, line.partition_key)
        {
            self.has_warned = true;
            self.batch.warning = Some(format!("warning: line {}: {warning}", line.number));
        }
        Ok(())
    }

    fn close(&mut self) {
        if let Some(append) = self.open.take() {
            self.batch.bytes += append.bytes;
            self.batch.appends.push(append);
        }
    }
}

impl Append {
    /// The line with which it begins.
    pub(in crate::cli::tool) fn line(&self) -> u64 {
        self.lines.first().map_or(0, |line| line.number)
    }

    /// Where its events belong in a database with so many partitions.
    pub(in crate::cli::tool) fn partition(&self, partition_count: u16) -> Option<PartitionId> {
        let first = self.lines.first()?;
        Some(PartitionId::of_key(first.partition_key, partition_count))
    }

    /// Whether one of its events has tags. Only `EWRITE` can store those.
    pub(in crate::cli::tool) fn has_tags(&self) -> bool {
        self.lines.iter().any(|line| !line.tags.is_empty())
    }

    fn takes(&self, line: &Line) -> bool {
        self.lines.last().is_some_and(|last| {
            last.transaction_id == line.transaction_id && last.partition_key == line.partition_key
        })
    }

    /// Whether nothing can belong to it.
    fn is_single(&self) -> bool {
        self.lines.iter().any(|line| line.transaction_id.is_none())
    }
}

impl Batch {
    fn is_full(&self) -> bool {
        self.appends.len() >= IMPORT_BATCH_APPENDS || self.bytes >= IMPORT_BATCH_BYTES
    }
}
