//! Sends requests to numbered streams, in the same order for every server.

use crate::load::{self, Load, Sample};
use crate::node::{Node, Product};
use crate::request::{Operation, Template};
use crate::usage::wait_after_appends;
use crate::{etcd, umadb};
use anyhow::Result;
use ci::random::mix;
use std::net::SocketAddr;

/// The number of streams that the rows of appends write to.
pub(crate) const FEW_STREAMS: u64 = 1_000;
/// The number of events in each of the streams that `--streams` counts.
pub(crate) const LOAD_EVENTS: u64 = 10;
/// The length of a stream name. Names are zero-padded numbers, in the format that `redis-benchmark` substitutes for
/// `__rand_int__`.
pub(crate) const NAME_LEN: usize = 12;
/// The step between streams in `Order::Spread`. It is a prime larger than any stream count, so stepping modulo the
/// count visits each stream once. At the default stream counts, this prime also keeps the sampled streams far apart.
pub(crate) const STRIDE: u64 = 2_654_435_827;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Order {
    /// Round-robin. Appends in this order scatter each stream's events over the whole log.
    InTurn,
    /// Uniformly at random.
    Random { seed: u64 },
    /// In steps of [`STRIDE`], so that a small sample contains neither duplicates nor streams that are adjacent in the
    /// log.
    Spread,
}

/// The streams `0..count`, and the order in which requests go to them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Streams {
    pub(crate) count: u64,
    pub(crate) order: Order,
}

impl Streams {
    pub(crate) fn in_turn(count: u64) -> Self {
        Self { count, order: Order::InTurn }
    }

    pub(crate) fn random(count: u64, seed: u64) -> Self {
        Self { count, order: Order::Random { seed } }
    }

    /// Returns the stream for the request with the zero-based number `sent`.
    pub(crate) fn name(self, sent: u64) -> [u8; NAME_LEN] {
        let number = match self.order {
            Order::InTurn => sent,
            Order::Random { seed } => mix(mix(seed) ^ sent),
            Order::Spread => sent * STRIDE,
        };
        name(number % self.count)
    }

    /// Sends `operation` to the streams. Each reply must have `events` events.
    pub(crate) fn send(
        self,
        node: &Node,
        load: Load,
        operation: Operation,
        events: u64,
    ) -> Result<Sample> {
        self.send_line(&[node.address], load, events, |name| operation.line(node.product, name))
    }

    /// Sends the command that `line` makes of each stream's name. Each reply must have `events` events.
    pub(crate) fn send_line(
        self,
        addresses: &[SocketAddr],
        load: Load,
        events: u64,
        line: impl Fn(&str) -> String,
    ) -> Result<Sample> {
        let template = Template::<NAME_LEN>::new(line);
        load::resp(addresses, load, Some(events), |sent, out| template.write(&self.name(sent), out))
    }
}

pub(crate) fn name(mut number: u64) -> [u8; NAME_LEN] {
    let mut name = [b'0'; NAME_LEN];
    for digit in name.iter_mut().rev() {
        *digit += (number % 10) as u8;
        number /= 10;
    }
    name
}

/// Appends `events` events to each of `streams` streams, and waits for the background work.
pub(crate) fn fill(node: &Node, streams: u64, events: u64) -> Result<()> {
    println!("filling {} with {} events", node.name, streams * events);
    Streams::in_turn(streams).send(node, Load::fill(streams * events), Operation::Append, 0)?;
    wait_after_appends(&[&node.process])
}

/// Appends to random streams out of [`FEW_STREAMS`].
pub(crate) fn append(
    product: Product,
    addresses: &[SocketAddr],
    load: Load,
    seed: u64,
) -> Result<Sample> {
    let streams = Streams::random(FEW_STREAMS, seed);
    match product {
        Product::Etcd => etcd::put(addresses, load, streams),
        Product::UmaDb => umadb::append(addresses, load, 1, streams),
        _ => streams.send_line(addresses, load, 0, |name| Operation::Append.line(product, name)),
    }
}

/// Like [`append`] on one server, but also waits for the background work.
pub(crate) fn append_turn(node: &Node, load: Load, seed: u64) -> Result<Sample> {
    let sample = append(node.product, &[node.address], load, seed)?;
    wait_after_appends(&[&node.process])?;
    Ok(sample)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_names_are_numbers_padded_to_twelve_digits() {
        assert_eq!(&Streams::in_turn(100).name(142), b"000000000042");
    }

    #[test]
    fn spread_order_samples_streams_that_are_more_than_a_disk_page_apart() {
        for count in [10_000, 100_000] {
            let mut sample = Vec::from_iter((0..=count / 100).map(|sent| sent * STRIDE % count));
            sample.sort_unstable();
            // A page of 8 KiB holds about 24 events.
            let gap = sample.windows(2).map(|pair| pair[1] - pair[0]).min();
            assert!(gap > Some(24), "{count}: {gap:?}");
        }
    }
}
