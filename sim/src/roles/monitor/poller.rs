//! Polls the main servers during the fault phase. Checks that their statistics are consistent and within the model's
//! bounds, that counters never decrease, and that only a real fault raises an alarm.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use sierradb_io::Prng;

use super::compare::{ensure, ensure_eq, error_code, text, to_json, violation};
use super::http::{self, HTTP_PORT, Message};
use super::stats::Stats;
use super::tools::{self, FAILED, ToolRun};
use crate::config::FaultClass;
use crate::lane::everything::fleet::MemberStatus;
use crate::net::TurmoilNet;
use crate::roles::{ActorEnv, Link};
use crate::violation::CheckResult;
use crate::workload::context::{sleep_ms, timeout_after};

/// How long an HTTP request or a tool may take.
const TIMEOUT_MS: u64 = 8_000;

/// `INFO` counters that must never decrease during the life of a server process.
const MONOTONIC_COUNTERS: [&str; 7] = [
    "server.uptime_in_seconds",
    "stats.total_connections_received",
    "stats.rejected_connections",
    "stats.acl_access_denied_auth",
    "cache.hits",
    "cache.misses",
    "index.index_merged_bytes",
];

/// The last reply to `INFO` of each server process, by its `run_id`.
#[derive(Debug, Default)]
pub(super) struct Poller(BTreeMap<String, Stats>);

/// Sends a request that a server always answers without an error.
pub(super) async fn request(link: &mut Link, line: &str) -> CheckResult<Option<Json>> {
    let reply = link.request_line(line).await.map(|reply| to_json(&reply));
    match reply.as_ref().filter(|reply| error_code(reply).is_some()) {
        Some(error) => Err(violation("reply/refused", format!("{line} got {error}"))),
        None => Ok(reply),
    }
}

pub(in crate::roles) async fn http_get(
    env: &ActorEnv,
    machine: usize,
    path: &str,
) -> Option<Message> {
    let exchange = async {
        let stream =
            TurmoilNet::new(0, 0).dial(&env.fleet().machine(machine).name, HTTP_PORT).await;
        http::send_request(stream.ok()?, &format!("GET {path}")).await
    };
    timeout_after(if env.ctx.faults_ended() { TIMEOUT_MS } else { TIMEOUT_MS / 8 }, exchange)
        .await?
}

/// Runs a command-line tool against a machine, logged in as the user with full permissions.
pub(super) async fn run_tool(env: &ActorEnv, machine: usize, line: &str) -> Option<ToolRun> {
    let mut line = format!("{line} --server {}", env.fleet().machine(machine).address());
    if let Some((user, password)) = &env.ctx.login {
        line += &format!(" --user {user} --password={password}");
    }
    let io = env.boot(&env.host);
    let patience_ms = if env.ctx.faults_ended() { TIMEOUT_MS } else { TIMEOUT_MS / 4 };
    let exit = timeout_after(patience_ms, Box::pin(tools::run(&io, &line, None))).await;
    env.shut_down(&env.host);
    exit
}

impl Poller {
    /// Polls a random member with `INFO`, over HTTP or with a tool.
    pub(super) async fn poll(&mut self, env: &ActorEnv, rng: &mut Prng) -> CheckResult {
        let machine = env.fleet().member(rng.next_u64());
        match rng.below(6) {
            0..3 => self.read_info(env, machine, rng.chance(1, 3)).await,
            3 | 4 => scrape(env, machine).await,
            _ => check_tools(env, machine).await,
        }
    }

    async fn read_info(
        &mut self,
        env: &ActorEnv,
        machine: usize,
        starts_scrub: bool,
    ) -> CheckResult {
        let (fleet, world) = (env.fleet(), &env.ctx.world);
        let Some(mut link) = env.connect(machine).await else { return Ok(()) };
        let seen = world.ledger.borrow().positions().count() as u64;
        let Some(reply) = request(&mut link, "INFO all").await? else { return Ok(()) };
        let info = Stats::parse_info(text(&reply))?;
        info.check_info()?;
        let is_single = env.is_standalone(machine) && !fleet.has_changed();
        world.read_disks()?;
        // Use the larger of the two counts as the upper bound. An event with a server-generated id is on disk before
        // the reply adds its id to the ledger.
        let stored: u64 = world.disk_log.borrow().next_positions().sequences().values().sum();
        let submitted = stored.max(world.ledger.borrow().ids().len() as u64);
        let most = if env.ctx.era() == 0 { submitted } else { u64::MAX };
        // A disk error can stop recovery early. The server then reports corruption, and may count fewer events than
        // clients have seen.
        let is_complete = is_single && info.number("segments.quarantined")? == 0;
        info.expect_between("partitions.events", if is_complete { seen } else { 0 }, most)?;
        if world.trouble != FaultClass::Errors
            && !fleet.machines.iter().any(|it| it.has_bit_rot.get())
        {
            info.expect_value("segments.quarantined", 0)?;
        }
        if matches!(world.trouble, FaultClass::Crashes | FaultClass::Derived) && is_single {
            info.expect_value("persistence.append_refusing_buckets", 0)?;
        }
        let run_id = info.get("server.run_id").unwrap_or_default().to_owned();
        if let Some(before) = self.0.get(&run_id) {
            MONOTONIC_COUNTERS
                .iter()
                .try_for_each(|name| info.expect_between(name, before.number(name)?, u64::MAX))?;
        }
        self.0.insert(run_id, info);
        if starts_scrub {
            request(&mut link, "ECLUSTER SCRUB NOW").await?;
        }
        Ok(())
    }
}

/// Checks that `/livez` succeeds whenever the HTTP port is open, and that `/metrics` replies `starting` only until the
/// server accepts clients.
async fn scrape(env: &ActorEnv, machine: usize) -> CheckResult {
    let server = env.fleet().machine(machine);
    let since_ms = server.stable_since_ms();
    if let Some(response) = http_get(env, machine, "/livez").await {
        let found = (response.status(), response.body.as_str());
        ensure_eq("http/response", "/livez", found, ("200", "alive\n"))?;
    }
    let Some(response) = http_get(env, machine, "/metrics").await else { return Ok(()) };
    if (response.status(), response.body.as_str()) != ("503", "starting\n") {
        return http::parse_scrape(&response).map(drop);
    }
    let has_served = since_ms.is_some() && since_ms == server.stable_since_ms();
    ensure(!has_served, "http/starting", || {
        format!("{} serves, but says that it is starting", server.name)
    })
}

/// Checks that `ping` fails for a server that is down, and that `cluster status` succeeds in a healthy cluster.
async fn check_tools(env: &ActorEnv, machine: usize) -> CheckResult {
    let (fleet, server) = (env.fleet(), env.fleet().machine(machine));
    let (was_down, boots) = (!server.host.is_up(), server.host.boot_count());
    if let Some(exit) = run_tool(env, machine, "ping --timeout 1").await {
        let stayed_down = was_down && boots == server.host.boot_count();
        let is_expected_code = exit.code == FAILED || (exit.code == 0 && !stayed_down);
        exit.ensure(is_expected_code, "a failure if the server is down")?;
    }
    let since_ms = fleet.stable_since_ms();
    let is_calm = || {
        let is_sound = fleet.machines.iter().all(|it| !it.has_bit_rot.get())
            && env.ctx.world.trouble != FaultClass::Errors;
        is_sound
            && env.is_stable()
            && fleet.stable_since_ms() == since_ms
            && server.status.get() == MemberStatus::Member
    };
    // Retry `cluster status`, because a bucket is briefly without a leader during a leadership transfer.
    let mut last = None;
    for _ in 0..8 {
        last = if is_calm() { run_tool(env, machine, "cluster status").await } else { None };
        if last.as_ref().is_none_or(|exit| exit.code == 0) {
            return Ok(());
        }
        sleep_ms(700).await;
    }
    last.filter(|_| is_calm()).map_or(Ok(()), |exit| exit.expect_success(true))
}
