//! The `mixed` benchmarks: the latency of warm loads while 64 clients append to other streams.
//!
//! The appends have their own thread, so that handling their replies does not delay the loads. The rate and the
//! latency are those of the loads, and the CPU time is divided by all requests.

use super::load::{self, Load};
use super::page::Threshold;
use super::report::micros;
use super::request::{APPEND, Template, encode};
use super::rounds::{Comparison, Sample, TargetMetric};
use super::rows::{FEW_STREAMS, MANY_APPENDS};
use super::server::Server;
use super::streams::{Order, Requests};
use crate::error::Failure;

/// The maximum p99 of loads relative to the baseline build given with `--beside`.
const BESIDE_P99_MAX: f64 = 1.5;

/// Measures `loads` while other clients append.
pub(super) fn run(
    server: &Server,
    load: Load,
    mut loads: Requests,
    seed: u64,
) -> Result<Sample, Failure> {
    let append = Template::new(|name| encode(server.kind, APPEND, &format!("other-{name}")));
    let mut appends = Requests::from_template(append, FEW_STREAMS, Order::Random { seed });
    let (address, writers) = ([server.address], Load { clients: MANY_APPENDS.clients, ..load });
    std::thread::scope(|scope| {
        let appending = scope.spawn(|| load::run(&address, writers, &mut appends));
        let sample = Sample::from(load::run(&address, load, &mut loads)?);
        let appended = appending.join().expect("the load generator does not panic")?;
        println!("p99 of loads {} at {:.0} appends/s:", micros(sample.p99), appended.rate());
        Ok(Sample { requests: sample.requests + appended.all_replies, ..sample })
    })
}

/// Divides the median p99 by that of the baseline.
pub(super) fn p99_ratio(compared: &Comparison) -> TargetMetric {
    let [ours, baseline] =
        [&compared.ours, &compared.best].map(|it| it.latency(|sample| sample.p99));
    let value = ours.div_duration_f64(baseline);
    let name = format!("{}: ratio of p99", compared.row.name);
    let mark = Threshold::AtMost(BESIDE_P99_MAX);
    TargetMetric { name, text: format!("{value:.2}"), value, mark }
}
