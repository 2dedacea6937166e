//! Runs a workload with `redis-benchmark` as the client.
//!
//! `redis-benchmark` fails on error replies, but does not validate successful replies. Our own load generator has
//! already sent the same request to every stream and checked the replies.

use super::request::arguments;
use super::rounds::Sample;
use super::rows::Row;
use super::server::Server;
use crate::error::Failure;
use crate::shell;
use std::path::Path;
use std::time::Duration;

const WARM_UP_REQUESTS: u32 = 8_192;

/// Sends requests to random streams for about `time`. `redis-benchmark` accepts a request count but no duration, so the
/// count is estimated from the warm-up throughput.
pub(super) fn run(
    program: &Path,
    server: &Server,
    row: &Row,
    streams: u64,
    time: Duration,
) -> Result<Sample, Failure> {
    let send = |requests: u64| {
        let (program, ip, port) =
            (program.to_string_lossy(), server.address.ip(), server.address.port());
        let (clients, pipeline) = (row.clients, row.pipeline);
        let requests = requests.max(1).next_multiple_of((clients * pipeline) as u64);
        let flags = format!(
            "-h {ip} -p {port} -c {clients} -P {pipeline} -n {requests} -r {streams} --csv"
        );
        let request = arguments(server.kind, row.question, "__rand_int__");
        let all = Vec::from_iter(flags.split(' ').chain(request.iter().map(String::as_str)));
        let output = shell::output(Path::new("."), &program, &all)?;
        parse(&output, requests)
            .ok_or(Failure::Output { command: program.into_owned(), what: output })
    };
    let warm_up = send(WARM_UP_REQUESTS.into())?;
    let each = Duration::from_secs_f64(1.0 / warm_up.rate);
    let sample = send(u64::try_from(time.as_nanos() / each.as_nanos().max(1)).unwrap_or(1))?;
    Ok(Sample { requests: warm_up.requests + sample.requests, ..sample })
}

/// Parses the CSV output of `redis-benchmark`. The last line contains the request, the rate, and the mean, minimum,
/// p50, p95, p99 and maximum latency in milliseconds.
fn parse(output: &str, requests: u64) -> Option<Sample> {
    let cells = output.lines().last()?.split(',').skip(1);
    let numbers: Option<Vec<f64>> = cells.map(|cell| cell.trim_matches('"').parse().ok()).collect();
    let [rate, _, _, p50, _, p99, _] = *numbers?.as_slice() else { return None };
    let millis = |value: f64| Duration::try_from_secs_f64(value / 1e3).ok();
    let sample = Sample { rate, p50: millis(p50)?, p99: millis(p99)?, requests };
    (rate.is_finite() && rate > 0.0).then_some(sample)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throughput_and_latency_percentiles_are_parsed_from_the_csv_output() {
        let head = "\"test\",\"rps\",\"avg_latency_ms\"\n";
        let line =
            r#""XRANGE __rand_int__ - +","51200.00","0.3","0.1","0.250","0.4","2.000","9.0""#;
        let sample = parse(&format!("{head}{line}\n"), 1).unwrap();
        assert_eq!(
            (sample.rate, sample.p50.as_micros(), sample.p99.as_micros()),
            (51_200.0, 250, 2_000)
        );
        assert!(parse(head, 1).is_none());
    }
}
