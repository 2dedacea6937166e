//! The command cycle of an event-sourced application: load a stream, then append to it with an expected version.
//!
//! Streams are chosen at random from a Zipf distribution. If another client is using the chosen stream, the client
//! picks again, as if the application handled the commands of one stream in order. As a result appends never conflict,
//! every server does the same work, and any error fails the benchmark. Picking again also gives the few most popular
//! streams a smaller share than the distribution would.

use crate::context::{Bench, Row, row};
use crate::load::{self, LightClient, Load, Sample, expect_events};
use crate::node::Node;
use crate::request::{Operation, Template, command};
use crate::rounds::Round;
use crate::streams::{LOAD_EVENTS, NAME_LEN, name};
use crate::usage::wait_after_appends;
use crate::warm;
use anyhow::Result;
use ci::random::mix;
use std::cell::Cell;

const ROWS: [Row<()>; 1] = [row("load, then append, Zipf, 64 clients", 64, 1, ())];
const READ: Operation = Operation::Latest { count: LOAD_EVENTS };
const ZIPF_EXPONENT: f64 = 0.99;

/// The streams of one server, across its turns.
struct Versions {
    /// For each stream, the sum of its weight and the weights of all streams before it.
    weights: Vec<f64>,
    /// The version of each stream, or `None` while a client is using it.
    versions: Vec<Cell<Option<u64>>>,
    draws: Cell<u64>,
}

pub(crate) fn measure(bench: &Bench) -> Result<()> {
    let Some(rows) = bench.begin(&ROWS)? else { return Ok(()) };
    let (streams, read) = (bench.options.streams, warm::light(READ, LOAD_EVENTS));
    let nodes = warm::start(bench, &[warm::STREAM_CACHE], streams, LOAD_EVENTS, read)?;
    let sides = Vec::from_iter(nodes.iter().map(|node| (node, Versions::new(streams))));
    for row in rows {
        bench.compare(
            row.name,
            sides.iter().map(|it| (&it.0.name, it)),
            |(node, versions), _| {
                Round::measure(&[&node.process], || turn(node, bench.load(row), versions))
            },
        )?;
    }
    Ok(())
}

fn turn(node: &Node, load: Load, versions: &Versions) -> Result<Sample> {
    let read = Template::<NAME_LEN>::new(|name| READ.line(node.product, name));
    let sample = load::run(&[node.address], load, LightClient::connect, async |client, _| {
        let (stream, version) = versions.take();
        let name = name(stream as u64);
        read.write(&name, &mut client.out);
        expect_events(client.exchange(1, |_| {}).await?, LOAD_EVENTS)?;
        let append = Operation::AppendAfter { version }.line(node.product, str::from_utf8(&name)?);
        client.out.extend(command(&append));
        client.exchange(1, |_| {}).await?;
        versions.versions[stream].set(Some(version + 1));
        Ok(())
    })?;
    wait_after_appends(&[&node.process])?;
    Ok(sample)
}

impl Versions {
    fn new(streams: u64) -> Self {
        let weights = (1..=streams).scan(0.0, |sum, rank| {
            *sum += (rank as f64).powf(-ZIPF_EXPONENT);
            Some(*sum)
        });
        let versions = vec![Cell::new(Some(LOAD_EVENTS - 1)); streams as usize];
        Self { weights: weights.collect(), versions, draws: Cell::new(0) }
    }

    fn random_stream(&self) -> usize {
        self.draws.update(|draws| draws + 1);
        let fraction = (mix(self.draws.get()) >> 11) as f64 / (1_u64 << 53) as f64;
        let point = fraction * self.weights.last().copied().unwrap_or_default();
        self.weights.partition_point(|sum| *sum < point)
    }

    /// Takes a stream that no client is using, and returns it with its version. There are more streams than clients.
    fn take(&self) -> (usize, u64) {
        loop {
            let stream = self.random_stream();
            if let Some(version) = self.versions[stream].take() {
                return (stream, version);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn zipf_sampling_picks_the_first_stream_about_ten_times_as_often_as_the_tenth() {
        let versions = Versions::new(1_000);
        let draws = Vec::from_iter((0..20_000).map(|_| versions.random_stream()));
        let [first, tenth] = [0, 9].map(|rank| draws.iter().filter(|it| **it == rank).count());
        assert!((8..12).contains(&(first / tenth)), "{first} {tenth}");
    }

    #[test]
    fn no_two_clients_use_the_same_stream() {
        let versions = Versions::new(1_000);
        assert_eq!(BTreeSet::from_iter((0..64).map(|_| versions.take())).len(), 64);
    }
}
