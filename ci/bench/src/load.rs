//! The load generator: one thread and many clients, each with one batch of requests in flight.

use crate::connection::REQUEST_TIMEOUT;
use crate::replies::Replies;
use anyhow::{Context, Result, bail, ensure};
use futures_util::TryStreamExt;
use futures_util::stream::FuturesUnordered;
use hdrhistogram::Histogram;
use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const READ_BYTES: usize = 256 * 1024;

/// The concurrency and the duration of a run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    pub(crate) clients: usize,
    /// Requests that a client sends before it waits for their replies.
    pub(crate) pipeline: u64,
    pub(crate) until: Until,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Until {
    /// Measures for at least `measured` and at least one batch, after an unmeasured warm-up.
    Time {
        warm_up: Duration,
        measured: Duration,
    },
    Requests(u64),
    /// Sends this many requests, but starts measuring at the first reply.
    RequestsAfterFirst(u64),
}

/// What the clients observed in a run.
pub(crate) struct Sample {
    /// The replies in the measured period, and its length.
    pub(crate) replies: u64,
    pub(crate) elapsed: Duration,
    /// All requests, including those of the warm-up.
    pub(crate) requests: u64,
    /// Nanoseconds from sending a request to the last reply of its batch.
    pub(crate) latency: Histogram<u64>,
}

/// A RESP connection that counts replies and events without decoding them.
pub(crate) struct LightClient {
    stream: TcpStream,
    /// The requests for the next exchange.
    pub(crate) out: Vec<u8>,
    buffer: Vec<u8>,
    replies: Replies,
}

impl Load {
    /// Returns the load that sends `requests` as fast as possible, to prepare a measurement.
    pub(crate) fn fill(requests: u64) -> Self {
        Self { clients: 16, pipeline: 64, until: Until::Requests(requests) }
    }

    /// Returns the load of one client without a pipeline.
    pub(crate) fn serial(until: Until) -> Self {
        Self { clients: 1, pipeline: 1, until }
    }
}

impl Until {
    /// Measures for `measured`, after a short warm-up.
    pub(crate) fn after(measured: Duration) -> Self {
        Self::Time { warm_up: measured / 6, measured }
    }

    /// Measures without a warm-up, for requests that take about as long as a turn.
    pub(crate) fn at_least(measured: Duration) -> Self {
        Self::Time { warm_up: Duration::ZERO, measured }
    }
}

impl Default for Sample {
    fn default() -> Self {
        let latency = Histogram::new(3).expect("a histogram may have three significant digits");
        Self { replies: 0, elapsed: Duration::ZERO, requests: 0, latency }
    }
}

impl Sample {
    /// Counts `replies` in the measured period.
    pub(crate) fn record(&mut self, replies: u64, latency: Duration) {
        self.replies += replies;
        self.latency.record_n(latency.as_nanos() as u64, replies).expect("the histogram grows");
    }

    /// Adds the results of a later run.
    pub(crate) fn add(&mut self, later: &Self) {
        self.replies += later.replies;
        self.elapsed += later.elapsed;
        self.requests += later.requests;
        self.latency += &later.latency;
    }

    /// Counts each request as `factor` requests.
    pub(crate) fn times(self, factor: u64) -> Self {
        Self { replies: self.replies * factor, requests: self.requests * factor, ..self }
    }

    /// Returns the number of replies per second.
    pub(crate) fn rate(&self) -> f64 {
        self.replies as f64 / self.elapsed.as_secs_f64().max(1e-9)
    }

    /// Returns a quantile of the latency, if the client has recorded latencies.
    pub(crate) fn micros(&self, quantile: f64) -> Option<f64> {
        (!self.latency.is_empty()).then(|| self.latency.value_at_quantile(quantile) as f64 / 1e3)
    }
}

/// Runs `load` with clients that are spread evenly over `addresses`. `exchange` sends the requests with the given
/// numbers, and waits for their replies. Its first error ends the run, so rejected requests never count as throughput.
pub(crate) fn run<C>(
    addresses: &[SocketAddr],
    load: Load,
    connect: impl AsyncFn(SocketAddr) -> Result<C>,
    exchange: impl AsyncFn(&mut C, Range<u64>) -> Result<()>,
) -> Result<Sample> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let sample = runtime.block_on(async {
        let mut clients = Vec::new();
        for address in addresses.iter().cycle().take(load.clients) {
            clients.push(connect(*address).await?);
        }
        drive(&mut clients, load, exchange).await
    });
    sample.with_context(|| format!("failed to send requests to {addresses:?}"))
}

async fn drive<C>(
    clients: &mut [C],
    load: Load,
    exchange: impl AsyncFn(&mut C, Range<u64>) -> Result<()>,
) -> Result<Sample> {
    let start = Instant::now();
    // `measured_from` is `None` until the first reply, if that starts the measurement.
    let (measured_from, end, total) = match load.until {
        Until::Time { warm_up, measured } => {
            (Some(start + warm_up), Some(start + warm_up + measured), u64::MAX)
        }
        Until::Requests(total) => (Some(start), None, total),
        Until::RequestsAfterFirst(total) => (None, None, total),
    };
    let (measured_from, sample) = (Cell::new(measured_from), RefCell::new(Sample::default()));
    let run_client = async |client: &mut C| -> Result<()> {
        loop {
            let (sent_at, first) = (Instant::now(), sample.borrow().requests);
            let count = load.pipeline.min(total - first);
            if count == 0 || first > 0 && end.is_some_and(|end| sent_at >= end) {
                return Ok(());
            }
            sample.borrow_mut().requests += count;
            let replies =
                tokio::time::timeout(REQUEST_TIMEOUT, exchange(client, first..first + count));
            replies.await.context("the server stopped replying")??;
            let (now, mut sample) = (Instant::now(), sample.borrow_mut());
            match measured_from.get() {
                None => measured_from.set(Some(now)),
                Some(from) if now < from => {}
                Some(from) => {
                    sample.record(count, now - sent_at);
                    sample.elapsed = now - from;
                }
            }
        }
    };
    FuturesUnordered::from_iter(clients.iter_mut().map(run_client)).try_collect::<()>().await?;
    Ok(sample.into_inner())
}

/// Runs `load` with RESP requests, which `request` appends to a buffer by their number. Each reply must have `events`
/// events, if that is given.
pub(crate) fn resp(
    addresses: &[SocketAddr],
    load: Load,
    events: Option<u64>,
    request: impl Fn(u64, &mut Vec<u8>),
) -> Result<Sample> {
    run(addresses, load, LightClient::connect, async |client, numbers| {
        let count = numbers.end - numbers.start;
        numbers.for_each(|number| request(number, &mut client.out));
        let found = client.exchange(count, |_| {}).await?;
        events.map_or(Ok(()), |events| expect_events(found, events * count))
    })
}

pub(crate) fn expect_events(found: u64, expected: u64) -> Result<()> {
    ensure!(found == expected, "received {found} events, expected {expected}");
    Ok(())
}

impl LightClient {
    pub(crate) async fn connect(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream,
            out: Vec::new(),
            buffer: vec![0; READ_BYTES],
            replies: Replies::default(),
        })
    }

    /// Sends `out`, waits for `count` replies, and returns the number of events in them. `observe` sees the bytes of
    /// each read, which need not end at a reply boundary. Fails on an error reply.
    pub(crate) async fn exchange(
        &mut self,
        count: u64,
        mut observe: impl FnMut(&[u8]),
    ) -> Result<u64> {
        self.stream.write_all(&self.out).await?;
        self.out.clear();
        let mut complete = 0;
        while complete < count {
            let len = self.stream.read(&mut self.buffer).await?;
            ensure!(len > 0, "the server closed the connection");
            observe(&self.buffer[..len]);
            complete += self.replies.feed(&self.buffer[..len]) as u64;
            if let Some(text) = self.replies.first_error.take() {
                bail!("the server replied: {text}");
            }
        }
        ensure!(complete == count, "the server sent more replies than it got requests");
        Ok(std::mem::take(&mut self.replies.payloads) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the sample and the batches of a run whose clients have no server.
    fn batches(load: Load) -> (Sample, Vec<Range<u64>>) {
        let (batches, address) = (RefCell::new(Vec::new()), ([127, 0, 0, 1], 0).into());
        let sample = run(
            &[address],
            load,
            async |_| Ok(()),
            async |(), numbers| {
                batches.borrow_mut().push(numbers);
                tokio::task::yield_now().await;
                Ok(())
            },
        );
        (sample.unwrap(), batches.into_inner())
    }

    #[test]
    fn each_request_is_sent_once() {
        let (sample, batches) =
            batches(Load { clients: 2, pipeline: 4, until: Until::Requests(10) });
        assert_eq!(batches, [0..4, 4..8, 8..10]);
        assert_eq!((sample.replies, sample.requests), (10, 10));
    }

    #[test]
    fn a_warm_up_counts_for_the_cpu_time_but_not_for_the_rate() {
        let (sample, _) = batches(Load::serial(Until::RequestsAfterFirst(3)));
        assert_eq!((sample.replies, sample.requests), (2, 3));
    }

    #[test]
    fn a_turn_without_time_sends_one_batch() {
        let (sample, _) = batches(Load::serial(Until::at_least(Duration::ZERO)));
        assert_eq!((sample.replies, sample.requests), (1, 1));
    }
}
