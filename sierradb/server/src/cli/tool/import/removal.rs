//! Trims the placeholder events of an import, and erases the events that the input marks as erased.
//!
//! The trims and erasures run after each batch. They also apply to events of the batch that an earlier import had
//! already stored, so repeating an interrupted import completes them.

use std::collections::BTreeMap;
use std::time::Duration;

use sierradb_io::Io;
use sierradb_net::{REPLY_TIMEOUT, RespClient, RespError};
use sierradb_protocol::command::{EErase, EGet, ETrim};
use sierradb_protocol::limits::ERASE_IDS_MAX;
use sierradb_protocol::reply::Event;
use sierradb_protocol::{Command, ErrorCode, StreamId, Value};
use uuid::Uuid;

use crate::base::limits::IMPORT_WINDOW;
use crate::cli::tool::ServerArgs;
use crate::cli::tool::import::json_splitter::LineError;
use crate::cli::tool::import::missed_erasures::MissedErasures;
use crate::cli::tool::import::{Append, EventLine, LineKind};
use crate::cli::tool::import_policy::stream_key;

/// The `REASON` that an import passes to `EERASE`.
const REASON: &str = "sierradb import";

type PrintFn<'a> = &'a (dyn Fn(&str) + Sync);

/// The reply to a request, or a permanent error.
type Reply = Result<Value, RespError>;

#[derive(Debug, thiserror::Error)]
pub(super) enum RemovalError {
    #[error("failed to trim the placeholders of trimmed events: {0}")]
    Trim(RespError),
    #[error("failed to erase the events that the file marks as erased: {0}")]
    Erase(RespError),
}

#[derive(Debug, Default)]
pub(in crate::cli::tool) struct PendingRemovals {
    /// The version to pass to `ETRIM BEFORE`, by partition key and stream id. It is one above the stream's last stored
    /// placeholder.
    trims: BTreeMap<(Uuid, StreamId), u64>,
    /// The partition key and id of each event to erase.
    erasures: Vec<(Uuid, Uuid)>,
}

/// Sends an import's `ETRIM` and `EERASE` commands, on a separate connection that is opened on first use.
pub(super) struct Remover<'a> {
    io: &'a Io,
    server: &'a ServerArgs,
    peer: Option<RespClient>,
    has_checked_trim: bool,
    has_checked_erase: bool,
}

impl PendingRemovals {
    /// Queues the trim or erasure, if any, that `line` requires now that its event is stored.
    pub(in crate::cli::tool) fn add(&mut self, line: &EventLine) {
        match line.kind {
            LineKind::Event => {}
            LineKind::Erased => {
                self.erasures.extend(line.event.event_id.map(|id| (line.partition_key, id)))
            }
            LineKind::Trimmed { .. } => {
                let before = self.trims.entry(stream_key(line)).or_default();
                *before = line.version.map_or(0, |version| version + 1).max(*before);
            }
        }
    }
}

impl<'a> Remover<'a> {
    pub(super) fn new(io: &'a Io, server: &'a ServerArgs) -> Self {
        Self { io, server, peer: None, has_checked_trim: false, has_checked_erase: false }
    }

    /// Returns an error for the first line that needs `ETRIM`, and the first that needs `EERASE`, if the server refuses
    /// that command. The requests with which it asks remove nothing.
    pub(super) async fn check_permissions(
        &mut self,
        appends: &[Append],
        tell: PrintFn<'_>,
    ) -> Result<Vec<LineError>, RespError> {
        let mut faults = Vec::new();
        for line in appends.iter().flat_map(|append| &append.lines) {
            let (probe, remedy) = match line.kind {
                LineKind::Trimmed { .. }
                    if !std::mem::replace(&mut self.has_checked_trim, true) =>
                {
                    (
                        Command::ETrim(trim_command(stream_key(line), 0)),
                        "a trimmed stream needs permission for ETRIM. Import as a user who has it, or dump with --no-trims and \
                     import with --renumber, which changes the versions",
                    )
                }
                LineKind::Erased if !std::mem::replace(&mut self.has_checked_erase, true) => {
                    let mut unused_id = [0; 16];
                    self.io.entropy().fill_secret(&mut unused_id);
                    let mut erase = EErase::events([Uuid::from_bytes(unused_id)]);
                    erase.partition_key = Some(line.partition_key);
                    (
                        Command::EErase(erase),
                        "an erased event needs permission for EERASE. Import as a user who has it",
                    )
                }
                _ => continue,
            };
            match self.send_with_retry(&[probe], tell).await?.pop() {
                None | Some(Ok(_) | Err(RespError::Refused { code: ErrorCode::NotFound, .. })) => {}
                Some(Err(cause)) => faults
                    .push(LineError { line: line.number, cause: format!("{cause}; {remedy}") }),
            }
        }
        Ok(faults)
    }

    pub(super) async fn remove(
        &mut self,
        PendingRemovals { trims, erasures }: PendingRemovals,
        tell: PrintFn<'_>,
    ) -> Result<(), RemovalError> {
        let trims = trims.into_iter().map(|(stream, before)| trim_command(stream, before));
        self.trim(trims.collect(), tell).await.map_err(RemovalError::Trim)?;
        self.erase(erasures, tell).await.map_err(RemovalError::Erase)
    }

    /// No consumer group needs placeholders, so the trims are forced, unless the server is 0.8.0 and lacks that option.
    async fn trim(&mut self, trims: Vec<ETrim>, tell: PrintFn<'_>) -> Result<(), RespError> {
        let forced = Vec::from_iter(
            trims.iter().map(|it| Command::ETrim(ETrim { is_forced: true, ..it.clone() })),
        );
        let mut plain = Vec::new();
        for (trim, reply) in trims.into_iter().zip(self.send_with_retry(&forced, tell).await?) {
            if let Err(RespError::Refused { code: ErrorCode::InvalidArg, .. }) = reply {
                plain.push(Command::ETrim(trim));
            } else {
                reply?;
            }
        }
        self.send_with_retry(&plain, tell).await?.into_iter().try_for_each(|reply| reply.map(drop))
    }

    async fn erase(
        &mut self,
        events: Vec<(Uuid, Uuid)>,
        tell: PrintFn<'_>,
    ) -> Result<(), RespError> {
        let events = self.filter_unerased(events, tell).await?;
        // First try `EERASE` without a partition key, which covers many partitions in one request. It fails if an event
        // id exists in two partitions; those requests are then repeated per partition key.
        let groups: Vec<_> = events.chunks(ERASE_IDS_MAX).collect();
        let commands: Vec<_> = groups.iter().map(|it| Command::EErase(erase_command(it))).collect();
        let (mut by_key, mut commands_by_key) = (Vec::new(), Vec::new());
        for (group, reply) in groups.into_iter().zip(self.send_with_retry(&commands, tell).await?) {
            if let Err(RespError::Refused { code: ErrorCode::InvalidArg, .. }) = reply {
                by_key.extend(group.chunk_by(|one, next| one.0 == next.0));
            } else {
                reply?;
            }
        }
        for group in &by_key {
            let mut command = erase_command(group);
            command.partition_key = group.first().map(|(key, _)| *key);
            commands_by_key.push(Command::EErase(command));
        }
        let replies = self.send_with_retry(&commands_by_key, tell).await?;
        replies.into_iter().try_for_each(|reply| reply.map(drop))
    }

    /// Sorts `events` and removes the events that are already erased, because erasing them again could make the server
    /// append a duplicate `sierradb.erased` event.
    async fn filter_unerased(
        &mut self,
        mut events: Vec<(Uuid, Uuid)>,
        tell: PrintFn<'_>,
    ) -> Result<Vec<(Uuid, Uuid)>, RespError> {
        events.sort_unstable();
        let mut replies = self.fetch_events(&events, tell).await?.into_iter();
        events.retain(|(key, _)| {
            let stored = replies.next().and_then(|reply| Event::read(&reply.ok()?).ok());
            !stored.is_some_and(|event| event.is_erased && event.partition_key == *key)
        });
        Ok(events)
    }

    /// Looks up `events`, which the input reports as erased, and adds those that have their content to `leftovers`.
    pub(super) async fn find_missed_erasures(
        &mut self,
        events: &[(Uuid, Uuid)],
        leftovers: &mut MissedErasures,
        tell: PrintFn<'_>,
    ) -> Result<(), RespError> {
        for some in events.chunks(IMPORT_WINDOW) {
            for (event, reply) in some.iter().zip(self.fetch_events(some, tell).await?) {
                leftovers.check_reply(*event, reply);
            }
        }
        Ok(())
    }

    async fn fetch_events(
        &mut self,
        events: &[(Uuid, Uuid)],
        tell: PrintFn<'_>,
    ) -> Result<Vec<Reply>, RespError> {
        let question = |&(_, event_id): &(Uuid, Uuid)| Command::EGet(EGet::new(event_id));
        let questions: Vec<Command> = events.iter().map(question).collect();
        self.send_with_retry(&questions, tell).await
    }

    /// Sends requests that are safe to repeat, and returns their replies. It fails after [`REPLY_TIMEOUT`] without progress.
    async fn send_with_retry(
        &mut self,
        commands: &[Command],
        tell: PrintFn<'_>,
    ) -> Result<Vec<Reply>, RespError> {
        let mut replies = Vec::with_capacity(commands.len());
        let (mut progressed_at, mut has_told) = (self.io.clock().now(), false);
        while replies.len() < commands.len() {
            let done = replies.len();
            let rest = commands.get(done..).unwrap_or_default();
            let sent = self.send(rest, &mut replies).await;
            if replies.len() > done {
                (progressed_at, has_told) = (self.io.clock().now(), false);
            }
            let Err(error) = sent else { continue };
            let is_late = self.io.clock().now().since(progressed_at) >= REPLY_TIMEOUT;
            if is_late || error.is_timeout() || !error.is_transient() {
                return Err(error);
            }
            if !std::mem::replace(&mut has_told, true) {
                tell(&format!("{error}; retrying"));
            }
            self.io.sleep(Duration::from_secs(1)).await;
        }
        Ok(replies)
    }

    /// Pipelines up to `IMPORT_WINDOW` of `commands`, and adds their replies to `replies`. A transient error closes the
    /// connection without reading the remaining replies.
    async fn send(
        &mut self,
        commands: &[Command],
        replies: &mut Vec<Reply>,
    ) -> Result<(), RespError> {
        let mut peer = match self.peer.take() {
            Some(peer) => peer,
            None => self.server.connect(self.io).await?,
        };
        let window = commands.get(..IMPORT_WINDOW).unwrap_or(commands);
        window.iter().for_each(|command| peer.queue(command));
        for _ in window {
            match peer.next_reply().await {
                Err(error) if error.is_transient() => return Err(error),
                reply => replies.push(reply),
            }
        }
        self.peer = Some(peer);
        Ok(())
    }
}

fn trim_command((key, stream_id): (Uuid, StreamId), before: u64) -> ETrim {
    ETrim { partition_key: Some(key), ..ETrim::before(stream_id, before) }
}

fn erase_command(events: &[(Uuid, Uuid)]) -> EErase {
    let ids = events.iter().map(|(_, event_id)| *event_id);
    EErase { reason: Some(REASON.to_owned()), ..EErase::events(ids) }
}
