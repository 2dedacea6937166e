//! The partition keys, streams, event names and tags that the `find` role uses, and random filters built from them.

use sierradb_io::Prng;
use sierradb_protocol::limits::TIMESTAMP_MAX_MS;
use sierradb_protocol::{ErrorCode, Filter, Key, PartitionId, Selector, StreamId};
use uuid::Uuid;

use super::{keys, pick};
use crate::roles::Seat;
use crate::violation::{Checked, require};

/// The event names that this role writes and filters by. Other simulated clients also write `Event0` and `Event1`.
pub(super) const NAMES: [&str; 5] = ["Opened", "Enrolled", "Geändert", "Event0", "Event1"];
pub(super) const TAGS: [&str; 6] = ["a", "ab", "course:1", "course:2", "student:1", "größe 9"];
/// Stream name prefixes for filters. Some equal a stream category such as `cart-`, and others are shorter or longer
/// than a category.
const PREFIXES: [&str; 10] =
    ["cart-", "cart", "c", "cart-{", "bill:", "bill:{t", "t", "k0-", "k1-s0", "none/"];
/// A time that is earlier than the clocks of the servers.
pub(super) const EARLY_MS: u64 = 1_700_000_000_000;

/// A partition key and the streams that this role writes under it.
#[derive(Debug)]
pub(super) struct Topic {
    /// The name from which the key is derived, or `None` for the key shared with other clients.
    name: Option<String>,
    pub(super) key: Uuid,
    pub(super) partition: u16,
    pub(super) streams: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Vocabulary<'a> {
    pub(super) seat: &'a Seat,
    pub(super) topics: Vec<Topic>,
}

pub(super) fn stream_id(name: &str) -> StreamId {
    StreamId::new(name).expect("the names of this role are valid")
}

impl<'a> Vocabulary<'a> {
    /// Creates four topics: two with name-derived keys in the same partition, a third in any partition, and one whose
    /// key other clients also use.
    pub(super) fn new(seat: &'a Seat) -> Self {
        let world = &seat.stage.world;
        let topic = |name: Option<String>, text: &str, key| Topic {
            name,
            key,
            partition: PartitionId::of_key(key, world.partitions).get(),
            streams: vec![
                text.to_owned(),
                format!("cart-{{{text}}}"),
                format!("bill:{{{text}}}/{{last}}"),
                format!("{{}}{{{text}}}"),
            ],
        };
        let mut named = (seat.spec().seed % 100..).map(|number| {
            let name = format!("t{number}");
            topic(Some(name.clone()), &name, keys::default_key(seat.spec(), &name))
        });
        let mut topics: Vec<Topic> = named.by_ref().take(2).collect();
        topics.extend(
            named.find(|it| topics.iter().take(1).any(|first| first.partition == it.partition)),
        );
        topics.push(topic(None, "home", world.places.home_at(0).key));
        Self { seat, topics }
    }

    pub(super) fn topic(&self, draw: &mut Prng) -> &Topic {
        draw.pick(&self.topics).expect("there are topics")
    }

    /// Returns whether the database's key rule maps `stream` to the partition key of `topic`.
    pub(super) fn follows(&self, topic: &Topic, stream: &str) -> bool {
        keys::default_key(self.seat.spec(), stream) == topic.key
    }

    /// Returns the partition key of `topic` in a randomly chosen form: a UUID, or a name that the key derives from.
    pub(super) fn key(&self, topic: &Topic, draw: &mut Prng) -> Key {
        let stream = pick(draw, &topic.streams);
        match topic.name.as_ref().filter(|_| draw.chance(3, 4)) {
            Some(_) if self.follows(topic, &stream) => Key::Name(stream_id(&stream)),
            Some(name) => Key::Name(stream_id(name)),
            None => Key::Uuid(topic.key),
        }
    }

    /// Generates a random selector with at least one tag, event name or stream prefix.
    pub(super) fn selector(&self, draw: &mut Prng) -> Selector {
        let mut selector = Selector::new();
        for _ in 0..pick(draw, &[1, 1, 1, 2, 2, 4]) {
            selector = match draw.below(8) {
                0..4 => selector.tag(pick(draw, &TAGS)),
                4 | 5 => selector.name(pick(draw, &NAMES)),
                6 => selector.prefix(pick(draw, &PREFIXES)),
                _ => {
                    let streams = &self.topic(draw).streams;
                    selector.prefix(pick(draw, streams))
                }
            };
        }
        selector
    }

    /// Generates a random non-empty filter.
    pub(super) fn filter(&self, draw: &mut Prng) -> Filter {
        let mut filter = Filter::default();
        for _ in 0..pick(draw, &[0, 1, 1, 1, 1, 2, 3]) {
            filter = filter.or(self.selector(draw));
        }
        if filter.is_empty() || draw.chance(1, 5) {
            let ghost = self.seat.stage.world.ghost.borrow();
            let partition = self.topic(draw).partition;
            let id = draw.pick(ghost.ids_of(partition, None));
            let stored = id.and_then(|id| ghost.events().get(id));
            let ms = stored.map_or(EARLY_MS, |it| it.timestamp_ns / 1_000_000);
            filter = filter.since((ms + draw.below(2)).min(TIMESTAMP_MAX_MS));
        }
        if draw.chance(1, 3) { filter.without_payload() } else { filter }
    }

    /// Returns the number of events that clients have observed in a partition, which is a lower bound on its length.
    pub(super) fn floor(&self, partition: u16) -> u64 {
        self.seat.stage.world.ledger.borrow().sequence_floor(partition)
    }

    /// Whether there has been no fault since [`Seat::healthy_since_ms`] returned `since_ms`.
    pub(super) fn has_stayed_calm(&self, since_ms: Option<u64>) -> bool {
        since_ms.is_some() && self.seat.healthy_since_ms() == since_ms
    }

    /// Checks that a read error could have been caused by an injected fault, and reports a violation otherwise.
    pub(super) fn excuse(&self, since_ms: Option<u64>, code: ErrorCode, text: &str) -> Checked {
        let is_explained = self.seat.excuses_read(code, text, self.has_stayed_calm(since_ms))?;
        require(is_explained, "filter", "refused", || format!("{code} {text}"))
    }
}
