//! Keeps the order of the streams whose versions the file leaves open.
//!
//! Appends to such a stream cannot be pipelined. An expected version only counts events, so if another client takes the
//! version of one append, the next append passes its check and overtakes it. No request can depend on a particular
//! earlier event. So each of these *serial* streams has one append in flight, while other streams continue.

use std::collections::BTreeMap;

use sierradb_protocol::StreamId;
use uuid::Uuid;

use crate::cli::tool::import::Append;
use crate::cli::tool::import_policy::{AppendFailure, VersionPolicy, stream_key};

/// What may happen to the next append of a stream. An append to several streams gets the greatest value.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cli::tool) enum Turn {
    /// All earlier appends are stored.
    #[default]
    Send,
    /// An earlier append has an id that is already used. This one must store nothing, but the server can tell whether it
    /// is a duplicate too, which saves a round.
    Probe,
    /// An earlier append has failed, so this one is left for the next round.
    Postpone,
    /// An earlier append is in flight.
    Wait,
}

/// The serial streams in one round of appends, by partition key and id.
pub(in crate::cli::tool) struct SerialStreams(BTreeMap<(Uuid, StreamId), Turn>);

impl SerialStreams {
    pub(in crate::cli::tool) fn new(appends: &[Append], versions: VersionPolicy) -> Self {
        let lines = appends.iter().flat_map(|append| &append.lines);
        let open = lines.filter(|line| versions.required_version(line).is_none());
        Self(open.map(|line| (stream_key(line), Turn::Send)).collect())
    }

    /// Returns a rank for each append. If they are sent by rank, and then in file order, an append that waits for its
    /// stream holds up no other partition. Each partition keeps its order, and an ordered append overtakes nothing.
    pub(in crate::cli::tool) fn ranks(&self, appends: &[Append], partitions: u16) -> Vec<usize> {
        let (mut of_partition, mut next_of_stream) = (BTreeMap::new(), BTreeMap::new());
        let (mut ranks, mut highest) = (Vec::with_capacity(appends.len()), 0);
        for append in appends {
            let streams =
                || append.lines.iter().map(stream_key).filter(|it| self.0.contains_key(it));
            let rank: &mut usize = of_partition.entry(append.partition(partitions)).or_default();
            let least = if append.is_ordered() { highest } else { *rank };
            *rank =
                streams().filter_map(|it| next_of_stream.get(&it).copied()).fold(least, usize::max);
            next_of_stream.extend(streams().map(|it| (it, *rank + 1)));
            highest = usize::max(highest, *rank);
            ranks.push(*rank);
        }
        ranks
    }

    pub(in crate::cli::tool) fn turn(&self, append: &Append) -> Turn {
        let turns = append.lines.iter().filter_map(|line| self.0.get(&stream_key(line)));
        turns.copied().max().unwrap_or_default()
    }

    /// Sets the turn of the appends that follow `append` in its serial streams.
    pub(in crate::cli::tool) fn set_next(&mut self, append: &Append, turn: Turn) {
        for line in &append.lines {
            self.0.entry(stream_key(line)).and_modify(|it| *it = turn);
        }
    }
}

impl Turn {
    /// Returns the turn that follows the reply to an append that was sent with this one.
    pub(in crate::cli::tool) fn after(self, failure: Option<&AppendFailure>) -> Self {
        match failure {
            None => self,
            Some(failure) if failure.is_duplicate_id() => Self::Probe,
            Some(_) => Self::Postpone,
        }
    }
}
