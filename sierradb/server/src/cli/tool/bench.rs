//! `sierradb bench`: measures the append throughput and latency of a server.

use std::io::Write;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};
use indicatif::HumanCount;
use sierradb_io::{Io, Mono};
use sierradb_net::{RespClient, RespError};
use sierradb_protocol::command::{AppendEvent, EAppend, EStreams};
use sierradb_protocol::reply::{ListedStream, StreamPage};
use sierradb_protocol::{Command, Cursor, EventName, StreamId, id};

use crate::base::ids::IdGenerator;
use crate::base::metrics::CommandStats;
use crate::base::signals::stop_on_signal;
use crate::cli::output::{EXIT_OK, fail, progress_bar};
use crate::cli::tool::bench_server::TemporaryServer;
use crate::cli::tool::{BenchArgs, ServerArgs};

/// Each stream of the benchmark has this prefix and a number.
const STREAM_PREFIX: &str = "bench-";

/// The maximum width of a histogram bar, in characters.
const BAR_WIDTH: u64 = 50;

/// Runs the benchmark and prints the results. Returns the exit code: 0 success, 3 failed.
///
/// # Errors
/// Fails if stdout or stderr cannot be written.
pub async fn run_bench(io: &Io, args: &BenchArgs) -> std::io::Result<u8> {
    if args.names_server() {
        return match find_other_stream(io, &args.server).await {
            Ok(false) => run_and_print(io, args).await,
            Ok(true) => fail(format!(
                "{} has other streams, and would keep the benchmark's events for ever; leave out --server and --config to \
                 measure a temporary server",
                args.server.address()
            )),
            Err(error) => fail(error),
        };
    }
    let stop = stop_on_signal(io);
    let server = match TemporaryServer::start(io).await {
        Ok(server) => server,
        Err(error) => return fail(error),
    };
    let address = Some(server.address.to_string());
    let args =
        BenchArgs { server: ServerArgs { server: address, ..ServerArgs::default() }, ..*args };
    stop.run_until_cancelled(run_and_print(io, &args)).await.unwrap_or_else(|| fail("interrupted"))
}

/// Returns whether the server has a stream that no benchmark has written.
async fn find_other_stream(io: &Io, server: &ServerArgs) -> Result<bool, RespError> {
    let mut peer = server.connect(io).await?;
    let mut cursor = Cursor::default();
    loop {
        let request = Command::EStreams(EStreams { cursor, prefix: None, count: Some(1_000) });
        let Ok(page) = StreamPage::read(&peer.request(&request).await?) else { return Ok(true) };
        let is_ours = |stream: &ListedStream| {
            let number = stream.stream_id.strip_prefix(STREAM_PREFIX.as_bytes());
            number.is_some_and(|it| it.iter().all(u8::is_ascii_digit))
        };
        let has_other = !page.streams.iter().all(is_ours);
        if has_other || !page.has_more {
            return Ok(has_other);
        }
        cursor = page.cursor;
    }
}

async fn run_and_print(io: &Io, args: &BenchArgs) -> std::io::Result<u8> {
    let stats = CommandStats::new("EAPPEND");
    match measure(io, args, &stats).await {
        Ok(took) => {
            print_results(&mut std::io::stdout().lock(), args, &stats, took).map(|()| EXIT_OK)
        }
        Err(error) => fail(error),
    }
}

async fn measure(io: &Io, args: &BenchArgs, stats: &CommandStats) -> Result<Duration, RespError> {
    let connecting = (0..args.clients).map(|_| args.server.connect(io));
    let peers = try_join_all(connecting).await?;
    let (start, whole) = (io.clock().now(), Duration::from_secs(args.seconds));
    let clients = peers.into_iter().zip(0..).map(|(peer, number)| {
        let load = Workload { io, args, stats, number, start };
        load.run(peer, whole)
    });
    let show = async {
        let bar = progress_bar(args.seconds, "{bar:20} {pos}/{len} s  {msg}");
        let mut before = 0;
        for second in 1..=args.seconds {
            io.sleep(Duration::from_secs(1)).await;
            let calls = stats.calls.get();
            let rate = HumanCount(calls - before);
            before = calls;
            bar.set_position(second);
            let p99 = format_millis(stats.percentile(990));
            bar.set_message(format!("{rate} appends/s, p99 {p99}"));
        }
        bar.finish_and_clear();
        Ok(())
    };
    try_join(try_join_all(clients), show).await?;
    Ok(io.clock().now().since(start))
}

struct Workload<'a> {
    io: &'a Io,
    args: &'a BenchArgs,
    stats: &'a CommandStats,
    number: u64,
    start: Mono,
}

impl Workload<'_> {
    async fn run(self, mut peer: RespClient, whole: Duration) -> Result<(), RespError> {
        let payload = Bytes::from(vec![b'x'; usize::try_from(self.args.payload).unwrap_or(0)]);
        let name = EventName::new("Measured").expect("the event name is valid");
        let mut ids = IdGenerator::new(self.io, self.number);
        let mut next = self.number;
        while self.io.clock().now().since(self.start) < whole {
            let sent = self.io.clock().now();
            for _ in 0..self.args.pipeline {
                let stream = StreamId::new(format!("{STREAM_PREFIX}{}", next % self.args.streams));
                let stream = stream.expect("the stream id is short enough");
                next += u64::from(self.args.clients);
                // The stream id has no braces, so its default partition key does not depend on the server's
                // `partition.key_rule`.
                let hash = id::uuid_to_partition_hash(id::default_partition_key(stream.as_bytes()));
                let event = AppendEvent {
                    event_id: Some(ids.event_id(self.io.clock().wall_ns() / 1_000_000, hash)),
                    payload: payload.clone(),
                    ..AppendEvent::new(stream, name.clone())
                };
                peer.queue(&Command::EAppend(EAppend { partition_key: None, event }));
            }
            for _ in 0..self.args.pipeline {
                peer.next_reply().await?;
                self.stats.record_success(self.io.clock().now().since(sent));
            }
        }
        Ok(())
    }
}

fn print_results(
    out: &mut impl Write,
    args: &BenchArgs,
    stats: &CommandStats,
    took: Duration,
) -> std::io::Result<()> {
    let calls = stats.calls.get();
    let rate = u128::from(calls) * 1_000 / took.as_millis().max(1);
    let rate = u64::try_from(rate).unwrap_or(u64::MAX);
    writeln!(
        out,
        "{} appends in {:.1} s: {} per second, from {} connections with {} in flight each",
        HumanCount(calls),
        took.as_secs_f64(),
        HumanCount(rate),
        args.clients,
        args.pipeline,
    )?;
    let percentiles =
        [500, 900, 990, 999].map(|permille| format_millis(stats.percentile(permille)));
    let [half, most, nearly_all, last] = percentiles;
    writeln!(out, "latency: p50 {half}, p90 {most}, p99 {nearly_all}, p99.9 {last}")?;
    let mut before = 0;
    for (top, sum) in stats.histogram() {
        let count = sum - before;
        before = sum;
        let width = usize::try_from(count * BAR_WIDTH / calls.max(1)).unwrap_or(0);
        let (top, bar) = (format_millis(top), "█".repeat(width));
        writeln!(out, "  up to {top:>9}  {bar:<50} {}", HumanCount(count))?;
    }
    Ok(())
}

fn format_millis(micros: u64) -> String {
    format!("{}.{:02} ms", micros / 1_000, micros % 1_000 / 10)
}
