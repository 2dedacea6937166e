//! Generates requests to numbered streams, in the same order for every benchmarked server.

use super::grpc::Method;
use super::load::{self, Load, Source, StopCondition};
use super::request::{Kind, Operation, Template, encode};
use super::server::Server;
use crate::error::Failure;

/// The length of a stream name. Names are zero-padded numbers, in the format that `redis-benchmark` substitutes for
/// `__rand_int__`.
pub(super) const NAME_LEN: usize = 12;
/// The step between streams in `Order::Spread`. It is a prime larger than any stream count, so stepping modulo the
/// count visits each stream once. At the default stream counts, this prime also keeps the sampled streams far apart.
pub(super) const STRIDE: u64 = 2_654_435_827;

#[derive(Debug, Clone, Copy)]
pub(super) enum Order {
    /// Round-robin. Appends in this order scatter each stream's events over the whole log.
    InTurn,
    /// Uniformly at random.
    Random { seed: u64 },
    /// In steps of [`STRIDE`], so that a small sample contains neither duplicates nor streams that are adjacent in the
    /// log.
    Spread,
}

/// Generates the same request for the streams `0..count`.
pub(super) struct Requests {
    template: Template<NAME_LEN>,
    count: u64,
    order: Order,
    events: Option<usize>,
    method: Option<Method>,
}

impl Requests {
    pub(super) fn new(kind: Kind, question: Operation, count: u64, order: Order) -> Self {
        Self::from_template(template(kind, question), count, order)
    }

    pub(super) fn from_template(template: Template<NAME_LEN>, count: u64, order: Order) -> Self {
        Self { template, count, order, events: None, method: None }
    }

    pub(super) fn with_grpc_method(self, method: Method) -> Self {
        Self { method: Some(method), ..self }
    }

    /// Requires each reply to hold this many events.
    pub(super) fn expect_events(self, events: u64) -> Self {
        Self { events: usize::try_from(events).ok(), ..self }
    }

    /// Sends `total` requests as fast as possible, to prepare a measurement.
    pub(super) fn send(mut self, server: &Server, total: u64) -> Result<(), Failure> {
        let load = Load { clients: 16, pipeline: 64, until: StopCondition::Requests(total) };
        load::run(&[server.address], load, &mut self).map(drop)
    }
}

impl Source for Requests {
    fn request(&mut self, sent: u64, _: usize) -> &[u8] {
        let number = match self.order {
            Order::InTurn => sent,
            Order::Random { seed } => mix(mix(seed) ^ sent),
            Order::Spread => sent * STRIDE,
        };
        self.template.with(&name(number % self.count))
    }

    fn grpc_method(&self) -> Option<Method> {
        self.method
    }

    fn events_per_reply(&self) -> Option<usize> {
        self.events
    }
}

pub(super) fn template(kind: Kind, question: Operation) -> Template<NAME_LEN> {
    Template::new(|name| encode(kind, question, name))
}

pub(super) fn name(mut number: u64) -> [u8; NAME_LEN] {
    let mut name = [b'0'; NAME_LEN];
    for digit in name.iter_mut().rev() {
        *digit += (number % 10) as u8;
        number /= 10;
    }
    name
}

/// Hashes `draw` to a pseudorandom number with SplitMix64. It is stateless, so every server gets the same sequence.
pub(crate) fn mix(draw: u64) -> u64 {
    let bits = draw.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_names_are_numbers_padded_to_twelve_digits() {
        let mut requests = Requests::new(Kind::Redis, Operation::Head, 100, Order::InTurn);
        assert_eq!(requests.request(142, 0), encode(Kind::Redis, Operation::Head, "000000000042"));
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
