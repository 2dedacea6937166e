//! Runs a row with `redis-benchmark` as the client.
//!
//! `redis-benchmark` fails on error replies, but does not validate successful replies. Our own load generator has
//! already sent the same request to every stream and checked the replies.

use crate::context::Row;
use crate::load::Sample;
use crate::node::Node;
use crate::request::Operation;
use anyhow::{Context, Result};
use ci::shell;
use std::path::Path;
use std::time::Duration;

const WARM_UP_REQUESTS: u64 = 8_192;

/// Sends requests to random streams for about `time`. `redis-benchmark` accepts a request count but no duration, so the
/// count is estimated from the warm-up throughput.
pub(crate) fn run<W>(
    program: &Path,
    node: &Node,
    &Row { clients, pipeline, .. }: &Row<W>,
    operation: Operation,
    streams: u64,
    time: Duration,
) -> Result<Sample> {
    let send = |requests: u64| -> Result<Sample> {
        let requests = requests.max(1).next_multiple_of(clients as u64 * pipeline);
        let line = format!(
            "-h {} -p {} -c {clients} -P {pipeline} -n {requests} -r {streams} --csv {}",
            node.address.ip(),
            node.address.port(),
            operation.line(node.product, "__rand_int__"),
        );
        let arguments = Vec::from_iter(line.split(' '));
        let output = shell::output(Path::new("."), &program.to_string_lossy(), &arguments)?;
        let rate =
            parse_rate(&output).with_context(|| format!("redis-benchmark printed {output}"))?;
        let elapsed = Duration::from_secs_f64(requests as f64 / rate);
        Ok(Sample { replies: requests, elapsed, requests, ..Sample::default() })
    };
    let warm_up = send(WARM_UP_REQUESTS)?;
    let sample = send((warm_up.rate() * time.as_secs_f64()) as u64)?;
    Ok(Sample { requests: warm_up.requests + sample.requests, ..sample })
}

/// Parses the CSV output, whose last line begins with the request and the rate.
fn parse_rate(output: &str) -> Option<f64> {
    let rate: f64 = output.lines().last()?.split(',').nth(1)?.trim_matches('"').parse().ok()?;
    (rate.is_finite() && rate > 0.0).then_some(rate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_parsed_from_the_csv_output() {
        let head = "\"test\",\"rps\",\"avg_latency_ms\"\n";
        let line = r#""XRANGE __rand_int__ - +","51200.00","0.3""#;
        assert_eq!(parse_rate(&format!("{head}{line}\n")), Some(51_200.0));
        assert_eq!(parse_rate(head), None);
    }
}
