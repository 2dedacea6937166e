//! Chooses the expected versions for the appends of `import`, and decides from each reply whether to retry.

use std::collections::BTreeMap;

use sierradb_protocol::command::{AnyCommand, AppendEvent, EAppend, EMAppend, EWrite, WriteEvent};
use sierradb_protocol::reply::{Appended, MultiAppended, ReplyError, TaggedEvent};
use sierradb_protocol::{Command, ErrorCode, ExpectedVersion, Key, PartitionId, StreamId, Value};
use uuid::Uuid;

use crate::cli::tool::import::{Append, Line};
use crate::cli::tool::peer::PeerError;

/// What becomes of the versions that lines name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Versions {
    /// Each event gets the version of its line, or is refused.
    Held,
    /// Each event gets the next one of its stream.
    New,
}

/// Streams by partition key and id.
pub(super) type Streams = BTreeMap<(Uuid, StreamId), Stream>;

/// What is known of a stream.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stream {
    /// The version of its next event.
    pub(super) next: u64,
    /// Events that it should have were sent, and it is not known yet whether it has them.
    pub(super) is_in_question: bool,
}

/// What stands against an append.
#[derive(Debug)]
pub(super) enum Trouble {
    /// It was not sent, or not answered.
    Open,
    Refused(PeerError),
    /// Some of its events were stored already, and were taken out.
    Shrunk,
    /// It is stored, but not as the line says; or its id belongs to something else.
    Other {
        line: u64,
        cause: String,
    },
}

/// What follows from a trouble, if everything before the append is stored.
#[derive(Debug)]
pub(super) enum Verdict {
    /// More is known than when it was sent.
    AtOnce(Option<PeerError>),
    Later(PeerError),
    /// The stream is at another version; what is missing may stand further down.
    Misplaced {
        line: u64,
        cause: String,
    },
    Never {
        line: u64,
        cause: String,
    },
}

impl Trouble {
    pub(super) fn is_of_known_ids(&self) -> bool {
        matches!(self, Self::Refused(PeerError::Refused { code: ErrorCode::DupEvent, .. }))
    }
}

impl Versions {
    /// The version that the event must get.
    pub(super) fn of(self, line: &Line) -> Option<u64> {
        line.version.filter(|_| self == Self::Held)
    }

    /// The request, or nothing if it has to wait for earlier appends.
    ///
    /// A line whose version its stream has already should be stored. If it is not, a later line may still fit the end of the
    /// stream, and would be stored behind what is missing: so nothing is added to such a stream before the answer is there.
    pub(super) fn command(self, append: &Append, streams: &mut Streams) -> Option<AnyCommand> {
        let partition_key = append.lines.first()?.partition_key;
        let mut events = Vec::with_capacity(append.lines.len());
        let (mut is_old, mut waits) = (false, false);
        for line in &append.lines {
            let mut event = line.event.clone();
            let stream = streams.entry((partition_key, event.stream_id.clone())).or_default();
            let version = self.of(line).unwrap_or(stream.next);
            is_old |= version < stream.next;
            waits |= stream.is_in_question;
            stream.next = stream.next.max(version + 1);
            event.expected_version =
                version.checked_sub(1).map_or(ExpectedVersion::Empty, ExpectedVersion::Exact);
            events.push(event);
        }
        if is_old {
            for line in &append.lines {
                let stream = streams.entry((partition_key, line.event.stream_id.clone()));
                stream.or_default().is_in_question = true;
            }
        } else if waits {
            return None;
        }
        request(append, partition_key, events)
    }

    /// Where the append lies: its partition, and the sequence of its last event.
    pub(super) fn place(
        self,
        append: &Append,
        answer: Result<Value, PeerError>,
    ) -> Result<(PartitionId, u64), Trouble> {
        let answer = answer.map_err(Trouble::Refused)?;
        let (place, versions) = placed(append, &answer).map_err(|error| Trouble::Other {
            line: append.line(),
            cause: format!("the server sent an unexpected reply to an append: {error}"),
        })?;
        for (line, version) in append.lines.iter().zip(versions) {
            if let Some(expected) = self.of(line)
                && expected != version
            {
                return Err(other_version(line, expected, version));
            }
        }
        Ok(place)
    }

    /// The lines whose events are not stored yet. `stored` gives what is stored under the id of each.
    pub(super) fn without_known(
        self,
        append: &Append,
        stored: &[Value],
    ) -> Result<Vec<Line>, Trouble> {
        let mut rest = Vec::new();
        for (line, stored) in append.lines.iter().zip(stored) {
            let Some(event) = TaggedEvent::read(stored).ok() else {
                rest.push(line.clone());
                continue;
            };
            if let Some(field) = difference(line, &event) {
                let cause = format!(
                    "an event with the same event_id but a different {field} is already stored"
                );
                return Err(Trouble::Other { line: line.number, cause });
            }
            if let Some(expected) = self.of(line)
                && expected != event.stream_version
            {
                return Err(other_version(line, expected, event.stream_version));
            }
        }
        Ok(rest)
    }

    /// What follows from a trouble, if everything before the append is stored.
    pub(super) fn judge(self, append: &Append, trouble: &Trouble) -> Verdict {
        let error = match trouble {
            Trouble::Other { line, cause } => {
                return Verdict::Never { line: *line, cause: cause.clone() };
            }
            Trouble::Open | Trouble::Shrunk => return Verdict::AtOnce(None),
            Trouble::Refused(error) => error.clone(),
        };
        let line = append.line();
        match &error {
            _ if error.passes_by_itself() => Verdict::Later(error),
            PeerError::Refused { code: ErrorCode::WrongVer, .. } => {
                if append.lines.iter().any(|line| self.of(line).is_none()) {
                    return Verdict::AtOnce(Some(error));
                }
                let cause = format!(
                    "{error}; if the file has only part of a stream, for example after a trim, or the stream already has \
                     other events, use --renumber to append at the end of the stream"
                );
                Verdict::Misplaced { line, cause }
            }
            PeerError::Refused { code: ErrorCode::Err, .. } if append.has_tags() => {
                let cause = format!("{error}; events with tags need a server that supports EWRITE");
                Verdict::Never { line, cause }
            }
            _ => Verdict::Never { line, cause: error.to_string() },
        }
    }
}

/// The oldest command that can store `events`, which are those of `append` with their expected versions.
fn request(
    append: &Append,
    partition_key: Uuid,
    mut events: Vec<AppendEvent>,
) -> Option<AnyCommand> {
    if append.has_tags() {
        let events = events.into_iter().zip(&append.lines);
        let events = events.map(|(event, line)| WriteEvent::new(event, line.tags.clone()));
        let key = Some(Key::Uuid(partition_key));
        return Some(AnyCommand::EWrite(EWrite::new(None, key, Vec::new(), events.collect())));
    }
    if events.len() > 1 {
        return Some(Command::EMAppend(EMAppend { partition_key, events }).into());
    }
    let event = events.pop()?;
    Some(Command::EAppend(EAppend { partition_key: Some(partition_key), event }).into())
}

fn placed(append: &Append, answer: &Value) -> Result<((PartitionId, u64), Vec<u64>), ReplyError> {
    if append.lines.len() == 1 && !append.has_tags() {
        let one = Appended::read(answer)?;
        return Ok(((one.partition_id, one.partition_sequence), vec![one.stream_version]));
    }
    let many = MultiAppended::read(answer)?;
    let versions = many.events.iter().map(|event| event.stream_version).collect();
    Ok(((many.partition_id, many.last_partition_sequence), versions))
}

fn other_version(line: &Line, expected: u64, found: u64) -> Trouble {
    let stream = line.event.stream_id.as_str();
    let cause = format!(
        "the event is already stored as version {found} of stream {stream}, not as version {expected}; use \
         --renumber to accept the stored version"
    );
    Trouble::Other { line: line.number, cause }
}

fn difference(line: &Line, stored: &TaggedEvent) -> Option<&'static str> {
    let event = &line.event;
    let time = event.timestamp_ms.unwrap_or(stored.timestamp_ms);
    [
        ("partition_key", line.partition_key == stored.partition_key),
        ("stream_id", event.stream_id.as_bytes() == stored.stream_id),
        ("event_name", event.event_name.as_bytes() == stored.event_name),
        ("timestamp", time == stored.timestamp_ms),
        // An older file does not bring erased content back.
        ("payload", stored.is_erased || event.payload == stored.payload),
        ("metadata", stored.is_erased || event.metadata == stored.metadata),
        ("set of tags", stored.is_erased || line.tags == stored.tags),
    ]
    .into_iter()
    .find_map(|(field, is_equal)| (!is_equal).then_some(field))
}

#[cfg(test)]
mod tests {
    use sierradb_protocol::EventName;

    use super::*;

    fn append(version: Option<u64>) -> Append {
        let (stream, name) = (StreamId::new("s").unwrap(), EventName::new("E").unwrap());
        let line = Line {
            number: 1,
            partition_key: Uuid::nil(),
            transaction_id: None,
            version,
            has_made_id: false,
            event: AppendEvent::new(stream, name),
            tags: Vec::new(),
        };
        Append { lines: vec![line], bytes: 0 }
    }

    /// What appends with these versions expect of a stream whose next event has that version.
    fn expected(next: u64, versions: [Option<u64>; 2]) -> [Option<ExpectedVersion>; 2] {
        let stream = Stream { next, is_in_question: false };
        let mut streams = Streams::from([((Uuid::nil(), StreamId::new("s").unwrap()), stream)]);
        versions.map(|version| match Versions::Held.command(&append(version), &mut streams)? {
            AnyCommand::Base(Command::EAppend(one)) => Some(one.event.expected_version),
            other => panic!("{other:?}"),
        })
    }

    #[test]
    fn an_append_never_passes_one_that_was_refused() {
        use ExpectedVersion::{Empty, Exact};
        assert_eq!(expected(0, [Some(0), Some(1)]), [Some(Empty), Some(Exact(0))]);
        assert_eq!(expected(5, [None, None]), [Some(Exact(4)), Some(Exact(5))]);
        // The stream has another event 0: event 1 would fit behind it.
        assert_eq!(expected(1, [Some(0), Some(1)]), [Some(Empty), None]);
    }
}
