//! Assigns a stream to each event that fills a benchmark database. Each set of streams receives a fixed share of the
//! events, whatever the database size.
//!
//! Half of the events go to random streams. The other half go to streams of exactly 10 or 100 events, which the read
//! benchmarks load.

use ci::random::mix;

/// The number of appends that a client sends in one pipeline.
pub(super) const PIPELINE: u64 = 16;
/// The assignment of events to stream sets repeats after this many events. The `*_SHARE` constants are in events per
/// cycle.
const CYCLE: u64 = 48;
const ADJACENT_SHARE: u64 = 10;
const SCATTERED_SHARE: u64 = 10;
const HUNDRED_SHARE: u64 = 4;
/// The total event count is rounded up to a multiple of this, so that every fixed-length stream gets all its events.
const STEP: u64 = CYCLE * 100 / HUNDRED_SHARE;
/// The number of events that get `RARE_NAME` for the search benchmark. Equally many get `RARE_TAG`. Very small
/// databases have fewer such events.
const RARE_EVENTS: u64 = 1_000;

// All events of a `StreamSet::Adjacent` stream must be sent in the same pipeline, so that they end up together in the log.
const _: () = assert!(CYCLE.is_multiple_of(PIPELINE));
const _: () = assert!(ADJACENT_SHARE <= PIPELINE);

/// The plan for filling one database: its number of events, and the stream of each.
#[derive(Debug, Clone, Copy)]
pub(super) struct Plan {
    pub(super) events: u64,
    random_streams: u64,
}

/// A category of benchmark streams, defined by their length and by how their events are spread over the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StreamSet {
    /// Streams of ten events that are appended consecutively.
    Adjacent,
    /// Streams of ten events, with one event in each tenth of the log.
    Scattered,
    /// Streams of a hundred events, with one event in each hundredth of the log.
    Hundred,
    /// Streams with a random number of events. The append benchmarks also write to these streams.
    Random,
}

/// The attribute, event name or tag, that marks the few events which the search benchmark looks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RareAttribute {
    Name,
    Tag,
}

/// A stream, identified by its set and its zero-based number in that set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stream {
    pub(super) set: StreamSet,
    pub(super) number: u64,
}

impl Plan {
    /// Creates a plan with at least `events` events.
    pub(super) fn new(events: u64, random_streams: u64) -> Self {
        Self { events: events.max(1).next_multiple_of(STEP), random_streams }
    }

    pub(super) fn stream_count(self, set: StreamSet) -> u64 {
        let cycles = self.events / CYCLE;
        match set {
            StreamSet::Adjacent | StreamSet::Scattered => cycles,
            StreamSet::Hundred => cycles * HUNDRED_SHARE / 100,
            StreamSet::Random => self.random_streams,
        }
    }

    /// Returns the stream of the event with the zero-based index `sent`.
    pub(super) fn stream(self, sent: u64) -> Stream {
        let (cycle, place) = (sent / CYCLE, sent % CYCLE);
        let Some(place) = place.checked_sub(ADJACENT_SHARE) else {
            return Stream { set: StreamSet::Adjacent, number: cycle };
        };
        match place.checked_sub(SCATTERED_SHARE) {
            None => self.round_robin_stream(StreamSet::Scattered, cycle * SCATTERED_SHARE + place),
            Some(place @ ..HUNDRED_SHARE) => {
                self.round_robin_stream(StreamSet::Hundred, cycle * HUNDRED_SHARE + place)
            }
            Some(_) => self.random_stream(StreamSet::Random, sent),
        }
    }

    /// Returns the number of events with the rare name, which equals the number with the rare tag.
    pub(super) fn rare_count(self) -> u64 {
        RARE_EVENTS.min(self.events / 2)
    }

    /// Returns whether the event with index `sent` gets the rare name, the rare tag or neither. Rare events are spread
    /// evenly over the log, so that no two are in the same block.
    pub(super) fn rare(self, sent: u64) -> Option<RareAttribute> {
        let step = self.events / self.rare_count();
        match sent % step {
            _ if sent / step >= self.rare_count() => None,
            0 => Some(RareAttribute::Name),
            place => (place == step / 2).then_some(RareAttribute::Tag),
        }
    }

    /// Returns a stream of `set`, chosen pseudorandomly with `draw` as the seed.
    pub(super) fn random_stream(self, set: StreamSet, draw: u64) -> Stream {
        Stream { set, number: mix(draw) % self.stream_count(set) }
    }

    /// Returns the stream that receives the `nth` event of `set`. Events are assigned round-robin, and each pass over
    /// the streams starts at a pseudorandom stream.
    fn round_robin_stream(self, set: StreamSet, nth: u64) -> Stream {
        let count = self.stream_count(set);
        Stream { set, number: (nth + mix(nth / count) % count) % count }
    }
}

impl StreamSet {
    /// Returns the number of events per stream, or `None` if it varies.
    pub(super) fn events(self) -> Option<u64> {
        match self {
            Self::Adjacent | Self::Scattered => Some(10),
            Self::Hundred => Some(100),
            Self::Random => None,
        }
    }
}

impl Stream {
    /// Returns a name such as `rand-0000042`. All names have the same length, so they can be replaced in place in an
    /// encoded request.
    pub(super) fn name(self) -> [u8; 12] {
        let mut name = *match self.set {
            StreamSet::Adjacent => b"adja-0000000",
            StreamSet::Scattered => b"scat-0000000",
            StreamSet::Hundred => b"hund-0000000",
            StreamSet::Random => b"rand-0000000",
        };
        let mut rest = self.number;
        for digit in name.iter_mut().rev().take_while(|byte| **byte == b'0') {
            *digit += (rest % 10) as u8;
            rest /= 10;
        }
        assert_eq!(rest, 0, "{self:?} has too many digits");
        name
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    /// Returns, for each stream of `set`, the indexes of its events in the plan.
    fn places(plan: Plan, set: StreamSet) -> Vec<Vec<u64>> {
        let mut places = BTreeMap::<Stream, Vec<u64>>::new();
        (0..plan.events).for_each(|sent| places.entry(plan.stream(sent)).or_default().push(sent));
        (0..plan.stream_count(set)).map(|number| places[&Stream { set, number }].clone()).collect()
    }

    #[test]
    fn scattered_streams_are_spread_evenly_over_the_log() {
        for plan in [0, 5_000, 12_000].map(|events| Plan::new(events, 1_000)) {
            for set in [StreamSet::Scattered, StreamSet::Hundred] {
                let events = set.events().unwrap();
                let part = plan.events / events;
                for places in places(plan, set) {
                    assert_eq!(Some(places.len() as u64), set.events());
                    for (nth, place) in (0..).zip(places) {
                        assert!(place.abs_diff(nth * part + part / 2) <= part / 2 + CYCLE);
                    }
                }
            }
        }
    }

    #[test]
    fn rare_count_matches_the_planned_rare_events() {
        for plan in [0, 5_000, 12_000].map(|events| Plan::new(events, 1_000)) {
            for kind in [RareAttribute::Name, RareAttribute::Tag] {
                let found = (0..plan.events).filter(|sent| plan.rare(*sent) == Some(kind));
                assert_eq!(found.count() as u64, plan.rare_count());
            }
        }
    }

    #[test]
    fn plan_assigns_ten_consecutive_events_to_each_adjacent_stream() {
        for places in places(Plan::new(5_000, 1_000), StreamSet::Adjacent) {
            assert_eq!(places, Vec::from_iter(places[0]..places[0] + 10));
        }
    }
}
