//! Benchmarks the command cycle of an event-sourced application: load a stream, then append to it with an expected
//! version.
//!
//! Streams are chosen at random from a Zipf distribution. If another client is using the chosen stream, the client
//! picks again, as if the application handled the commands of one stream in order. As a result appends never conflict,
//! every server does the same work, and any error fails the benchmark. Picking again also gives the few most popular
//! streams a smaller share than the distribution would.

use super::load::Source;
use super::request::{Kind, Operation, Template, encode};
use super::rows::Row;
use super::streams::{NAME_LEN, mix, name, template};

const ZIPF_EXPONENT: f64 = 0.99;

/// Generates the read and append requests for one server, and tracks stream versions across measurements.
pub(super) struct Cycles {
    kind: Kind,
    load: Template<NAME_LEN>,
    append: Vec<u8>,
    events: usize,
    /// For each stream, the sum of its weight and the weights of all streams before it.
    weights: Vec<f64>,
    versions: Vec<u64>,
    /// The stream that each client is using.
    held: Vec<Option<usize>>,
    draws: u64,
}

impl Cycles {
    /// Creates a request generator for `streams` streams, each of which starts with `row.events` events.
    pub(super) fn new(kind: Kind, row: &Row, streams: u64) -> Self {
        assert!(streams > row.clients as u64, "each client needs a stream of its own");
        let weights = (1..=streams).scan(0.0, |sum, rank| {
            *sum += (rank as f64).powf(-ZIPF_EXPONENT);
            Some(*sum)
        });
        Self {
            kind,
            load: template(kind, row.question),
            append: Vec::new(),
            events: usize::try_from(row.events).unwrap_or(usize::MAX),
            weights: weights.collect(),
            versions: (0..streams).map(|_| row.events - 1).collect(),
            held: vec![None; row.clients],
            draws: 0,
        }
    }

    fn random_stream(&mut self) -> usize {
        self.draws += 1;
        let fraction = (mix(self.draws) >> 11) as f64 / (1_u64 << 53) as f64;
        let point = fraction * self.weights.last().copied().unwrap_or_default();
        self.weights.partition_point(|sum| *sum < point)
    }

    fn hold(&mut self, client: usize, stream: Option<usize>) {
        if let Some(held) = self.held.get_mut(client) {
            *held = stream;
        }
    }
}

impl Source for Cycles {
    fn request(&mut self, _: u64, client: usize) -> &[u8] {
        self.hold(client, None);
        let mut stream = self.random_stream();
        while self.held.contains(&Some(stream)) {
            stream = self.random_stream();
        }
        self.hold(client, Some(stream));
        self.load.with(&name(stream as u64))
    }

    fn follow_up(&mut self, client: usize) -> Option<&[u8]> {
        let stream = (*self.held.get(client)?)?;
        let version = self.versions.get_mut(stream)?;
        let (question, name) = (Operation::AppendAfter { version: *version }, name(stream as u64));
        *version += 1;
        self.append = encode(self.kind, question, &String::from_utf8_lossy(&name));
        Some(&self.append)
    }

    fn events_per_reply(&self) -> Option<usize> {
        Some(self.events)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::rows::Group;
    use std::collections::BTreeSet;

    fn cycles() -> Cycles {
        Cycles::new(Kind::SierraDb, Group::Cycle.rows()[0], 1_000)
    }

    #[test]
    fn zipf_sampling_picks_the_first_stream_about_ten_times_as_often_as_the_tenth() {
        let mut cycles = cycles();
        let draws = Vec::from_iter((0..20_000).map(|_| cycles.random_stream()));
        let [first, tenth] = [0, 9].map(|rank| draws.iter().filter(|it| **it == rank).count());
        assert!((8..12).contains(&(first / tenth)), "{first} {tenth}");
    }

    #[test]
    fn no_two_clients_use_the_same_stream() {
        let mut cycles = cycles();
        let loads = BTreeSet::from_iter((0..64).map(|client| cycles.request(0, client).to_vec()));
        assert_eq!(loads.len(), 64);
    }

    #[test]
    fn generated_appends_to_a_stream_have_consecutive_expected_versions() {
        let mut cycles = cycles();
        cycles.hold(3, Some(42));
        for version in [9, 10] {
            let wanted = encode(Kind::SierraDb, Operation::AppendAfter { version }, "000000000042");
            assert_eq!(cycles.follow_up(3), Some(&*wanted));
        }
    }
}
