//! Checks that the HTTP port, `ping` and `cluster` report a full or failed disk for exactly as long as the fault lasts,
//! and that appends get the right errors if the disk stalls.

use std::time::Duration;

use serde_json::{Value as Json, json};
use sierradb_io::sim::{Fault, OpFault, Target};
use sierradb_io::{DiskOp, Prng};

use super::clock::{MILLI, SECOND};
use super::connection::take_arrived;
use super::lifecycle::{MIN_FREE_BYTES, SEGMENT_BYTES};
use super::traffic::{Append, any_stream};
use super::{CONTROL, PORT, Sandbox, settle};
use crate::roles::monitor::compare::{ensure, error_code, field, number, pick, same, violation};
use crate::roles::monitor::figures::Figures;
use crate::roles::monitor::http::{self, HTTP_PORT, Message};
use crate::roles::monitor::tools::{self, Exit, FAILED, Readiness, UNCHECKED};
use crate::violation::Checked;
use crate::workload::stage::{sleep_ms, within_ms};

/// The maximum number of open connections on the HTTP port.
const HTTP_CONNECTIONS: usize = 64;

/// How long a disk stalls, in simulated time. The server's manual clock does not advance with it.
const STALL_MS: u64 = 500;

/// The interval at which the server checks for timed-out appends.
const EXPIRY_US: u64 = 250 * MILLI;

impl Sandbox {
    /// Injects `fault` into the next operation `op` on a segment file.
    pub(super) fn fault_next(&self, op: DiskOp, fault: OpFault) {
        let target = Target::Suffix(".seg".to_owned());
        self.host.inject(Fault::On { op, target, after: 0, fault });
    }

    /// Sends an HTTP request, which must be answered without any time passing.
    pub(super) async fn http(&self, request: &str, headers: &str) -> Checked<Message> {
        let exchange = http::exchange(self.dial(HTTP_PORT).await?, request, headers);
        let response = within_ms(100, exchange).await.flatten();
        response.ok_or_else(|| violation("http/no-response", format!("{request} got no response")))
    }

    async fn expect_http(&self, request: &str, status: &str, body: &str) -> Checked {
        let response = self.http(request, "").await?;
        let allowed = if status == "405" { "GET, HEAD" } else { "" };
        let found = (response.status(), response.body.trim_end(), response.header("allow"));
        same("http/response", request, found, (status, body, allowed))
    }

    /// Sends valid and invalid HTTP requests, sometimes while idle connections exhaust the HTTP connection limit.
    pub(super) async fn request_http(&mut self, draw: &mut Prng) -> Checked {
        let mut idle = Vec::new();
        for _ in 0..pick(draw, &[1, 1, HTTP_CONNECTIONS - 1, HTTP_CONNECTIONS]) {
            idle.push(self.dial(HTTP_PORT).await?);
        }
        settle().await;
        self.expect_http("GET /livez", "200", "alive").await?;
        settle().await;
        let mut closed =
            || idle.iter_mut().map(|it| take_arrived(it, &mut Vec::new())).collect::<Vec<_>>();
        let found = closed();
        let expected =
            (0..found.len()).map(|at| at == 0 && found.len() == HTTP_CONNECTIONS).collect();
        same("http/slots", "the list of evicted connections", &found, &expected)?;
        self.advance(5 * SECOND - 1).await?;
        same("http/timeout", "the list of closed connections", closed(), found)?;
        self.advance(1).await?;
        same("http/timeout", "an open connection after 5 s", closed().contains(&false), false)?;
        self.expect_http("GET /readyz?verbose", "200", "ready").await?;
        self.expect_http("HEAD /livez", "200", "").await?;
        self.expect_http("POST /metrics", "405", "use GET or HEAD").await?;
        self.expect_http("GET /", "404", "not found; try /metrics, /livez or /readyz").await?;
        let (len, status) = pick(draw, &[(8_000, "200"), (40_000, "431")]);
        let response = self.http("GET /livez", &format!("Cookie: {}\r\n", "c".repeat(len))).await?;
        same("http/response", "the status for a long head", response.status(), status)
    }

    /// Runs a command-line tool that opens one connection. The tool's requests are excluded from the request log check.
    async fn tool(&mut self, line: &str, http_address: Option<&str>) -> Checked<Exit> {
        self.make_room().await;
        let line = format!("{line} --server 127.0.0.1:{PORT}");
        let exit = within_ms(1_000, Box::pin(tools::run(&self.io, &line, http_address))).await;
        self.process.accepted += 1;
        self.process.tool_ids.push(self.process.accepted);
        settle().await;
        exit.ok_or_else(|| violation("tool/hangs", format!("`{line}` does not end")))
    }

    /// Checks `/readyz` and all forms of `ping` against the number of buckets that refuse appends.
    async fn check_readiness(&mut self) -> Checked {
        let info = self.info("persistence").await?;
        let cause = info.get("persistence.append_refusing_cause").unwrap_or_default();
        let expected = Readiness::of(self.process.refusing, self.setup.buckets().into(), cause);
        expected.check(&self.http("GET /readyz", "").await?)?;
        self.expect_http("GET /livez", "200", "alive").await?;
        let http = format!("127.0.0.1:{HTTP_PORT}");
        for line in ["ping", "ping --user mute --login-optional"] {
            let exit = self.tool(line, Some(&http)).await?;
            exit.expect(expected.code, &expected.message)?;
            exit.ensure((exit.out == "PONG\n") == (expected.code == 0), "PONG exactly on success")?;
        }
        self.tool("ping --alive", None).await?.expect(0, "")
    }

    /// Runs `ping` and `cluster` against the healthy server.
    pub(super) async fn run_tools(&mut self, draw: &mut Prng) -> Checked {
        self.check_readiness().await?;
        let cases = [
            ("ping --user mute", None, FAILED, "NOPERM"),
            ("ping --user mute --alive", None, 0, ""),
            ("ping --user mute --login-optional", None, 0, "was not checked for accepting appends"),
            (
                "ping --user mute --login-optional",
                Some("127.0.0.1:1"),
                FAILED,
                "failed to get http://127.0.0.1:1/readyz",
            ),
            ("cluster can-stop 0", None, FAILED, "it is a single-node server"),
            (
                "cluster can-stop 1",
                None,
                UNCHECKED,
                "node 1 does not exist: `sierradb cluster status --server 127.0.0.1:9090`",
            ),
            ("cluster status --user mute", None, FAILED, "NOPERM"),
            ("cluster pause", None, FAILED, "this is a single-node server"),
        ];
        for _ in 0..3 {
            let (line, http_address, code, message) = pick(draw, &cases);
            self.tool(line, http_address).await?.expect(code, message)?;
        }
        let exit = self.tool(pick(draw, &["cluster status", "cluster wait"]), None).await?;
        exit.expect(0, "")?;
        let buckets = self.setup.buckets();
        let table = format!(
            "node  status   state     holds  leads  clients\n   0  up       active    {buckets:>5}  {buckets:>5}  127.0.0.1:{PORT}\n"
        );
        exit.ensure(exit.out == table, &table)?;
        // Nothing listens on this port of the sandbox.
        tools::run(&self.io, "ping --alive --server 127.0.0.1:1", None)
            .await
            .expect(FAILED, "failed to connect")
    }

    /// Sends an append that must fail with one of these codes.
    async fn refused_append(
        &mut self,
        draw: &mut Prng,
        stream: &'static str,
        codes: &[&str],
    ) -> Checked {
        let before = self.info("all").await?;
        let append = self.draw_append(draw, stream, 100);
        let pending = self.send_append(CONTROL, &append).await?;
        let reply = self.finish(pending).await?;
        let is_refused = error_code(&reply).is_some_and(|code| codes.contains(&code));
        ensure(is_refused, "sandbox/append", || {
            format!("an append got {reply}; expected {codes:?}")
        })?;
        self.check_errors_counted(&before, error_code(&reply).as_slice()).await
    }

    /// Checks that `INFO` has counted one failed call for each of `codes` since `before`.
    async fn check_errors_counted(&mut self, before: &Figures, codes: &[&str]) -> Checked {
        let after = self.info("all").await?;
        // The last field is `count` in `errorstats`, and `failed_calls` in `commandstats`.
        let sum = |info: &Figures, prefix: &str| -> usize {
            let last_field = |line: &str| line.rsplit('=').next()?.parse::<usize>().ok();
            info.below(prefix).into_values().filter_map(last_field).sum()
        };
        let check = |prefix: &str, added: usize| {
            same("sandbox/errors", prefix, sum(&after, prefix), sum(before, prefix) + added)
        };
        for code in codes {
            let added = codes.iter().filter(|it| *it == code).count();
            check(&format!("errorstats.errorstat_{code}"), added)?;
        }
        check("commandstats.", codes.len())
    }

    /// Checks that the journal, `INFO`, metrics and readiness probes all report that `buckets` refuse appends. Returns
    /// each bucket's last journal line.
    async fn check_refusing(&mut self, draw: &mut Prng, buckets: &[u64]) -> Checked<Vec<Json>> {
        self.process.refusing = buckets.len();
        let lines = self.sampled_events("bucket").await?;
        let last_of = |bucket| lines.iter().rfind(|line| number(line, "bucket") == bucket).cloned();
        let last: Vec<Json> = (0..self.setup.buckets().into()).filter_map(last_of).collect();
        for bucket in buckets {
            let is_told = last
                .iter()
                .any(|it| number(it, "bucket") == *bucket && field(it, "refusing").is_string());
            ensure(is_told, "journal/bucket", || {
                format!("bucket {bucket} refuses appends, but the journal has {last:?}")
            })?;
        }
        self.verify(draw).await?;
        let status = self.ask(CONTROL, "ECLUSTER STATUS").await?;
        let found = ["ready", "without_leader", "quarantined"].map(|name| field(&status, name));
        same("cluster/status", "the status", json!(found), json!([buckets.is_empty(), 0, 0]))?;
        self.check_readiness().await?;
        Ok(last)
    }

    /// Fills the disk and frees it again. Checks that appends are refused until the free space exceeds
    /// `storage.min_free_bytes` by one segment.
    pub(super) async fn fill_disk(&mut self, draw: &mut Prng) -> Checked {
        let (all, stream) = (Vec::from_iter(0..self.setup.buckets().into()), any_stream(draw));
        for free_bytes in [MIN_FREE_BYTES - 1, MIN_FREE_BYTES + SEGMENT_BYTES - 1] {
            self.host.inject(Fault::Free);
            self.host.inject(Fault::Fill { free_bytes });
            self.advance(SECOND).await?;
            self.refused_append(draw, stream, &["MISCONF"]).await?;
            let info = self.info("segments").await?;
            info.expect_between(
                "segments.disk_free_bytes",
                free_bytes - SEGMENT_BYTES / 2,
                free_bytes,
            )?;
        }
        self.check_refusing(draw, &all).await?;
        self.host.inject(Fault::Free);
        self.advance(SECOND).await?;
        let last = self.check_refusing(draw, &[]).await?;
        let resumed = last.iter().filter(|line| field(line, "refusing").is_null()).count();
        same(
            "journal/bucket",
            "the number of buckets that accept appends again",
            resumed,
            all.len(),
        )?;
        self.append(draw).await
    }

    /// Stalls an fsync until two appends exceed their deadline. An append that is in flight must get `TIMEOUT`, and an
    /// append still waiting for a buffer slot must get `TRYAGAIN`.
    pub(super) async fn stall_disk(&mut self, draw: &mut Prng) -> Checked {
        let (other, stream) = (self.any_connection(draw).await?, any_stream(draw));
        let before = self.info("all").await?;
        self.fault_next(DiskOp::Sync, OpFault::Stall(Duration::from_millis(STALL_MS)));
        let first = Append::unconditional(draw, stream);
        let in_flight = self.send_append(CONTROL, &first).await?;
        for _ in 0..20 {
            self.pump().await?;
        }
        if !self.connection(CONTROL).replies.is_empty() {
            // The append was answered, so the stall hit the fsync of a new segment's preparation instead of the
            // append's fsync.
            sleep_ms(STALL_MS).await;
            return self.acknowledged(in_flight, &first, false).await;
        }
        let second = self.send_append(other, &Append::unconditional(draw, stream)).await?;
        let has_slot = self.setup.number("replication.buffer_size") > 1;
        let codes = ["TIMEOUT", if has_slot { "TIMEOUT" } else { "TRYAGAIN" }];
        self.pump().await?;
        self.advance(self.setup.number("replication.buffer_timeout_ms") * MILLI - 1).await?;
        for id in [CONTROL, other] {
            same("sandbox/deadline", "an early reply", self.connection(id).replies.front(), None)?;
        }
        self.advance(EXPIRY_US).await?;
        for (pending, code) in [in_flight, second].into_iter().zip(codes) {
            let reply = self.finish(pending).await?;
            same("sandbox/deadline", &reply.to_string(), error_code(&reply), Some(code))?;
        }
        sleep_ms(STALL_MS).await;
        self.check_errors_counted(&before, &codes).await?;
        self.restart(draw).await
    }

    /// Fails the fsync of an append, after which one bucket refuses appends until the server restarts.
    pub(super) async fn fail_disk(&mut self, draw: &mut Prng) -> Checked {
        let stream = any_stream(draw);
        let bucket = self.partition_of(stream) % u64::from(self.setup.buckets());
        self.fault_next(DiskOp::Sync, OpFault::Eio);
        self.refused_append(draw, stream, &["TIMEOUT", "WRITEERR"]).await?;
        self.refused_append(draw, stream, &["WRITEERR"]).await?;
        let last = self.check_refusing(draw, &[bucket]).await?;
        let errno =
            last.iter().find(|line| number(line, "bucket") == bucket).map(|it| number(it, "errno"));
        same("journal/bucket", "the error number", errno, Some(5))?;
        self.restart(draw).await
    }
}
