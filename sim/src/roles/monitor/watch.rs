//! Polls the main servers during the fault phase. Checks that their statistics are consistent and within the model's
//! bounds, that counters never decrease, and that only a real fault raises an alarm.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use sierradb_io::Prng;

use super::compare::{ensure, error_code, json_of, same, text, violation};
use super::figures::Figures;
use super::http::{self, HTTP_PORT, Message};
use super::tools::{self, Exit, FAILED};
use crate::config::Trouble;
use crate::lane::everything::fleet::Standing;
use crate::net::WorldNet;
use crate::roles::{Link, Seat};
use crate::violation::Checked;
use crate::workload::stage::{sleep_ms, within_ms};

/// How long an HTTP request or a tool may take.
const PATIENCE_MS: u64 = 8_000;

/// `INFO` counters that must never decrease during the life of a server process.
const RISING: [&str; 7] = [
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
pub(super) struct Watch(BTreeMap<String, Figures>);

/// Sends a request that a server always answers without an error.
pub(super) async fn ask(link: &mut Link, line: &str) -> Checked<Option<Json>> {
    let reply = link.ask_line(line).await.map(|reply| json_of(&reply));
    match reply.as_ref().filter(|reply| error_code(reply).is_some()) {
        Some(error) => Err(violation("reply/refused", format!("{line} got {error}"))),
        None => Ok(reply),
    }
}

/// Sends an HTTP request to a machine.
pub(super) async fn get(seat: &Seat, machine: usize, path: &str, headers: &str) -> Option<Message> {
    let exchange = async {
        let stream = WorldNet::new(0, 0).dial(&seat.fleet().machine(machine).name, HTTP_PORT).await;
        http::exchange(stream.ok()?, &format!("GET {path}"), headers).await
    };
    within_ms(if seat.stage.is_quiet() { PATIENCE_MS } else { PATIENCE_MS / 8 }, exchange).await?
}

/// Runs a command-line tool against a machine, logged in as the user with full permissions.
pub(super) async fn tool(seat: &Seat, machine: usize, line: &str) -> Option<Exit> {
    let mut line = format!("{line} --server {}", seat.fleet().machine(machine).address());
    line.extend(
        seat.stage
            .login
            .iter()
            .map(|(user, password)| format!(" --user {user} --password={password}")),
    );
    let io = seat.boot(&seat.host);
    let patience_ms = if seat.stage.is_quiet() { PATIENCE_MS } else { PATIENCE_MS / 4 };
    let exit = within_ms(patience_ms, Box::pin(tools::run(&io, &line, None))).await;
    seat.shut_down(&seat.host);
    exit
}

impl Watch {
    /// Polls a random member with `INFO`, over HTTP or with a tool.
    pub(super) async fn poll(&mut self, seat: &Seat, draw: &mut Prng) -> Checked {
        let machine = seat.fleet().member(draw.next_u64());
        match draw.below(6) {
            0..3 => self.read_info(seat, machine, draw.chance(1, 3)).await,
            3 | 4 => scrape(seat, machine, draw).await,
            _ => probe(seat, machine).await,
        }
    }

    async fn read_info(&mut self, seat: &Seat, machine: usize, starts_scrub: bool) -> Checked {
        let (fleet, world) = (seat.fleet(), &seat.stage.world);
        let Some(mut link) = seat.connect(machine).await else { return Ok(()) };
        let seen = world.ledger.borrow().places().count() as u64;
        let Some(reply) = ask(&mut link, "INFO all").await? else { return Ok(()) };
        let info = Figures::of_info(text(&reply))?;
        info.check_info()?;
        let is_single = seat.is_single(machine) && !fleet.has_changed();
        world.advance()?;
        // Use the larger of the two counts as the upper bound. An event with a server-generated id is on disk before
        // the reply adds its id to the ledger.
        let stored: u64 = world.ghost.borrow().progress().sequences().values().sum();
        let submitted = stored.max(world.ledger.borrow().ids().len() as u64);
        let most = if seat.stage.era() == 0 { submitted } else { u64::MAX };
        // A disk error can stop recovery early. The server then reports corruption, and may count fewer events than
        // clients have seen.
        let is_complete = is_single && info.number("segments.quarantined")? == 0;
        info.expect_between("partitions.events", if is_complete { seen } else { 0 }, most)?;
        if world.trouble != Trouble::Errors && !fleet.machines.iter().any(|it| it.has_rot.get()) {
            info.expect("segments.quarantined", 0)?;
        }
        if matches!(world.trouble, Trouble::Crashes | Trouble::Derived) && is_single {
            info.expect("persistence.append_refusing_buckets", 0)?;
        }
        let run_id = info.get("server.run_id").unwrap_or_default().to_owned();
        if let Some(before) = self.0.get(&run_id) {
            RISING
                .iter()
                .try_for_each(|name| info.expect_between(name, before.number(name)?, u64::MAX))?;
        }
        self.0.insert(run_id, info);
        if starts_scrub {
            ask(&mut link, "ECLUSTER SCRUB NOW").await?;
        }
        Ok(())
    }
}

/// Checks that `/livez` succeeds whenever the HTTP port is open, and that `/metrics` replies `starting` only until the
/// server accepts clients.
async fn scrape(seat: &Seat, machine: usize, draw: &mut Prng) -> Checked {
    let server = seat.fleet().machine(machine);
    let since_ms = server.calm_since_ms();
    let (accept, is_open_metrics) = http::draw_accept(draw);
    if let Some(response) = get(seat, machine, "/livez", "").await {
        same(
            "http/response",
            "/livez",
            (response.status(), response.body.as_str()),
            ("200", "alive\n"),
        )?;
    }
    let Some(response) = get(seat, machine, "/metrics", accept).await else { return Ok(()) };
    if (response.status(), response.body.as_str()) != ("503", "starting\n") {
        return http::samples(&response, is_open_metrics).map(drop);
    }
    let has_served = since_ms.is_some() && since_ms == server.calm_since_ms();
    ensure(!has_served, "http/starting", || {
        format!("{} serves, but says that it is starting", server.name)
    })
}

/// Checks that `ping` fails for a server that is down, and that `cluster status` succeeds in a healthy cluster.
async fn probe(seat: &Seat, machine: usize) -> Checked {
    let (fleet, server) = (seat.fleet(), seat.fleet().machine(machine));
    let (was_down, boots) = (!server.host.is_up(), server.host.boots());
    if let Some(exit) = tool(seat, machine, "ping --timeout 1").await {
        let stayed_down = was_down && boots == server.host.boots();
        let is_expected_code = exit.code == FAILED || (exit.code == 0 && !stayed_down);
        exit.ensure(is_expected_code, "a failure if the server is down")?;
    }
    let since_ms = fleet.calm_since_ms();
    let is_calm = || {
        let is_sound = fleet.machines.iter().all(|it| !it.has_rot.get())
            && seat.stage.world.trouble != Trouble::Errors;
        is_sound
            && seat.is_calm()
            && fleet.calm_since_ms() == since_ms
            && server.standing.get() == Standing::Member
    };
    // Retry `cluster status`, because a bucket is briefly without a leader during a leadership transfer.
    let mut last = None;
    for _ in 0..8 {
        last = if is_calm() { tool(seat, machine, "cluster status").await } else { None };
        if last.as_ref().is_none_or(|exit| exit.code == 0) {
            return Ok(());
        }
        sleep_ms(700).await;
    }
    last.filter(|_| is_calm()).map_or(Ok(()), |exit| exit.expect(0, ""))
}
