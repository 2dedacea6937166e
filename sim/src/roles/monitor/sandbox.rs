//! The server of a [script](super::script): a single node with in-memory sockets and a [manual clock](super::clock).

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_util::FutureExt;
use serde_json::Value as Json;
use sierradb_io::sim::SimHost;
use sierradb_io::{Io, Stream};
use sierradb_server::Server;
use sierradb_server::config::{self, ConfigFile, MachineInfo, Sources};
use tokio::io::{AsyncRead, ReadBuf};

use super::clock::ManualClock;
use super::compare::{to_json, violation};
use super::http::{self, HTTP_PORT, Message};
use crate::disks::DIR;
use crate::roles::scratch::{PORT, scratch_violation};
use crate::roles::split_args;
use crate::violation::CheckResult;
use crate::workload::context::{sleep_ms, timeout_after};
use crate::workload::wire::{RespConnection, WireError};

/// The simulated time in which the server finishes any work that is not stalled.
pub(super) const WORK_MS: u64 = 100;

/// The fake `/proc/self/status`, from which the server reads its memory usage.
const STATUS: &str = "Name:\tsierradb\nVmHWM:\t  7000 kB\nVmRSS:\t  5000 kB\nRssAnon:\t  3000 kB\n";

/// The fake `/proc/self/stat`: 1.5 s of user time and 0.07 s of system time.
const STAT: &str = "4711 (sierra) db) S 1 2 3 4 5 6 7 8 9 10 150 7 0 0 20";

/// The sandbox's ACL users: `second` has all permissions, `reader` may access only the stream `s0` and may not run
/// `DBSIZE`, and `mute` has no permissions.
const USERS: &str = "user second on nopass ~* &* +@all\n\
                     user reader on nopass ~s0 +@all -dbsize\n\
                     user mute on nopass -@all";

pub(super) struct Sandbox {
    pub(super) host: SimHost,
    pub(super) io: Io,
    pub(super) clock: Arc<ManualClock>,
    /// The open connections by id, each with its local address.
    pub(super) connections: BTreeMap<u64, (String, RespConnection<Box<dyn Stream>>)>,
    /// The reply to `HELLO 3` on connection 1.
    pub(super) hello: Json,
    _server: Server,
}

impl Sandbox {
    /// Starts a server, which kills any earlier one on `host`, and opens connection 1.
    pub(super) async fn start(
        host: SimHost,
        clock: Arc<ManualClock>,
        settings: &[(&'static str, &str)],
    ) -> CheckResult<Self> {
        host.make_dir(DIR);
        host.put_file("/proc/self/status", STATUS.as_bytes());
        host.put_file("/proc/self/stat", STAT.as_bytes());
        let text = format!(
            "dir = '{DIR}'
            auth.users = {USERS:?}
            segment.size_bytes = 131072
            storage.min_free_bytes = 1048576
            debug.op_log_bytes = 1048576
            network.client_address = '127.0.0.1:{PORT}'
            http.address = '127.0.0.1:{HTTP_PORT}'"
        );
        let file = Some(ConfigFile { name: "monitor.toml".to_owned(), text });
        let flags = settings.iter().map(|it| ("--flag", it.0, it.1.to_owned())).collect();
        let machine = MachineInfo { cores: 4, process_id: 4_711, ..MachineInfo::default() };
        let loaded = config::load(&Sources { file, flags, ..Sources::default() });
        let mut config =
            loaded.and_then(|it| config::check(it, &machine)).map_err(scratch_violation)?;
        config.cap_clients_by_fd_limit(400);
        let io = host.boot().with_clock(clock.clone());
        let started = clock.run_advancing(Server::start(io.clone(), config)).await;
        let started = started.ok_or_else(|| violation("script", "the startup hangs"))?;
        let (_server, connections) = (started.map_err(scratch_violation)?, BTreeMap::new());
        let mut sandbox = Self { host, io, clock, connections, hello: Json::Null, _server };
        sandbox.hello = sandbox.request(1, "HELLO 3").await?.pop().unwrap_or_default();
        sandbox.request(1, "INFO server").await?;
        Ok(sandbox)
    }

    pub(super) async fn dial(&self, port: u16) -> CheckResult<Box<dyn Stream>> {
        let stream = self.io.net().connect("127.0.0.1", port).await.map_err(scratch_violation)?;
        sleep_ms(1).await;
        Ok(stream)
    }

    /// Sends a request on connection `id`, which opens on first use.
    pub(super) async fn send(&mut self, id: u64, line: &str) -> CheckResult {
        let connection = match self.connections.remove(&id) {
            Some(open) => open,
            None => self
                .dial(PORT)
                .await
                .map(|it| (it.local_addr().to_string(), RespConnection::new(it)))?,
        };
        let (_, wire) = self.connections.entry(id).or_insert(connection);
        wire.send(&[split_args(line)]).await.map_err(scratch_violation)
    }

    pub(super) async fn request(&mut self, id: u64, line: &str) -> CheckResult<Vec<Json>> {
        self.send(id, line).await?;
        let mut replies = Vec::new();
        // A long reply arrives in parts, each of which fills the socket's buffer.
        for _ in 0..10 {
            sleep_ms(WORK_MS / 10).await;
            replies.extend(self.read(id)?);
        }
        Ok(replies)
    }

    /// Returns what has arrived on a connection, and `(closed)` if it has ended. No other task runs meanwhile.
    pub(super) fn read(&mut self, id: u64) -> CheckResult<Vec<Json>> {
        let mut replies = Vec::new();
        while let Some((_, wire)) = self.connections.get_mut(&id) {
            let next = tokio::task::unconstrained(wire.next()).now_or_never();
            match next {
                None => break,
                Some(Ok(value)) => replies.push(to_json(&value)),
                Some(Err(WireError::Malformed(what))) => return Err(violation("script", what)),
                Some(Err(WireError::Ended(_))) => {
                    self.connections.remove(&id);
                    replies.push("(closed)".into());
                }
            }
        }
        Ok(replies)
    }

    pub(super) async fn http(&self, request: &str) -> CheckResult<Message> {
        let exchange = http::send_request(self.dial(HTTP_PORT).await?, request);
        let response = timeout_after(WORK_MS, exchange).await.flatten();
        response.ok_or_else(|| violation("script", format!("{request} got no response")))
    }
}

/// Appends the bytes already received on `stream` to `input`, without letting other tasks run. Returns whether the
/// stream has ended.
pub(super) fn read_available(stream: &mut Box<dyn Stream>, input: &mut Vec<u8>) -> bool {
    let mut buffer = [0; 4_096];
    let read_all = std::future::poll_fn(|_| {
        loop {
            let mut part = ReadBuf::new(&mut buffer);
            let mut context = Context::from_waker(Waker::noop());
            match Pin::new(&mut *stream).poll_read(&mut context, &mut part) {
                Poll::Pending => return Poll::Ready(false),
                Poll::Ready(Ok(())) if !part.filled().is_empty() => input.extend(part.filled()),
                Poll::Ready(_) => return Poll::Ready(true),
            }
        }
    });
    tokio::task::unconstrained(read_all).now_or_never().unwrap_or(false)
}
