//! Tracks the positions of a subscription, so that it can resume on a new connection.

use std::collections::BTreeMap;

use bytes::Bytes;
use sierradb_protocol::command::{EPSub, ERead, ESub, FollowFrom, PushKind, ReadSources};
use sierradb_protocol::reply::{Event, PulledEvents};
use sierradb_protocol::{
    Command, KeyRule, PartitionId, PartitionItem, PartitionSelector, PartitionSet, StreamId,
};

use crate::base::error::ClientError;

/// A subscription request, and the next position to deliver in each of its streams or partitions. `request.from` keeps
/// the original start position.
#[derive(Debug, Clone)]
pub(super) enum Positions {
    Streams { request: ESub, next: BTreeMap<StreamId, u64> },
    Partitions { request: EPSub, next: BTreeMap<PartitionId, u64> },
}

impl Positions {
    pub(super) fn for_streams(request: ESub) -> Result<Self, ClientError> {
        // Positions are tracked by stream id, so a stream id that is listed twice must have the same partition key both
        // times. The client does not know which `KeyRule` the server derives default keys with, so it checks both
        // rules.
        let ids = request.sources.iter().map(|source| {
            let key = |rule: KeyRule| {
                source.partition_key.unwrap_or_else(|| rule.key_of(source.stream_id.as_bytes()))
            };
            (&source.stream_id, [KeyRule::WholeName, KeyRule::Braces].map(key))
        });
        let mut keys = BTreeMap::new();
        for (id, key) in ids {
            if keys.insert(id, key).is_some_and(|other| other != key) {
                return Err(ClientError::TwoKeys { stream_id: id.clone() });
            }
        }
        let next = request.from.entries().iter().cloned().collect();
        Ok(Self::Streams { request, next })
    }

    pub(super) fn for_partitions(request: EPSub) -> Self {
        Self::Partitions { request, next: BTreeMap::new() }
    }

    /// Returns a read that resolves "latest" to fixed positions, or `None` if all start positions are known. Without
    /// fixed positions, a resumed subscription would start later than the original subscription and skip events.
    pub(super) fn start_request(&self) -> Option<Command> {
        let read = match self {
            Self::Streams { request: ESub { sources, from, .. }, next } => {
                let is_open = from.otherwise().is_none()
                    && sources.iter().any(|source| !next.contains_key(&source.stream_id));
                is_open.then(|| {
                    ERead::new(ReadSources::Streams {
                        sources: sources.clone(),
                        from: from.clone(),
                    })
                })
            }
            Self::Partitions { request, next } => {
                (request.from.otherwise().is_none() && next.is_empty()).then(|| {
                    let EPSub { partitions, from, filter, .. } = request.clone();
                    // The user may have permission to read partitions only with this filter.
                    ERead { filter, ..ERead::new(ReadSources::Partitions { partitions, from }) }
                })
            }
        };
        read.map(|read| Command::ERead(ERead { count: Some(0), ..read }))
    }

    /// Stores the start position of each stream or partition from `answer`, the reply to the `EREAD` request that
    /// `Self::start_request` built.
    pub(super) fn apply_start_reply(&mut self, answer: &PulledEvents) {
        for (name, position) in &answer.next {
            match self {
                Self::Streams { next, .. } => {
                    if let Ok(id) = StreamId::from_bytes(name.clone()) {
                        next.insert(id, *position);
                    }
                }
                Self::Partitions { next, .. } => {
                    if let Some(PartitionSelector::Id(id)) = PartitionSelector::from_word(name) {
                        next.insert(id, *position);
                    }
                }
            }
        }
    }

    /// Returns an error if the subscription starts past the end of a stream or partition. `ends` lists the sources that
    /// the server reported as too short, with their end positions. A default start position shared by several sources
    /// causes no error, because some of those sources may simply have fewer events.
    pub(super) fn past_end_error(&self, ends: &[(Bytes, u64)]) -> Option<ClientError> {
        let ahead =
            ends.iter().find_map(|(name, end)| Some((name, *end, self.explicit_start(name)?)));
        ahead.map(|(name, end, next)| {
            let name = String::from_utf8_lossy(name).into_owned();
            ClientError::Ahead { name, next, end }
        })
    }

    fn explicit_start(&self, name: &Bytes) -> Option<u64> {
        match self {
            Self::Streams { request, next } => {
                let id = StreamId::from_bytes(name.clone()).ok()?;
                let only = request.from.otherwise().filter(|_| request.sources.len() == 1);
                next.get(&id).copied().or(only)
            }
            Self::Partitions { request, next, .. } => {
                let selector = PartitionSelector::from_word(name)?;
                let PartitionSelector::Id(id) = selector else { return None };
                let mut entries = request.from.entries().iter().rev();
                let given = || entries.find(|(it, _)| *it == selector).map(|(_, at)| *at);
                let is_only = matches!(&request.partitions, PartitionSet::Some(items) if matches!(items.as_slice(), [PartitionItem::One(_)]));
                let only = || request.from.otherwise().filter(|_| is_only);
                next.get(&id).copied().or_else(given).or_else(only)
            }
        }
    }

    /// Advances the position past `event`. Returns false if the event was already delivered.
    pub(super) fn advance(&mut self, event: &Event) -> bool {
        match self {
            Self::Streams { next, .. } => {
                let Ok(id) = StreamId::from_bytes(event.stream_id.clone()) else { return true };
                advance_position(next.entry(id.detached()).or_default(), event.stream_version)
            }
            Self::Partitions { next, .. } => advance_position(
                next.entry(event.partition_id).or_default(),
                event.partition_sequence,
            ),
        }
    }

    /// Returns the request that subscribes from the current positions. It uses `PUSH event`, because the `redis` crate
    /// mistakes a `subscribe` push for the reply to the request in flight.
    pub(super) fn subscribe_command(&self) -> Command {
        let push = PushKind::Event;
        match self {
            Self::Streams { request, next } => {
                let entries = next.iter().map(|(id, at)| (id.clone(), *at));
                let from = resume_from(&request.from, entries.collect());
                Command::ESub(ESub { from, push, ..request.clone() })
            }
            Self::Partitions { request, next } => {
                let entries = next.iter().map(|(id, at)| (PartitionSelector::Id(*id), *at));
                // If a partition has several entries, the server uses the last one.
                let entries = request.from.entries().iter().copied().chain(entries);
                let from = resume_from(&request.from, entries.collect());
                Command::EPSub(EPSub { from, push, ..request.clone() })
            }
        }
    }
}

fn advance_position(next: &mut u64, position: u64) -> bool {
    let is_new = position >= *next;
    *next = (*next).max(position + 1);
    is_new
}

fn resume_from<Name: Clone>(
    asked: &FollowFrom<Name>,
    entries: Vec<(Name, u64)>,
) -> FollowFrom<Name> {
    match asked {
        FollowFrom::At(position) if entries.is_empty() => FollowFrom::At(*position),
        _ if entries.is_empty() => FollowFrom::Latest,
        asked => FollowFrom::Map { entries, default: asked.otherwise() },
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn words(command: &Command) -> String {
        let words = command.to_args();
        let words: Vec<_> = words.iter().map(|word| String::from_utf8_lossy(word)).collect();
        words.join(" ")
    }

    fn parsed(line: &str) -> Positions {
        let words: Vec<_> = line.split(' ').map(|word| word.to_owned().into()).collect();
        match Command::from_args(&words).expect(line) {
            Command::ESub(request) => Positions::for_streams(request).expect("one key each"),
            Command::EPSub(request) => Positions::for_partitions(request),
            other => panic!("{other:?}"),
        }
    }

    fn event(stream: &'static str, version: u64, partition: u16, sequence: u64) -> Event {
        Event {
            partition_id: PartitionId::new(partition),
            partition_sequence: sequence,
            stream_version: version,
            stream_id: stream.into(),
            ..Event::default()
        }
    }

    #[test]
    fn a_subscription_resumes_after_the_last_delivered_event() {
        let mut streams = parsed("ESUB a b FROM 0 WINDOW 5");
        assert_eq!(streams.start_request(), None);
        assert_eq!(words(&streams.subscribe_command()), "ESUB a b FROM 0 WINDOW 5 PUSH event");
        assert!(streams.advance(&event("a", 0, 1, 9)) && streams.advance(&event("a", 1, 1, 10)));
        assert!(!streams.advance(&event("a", 1, 1, 10)), "the same again");
        let again = "ESUB a b FROM MAP a=2 DEFAULT 0 WINDOW 5 PUSH event";
        assert_eq!(words(&streams.subscribe_command()), again);
        let mut partitions = parsed("EPSUB * FROM MAP 1=5 2=6 DEFAULT 3");
        assert!(partitions.advance(&event("a", 0, 1, 5)));
        let again = "EPSUB * FROM MAP 1=5 2=6 1=6 DEFAULT 3 PUSH event";
        assert_eq!(words(&partitions.subscribe_command()), again);
    }

    #[test]
    fn subscribing_past_the_end_fails_unless_several_sources_share_the_start_position() {
        let told = |line: &str, name: &'static str| {
            parsed(line).past_end_error(&[(name.into(), 3)]).map(|error| error.to_string())
        };
        for (line, name) in [
            ("ESUB a FROM 7", "a"),
            ("ESUB a b FROM MAP a=7 DEFAULT 5", "a"),
            ("EPSUB 1 FROM 7", "1"),
            ("EPSUB * FROM MAP 1=7 DEFAULT 0", "1"),
        ] {
            let text = told(line, name).expect(line);
            let source = format!("stream or partition {name}, whose next position is 3");
            assert!(text.starts_with(&format!("position 7 is past the end of {source}")), "{text}");
        }
        for (line, name) in [
            ("ESUB a b FROM 7", "a"),
            ("ESUB a b FROM MAP a=7 DEFAULT 5", "b"),
            ("EPSUB * FROM 7", "1"),
            ("EPSUB 1,2 FROM 7", "1"),
        ] {
            assert_eq!(told(line, name), None, "{line}");
        }
        let mut resumed = parsed("EPSUB * FROM 0");
        assert!(resumed.advance(&event("a", 0, 1, 8)));
        assert!(
            resumed.past_end_error(&[("1".into(), 3)]).is_some(),
            "it had been further already"
        );
    }

    #[test]
    fn subscription_from_latest_is_resolved_to_fixed_positions_only_once() {
        let mut streams = parsed("ESUB a b WINDOW 5");
        let question = streams.start_request().expect("nobody knows yet");
        assert_eq!(words(&question), "EREAD STREAMS a b FROM LATEST COUNT 0");
        let next = vec![("a".into(), 7), ("b".into(), 0)];
        streams.apply_start_reply(&PulledEvents { next, ..PulledEvents::default() });
        assert_eq!(streams.start_request(), None);
        assert_eq!(
            words(&streams.subscribe_command()),
            "ESUB a b FROM MAP a=7 b=0 WINDOW 5 PUSH event"
        );
        let mut partitions = parsed("EPSUB 1,2");
        assert!(partitions.start_request().is_some());
        partitions.apply_start_reply(&PulledEvents {
            next: vec![("1".into(), 4)],
            ..PulledEvents::default()
        });
        assert_eq!(words(&partitions.subscribe_command()), "EPSUB 1,2 FROM MAP 1=4 PUSH event");
    }

    #[test]
    fn the_filter_is_sent_both_when_resolving_latest_and_when_resubscribing() {
        let mut positions = parsed("EPSUB 1 PREFIX order- OR TAG t");
        let question = words(&positions.start_request().expect("it starts at the latest event"));
        assert!(question.contains("PREFIX order- OR TAG t"), "{question}");
        positions.apply_start_reply(&PulledEvents {
            next: vec![("1".into(), 4)],
            ..PulledEvents::default()
        });
        assert!(positions.advance(&event("order-7", 0, 1, 9)));
        let again = "EPSUB 1 FROM MAP 1=10 PUSH event PREFIX order- OR TAG t";
        assert_eq!(words(&positions.subscribe_command()), again);
    }

    #[test]
    fn a_subscription_that_lists_one_stream_with_two_partition_keys_is_rejected() {
        let key = "PARTITION_KEY 550e8400-e29b-41d4-a716-446655440000";
        let words: Vec<_> =
            format!("ESUB a a {key}").split(' ').map(|w| w.to_owned().into()).collect();
        let Ok(Command::ESub(request)) = Command::from_args(&words) else { panic!("ESUB") };
        assert_matches!(Positions::for_streams(request), Err(ClientError::TwoKeys { .. }));
    }
}
