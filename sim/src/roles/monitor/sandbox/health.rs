//! Checks that the HTTP port, `ping` and `cluster` report a full or failed disk for exactly as long as the fault lasts,
//! and that appends get the right errors if the disk stalls.

use std::time::Duration;

use serde_json::{Value as Json, json};
use sierradb_io::sim::{Fault, OpFault, Target};
use sierradb_io::{DiskOp, Prng};

use super::clock::{MILLI, SECOND};
use super::connection::read_available;
use super::lifecycle::{MIN_FREE_BYTES, SEGMENT_BYTES};
use super::traffic::{Append, random_stream};
use super::{CONTROL, PORT, Sandbox, run_until_idle};
use crate::roles::monitor::compare::{
    ensure, ensure_eq, error_code, field, number, pick, violation,
};
use crate::roles::monitor::http::{self, HTTP_PORT, Message};
use crate::roles::monitor::stats::Stats;
use crate::roles::monitor::tools::{self, FAILED, Readiness, ToolRun, UNCHECKED};
use crate::violation::CheckResult;
use crate::workload::context::{sleep_ms, timeout_after};

/// The maximum number of open connections on the HTTP port.
const HTTP_CONNECTIONS: usize = 64;

/// How long a disk stalls, in simulated time. The server's manual clock does not advance with it.
const STALL_MS: u64 = 500;

/// The interval at which the server checks for timed-out appends.
const EXPIRY_US: u64 = 250 * MILLI;

impl Sandbox {
    pub(super) fn inject_fault(&self, op: DiskOp, fault: OpFault) {
        let target = Target::Suffix(".seg".to_owned());
        self.host.inject(Fault::On { op, target, after: 0, fault });
    }

    /// Sends an HTTP request, which must be answered without any time passing.
    pub(super) async fn http_request(&self, request: &str, headers: &str) -> CheckResult<Message> {
        let exchange = http::send_request(self.dial(HTTP_PORT).await?, request, headers);
        let response = timeout_after(100, exchange).await.flatten();
        response.ok_or_else(|| violation("http/no-response", format!("{request} got no response")))
    }

    async fn expect_http(&self, request: &str, status: &str, body: &str) -> CheckResult {
        let response = self.http_request(request, "").await?;
        let allowed = if status == "405" { "GET, HEAD" } else { "" };
        let found = (response.status(), response.body.trim_end(), response.header("allow"));
        ensure_eq("http/response", request, found, (status, body, allowed))
    }

    /// Sends valid and invalid HTTP requests, sometimes while idle connections exhaust the HTTP connection limit.
    pub(super) async fn test_http(&mut self, rng: &mut Prng) -> CheckResult {
        let mut idle = Vec::new();
        for _ in 0..pick(rng, &[1, 1, HTTP_CONNECTIONS - 1, HTTP_CONNECTIONS]) {
            idle.push(self.dial(HTTP_PORT).await?);
        }
        run_until_idle().await;
        self.expect_http("GET /livez", "200", "alive").await?;
        run_until_idle().await;
        let mut closed =
            || idle.iter_mut().map(|it| read_available(it, &mut Vec::new())).collect::<Vec<_>>();
        let found = closed();
        let expected =
            (0..found.len()).map(|at| at == 0 && found.len() == HTTP_CONNECTIONS).collect();
        ensure_eq("http/slots", "the list of evicted connections", &found, &expected)?;
        self.advance_clock(5 * SECOND - 1).await?;
        ensure_eq("http/timeout", "the list of closed connections", closed(), found)?;
        self.advance_clock(1).await?;
        let is_any_open = closed().contains(&false);
        ensure_eq("http/timeout", "an open connection after 5 s", is_any_open, false)?;
        self.expect_http("GET /readyz?verbose", "200", "ready").await?;
        self.expect_http("HEAD /livez", "200", "").await?;
        self.expect_http("POST /metrics", "405", "use GET or HEAD").await?;
        self.expect_http("GET /", "404", "not found; try /metrics, /livez or /readyz").await?;
        let (len, status) = pick(rng, &[(8_000, "200"), (40_000, "431")]);
        let response =
            self.http_request("GET /livez", &format!("Cookie: {}\r\n", "c".repeat(len))).await?;
        ensure_eq("http/response", "the status for a long head", response.status(), status)
    }

    /// Runs a command-line tool that opens one connection. The tool's requests are excluded from the request log check.
    async fn run_tool(&mut self, line: &str, http_address: Option<&str>) -> CheckResult<ToolRun> {
        self.free_client_slot().await;
        let line = format!("{line} --server 127.0.0.1:{PORT}");
        let exit = timeout_after(1_000, Box::pin(tools::run(&self.io, &line, http_address))).await;
        self.process.accepted += 1;
        self.process.tool_ids.push(self.process.accepted);
        run_until_idle().await;
        exit.ok_or_else(|| violation("tool/hangs", format!("`{line}` does not end")))
    }

    /// Checks `/readyz` and all forms of `ping` against the number of buckets that refuse appends.
    async fn check_readiness(&mut self) -> CheckResult {
        let info = self.info("persistence").await?;
        let cause = info.get("persistence.append_refusing_cause").unwrap_or_default();
        let expected =
            Readiness::predict(self.process.refusing, self.settings.buckets().into(), cause);
        expected.check(&self.http_request("GET /readyz", "").await?)?;
        self.expect_http("GET /livez", "200", "alive").await?;
        let http = format!("127.0.0.1:{HTTP_PORT}");
        for line in ["ping", "ping --user mute --login-optional"] {
            let exit = self.run_tool(line, Some(&http)).await?;
            exit.expect(expected.code, &expected.message)?;
            exit.ensure((exit.out == "PONG\n") == (expected.code == 0), "PONG exactly on success")?;
        }
        self.run_tool("ping --alive", None).await?.expect(0, "")
    }

    /// Runs `ping` and `cluster` against the healthy server.
    pub(super) async fn run_tools(&mut self, rng: &mut Prng) -> CheckResult {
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
            let (line, http_address, code, message) = pick(rng, &cases);
            self.run_tool(line, http_address).await?.expect(code, message)?;
        }
        let exit = self.run_tool(pick(rng, &["cluster status", "cluster wait"]), None).await?;
        exit.expect(0, "")?;
        let buckets = self.settings.buckets();
        let table = format!(
            "node  status   state     holds  leads  clients\n   0  up       active    {buckets:>5}  {buckets:>5}  127.0.0.1:{PORT}\n"
        );
        exit.ensure(exit.out == table, &table)?;
        // Nothing listens on this port of the sandbox.
        let exit = tools::run(&self.io, "ping --alive --server 127.0.0.1:1", None).await;
        exit.expect(FAILED, "failed to connect")
    }

    async fn expect_append_error(
        &mut self,
        rng: &mut Prng,
        stream: &'static str,
        codes: &[&str],
    ) -> CheckResult {
        let before = self.info("all").await?;
        let append = self.random_append(rng, stream, 100);
        let pending = self.send_append(CONTROL, &append).await?;
        let reply = self.finish_request(pending).await?;
        let is_refused = error_code(&reply).is_some_and(|code| codes.contains(&code));
        ensure(is_refused, "sandbox/append", || {
            format!("an append got {reply}; expected {codes:?}")
        })?;
        self.check_errors_counted(&before, error_code(&reply).as_slice()).await
    }

    /// Checks that `INFO` has counted one failed call for each of `codes` since `before`.
    async fn check_errors_counted(&mut self, before: &Stats, codes: &[&str]) -> CheckResult {
        let after = self.info("all").await?;
        // The last field is `count` in `errorstats`, and `failed_calls` in `commandstats`.
        let sum = |info: &Stats, prefix: &str| -> usize {
            let last_field = |line: &str| line.rsplit('=').next()?.parse::<usize>().ok();
            info.with_prefix(prefix).into_values().filter_map(last_field).sum()
        };
        let check = |prefix: &str, added: usize| {
            ensure_eq("sandbox/errors", prefix, sum(&after, prefix), sum(before, prefix) + added)
        };
        for code in codes {
            let added = codes.iter().filter(|it| *it == code).count();
            check(&format!("errorstats.errorstat_{code}"), added)?;
        }
        check("commandstats.", codes.len())
    }

    /// Checks that the journal, `INFO`, metrics and readiness probes all report that `buckets` refuse appends. Returns
    /// each bucket's last journal line.
    async fn check_refusing(&mut self, rng: &mut Prng, buckets: &[u64]) -> CheckResult<Vec<Json>> {
        self.process.refusing = buckets.len();
        let lines = self.sampled_events("bucket").await?;
        let last_of = |bucket| lines.iter().rfind(|line| number(line, "bucket") == bucket).cloned();
        let last: Vec<Json> = (0..self.settings.buckets().into()).filter_map(last_of).collect();
        for bucket in buckets {
            let mut own = last.iter().filter(|it| number(it, "bucket") == *bucket);
            let is_told = own.any(|it| field(it, "refusing").is_string());
            ensure(is_told, "journal/bucket", || {
                format!("bucket {bucket} refuses appends, but the journal has {last:?}")
            })?;
        }
        self.verify(rng).await?;
        let status = self.request(CONTROL, "ECLUSTER STATUS").await?;
        let found = ["ready", "without_leader", "quarantined"].map(|name| field(&status, name));
        ensure_eq("cluster/status", "the status", json!(found), json!([buckets.is_empty(), 0, 0]))?;
        self.check_readiness().await?;
        Ok(last)
    }

    /// Fills the disk and frees it again. Checks that appends are refused until the free space exceeds
    /// `storage.min_free_bytes` by one segment.
    pub(super) async fn fill_disk(&mut self, rng: &mut Prng) -> CheckResult {
        let (all, stream) = (Vec::from_iter(0..self.settings.buckets().into()), random_stream(rng));
        for free_bytes in [MIN_FREE_BYTES - 1, MIN_FREE_BYTES + SEGMENT_BYTES - 1] {
            self.host.inject(Fault::Free);
            self.host.inject(Fault::Fill { free_bytes });
            self.advance_clock(SECOND).await?;
            self.expect_append_error(rng, stream, &["MISCONF"]).await?;
            let info = self.info("segments").await?;
            let least = free_bytes - SEGMENT_BYTES / 2;
            info.expect_between("segments.disk_free_bytes", least, free_bytes)?;
        }
        self.check_refusing(rng, &all).await?;
        self.host.inject(Fault::Free);
        self.advance_clock(SECOND).await?;
        let last = self.check_refusing(rng, &[]).await?;
        let resumed = last.iter().filter(|line| field(line, "refusing").is_null()).count();
        let what = "the number of buckets that accept appends again";
        ensure_eq("journal/bucket", what, resumed, all.len())?;
        self.append(rng).await
    }

    /// Stalls an fsync until two appends exceed their deadline. An append that is in flight must get `TIMEOUT`, and an
    /// append still waiting for a buffer slot must get `TRYAGAIN`.
    pub(super) async fn stall_disk(&mut self, rng: &mut Prng) -> CheckResult {
        let (other, stream) = (self.any_connection(rng).await?, random_stream(rng));
        let before = self.info("all").await?;
        self.inject_fault(DiskOp::Sync, OpFault::Stall(Duration::from_millis(STALL_MS)));
        let first = Append::unconditional(rng, stream);
        let in_flight = self.send_append(CONTROL, &first).await?;
        for _ in 0..20 {
            self.drain_connections().await?;
        }
        if !self.connection(CONTROL).replies.is_empty() {
            // The append was answered, so the stall hit the fsync of a new segment's preparation instead of the
            // append's fsync.
            sleep_ms(STALL_MS).await;
            return self.await_ack(in_flight, &first, false).await;
        }
        let second = self.send_append(other, &Append::unconditional(rng, stream)).await?;
        let has_slot = self.settings.number("replication.buffer_size") > 1;
        let codes = ["TIMEOUT", if has_slot { "TIMEOUT" } else { "TRYAGAIN" }];
        self.drain_connections().await?;
        self.advance_clock(self.settings.number("replication.buffer_timeout_ms") * MILLI - 1)
            .await?;
        for id in [CONTROL, other] {
            let reply = self.connection(id).replies.front();
            ensure_eq("sandbox/deadline", "an early reply", reply, None)?;
        }
        self.advance_clock(EXPIRY_US).await?;
        for (pending, code) in [in_flight, second].into_iter().zip(codes) {
            let reply = self.finish_request(pending).await?;
            ensure_eq("sandbox/deadline", &reply.to_string(), error_code(&reply), Some(code))?;
        }
        sleep_ms(STALL_MS).await;
        self.check_errors_counted(&before, &codes).await?;
        self.restart(rng).await
    }

    /// Fails the fsync of an append, after which one bucket refuses appends until the server restarts.
    pub(super) async fn fail_disk(&mut self, rng: &mut Prng) -> CheckResult {
        let stream = random_stream(rng);
        let bucket = self.partition_of(stream) % u64::from(self.settings.buckets());
        self.inject_fault(DiskOp::Sync, OpFault::Eio);
        self.expect_append_error(rng, stream, &["TIMEOUT", "WRITEERR"]).await?;
        self.expect_append_error(rng, stream, &["WRITEERR"]).await?;
        let last = self.check_refusing(rng, &[bucket]).await?;
        let errno =
            last.iter().find(|line| number(line, "bucket") == bucket).map(|it| number(it, "errno"));
        ensure_eq("journal/bucket", "the error number", errno, Some(5))?;
        self.restart(rng).await
    }
}
