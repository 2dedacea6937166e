//! Checks the event ids that an import derives from a source name and a place, because two files can get the same ones.
//!
//! A line counts as stored only if the database confirms it. If its stored content is erased or trimmed, another line of
//! the input must show that this is the same file.

use std::collections::BTreeMap;

use sierradb_net::{RespClient, RespError};
use sierradb_protocol::command::EGet;
use sierradb_protocol::reply::Event;
use sierradb_protocol::{Command, PartitionId, Syntax, Value, quote_word};
use uuid::{Uuid, Version};
use xxhash_rust::xxh3::xxh3_64;

use crate::cli::tool::ImportArgs;
use crate::cli::tool::import::EventLine;
use crate::cli::tool::import::batcher::Batch;
use crate::cli::tool::import::json_splitter::LineError;
use crate::cli::tool::import::probe::{Probed, has_event, probe};
use crate::cli::tool::import_policy::{AppendFailure, EventPresence, stream_key};
use crate::cli::tool::import_writer::fetch_stored_events;

/// The number of copied ids that later lines are compared with. Two files of one name collide from their first line on.
const REMEMBERED_IDS: usize = 1 << 16;

const FORMER_ID_ERROR: &str = "\
release 0.8.0 or earlier has imported this line under another event id, so it would be stored twice. Import only the lines \
that are not stored yet, with a new --source name. If this line is a new event with the same text, give it an event_id";

const UNCONFIRMED_ERROR: &str = "\
what an earlier import with this --source name has stored for this line is erased or trimmed, and no other line shows that \
this is the same file. Import only the lines that were never imported, if there are any, with a new --source name";

pub(super) struct DerivedIds<'a> {
    args: &'a ImportArgs,
    is_database_empty: bool,
    /// The first line whose stored content is gone.
    first_removed: Option<u64>,
    /// Whether the database has the content of some line under that line's id.
    is_confirmed: bool,
    /// The hash of the stream id, for ids in the input that an import into another database may have derived.
    copied: BTreeMap<Uuid, u64>,
}

impl<'a> DerivedIds<'a> {
    pub(super) fn new(args: &'a ImportArgs, is_database_empty: bool) -> Self {
        let copied = BTreeMap::new();
        Self { args, is_database_empty, first_removed: None, is_confirmed: false, copied }
    }

    pub(super) async fn check(
        &mut self,
        peer: &mut RespClient,
        batch: &Batch,
    ) -> Result<Vec<LineError>, RespError> {
        let mut faults = self.check_copied(peer, batch).await?;
        if self.is_database_empty {
            return Ok(faults);
        }
        if let Some((line, former_ids)) = &batch.first_derived {
            let cause = self.check_source(peer, line, *former_ids).await?;
            faults.extend(cause.map(|cause| LineError { line: line.number, cause }));
        }
        if self.args.source.is_some() {
            faults.extend(self.compare(peer, batch).await?);
        }
        if let Some(line) = self.first_removed.filter(|_| batch.is_last && !self.is_confirmed) {
            faults.push(LineError { line, cause: UNCONFIRMED_ERROR.to_owned() });
        }
        Ok(faults)
    }

    /// Returns the reason why no ids can be derived from the name of the input, if there is one.
    async fn check_source(
        &self,
        peer: &mut RespClient,
        line: &EventLine,
        former_ids: [Uuid; 2],
    ) -> Result<Option<String>, RespError> {
        for id in former_ids {
            if has_event(peer, id, &[line.partition_key], line).await? {
                return Ok(Some(FORMER_ID_ERROR.to_owned()));
            }
        }
        Ok(self.args.source.is_none().then(|| {
            format!(
                "the event has no event_id, and the database is not empty, so name the input with --source. Each line of a \
                 name is stored once, so give a new input a new name. To continue an import of this input that began in an \
                 empty database without a name, use --source={}",
                quote_word(self.args.source_name(), Syntax::Shell)
            )
        }))
    }

    /// Finds the lines that differ from what an earlier import of this name has stored for them. The server would store
    /// such a line again if it is in another partition.
    async fn compare(
        &mut self,
        peer: &mut RespClient,
        batch: &Batch,
    ) -> Result<Vec<LineError>, RespError> {
        let is_derived = |line: &&EventLine| line.has_derived_id && !line.is_placeholder();
        let lines = batch.appends.iter().flat_map(|append| &append.lines);
        let lines = Vec::from_iter(lines.filter(is_derived));
        let (stored, ranges) = fetch_stored_events(peer, &lines).await?;
        let (mut stored, mut faults, mut unseen) = (stored.iter(), Vec::new(), Vec::new());
        for append in &batch.appends {
            let mut maybe_trimmed = false;
            for (line, stored) in append.lines.iter().filter(is_derived).zip(&mut stored) {
                let versions = self.args.versions();
                match versions.check_presence((line, stored), &AppendFailure::NoReply, &ranges) {
                    Err(AppendFailure::Conflict { line, cause }) => {
                        faults.push(LineError { line, cause });
                    }
                    Ok(EventPresence::Visible) => self.is_confirmed |= !is_erased(stored),
                    Ok(EventPresence::Erased) => self.add_removed(line.number),
                    _ => {
                        maybe_trimmed |=
                            ranges.get(&stream_key(line)).is_some_and(|it| it.start > 0);
                    }
                }
            }
            unseen.extend(maybe_trimmed.then_some(append));
        }
        for (append, found) in unseen.iter().zip(probe(peer, &unseen).await?) {
            match found {
                Probed::Absent => {}
                Probed::Equal => self.is_confirmed = true,
                Probed::Used => self.add_removed(append.line_number()),
            }
        }
        Ok(faults)
    }

    fn add_removed(&mut self, line: u64) {
        self.first_removed.get_or_insert(line);
    }

    /// Finds derived ids in a dump that another stream has too, in the database or earlier in the input. The server
    /// accepts them in another partition, and `EGET` would return the wrong event.
    async fn check_copied(
        &mut self,
        peer: &mut RespClient,
        batch: &Batch,
    ) -> Result<Vec<LineError>, RespError> {
        let lines = batch.appends.iter().flat_map(|append| &append.lines);
        let lines = Vec::from_iter(lines.filter_map(|line| Some((line, copied_id(line)?))));
        let asked = lines.iter().filter(|_| !self.is_database_empty);
        let asked = Vec::from_iter(asked.map(|&(_, event_id)| Command::EGet(EGet::new(event_id))));
        let (mut stored, mut faults) = (peer.request_all(&asked).await?.into_iter(), Vec::new());
        for (line, id) in lines {
            let stream = xxh3_64(line.event.stream_id.as_bytes());
            let stored = stored.next().and_then(|it| Event::read(&it).ok());
            let other = stored.map(|it| xxh3_64(&it.stream_id)).or(self.copied.get(&id).copied());
            if other.is_some_and(|other| other != stream) {
                let cause = format!(
                    "an event of another stream has the event_id {id}, because imports into two databases have derived it from \
                     the same name. Give these events new ids: remove the field, as with jq -c 'del(.event_id)', and import \
                     with a new --source name"
                );
                faults.push(LineError { line: line.number, cause });
            } else if self.copied.len() < REMEMBERED_IDS {
                self.copied.insert(id, stream);
            }
        }
        Ok(faults)
    }
}

fn is_erased(stored: &Value) -> bool {
    Event::read(stored).is_ok_and(|event| event.is_erased)
}

/// Returns the id of a dumped event if it has the form of a derived one. The ids of `EWRITE` have the same UUID version,
/// but the hash of their partition key.
fn copied_id(line: &EventLine) -> Option<Uuid> {
    let id = line.event.event_id.filter(|_| line.position.is_some() && !line.has_derived_id)?;
    let hash = |id| PartitionId::of_key(id, u16::MAX);
    (id.get_version() == Some(Version::Custom) && hash(id) != hash(line.input_key)).then_some(id)
}
