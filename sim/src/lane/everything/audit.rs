//! The final audit: after the faults end, appends to every partition and reads all data back.

use std::rc::Rc;

use sierradb_protocol::command::{Auth, Command, EGet, EPScan, EPSeq, ESVer, EScan};
use sierradb_protocol::{
    PartitionId, PartitionSelector, Range, RangeEnd, RangeStart, StreamId, Value,
};
use turmoil::Sim;
use uuid::Uuid;

use super::fleet::MemberStatus;
use super::node::Node;
use super::run::Simulation;
use super::stream_cache::{self, LoggedEvents};
use super::{leaks, replicas, wake};
use crate::config::FaultClass;
use crate::disks::DIR;
use crate::net::TurmoilNet;
use crate::oracle::removals::REMOVABLE;
use crate::oracle::{erased, index_scan, notes, removal_permits};
use crate::roles::split_args;
use crate::trace::{AUDIT, Actor};
use crate::violation::{CheckResult, Violation, require};
use crate::workload::checks::Scan;
use crate::workload::context::{RunContext, now_us, sleep_ms, timeout_after};
use crate::workload::plan::{ClientPlan, EventPlan, RelativeVersion, Request, Step};
use crate::workload::replies::{self, PendingReply};
use crate::workload::requests::append_to_partition;
use crate::workload::session::{PORT, Session};
use crate::workload::wire::RespConnection;

/// Base time limit of the audit. It is extended for each stored event.
const LIMIT_MS: u64 = 60_000;

/// Time limit, in seconds, for a server to repair lost data from other replicas.
const REPAIRED_WITHIN_S: u64 = 20;

const REPLY_TIMEOUT_MS: u64 = 10_000;

/// The appends to each bucket are numbered from here, after those to each key.
const FIRST_PROBE_STEP: u32 = 1 << 15;

const SCAN_COUNT: u64 = 500;

const PIPELINED_LOOKUPS: usize = 100;

/// Maximum number of streams to read. If there are more, the audit samples them.
const STREAMS: usize = 200;

/// Appends an event under every partition key, then reads all events back and checks them.
pub(super) fn run(
    course: &mut Simulation<'_>,
    sim: &mut Sim<'_>,
    nodes: &mut [Node],
) -> CheckResult {
    let ctx = Rc::clone(&course.ctx);
    let event = EventPlan { stream: 0, expect: RelativeVersion::Any, len: 10 };
    let keys = 0..u32::try_from(ctx.world.keyspace.keys.len()).unwrap_or(0);
    let append =
        |key| Request::Append { key, events: vec![event.clone()], is_queued: false, more: 0 };
    let step = |key| Step { number: key, wait_ms: 0, requests: vec![append(key)], hangs_up: false };
    let plan = ClientPlan { steps: keys.map(step).collect(), ..ClientPlan::default() };
    let net = TurmoilNet::new(0, 0);
    let session = Session::new(Rc::clone(&ctx), usize::from(AUDIT), plan, net);
    let task = course.ctx.report_panics(async move {
        let acks = ctx.acks.get();
        session.run().await;
        let result = match check_acks(&ctx, acks) {
            Ok(()) => read_back(&ctx).await,
            Err(violation) => Err(violation),
        };
        if let Err(violation) = result {
            ctx.report_violation(violation, now_us());
        }
        Ok(())
    });
    sim.client("audit", task);
    course.register_host(sim, "audit", Actor::Client(AUDIT));
    for node in nodes.iter() {
        sim.set_link_latency("audit", node.name.as_str(), std::time::Duration::from_millis(1));
    }
    course.run_until_done(sim, nodes, LIMIT_MS)
}

/// Checks that the append to each key was acknowledged, unless data was permanently corrupted.
fn check_acks(ctx: &RunContext, before: u64) -> CheckResult {
    let world = &ctx.world;
    if !world.expects_all_readable() {
        return Ok(());
    }
    let (acks, due) = (ctx.acks.get() - before, world.keyspace.keys.len() as u64);
    require(acks == due, "liveness", "refused", || {
        format!("a healthy server acknowledged {acks} of {due} appends")
    })
}

/// Requires that every bucket takes an append through every member.
async fn check_progress(ctx: &RunContext) -> CheckResult {
    let (client, mut step) = (usize::from(AUDIT), FIRST_PROBE_STEP);
    for machine in ctx.fleet.with_status(MemberStatus::Member) {
        let mut writer = AuditClient::connect_to(ctx, machine).await?;
        for bucket in 0..ctx.world.buckets {
            step += 1;
            let (command, awaited) = append_to_partition(&ctx.world, client, step, bucket)?;
            let reply = writer.request(command).await?;
            require(!matches!(reply, Value::Error { .. }), "liveness", "refused", || {
                format!("an append to bucket {bucket} through n{} got {reply:?}", machine + 1)
            })?;
            replies::check_reply(ctx, client, awaited, &reply)?;
        }
    }
    Ok(())
}

pub(super) struct AuditClient<'a> {
    ctx: &'a RunContext,
    wire: RespConnection,
    logged: LoggedEvents,
}

async fn read_back(ctx: &RunContext) -> CheckResult {
    if ctx.world.expects_all_readable() && !ctx.fleet.spec.has_single_key() {
        check_progress(ctx).await?;
    }
    let mut reader = AuditClient::connect(ctx).await?;
    let world = &ctx.world;
    if world.trouble != FaultClass::Lying {
        world.disk_log.borrow_mut().read_new_frames(&world.disks, &world.ledger.borrow())?;
    }
    let is_exact = world.expects_all_readable();
    if world.has_removals {
        let removals = &mut world.disk_log.borrow_mut().removals;
        removals.settled = removals.counts();
    }
    if is_exact && ctx.fleet.spec.seed.is_multiple_of(2) {
        replicas::compare(ctx).await?; // in the other runs, the reads below meet the corruption
    }
    reader.check_lookups().await?;
    let partitions: Vec<u16> =
        world.disk_log.borrow().next_positions().sequences().keys().copied().collect();
    for partition in &partitions {
        reader.check_partition(*partition, is_exact).await?;
    }
    if is_exact && !world.disks.is_unreplicated() {
        reader.wait_for_repair().await?;
        for partition in partitions {
            reader.check_partition(partition, is_exact).await?;
            reader.check_no_quarantine().await?;
        }
    }
    let mut streams: Vec<_> =
        world.disk_log.borrow().next_positions().versions().keys().cloned().collect();
    streams.retain(|it| !it.1.starts_with(REMOVABLE)); // the role `forget` has read them
    for stream in streams.iter().step_by(streams.len().div_ceil(STREAMS).max(1)) {
        reader.check_stream(stream, is_exact).await?;
    }
    if !is_exact {
        return Ok(());
    }
    world.check_order()?;
    notes::check_manifests(ctx, true)?;
    if !ctx.fleet.spec.seed.is_multiple_of(2) {
        replicas::compare(ctx).await?;
    }
    removal_permits::check(ctx)?;
    for machine in ctx.fleet.with_status(MemberStatus::Member) {
        let host = &ctx.fleet.machine(machine).host;
        let files = erased::files_in(host, DIR.as_ref());
        erased::require_erased("came-back", host, files, &ctx.purged.borrow())?;
    }
    stream_cache::check(ctx, &reader.logged).await?;
    leaks::check(ctx).await?;
    wake::check(ctx).await
}

fn read_back_violation(why: String) -> Violation {
    Violation::new("liveness", "read-back", why)
}

/// Returns the description of a forward scan from `start` to the last event.
fn scan_to_end(what: &str, partition: u16, start: u64, floor: u64) -> Scan {
    Scan { what: what.to_owned(), partition, start, floor, is_backward: false, last: None }
}

impl<'a> AuditClient<'a> {
    /// Connects to the server of the first cluster member.
    pub(super) async fn connect(ctx: &'a RunContext) -> CheckResult<Self> {
        Self::connect_to(ctx, ctx.fleet.member(0)).await
    }

    pub(super) async fn connect_to(ctx: &'a RunContext, machine: usize) -> CheckResult<Self> {
        let name = &ctx.fleet.machine(machine).name;
        let stream = timeout_after(REPLY_TIMEOUT_MS, TurmoilNet::new(1, 0).dial(name, PORT)).await;
        match stream {
            Some(Ok(stream)) => {
                let wire = RespConnection::new(stream);
                let mut reader = AuditClient { ctx, wire, logged: LoggedEvents::default() };
                if let Some((user, password)) = ctx.login.clone() {
                    let auth = Auth { user: Some(user.into()), password: password.into() };
                    reader.request(Command::Auth(auth)).await?;
                }
                Ok(reader)
            }
            other => {
                let error = other.and_then(Result::err).map(|error| error.to_string());
                let why = format!("{:?}", error.as_deref().unwrap_or("no reply"));
                Err(Violation::new("liveness", "no-connection", why))
            }
        }
    }

    pub(super) async fn request(&mut self, command: Command) -> CheckResult<Value> {
        self.send(&[command]).await?;
        self.next_value().await
    }

    pub(super) async fn send(&mut self, commands: &[Command]) -> CheckResult {
        let requests: Vec<_> = commands.iter().map(Command::to_args).collect();
        self.wire.send(&requests).await.map_err(|error| read_back_violation(error.to_string()))
    }

    pub(super) async fn request_line(&mut self, line: &str) -> CheckResult<Value> {
        self.send_line(line).await?;
        self.next_value().await
    }

    pub(super) async fn send_line(&mut self, line: &str) -> CheckResult {
        let sent = self.wire.send(&[split_args(line)]).await;
        sent.map_err(|error| read_back_violation(error.to_string()))
    }

    /// Waits for the server's next reply or push message.
    pub(super) async fn next_value(&mut self) -> CheckResult<Value> {
        match timeout_after(REPLY_TIMEOUT_MS, self.wire.next()).await {
            Some(value) => value.map_err(|error| read_back_violation(error.to_string())),
            None => Err(read_back_violation(format!("no reply within {REPLY_TIMEOUT_MS} ms"))),
        }
    }

    /// Looks up every event by its id.
    async fn check_lookups(&mut self) -> CheckResult {
        let ids = self.ctx.world.ledger.borrow().ids().to_vec();
        for ids in ids.chunks(PIPELINED_LOOKUPS) {
            let get = |id: &u128| Command::EGet(EGet::new(Uuid::from_u128(*id)));
            let commands: Vec<_> = ids.iter().map(get).collect();
            self.send(&commands).await?;
            for id in ids.iter().copied() {
                let place = |id| self.ctx.world.ledger.borrow().position(id).map(|it| it.partition);
                let awaited = PendingReply::Event { id, pinned: place(id) };
                let value = self.next_value().await?;
                replies::check_reply(self.ctx, usize::from(AUDIT), awaited, &value)?;
            }
        }
        Ok(())
    }

    /// Waits until the server has repaired the corruption that reading all partitions has revealed.
    async fn wait_for_repair(&mut self) -> CheckResult {
        for _ in 0..REPAIRED_WITHIN_S {
            if self.check_no_quarantine().await.is_ok() {
                return Ok(());
            }
            sleep_ms(1_000).await;
        }
        Err(Violation::new("damage", "not-repaired", "the replica was not repaired".to_owned()))
    }

    /// Checks that the server has quarantined no data as corrupt, which shows that it served the reads without help
    /// from other replicas.
    async fn check_no_quarantine(&mut self) -> CheckResult {
        let info = format!("{:?}", self.request(Command::Info(vec!["segments".into()])).await?);
        let corrupt = info.split("\\n").filter(|line| line.starts_with("damaged_"));
        require(info.contains("quarantined:0"), "damage", "hidden", || {
            format!("other nodes mask corruption on this server: {}", corrupt.collect::<String>())
        })
    }

    async fn check_partition(&mut self, partition: u16, is_exact: bool) -> CheckResult {
        let world = &self.ctx.world;
        let floor = world.ledger.borrow().sequence_floor(partition);
        let selector = PartitionSelector::Id(PartitionId(partition));
        let value = self.request(Command::EPSeq(EPSeq { partition: selector })).await?;
        let pending = PendingReply::PartitionSequence(partition, floor);
        replies::check_reply(self.ctx, usize::from(AUDIT), pending, &value)?;
        let what = format!("partition {partition}");
        let mut start = 0;
        loop {
            let range = Range { start: RangeStart::At(start), end: RangeEnd::Last };
            let count = Some(SCAN_COUNT);
            let command = EPScan { range, count, ..EPScan::new(selector) };
            let value = self.request(Command::EPScan(command)).await?;
            let scan = scan_to_end(&what, partition, start, floor);
            if let Value::Error { .. } = value {
                let pending = PendingReply::Partition(scan);
                return replies::check_reply(self.ctx, usize::from(AUDIT), pending, &value);
            }
            let (events, has_more) = replies::parse_scan(&value, false)?;
            start = world.check_partition_scan(&scan, &events, has_more)?;
            self.logged.add(events);
            if !has_more {
                break;
            }
        }
        let stored = world.disk_log.borrow().next_positions().sequences().get(&partition).copied();
        let stored = stored.unwrap_or(0);
        let start = world.skip_trimmed(partition, start, stored)?;
        if is_exact { index_scan::check_scan_len(&what, stored, start) } else { Ok(()) }
    }

    async fn check_stream(&mut self, stream: &(u16, String), is_exact: bool) -> CheckResult {
        let world = &self.ctx.world;
        let floor = world.ledger.borrow().version_floor(stream);
        let stream_id = StreamId::new(stream.1.as_str())
            .map_err(|error| Violation::new("workload", "stream-id", error.to_string()))?;
        let partition_key = world.key_of(stream);
        let command = ESVer { stream_id: stream_id.clone(), partition_key };
        let value = self.request(Command::ESVer(command)).await?;
        let pending = PendingReply::StreamVersion(stream.clone(), floor);
        replies::check_reply(self.ctx, usize::from(AUDIT), pending, &value)?;
        let (what, partition) = (format!("stream {stream:?}"), stream.0);
        let mut start = 0;
        loop {
            let range = Range { start: RangeStart::At(start), end: RangeEnd::Last };
            let (stream_id, count) = (stream_id.clone(), Some(SCAN_COUNT));
            let command = EScan { range, partition_key, count, ..EScan::new(stream_id) };
            let value = self.request(Command::EScan(command)).await?;
            let scan = scan_to_end(&what, partition, start, floor);
            if let Value::Error { .. } = value {
                let pending = PendingReply::Stream(scan);
                return replies::check_reply(self.ctx, usize::from(AUDIT), pending, &value);
            }
            let (events, has_more) = replies::parse_scan(&value, false)?;
            start = world.check_stream_scan(&scan, &events, has_more)?;
            if !has_more {
                break;
            }
        }
        let stored = world.disk_log.borrow().next_positions().versions().get(stream).copied();
        let stored = stored.unwrap_or(0);
        if is_exact { index_scan::check_scan_len(&what, stored, start) } else { Ok(()) }
    }
}
