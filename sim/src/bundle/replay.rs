//! Sends the recorded requests to one simulated server that has the bundle's settings and the original clock time.
//!
//! Only one request is in flight at a time, so the checkers know the exact state that each reply must reflect. The replay
//! goes on after a wrong reply, and ends early only if the server fails or its log is invalid.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use sierradb_io::Io;
use sierradb_io::sim::{SimConfig, SimHost, run_with};
use sierradb_protocol::command::{AppendEvent, EGroup, ETrim, EWrite, Properties, WriteEvent};
use sierradb_protocol::{Command, EventName, ExpectedVersion, GroupName, Key, StreamId};
use sierradb_server::Server;
use sierradb_server::config::Config;
use uuid::Uuid;

use super::checker::ReplayChecker;
use super::compare::{ReplyMatch, compare_reply};
use super::connection::{Connection, Exchange};
use super::data::{BundledLog, DIR};
use super::load::Bundle;
use super::plan::{self, ConnectionId, Step};
use super::record::{RecordedRequest, Recording};
use super::report::Report;
use super::translate::IdTranslator;
use super::values::ArgSubstitutes;
use crate::campaign::panic_text;
use crate::history::SeenEvent;
use crate::oracle::erased::NOTICE;
use crate::roles::split_args;
use crate::violation::{CheckResult, Violation};
use crate::workload::context::sleep_ms;

/// Limits on the simulated time of one pause and of the whole replay. Beyond them, only the wall clock advances.
const MAX_PAUSE_MS: u64 = 3_600_000;
const MAX_MS: u64 = 12 * MAX_PAUSE_MS;

/// The connection for the replay's own requests.
const OWN_CONNECTION: ConnectionId = (usize::MAX, 0);

struct Replay<'a> {
    host: SimHost,
    io: Io,
    connections: BTreeMap<ConnectionId, Connection>,
    values: ArgSubstitutes,
    translation: IdTranslator,
    checker: ReplayChecker,
    report: &'a mut Report,
}

/// Replays `record` with the deliberate bugs `mutants`. `log` is the log of `bundle`.
pub fn run(
    bundle: &Bundle,
    record: &Recording,
    log: &BundledLog,
    mutants: &BTreeSet<String>,
) -> Report {
    let mut report = Report {
        recorded: record.ops.len(),
        caveats: caveats(bundle, record, log),
        ..Report::default()
    };
    let config = match bundle.replay_config() {
        Ok(config) => config,
        Err(error) => {
            report.caveats.insert(format!("the bundle's settings are not valid: {error}"));
            return report;
        }
    };
    let mut values = ArgSubstitutes::from_log(log);
    let steps = plan::plan_steps(record, log, &mut values);
    let mut machine = SimConfig { mutants: mutants.clone(), ..SimConfig::default() };
    machine.clock.epoch_ms = record.start_us() / 1_000;
    let body = async |host: SimHost| {
        host.make_dir(DIR);
        let (io, checker) =
            (host.boot(), ReplayChecker::new(host.clone(), &config.database, bundle.key_rule()));
        let (connections, translation) = Default::default();
        let mut replay =
            Replay { host, io, connections, values, translation, checker, report: &mut report };
        replay.run_steps(&config, &steps).await
    };
    let ended =
        catch_unwind(AssertUnwindSafe(|| run_with(0, machine, body))).unwrap_or_else(|payload| {
            Err(Violation::new("panic", "server", panic_text(payload.as_ref())))
        });
    if let Err(violation) = ended {
        report.add_violation(violation);
    }
    report
}

impl Replay<'_> {
    async fn run_steps(&mut self, config: &Config, steps: &[Step<'_>]) -> CheckResult {
        let mut server = self.start_server(config).await?;
        for step in steps {
            match *step {
                Step::Send(id, op) => self.send(id, op).await.map_err(|it| it.with_context(op))?,
                Step::Skip(id, op, reason) => self.skip(id, op, reason).await?,
                Step::Close(id) => drop(self.connections.remove(&id)),
                Step::Restore(events) => {
                    if self.restore(write_command(events)).await? {
                        self.report.restored += events.len();
                    }
                }
                Step::Trim(last) => drop(self.restore(trim_command(last)).await?),
                Step::Restart { is_clean } => {
                    self.connections.clear();
                    if is_clean {
                        server.stop().await;
                    }
                    self.host.kill();
                    self.io = self.host.boot();
                    server = self.start_server(config).await?;
                }
            }
        }
        for group in self.checker.group_names() {
            let info = self.request(OWN_CONNECTION, EGroup::Info(group.clone()).into(), 3).await?;
            let parked =
                self.request(OWN_CONNECTION, EGroup::Parked(group.clone()).into(), 3).await?;
            self.checker.check_group_positions(&group, &info.reply, &parked.reply)?;
        }
        Ok(())
    }

    async fn start_server(&self, config: &Config) -> CheckResult<Server> {
        let started = Server::start(self.io.clone(), config.clone()).await;
        started.map_err(|error| Violation::new("recovery", "not-opened", error.to_string()))
    }

    async fn send(&mut self, id: ConnectionId, op: &RecordedRequest) -> CheckResult {
        let command = self.values.rebuild_command(op).expect("the plan has parsed the request");
        let command = match self.translation.translate_request(op, command, &self.checker) {
            Ok(command) => command,
            Err(reason) => return self.skip(id, op, reason).await,
        };
        let blocks = Properties::of(&command).block_ms.is_some();
        self.wait_until(if blocks { op.end_us() } else { op.t_us }).await;
        if let Command::EGroup(EGroup::Read(read)) = &command
            && op.outcome == "ok"
            && !self.checker.has_group(&read.group)
        {
            self.substitute_group(&read.group).await?;
        }
        let exchange = self.request(id, command, op.resp.unwrap_or(3)).await?;
        self.translation.record_reply(op, &exchange, &self.checker);
        match compare_reply(op, &exchange) {
            Ok(ReplyMatch::Outcome) => self.report.same_outcomes += 1,
            Ok(ReplyMatch::Details) => self.report.same_details += 1,
            Err(difference) => self.report.differences.push(format!("{op}: {difference}")),
        }
        match self.checker.check(&exchange) {
            Some(Ok(())) => {}
            Some(Err(violation)) => self.report.add_violation(violation.with_context(op)),
            None => *self.report.unchecked.entry(op.name()).or_default() += 1,
        }
        if exchange.command.spec().name == "QUIT" {
            self.connections.remove(&id);
        }
        Ok(())
    }

    /// Creates a group in place of one that is older than the record, whose definition the bundle redacts.
    async fn substitute_group(&mut self, name: &GroupName) -> CheckResult {
        let create = Command::from_args(&split_args(&format!("EGROUP CREATE {name} FROM 0")));
        let exchange = self.request(OWN_CONNECTION, create.expect("the name is valid"), 3).await?;
        let caveat = "a group from before the record was replaced with one that reads all events from the start";
        self.report.caveats.insert(caveat.to_owned());
        self.checker.check(&exchange).unwrap_or(Ok(()))
    }

    async fn skip(
        &mut self,
        id: ConnectionId,
        op: &RecordedRequest,
        reason: &'static str,
    ) -> CheckResult {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.discard_multi().await?;
        }
        *self.report.skipped.entry(reason).or_default().entry(op.name()).or_default() += 1;
        Ok(())
    }

    /// Sends a request that restores bundled data, and returns whether it has succeeded.
    async fn restore(&mut self, command: Option<Command>) -> CheckResult<bool> {
        let outcome = match command {
            Some(command) => self.request(OWN_CONNECTION, command, 3).await?.outcome(),
            None => "invalid name",
        };
        if outcome != "ok" {
            let caveat = format!("failed to restore some of the bundle's data ({outcome})");
            self.report.caveats.insert(caveat);
        }
        Ok(outcome == "ok")
    }

    async fn request(
        &mut self,
        id: ConnectionId,
        command: Command,
        resp: u8,
    ) -> CheckResult<Exchange> {
        let mut connection = match self.connections.remove(&id) {
            Some(connection) => connection,
            None => Connection::open(&self.io).await?,
        };
        self.checker.before_request().await?;
        let exchange = connection.request(command, resp).await?;
        self.connections.insert(id, connection);
        self.checker.after_reply().map(|()| exchange)
    }

    async fn wait_until(&mut self, t_us: u64) {
        let pause_ms = (t_us / 1_000).saturating_sub(self.io.clock().wall_ns() / 1_000_000);
        let slept_ms = pause_ms.min(MAX_PAUSE_MS).min(MAX_MS.saturating_sub(self.checker.now_ms()));
        if slept_ms > 0 {
            sleep_ms(slept_ms).await;
        }
        if slept_ms < pause_ms {
            self.host.clock_jump((pause_ms - slept_ms).cast_signed());
            let caveat = "long pauses were shortened, so leases and grace periods may end later";
            self.report.caveats.insert(caveat.to_owned());
        }
    }
}

/// Returns the write that stores `events` again.
fn write_command(events: &[SeenEvent]) -> Option<Command> {
    let event = |it: &SeenEvent| {
        // Only the server may write the notice of an erasure, so another event takes its place.
        let name =
            if it.name == NOTICE { NOTICE.replace('.', "_").into() } else { it.name.clone() };
        let previous = it.version.checked_sub(1);
        let event = AppendEvent {
            stream_id: StreamId::from_bytes(it.stream.clone()).ok()?,
            event_name: EventName::from_bytes(name).ok()?,
            event_id: Some(Uuid::from_u128(it.id)),
            expected_version: previous.map_or(ExpectedVersion::Empty, ExpectedVersion::Exact),
            timestamp_ms: Some(it.timestamp_ns / 1_000_000),
            payload: it.payload.clone(),
            metadata: it.metadata.clone(),
        };
        Some(WriteEvent::new(event, it.tags.clone()))
    };
    let key = Key::Uuid(Uuid::from_u128(events.first()?.partition_key));
    let events = events.iter().map(event).collect::<Option<_>>()?;
    Some(Command::EWrite(EWrite::new(None, Some(key), Vec::new(), events)))
}

fn trim_command(last: &SeenEvent) -> Option<Command> {
    let trim = ETrim::before(StreamId::from_bytes(last.stream.clone()).ok()?, last.version + 1);
    let partition_key = Some(Uuid::from_u128(last.partition_key));
    Some(Command::ETrim(ETrim { is_forced: true, partition_key, ..trim }))
}

/// Describes what the original server had or went through, and the replay lacks.
fn caveats(bundle: &Bundle, record: &Recording, log: &BundledLog) -> BTreeSet<String> {
    let start_us = record.start_us();
    let had = |name: &str| log.notes_before(start_us).any(|it| it.name == name);
    let mut notes = record.notes.iter();
    let has_faults = notes.any(|it| it.t_us > start_us && !["start", "stop"].contains(&&*it.event));
    let subscribes =
        |op: &RecordedRequest| op.subscription.is_some() || op.name().ends_with("SUBSCRIBE");
    let dropped = format!("the server dropped {} requests from the record", record.dropped);
    let unreadable = format!("{} lines of the record are unreadable", record.unreadable);
    let all = [
        (record.dropped > 0, dropped.as_str()),
        (record.unreadable > 0, &unreadable),
        (
            !bundle.has_full_log(),
            "the bundle lacks older events, so positions may differ; ask for one with `--data full`",
        ),
        (
            bundle.about.node_count > 1,
            "the record is from one node of a cluster, but the replay has a single server",
        ),
        (had("created"), "consumer groups from before the record are not restored"),
        (had("rules"), "retention rules from before the record are not restored"),
        (had("erased"), "erased events are restored as empty events"),
        (has_faults, "disk errors, stalls and clock jumps are not part of this replay"),
        (
            record.ops.iter().any(subscribes),
            "the frames of subscriptions are neither compared nor checked",
        ),
    ];
    all.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
}
