//! Which stream each event of a fill goes to. Every set of streams has the same share of a fill of any size.

use crate::bench::streams::mix;

/// Requests in a pipeline of appends.
pub(super) const PIPELINE: usize = 16;
/// Events after which the order of the sets repeats; the shares below are of these.
const CYCLE: u64 = 48;
const ADJACENT_SHARE: u64 = 10;
const SCATTERED_SHARE: u64 = 10;
const HUNDRED_SHARE: u64 = 4;
/// Fills are multiples of this, which leaves no stream incomplete.
const STEP: u64 = CYCLE * 100 / HUNDRED_SHARE;
/// A fill has this many events with the rare name, and as many with the rare tag, if it is large enough.
const RARE_EVENTS: u64 = 1_000;

// The adjacent events of a stream travel in one pipeline.
const _: () = assert!(CYCLE.is_multiple_of(PIPELINE as u64));
const _: () = assert!(ADJACENT_SHARE <= PIPELINE as u64);

/// The events of one database.
#[derive(Debug, Clone, Copy)]
pub(super) struct Plan {
    pub(super) events: u64,
    random_streams: u64,
}

/// Streams that are filled in the same way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Set {
    /// Ten events, one right after the other.
    Adjacent,
    /// Ten events, one in each tenth of the fill.
    Scattered,
    /// A hundred events, one in each hundredth of the fill.
    Hundred,
    /// As many as chance gives them; measured appends go here too.
    Random,
}

/// The property that sets a few events apart from all others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rare {
    Name,
    Tag,
}

/// A stream of a set, counted from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stream {
    pub(super) set: Set,
    pub(super) number: u64,
}

impl Plan {
    /// A fill of at least so many events.
    pub(super) fn new(events: u64, random_streams: u64) -> Self {
        Self { events: events.max(1).next_multiple_of(STEP), random_streams }
    }

    pub(super) fn stream_count(self, set: Set) -> u64 {
        let cycles = self.events / CYCLE;
        match set {
            Set::Adjacent | Set::Scattered => cycles,
            Set::Hundred => cycles * HUNDRED_SHARE / 100,
            Set::Random => self.random_streams,
        }
    }

    /// The stream of the event that follows `sent` others.
    pub(super) fn stream(self, sent: u64) -> Stream {
        let (cycle, place) = (sent / CYCLE, sent % CYCLE);
        let Some(place) = place.checked_sub(ADJACENT_SHARE) else {
            return Stream { set: Set::Adjacent, number: cycle };
        };
        match place.checked_sub(SCATTERED_SHARE) {
            None => self.in_passes(Set::Scattered, cycle * SCATTERED_SHARE + place),
            Some(place @ ..HUNDRED_SHARE) => {
                self.in_passes(Set::Hundred, cycle * HUNDRED_SHARE + place)
            }
            Some(_) => self.any(Set::Random, sent),
        }
    }

    /// The number of events of each rare kind.
    pub(super) fn rare_count(self) -> u64 {
        RARE_EVENTS.min(self.events / 2)
    }

    /// Whether the event that follows `sent` others is rare. Rare events are spread evenly, so they share no blocks.
    pub(super) fn rare(self, sent: u64) -> Option<Rare> {
        let step = self.events / self.rare_count();
        match sent % step {
            _ if sent / step >= self.rare_count() => None,
            0 => Some(Rare::Name),
            place => (place == step / 2).then_some(Rare::Tag),
        }
    }

    /// Some stream of a set, the same for the same `draw`.
    pub(super) fn any(self, set: Set, draw: u64) -> Stream {
        Stream { set, number: mix(draw) % self.stream_count(set) }
    }

    /// Each pass visits all streams of the set once, and begins somewhere else.
    fn in_passes(self, set: Set, nth: u64) -> Stream {
        let count = self.stream_count(set);
        Stream { set, number: (nth + mix(nth / count) % count) % count }
    }
}

impl Set {
    /// Events in each of its streams, if all have the same.
    pub(super) fn events(self) -> Option<usize> {
        match self {
            Self::Adjacent | Self::Scattered => Some(10),
            Self::Hundred => Some(100),
            Self::Random => None,
        }
    }
}

impl Stream {
    /// As `rand-0000042`. All names have one length, so one takes the place of another in an encoded request.
    pub(super) fn name(self) -> [u8; 12] {
        let mut name = *match self.set {
            Set::Adjacent => b"adja-0000000",
            Set::Scattered => b"scat-0000000",
            Set::Hundred => b"hund-0000000",
            Set::Random => b"rand-0000000",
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

    /// For each stream of a set that a load can ask for, where its events are in the fill.
    fn places(plan: Plan, set: Set) -> Vec<Vec<u64>> {
        let mut places = BTreeMap::<Stream, Vec<u64>>::new();
        (0..plan.events).for_each(|sent| places.entry(plan.stream(sent)).or_default().push(sent));
        (0..plan.stream_count(set)).map(|number| places[&Stream { set, number }].clone()).collect()
    }

    #[test]
    fn scattered_streams_have_one_event_in_each_part_of_the_fill() {
        for plan in [0, 5_000, 12_000].map(|events| Plan::new(events, 1_000)) {
            for set in [Set::Scattered, Set::Hundred] {
                let events = set.events().unwrap() as u64;
                let part = plan.events / events;
                for places in places(plan, set) {
                    assert_eq!(Some(places.len()), set.events());
                    for (nth, place) in (0..).zip(places) {
                        assert!(place.abs_diff(nth * part + part / 2) <= part / 2 + CYCLE);
                    }
                }
            }
        }
    }

    #[test]
    fn a_fill_has_as_many_rare_events_as_it_says() {
        for plan in [0, 5_000, 12_000].map(|events| Plan::new(events, 1_000)) {
            for kind in [Rare::Name, Rare::Tag] {
                let found = (0..plan.events).filter(|sent| plan.rare(*sent) == Some(kind));
                assert_eq!(found.count() as u64, plan.rare_count());
            }
        }
    }

    #[test]
    fn adjacent_streams_have_ten_events_in_a_row() {
        for places in places(Plan::new(5_000, 1_000), Set::Adjacent) {
            assert_eq!(places, Vec::from_iter(places[0]..places[0] + 10));
        }
    }
}
