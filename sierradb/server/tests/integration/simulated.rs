//! A server on a simulated machine, for tests of timing. Simulated time does not depend on the load of the test machine.

mod admission;
mod cluster;
mod groups;
mod lagging;
mod logins;
mod machines;
mod net;
mod nodes;
mod placement;
mod remote_reads;
mod replay;
mod routing;
mod turns;
mod users;

use std::path::Path;
use std::time::Duration;

use clap::Parser;
use sierradb_io::sim::{Latency, SimConfig, SimHost, run_with};
use sierradb_io::{Io, Stream};
use sierradb_protocol::Value;
use sierradb_server::Server;
use sierradb_server::flags::{Command, Flags};
use sierradb_server::tool::{run_import, run_ping};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::resp::{Fields, info_field, read_value, text};
use crate::wire::harness::launch_on;

/// Runs `test` with a new server that has these TOML settings, and a connection to it.
pub(crate) fn simulate(settings: &str, test: impl AsyncFnOnce(&SimServer, SimClient)) {
    run_with(1, SimConfig::default(), async |host| {
        let server = SimServer::start(&host, settings).await;
        test(&server, server.connect().await).await;
        server.stop().await;
    });
}

/// Pipelines `count` copies of the inline `requests`, and asserts from the elapsed time that their appends are batched
/// into few disk syncs.
pub(crate) fn assert_shares_syncs(requests: &'static str, count: u16) {
    let latency = Some(Latency { base_us: 10_000, per_mib_us: 0, tail_us: 0 });
    run_with(1, SimConfig { latency, ..SimConfig::default() }, async |host| {
        let server = SimServer::start(&host, "").await;
        let mut client = server.connect().await;
        let mut send = async |count: u16| {
            let pipeline = requests.repeat(count.into());
            client.raw(&pipeline).await;
            for _ in pipeline.lines() {
                assert!(!matches!(client.reply().await, Value::Error { .. }));
            }
        };
        send(1).await; // the first append also prepares the segment
        let (((), one), ((), all)) = (server.timed(send(1)).await, server.timed(send(count)).await);
        assert!(all < one * u32::from(count) / 20, "one took {one:?}, and {count} took {all:?}");
    });
}

/// Returns the code and the message of an error reply.
pub(crate) fn error_text(reply: &Value) -> String {
    let Value::Error { code, text } = reply else { panic!("{reply:?} is no error") };
    format!("{code} {text}")
}

/// Returns the sequences of the events in a page or a batch.
fn sequences(reply: &Value) -> Vec<i64> {
    reply.list("events").iter().map(|it| it.int("partition_sequence")).collect()
}

pub(crate) struct SimServer {
    pub(crate) host: SimHost,
    pub(crate) io: Io,
    server: Server,
}

impl SimServer {
    /// Boots `host` and starts a server with these TOML settings.
    pub(crate) async fn start(host: &SimHost, settings: &str) -> Self {
        let io = host.boot();
        let server = launch_on(io.clone(), Path::new("/"), settings).await;
        Self { host: host.clone(), io, server }
    }

    pub(crate) async fn connect(&self) -> SimClient {
        self.connect_to(self.server.local_addr().port()).await
    }

    pub(crate) async fn connect_to(&self, port: u16) -> SimClient {
        let stream = self.io.net().connect("127.0.0.1", port).await.unwrap();
        SimClient { stream, input: Vec::new() }
    }

    /// Sends an inline command on a new connection, and lets it run for 10 ms. The reply is left unread.
    async fn begin(&self, line: &str) -> SimClient {
        let mut client = self.connect().await;
        client.raw(format!("{line}\r\n")).await;
        self.io.sleep(Duration::from_millis(10)).await;
        client
    }

    /// Runs `work`, and returns its result and its duration in simulated time.
    pub(crate) async fn timed<T>(&self, work: impl Future<Output = T>) -> (T, Duration) {
        let before = self.host.sim_time();
        (work.await, self.host.sim_time() - before)
    }

    /// Runs `work`, and asserts that it takes less than `limit_ms` of simulated time.
    pub(crate) async fn within<T>(&self, limit_ms: u64, work: impl Future<Output = T>) -> T {
        let (result, took) = self.timed(work).await;
        assert!(took < Duration::from_millis(limit_ms), "took {took:?}");
        result
    }

    /// Runs `ping` or `import` on the simulated machine, and returns the exit code.
    pub(crate) async fn run(&self, line: &str) -> u8 {
        match Flags::try_parse_from(format!("sierradb {line}").split(' ')).unwrap().command {
            Some(Command::Ping(args)) => run_ping(&self.io, &args).await.unwrap(),
            Some(Command::Import(args)) => run_import(&self.io, &args).await.unwrap(),
            other => panic!("{other:?} is not supported"),
        }
    }

    pub(crate) async fn stop(self) {
        self.server.stop().await;
    }
}

/// A connection over the simulated network.
pub(crate) struct SimClient {
    pub(crate) stream: Box<dyn Stream>,
    input: Vec<u8>,
}

impl SimClient {
    pub(crate) async fn raw(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.write_all(bytes.as_ref()).await.unwrap();
    }

    pub(crate) async fn reply(&mut self) -> Value {
        loop {
            let mut unread = self.input.as_slice();
            if let Ok(reply) = read_value(&mut unread) {
                self.input = unread.to_vec();
                return reply;
            }
            assert_ne!(self.stream.read_buf(&mut self.input).await.unwrap(), 0, "disconnected");
        }
    }

    /// Sends an inline command and returns the reply.
    pub(crate) async fn call(&mut self, line: &str) -> Value {
        self.raw(format!("{line}\r\n")).await;
        self.reply().await
    }

    /// Sends an inline command that must not fail, and returns the reply.
    pub(crate) async fn succeed(&mut self, line: &str) -> Value {
        let reply = self.call(line).await;
        assert!(!matches!(reply, Value::Error { .. }), "{line}: {reply:?}");
        reply
    }

    /// Reads until the server closes the connection.
    pub(crate) async fn rest(mut self) -> String {
        self.stream.read_to_end(&mut self.input).await.unwrap();
        String::from_utf8(self.input).unwrap()
    }

    /// Returns a numeric field of a section of `INFO`.
    pub(crate) async fn counter(&mut self, section: &str, name: &str) -> u64 {
        info_field(&text(&self.call(&format!("INFO {section}")).await), name).parse().unwrap()
    }

    pub(crate) async fn count_events(&mut self, stream: &str) -> usize {
        self.call(&format!("ESCAN {stream} - +")).await.list("events").len()
    }
}
