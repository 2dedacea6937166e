//! Stores one batch of an import: pipelines its appends, stores each exactly once, and keeps the order within each stream.
//!
//! Each append carries an expected version, taken from its line or counted on from the stream's current version. If the server
//! rejects one temporarily, it therefore also rejects the later appends to that stream. Rejected appends are retried in rounds,
//! in file order, until all are stored or the first one fails permanently. In that case everything before it is stored, and
//! later appends to other streams may be.
//!
//! Event ids make retries safe: for an append that is already stored, the server repeats its original reply.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use sierradb_io::Io;
use sierradb_protocol::command::{EGet, EPSeq, ESVer};
use sierradb_protocol::reply::read_position;
use sierradb_protocol::{Command, PartitionId};

use crate::cli::tool::ServerArgs;
use crate::cli::tool::import::Append;
use crate::cli::tool::peer::{Peer, PeerError, REPLY_TIMEOUT};
use crate::cli::tool::verdict::{Stream, Streams, Trouble, Verdict, Versions};
use crate::limits::{IMPORT_WINDOW, IMPORT_WINDOW_BYTES, IMPORT_WINDOW_EVENTS};

/// Why a batch was not stored.
#[derive(Debug, thiserror::Error)]
pub(super) enum SettleError {
    #[error("line {line}: {cause}")]
    Line { line: u64, cause: String },
    #[error(transparent)]
    Peer(#[from] PeerError),
}

/// Events that are stored.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stored {
    pub(super) new: u64,
    /// Stored before this import began.
    pub(super) before: u64,
}

/// The connection, and what is known of the database.
pub(super) struct Settler<'a> {
    io: &'a Io,
    server: &'a ServerArgs,
    versions: Versions,
    peer: Option<Peer>,
    /// Where partitions ended before the first append to them.
    ends: BTreeMap<PartitionId, Option<u64>>,
    pub(super) stored: Stored,
}

impl<'a> Settler<'a> {
    pub(super) fn new(io: &'a Io, server: &'a ServerArgs, peer: Peer, versions: Versions) -> Self {
        let (ends, stored) = (BTreeMap::new(), Stored::default());
        Self { io, server, versions, peer: Some(peer), ends, stored }
    }

    /// Returns once all are stored, however often the connection breaks meanwhile. It fails after [`REPLY_TIMEOUT`] without
    /// progress. `tell` hears why it takes longer.
    pub(super) async fn settle(
        &mut self,
        mut appends: Vec<Append>,
        tell: &(dyn Fn(&str) + Sync),
    ) -> Result<(), SettleError> {
        let (mut idle_rounds, mut is_sorted) = (0, false);
        let mut progressed_at = self.io.clock().now();
        while !appends.is_empty() {
            let before = self.stored;
            let troubles = self.round(&appends).await;
            let left = appends.into_iter().zip(troubles);
            let mut left: Vec<_> = left.filter_map(|(it, trouble)| Some((it, trouble?))).collect();
            self.drop_known(&mut left).await;
            idle_rounds = if self.stored == before { idle_rounds + 1 } else { 0 };
            if idle_rounds == 0 {
                progressed_at = self.io.clock().now();
            }
            let first = left.first().map(|(append, trouble)| (append, trouble));
            let error = match first.map(|(append, trouble)| self.versions.judge(append, trouble)) {
                None => return Ok(()),
                // Somebody sorted the file by something else. Within a batch that does no harm.
                Some(Verdict::Misplaced { .. }) if !is_sorted || idle_rounds == 0 => {
                    is_sorted = true;
                    left.sort_by_key(|(append, _)| append.lines.first().and_then(|it| it.version));
                    None
                }
                Some(Verdict::Misplaced { line, cause } | Verdict::Never { line, cause }) => {
                    return Err(SettleError::Line { line, cause });
                }
                Some(Verdict::AtOnce(error)) => error.filter(|_| idle_rounds > 1),
                Some(Verdict::Later(error)) => Some(error),
            };
            if let Some(error) = error {
                let idle = self.io.clock().now().since(progressed_at);
                if error.is_silence() || idle >= REPLY_TIMEOUT {
                    return Err(error.into());
                }
                if idle_rounds <= 1 {
                    tell(&format!("{error}; retrying"));
                }
                self.io.sleep(Duration::from_secs(1)).await;
            }
            appends = left.into_iter().map(|(append, _)| append).collect();
        }
        Ok(())
    }

    /// Sends them once. What stands against each; nothing if it is stored.
    async fn round(&mut self, appends: &[Append]) -> Vec<Option<Trouble>> {
        let mut troubles: Vec<_> = appends.iter().map(|_| Some(Trouble::Open)).collect();
        if let Err(error) = self.send(appends, &mut troubles).await {
            // What was not answered may be stored or not: sent again on a new connection, it tells.
            self.peer = None;
            for trouble in troubles.iter_mut().filter(|it| matches!(it, Some(Trouble::Open))) {
                *trouble = Some(Trouble::Refused(error.clone()));
            }
        }
        troubles
    }

    async fn send(
        &mut self,
        appends: &[Append],
        troubles: &mut [Option<Trouble>],
    ) -> Result<(), PeerError> {
        let mut peer = match self.peer.take() {
            Some(peer) => peer,
            None => Peer::connect(self.io, self.server).await?,
        };
        self.ask_ends(&mut peer, appends).await?;
        let mut streams = ask_streams(&mut peer, appends).await?;
        let (mut waiting, mut load) = (VecDeque::new(), Load::default());
        let mut unsent = appends.iter().zip(troubles).peekable();
        // An append that waits is not overtaken by others of its partition: sequences follow the order of the file.
        let mut held_up = BTreeSet::new();
        let partitions = peer.partitions;
        loop {
            // Filled up once half of it is answered: many requests are written at a time.
            if load.is_half_empty() {
                while let Some((append, trouble)) =
                    unsent.next_if(|(append, _)| load.has_room_for(append))
                {
                    let partition = append.partition(partitions);
                    if held_up.contains(&partition) {
                        continue;
                    }
                    if let Some(command) = self.versions.command(append, &mut streams) {
                        peer.queue_any(&command);
                        load.add(append);
                        waiting.push_back((append, trouble));
                    } else {
                        held_up.insert(partition);
                    }
                }
            }
            let Some((append, trouble)) = waiting.pop_front() else { break };
            load.remove(append);
            let answer = match peer.answer().await {
                Err(error) if !matches!(error, PeerError::Refused { .. }) => return Err(error),
                answer => answer,
            };
            *trouble = match self.versions.place(append, answer) {
                Err(trouble) => Some(trouble),
                Ok((partition, sequence)) => {
                    let end = self.ends.get(&partition).copied().flatten();
                    self.count(append.lines.len(), end.is_some_and(|end| sequence <= end));
                    None
                }
            };
        }
        self.peer = Some(peer);
        Ok(())
    }

    fn count(&mut self, events: usize, was_there: bool) {
        let events = u64::try_from(events).unwrap_or(0);
        let sum = if was_there { &mut self.stored.before } else { &mut self.stored.new };
        *sum += events;
    }

    /// Learns where partitions end that get their first append.
    async fn ask_ends(&mut self, peer: &mut Peer, appends: &[Append]) -> Result<(), PeerError> {
        let mut unknown = BTreeSet::new();
        for partition in appends.iter().filter_map(|append| append.partition(peer.partitions)) {
            if !self.ends.contains_key(&partition) {
                unknown.insert(partition);
            }
        }
        if unknown.is_empty() {
            return Ok(());
        }
        let questions: Vec<_> = unknown
            .iter()
            .map(|partition| Command::EPSeq(EPSeq { partition: (*partition).into() }))
            .collect();
        let answers = peer.ask_all(&questions).await?;
        let ends = answers.iter().map(|answer| read_position(answer).ok().flatten());
        self.ends.extend(unknown.into_iter().zip(ends));
        Ok(())
    }

    /// Takes events out that are stored in another company: the file was cut or sorted in the middle of a transaction.
    async fn drop_known(&mut self, left: &mut Vec<(Append, Trouble)>) {
        let mut asked: Vec<_> =
            left.iter_mut().filter(|(_, trouble)| trouble.is_of_known_ids()).collect();
        if asked.is_empty() {
            return;
        }
        let Some(mut peer) = self.peer.take() else { return };
        let lines = asked.iter().flat_map(|(append, _)| &append.lines);
        let ids = lines.filter_map(|line| line.event.event_id);
        let questions: Vec<_> = ids.map(|event_id| Command::EGet(EGet { event_id })).collect();
        let mut stored = match peer.ask_all(&questions).await {
            Ok(stored) => stored.into_iter(),
            Err(error) => {
                let refused = |(_, trouble): &mut &mut (Append, Trouble)| {
                    *trouble = Trouble::Refused(error.clone());
                };
                return asked.iter_mut().for_each(refused);
            }
        };
        self.peer = Some(peer);
        for (append, trouble) in asked {
            let events = append.lines.len();
            let stored: Vec<_> = stored.by_ref().take(events).collect();
            match self.versions.without_known(append, &stored) {
                Ok(rest) if rest.len() < events => {
                    self.count(events - rest.len(), true);
                    append.lines = rest;
                    *trouble = Trouble::Shrunk;
                }
                Ok(_) => {}
                Err(other) => *trouble = other,
            }
        }
        left.retain(|(append, _)| !append.lines.is_empty());
    }
}

/// Learns the next versions of all streams.
async fn ask_streams(peer: &mut Peer, appends: &[Append]) -> Result<Streams, PeerError> {
    let lines = appends.iter().flat_map(|append| &append.lines);
    let mut streams: Streams = lines
        .map(|line| ((line.partition_key, line.event.stream_id.clone()), Stream::default()))
        .collect();
    let questions = streams.keys().map(|(key, stream_id)| {
        Command::ESVer(ESVer { stream_id: stream_id.clone(), partition_key: Some(*key) })
    });
    let answers = peer.ask_all(&questions.collect::<Vec<_>>()).await?;
    for (stream, answer) in streams.values_mut().zip(&answers) {
        let last = read_position(answer).ok().flatten();
        stream.next = last.map_or(0, |last| last + 1);
    }
    Ok(streams)
}

/// What is sent and not answered.
#[derive(Default)]
struct Load {
    appends: usize,
    events: usize,
    bytes: usize,
}

impl Load {
    fn add(&mut self, append: &Append) {
        self.appends += 1;
        self.events += append.lines.len();
        self.bytes += append.bytes;
    }

    fn remove(&mut self, append: &Append) {
        self.appends -= 1;
        self.events -= append.lines.len();
        self.bytes -= append.bytes;
    }

    fn is_half_empty(&self) -> bool {
        self.appends <= IMPORT_WINDOW / 2
            && self.events <= IMPORT_WINDOW_EVENTS / 2
            && self.bytes <= IMPORT_WINDOW_BYTES / 2
    }

    /// One append is always taken, however large.
    fn has_room_for(&self, append: &Append) -> bool {
        self.appends == 0
            || self.appends < IMPORT_WINDOW
                && self.events + append.lines.len() <= IMPORT_WINDOW_EVENTS
                && self.bytes + append.bytes <= IMPORT_WINDOW_BYTES
    }
}
