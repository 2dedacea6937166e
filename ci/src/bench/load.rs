//! The load generator: one thread, many connections, each with one batch of requests in flight.

use super::grpc::{Calls, Method};
use super::histogram::Histogram;
use super::replies::Replies;
use crate::error::Failure;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const READ_BYTES: usize = 256 * 1024;
/// The maximum number of readiness events per poll.
const EVENTS_MAX: usize = 1_024;
/// The load generator fails if the server sends nothing for this long.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The concurrency and duration of a load generator run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    pub(crate) clients: usize,
    /// Requests that a client sends before it waits for their replies.
    pub(crate) pipeline: usize,
    pub(crate) until: StopCondition,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum StopCondition {
    /// Measures for `measured`, after an unmeasured warm-up.
    Time {
        warm_up: Duration,
        measured: Duration,
    },
    Requests(u64),
    /// Sends this many requests, but starts measuring at the first reply.
    RequestsAfterFirst(u64),
}

impl StopCondition {
    /// Measures for `measured`, after a short warm-up.
    pub(crate) fn after(measured: Duration) -> Self {
        Self::Time { warm_up: measured / 6, measured }
    }
}

pub(crate) trait Source {
    /// Returns the encoded request with the zero-based index `sent`, which `client` will send.
    fn request(&mut self, sent: u64, client: usize) -> &[u8];

    /// Returns a follow-up request, if any, for the client to send once its first request is answered. The pair is
    /// measured as one request, and the follow-up's reply must contain no events. Requires a pipeline depth of 1.
    fn follow_up(&mut self, _client: usize) -> Option<&[u8]> {
        None
    }

    /// Returns the number of events that each reply must contain, or `None` to skip the check.
    fn events_per_reply(&self) -> Option<usize> {
        None
    }

    /// Returns the method to call if the requests are gRPC messages instead of RESP commands. Such requests allow
    /// neither pipelines nor follow-ups.
    fn grpc_method(&self) -> Option<Method> {
        None
    }

    /// Observes the bytes of each socket read. They need not end at a reply boundary.
    fn observe_bytes(&mut self, _bytes: &[u8]) {}
}

pub(crate) struct LoadResult {
    pub(crate) replies: u64,
    /// The total number of replies, including replies received before or after the measured period.
    pub(crate) all_replies: u64,
    pub(crate) elapsed: Duration,
    pub(crate) latency: Histogram,
}

impl LoadResult {
    /// Adds the results of a later run.
    pub(super) fn add(&mut self, later: &Self) {
        self.replies += later.replies;
        self.all_replies += later.all_replies;
        self.elapsed += later.elapsed;
        self.latency.add(&later.latency);
    }

    /// Returns the number of replies per second.
    pub(crate) fn rate(&self) -> f64 {
        let replies = u32::try_from(self.replies).map_or(f64::from(u32::MAX), f64::from);
        replies / self.elapsed.as_secs_f64().max(1e-9)
    }
}

/// Runs `load` against the servers at `addresses`, with the clients spread evenly over them. An error reply fails the
/// run, so that rejected requests never count as throughput.
pub(crate) fn run(
    addresses: &[SocketAddr],
    load: Load,
    requests: &mut impl Source,
) -> Result<LoadResult, Failure> {
    drive(addresses, load, requests)
        .map_err(|source| Failure::Load { addresses: addresses.to_vec(), source })
}

fn drive(
    addresses: &[SocketAddr],
    load: Load,
    requests: &mut impl Source,
) -> io::Result<LoadResult> {
    let mut poll = Poll::new()?;
    let mut events = Events::with_capacity(EVENTS_MAX);
    let mut clients = Vec::with_capacity(load.clients);
    for (index, address) in addresses.iter().cycle().take(load.clients).enumerate() {
        let mut client = Client::connect(index, *address, requests.grpc_method())?;
        let interest = Interest::READABLE | Interest::WRITABLE;
        poll.registry().register(&mut client.stream, Token(index), interest)?;
        clients.push(client);
    }
    let mut progress = Progress::new(load);
    for client in &mut clients {
        progress.next_batch(client, requests)?;
    }
    let mut buffer = vec![0; READ_BYTES];
    while progress.under_way > 0 {
        poll.poll(&mut events, Some(REPLY_TIMEOUT))?;
        if events.is_empty() {
            return Err(io::Error::new(ErrorKind::TimedOut, "the server stopped replying"));
        }
        let now = Instant::now();
        for event in &events {
            let Some(client) = clients.get_mut(event.token().0) else { continue };
            if event.is_writable() {
                client.flush()?;
            }
            if event.is_readable() {
                let complete = client.receive(&mut buffer, requests)?;
                if complete > 0 && client.follow_up(requests)? {
                    continue;
                }
                progress.count(client, complete, now);
                if client.waiting == 0 && complete > 0 {
                    progress.next_batch(client, requests)?;
                }
            }
        }
    }
    Ok(progress.into_result())
}

/// The timing and request counters of one load generator run.
struct Progress {
    load: Load,
    counting_from: Instant,
    ends: Option<Instant>,
    sent: u64,
    under_way: usize,
    last_reply: Instant,
    measured: LoadResult,
}

impl Progress {
    fn new(load: Load) -> Self {
        let now = Instant::now();
        let (counting_from, ends) = match load.until {
            StopCondition::Time { warm_up, measured } => {
                (now + warm_up, Some(now + warm_up + measured))
            }
            StopCondition::Requests(_) | StopCondition::RequestsAfterFirst(_) => (now, None),
        };
        let latency = Histogram::new();
        let measured = LoadResult { replies: 0, all_replies: 0, elapsed: Duration::ZERO, latency };
        Self { load, counting_from, ends, sent: 0, under_way: 0, last_reply: now, measured }
    }

    fn next_batch(&mut self, client: &mut Client, requests: &mut impl Source) -> io::Result<()> {
        let now = Instant::now();
        let size = match self.load.until {
            StopCondition::Time { .. } if self.ends.is_some_and(|ends| now >= ends) => 0,
            StopCondition::Time { .. } => self.load.pipeline,
            StopCondition::Requests(total) | StopCondition::RequestsAfterFirst(total) => {
                let left = usize::try_from(total.saturating_sub(self.sent)).unwrap_or(usize::MAX);
                left.min(self.load.pipeline)
            }
        };
        if size == 0 {
            return Ok(());
        }
        client.out.drain(..client.written);
        client.written = 0;
        for _ in 0..size {
            let request = requests.request(self.sent, client.number);
            match &mut client.protocol {
                Protocol::Resp(_) => client.out.extend_from_slice(request),
                Protocol::Grpc(calls) => calls.call(request, &mut client.out),
            }
            self.sent += 1;
        }
        (client.waiting, client.sent_at, client.has_followed_up) = (size, now, false);
        client.events_due = requests.events_per_reply().map(|events| events * size);
        self.under_way += size;
        client.flush()
    }

    fn count(&mut self, client: &Client, complete: usize, now: Instant) {
        self.under_way = self.under_way.saturating_sub(complete);
        let is_first = self.measured.all_replies == 0;
        self.measured.all_replies += u64::try_from(complete).unwrap_or(0);
        self.last_reply = now;
        if is_first && matches!(self.load.until, StopCondition::RequestsAfterFirst(_)) {
            self.counting_from = now;
            return;
        }
        let in_time = now >= self.counting_from && self.ends.is_none_or(|ends| now < ends);
        for _ in 0..if in_time { complete } else { 0 } {
            self.measured.replies += 1;
            self.measured.latency.record(now.saturating_duration_since(client.sent_at));
        }
    }

    fn into_result(mut self) -> LoadResult {
        let end = self.ends.unwrap_or(self.last_reply);
        self.measured.elapsed = end.saturating_duration_since(self.counting_from);
        self.measured
    }
}

/// The parser state of a connection.
enum Protocol {
    Resp(Replies),
    Grpc(Calls),
}

impl Protocol {
    /// Parses the next bytes and returns the number of replies that they complete. May add bytes to send to `out`.
    fn feed(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> io::Result<usize> {
        match self {
            Self::Resp(replies) => match (replies.feed(bytes), replies.first_error.take()) {
                (complete, None) => Ok(complete),
                (_, Some(text)) => Err(io::Error::other(format!("the server replied: {text}"))),
            },
            Self::Grpc(calls) => calls.feed(bytes, out),
        }
    }

    fn take_event_count(&mut self) -> usize {
        std::mem::take(match self {
            Self::Resp(replies) => &mut replies.payloads,
            Self::Grpc(calls) => &mut calls.payloads,
        })
    }
}

/// A connection with at most one batch in flight.
struct Client {
    number: usize,
    stream: TcpStream,
    out: Vec<u8>,
    written: usize,
    protocol: Protocol,
    waiting: usize,
    /// The number of events expected in the replies to the current batch.
    events_due: Option<usize>,
    sent_at: Instant,
    has_followed_up: bool,
}

impl Client {
    fn connect(number: usize, address: SocketAddr, method: Option<Method>) -> io::Result<Self> {
        let stream = std::net::TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        Ok(Self {
            number,
            stream: TcpStream::from_std(stream),
            out: Vec::new(),
            written: 0,
            protocol: match method {
                None => Protocol::Resp(Replies::default()),
                Some(method) => Protocol::Grpc(Calls::new(method)),
            },
            waiting: 0,
            events_due: None,
            sent_at: Instant::now(),
            has_followed_up: false,
        })
    }

    /// Sends the follow-up to the request that was just answered. Returns false if there is no follow-up left to send.
    fn follow_up(&mut self, requests: &mut impl Source) -> io::Result<bool> {
        if self.has_followed_up {
            return Ok(false);
        }
        let Some(request) = requests.follow_up(self.number) else { return Ok(false) };
        self.out.clear();
        self.out.extend_from_slice(request);
        (self.written, self.waiting, self.events_due) = (0, 1, Some(0));
        self.has_followed_up = true;
        self.flush().map(|()| true)
    }

    fn flush(&mut self) -> io::Result<()> {
        while let Some(rest) = self.out.get(self.written..).filter(|rest| !rest.is_empty()) {
            match self.stream.write(rest) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => self.written += written,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Drains the socket and returns the number of completed replies.
    fn receive(&mut self, buffer: &mut [u8], requests: &mut impl Source) -> io::Result<usize> {
        let mut complete = 0;
        loop {
            let read = match self.stream.read(buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(read) => read,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            let bytes = buffer.get(..read).unwrap_or_default();
            requests.observe_bytes(bytes);
            complete += self.protocol.feed(bytes, &mut self.out)?;
            self.flush()?;
            if read < buffer.len() {
                break; // the socket is drained, so new data raises a new event
            }
        }
        if complete > self.waiting {
            return Err(io::Error::new(ErrorKind::InvalidData, "more replies than requests"));
        }
        self.waiting -= complete;
        if self.waiting == 0
            && let Some(due) = self.events_due.take()
        {
            let found = self.protocol.take_event_count();
            if found != due {
                return Err(io::Error::other(format!("received {found} events, expected {due}")));
            }
        }
        Ok(complete)
    }
}
