//! The final audit: after the faults end, appends to every partition and reads all data back.

use std::rc::Rc;

use sierradb_protocol::command::{Auth, Command, EGet, EPScan, EPSeq, ESVer, EScan};
use sierradb_protocol::{
    PartitionId, PartitionSelector, Range, RangeEnd, RangeStart, StreamId, Value,
};
use turmoil::Sim;
use uuid::Uuid;

use super::cache_equal::{self, Logged};
use super::fleet::Standing;
use super::node::Node;
use super::run::Course;
use super::{leaks, replicas, wake};
use crate::config::Trouble;
use crate::disks::DIR;
use crate::net::WorldNet;
use crate::oracle::removals::REMOVABLE;
use crate::oracle::{erased, index_scan, mandates, notes};
use crate::roles::words;
use crate::trace::{AUDIT, Actor};
use crate::violation::{Checked, Violation, require};
use crate::workload::answer::{self, Awaited};
use crate::workload::judge::Scan;
use crate::workload::plan::{ClientPlan, EventPlan, Expect, Request, Step};
use crate::workload::session::{PORT, Session};
use crate::workload::stage::{Stage, now_us, sleep_ms, within_ms};
use crate::workload::wire::Wire;

/// Base time limit of the audit. It is extended for each stored event.
const LIMIT_MS: u64 = 60_000;

/// Time limit, in seconds, for a server to repair lost data from other replicas.
const REPAIRED_WITHIN_S: u64 = 20;

/// Time limit for one reply.
const ANSWER_MS: u64 = 10_000;

/// Number of events requested per scan.
const SCAN_COUNT: u64 = 500;

/// Number of pipelined lookups by event id.
const BY_ID: usize = 100;

/// Maximum number of streams to read. If there are more, the audit samples them.
const STREAMS: usize = 200;

/// Appends an event under every partition key, then reads all events back and checks them.
pub(super) fn run(course: &mut Course<'_>, sim: &mut Sim<'_>, nodes: &mut [Node]) -> Checked {
    let stage = Rc::clone(&course.stage);
    let event = EventPlan { stream: 0, expect: Expect::Any, len: 10 };
    let keys = 0..u32::try_from(stage.world.places.homes.len()).unwrap_or(0);
    let step = |key| Step {
        number: key,
        wait_ms: 0,
        requests: vec![Request::Append {
            key,
            events: vec![event.clone()],
            is_queued: false,
            more: 0,
        }],
        hangs_up: false,
    };
    let plan = ClientPlan { steps: keys.map(step).collect(), ..ClientPlan::default() };
    let net = WorldNet::new(0, 0);
    let session = Session::new(Rc::clone(&stage), usize::from(AUDIT), plan, net);
    sim.client("audit", async move {
        let acks = stage.acks.get();
        session.run().await;
        let result = match check_acks(&stage, acks) {
            Ok(()) => read_back(&stage).await,
            Err(violation) => Err(violation),
        };
        if let Err(violation) = result {
            stage.report(violation, now_us());
        }
        Ok(())
    });
    course.introduce(sim, "audit", Actor::Client(AUDIT));
    for node in nodes.iter() {
        sim.set_link_latency("audit", node.name.as_str(), std::time::Duration::from_millis(1));
    }
    course.until_done(sim, nodes, LIMIT_MS)
}

/// Checks that the append to each key was acknowledged, unless data was permanently corrupted.
fn check_acks(stage: &Stage, before: u64) -> Checked {
    let world = &stage.world;
    if !world.is_whole() {
        return Ok(());
    }
    let (acks, due) = (stage.acks.get() - before, world.places.homes.len() as u64);
    crate::violation::require(acks == due, "liveness", "refused", || {
        format!("a healthy server acknowledged {acks} of {due} appends")
    })
}

/// A connection that the audit reads through.
pub(super) struct Reader<'a> {
    stage: &'a Stage,
    wire: Wire,
    logged: Logged,
}

async fn read_back(stage: &Stage) -> Checked {
    let mut reader = Reader::connect(stage).await?;
    let world = &stage.world;
    if world.trouble != Trouble::Lying {
        world.ghost.borrow_mut().advance(&world.disks, &world.ledger.borrow())?;
    }
    let is_exact = world.is_whole();
    if world.has_removals {
        let removals = &mut world.ghost.borrow_mut().removals;
        removals.settled = removals.counts();
    }
    if is_exact && stage.fleet.spec.seed.is_multiple_of(2) {
        replicas::compare(stage).await?; // in the other runs, the reads below meet the corruption
    }
    reader.events().await?;
    let partitions: Vec<u16> =
        world.ghost.borrow().progress().sequences().keys().copied().collect();
    for partition in &partitions {
        reader.partition(*partition, is_exact).await?;
    }
    if is_exact && !world.disks.is_one() {
        reader.until_repaired().await?;
        for partition in partitions {
            reader.partition(partition, is_exact).await?;
            reader.is_whole().await?;
        }
    }
    let mut streams: Vec<_> = world.ghost.borrow().progress().versions().keys().cloned().collect();
    streams.retain(|it| !it.1.starts_with(REMOVABLE)); // the role `forget` has read them
    for stream in streams.iter().step_by(streams.len().div_ceil(STREAMS).max(1)) {
        reader.stream(stream, is_exact).await?;
    }
    if !is_exact {
        return Ok(());
    }
    world.check_order()?;
    notes::check_manifests(stage, true)?;
    if !stage.fleet.spec.seed.is_multiple_of(2) {
        replicas::compare(stage).await?;
    }
    mandates::check(stage)?;
    for machine in stage.fleet.with_standing(Standing::Member) {
        let host = &stage.fleet.machine(machine).host;
        erased::require_gone(
            "came-back",
            host,
            erased::files_in(host, DIR.as_ref()),
            &stage.purged.borrow(),
        )?;
    }
    cache_equal::check(stage, &reader.logged).await?;
    leaks::look(stage).await?;
    wake::check(stage).await
}

/// Describes why a connection attempt failed.
trait ErrText {
    fn err_text(&self) -> String;
}

impl<T> ErrText for Option<Result<T, sierradb_io::NetError>> {
    fn err_text(&self) -> String {
        match self {
            Some(Err(error)) => error.to_string(),
            Some(Ok(_)) | None => "no reply".to_owned(),
        }
    }
}

fn unread(why: String) -> Violation {
    Violation::new("liveness", "read-back", why)
}

/// Returns the description of a forward scan from `start` to the last event.
fn whole(what: &str, partition: u16, start: u64, floor: u64) -> Scan {
    Scan { what: what.to_owned(), partition, start, floor, is_backward: false, last: None }
}

impl<'a> Reader<'a> {
    /// Connects to the server of the first cluster member.
    pub(super) async fn connect(stage: &'a Stage) -> Checked<Self> {
        Self::connect_to(stage, stage.fleet.member(0)).await
    }

    /// Connects to the server on `machine`.
    pub(super) async fn connect_to(stage: &'a Stage, machine: usize) -> Checked<Self> {
        let name = &stage.fleet.machine(machine).name;
        let stream = within_ms(ANSWER_MS, WorldNet::new(1, 0).dial(name, PORT)).await;
        match stream {
            Some(Ok(stream)) => {
                let mut reader =
                    Reader { stage, wire: Wire::new(stream), logged: Logged::default() };
                if let Some((user, password)) = stage.login.clone() {
                    let auth = Auth { user: Some(user.into()), password: password.into() };
                    reader.ask(Command::Auth(auth)).await?;
                }
                Ok(reader)
            }
            other => {
                let why = format!("{:?}", other.err_text());
                Err(Violation::new("liveness", "no-connection", why))
            }
        }
    }

    pub(super) async fn ask(&mut self, command: Command) -> Checked<Value> {
        self.send(&[command]).await?;
        self.next().await
    }

    pub(super) async fn send(&mut self, commands: &[Command]) -> Checked {
        let requests: Vec<_> = commands.iter().map(Command::to_args).collect();
        self.wire.send(&requests).await.map_err(|error| unread(error.to_string()))
    }

    pub(super) async fn ask_line(&mut self, line: &str) -> Checked<Value> {
        self.send_line(line).await?;
        self.next().await
    }

    pub(super) async fn send_line(&mut self, line: &str) -> Checked {
        self.wire.send(&[words(line)]).await.map_err(|error| unread(error.to_string()))
    }

    /// Waits for the server's next reply or push message.
    pub(super) async fn next(&mut self) -> Checked<Value> {
        match within_ms(ANSWER_MS, self.wire.next()).await {
            Some(value) => value.map_err(|error| unread(error.to_string())),
            None => Err(unread(format!("no reply within {ANSWER_MS} ms"))),
        }
    }

    /// Looks up every event by its id.
    async fn events(&mut self) -> Checked {
        let ids = self.stage.world.ledger.borrow().ids().to_vec();
        for ids in ids.chunks(BY_ID) {
            let get = |id: &u128| Command::EGet(EGet { event_id: Uuid::from_u128(*id) });
            let commands: Vec<_> = ids.iter().map(get).collect();
            self.send(&commands).await?;
            for id in ids.iter().copied() {
                let place = |id| self.stage.world.ledger.borrow().place(id).map(|it| it.partition);
                let awaited = Awaited::Event { id, pinned: place(id) };
                let value = self.next().await?;
                answer::take(self.stage, usize::from(AUDIT), awaited, &value)?;
            }
        }
        Ok(())
    }

    /// Waits until the server has repaired the corruption that reading all partitions has revealed.
    async fn until_repaired(&mut self) -> Checked {
        for _ in 0..REPAIRED_WITHIN_S {
            if self.is_whole().await.is_ok() {
                return Ok(());
            }
            sleep_ms(1_000).await;
        }
        Err(Violation::new("damage", "not-repaired", "the replica was not repaired".to_owned()))
    }

    /// Checks that the server has quarantined no data as corrupt, which shows that it served the reads without help
    /// from other replicas.
    async fn is_whole(&mut self) -> Checked {
        let info = format!("{:?}", self.ask(Command::Info(vec!["segments".into()])).await?);
        let damaged = info.split("\\n").filter(|line| line.starts_with("damaged_"));
        require(info.contains("quarantined:0"), "damage", "hidden", || {
            format!("other nodes mask corruption on this server: {}", damaged.collect::<String>())
        })
    }

    async fn partition(&mut self, partition: u16, is_exact: bool) -> Checked {
        let world = &self.stage.world;
        let floor = world.ledger.borrow().sequence_floor(partition);
        let selector = PartitionSelector::Id(PartitionId(partition));
        let value = self.ask(Command::EPSeq(EPSeq { partition: selector })).await?;
        answer::take(
            self.stage,
            usize::from(AUDIT),
            Awaited::PartitionSequence(partition, floor),
            &value,
        )?;
        let what = format!("partition {partition}");
        let mut start = 0;
        loop {
            let range = Range { start: RangeStart::At(start), end: RangeEnd::Last };
            let count = Some(SCAN_COUNT);
            let command = EPScan { partition: selector, range, is_reversed: false, count };
            let value = self.ask(Command::EPScan(command)).await?;
            let scan = whole(&what, partition, start, floor);
            if let Value::Error { .. } = value {
                return answer::take(
                    self.stage,
                    usize::from(AUDIT),
                    Awaited::Partition(scan),
                    &value,
                );
            }
            let (events, has_more) = answer::batch(&value, false)?;
            start = world.partition_scanned(&scan, &events, has_more)?;
            self.logged.add(events);
            if !has_more {
                break;
            }
        }
        let stored = world.ghost.borrow().progress().sequences().get(&partition).copied();
        let start = world.pass_trimmed(partition, start, stored.unwrap_or(0))?;
        if is_exact { index_scan::scan_len(&what, stored.unwrap_or(0), start) } else { Ok(()) }
    }

    async fn stream(&mut self, stream: &(u16, String), is_exact: bool) -> Checked {
        let world = &self.stage.world;
        let floor = world.ledger.borrow().version_floor(stream);
        let stream_id = StreamId::new(stream.1.as_str())
            .map_err(|error| Violation::new("workload", "stream-id", error.to_string()))?;
        let partition_key = world.key_of(stream);
        let command = ESVer { stream_id: stream_id.clone(), partition_key };
        let value = self.ask(Command::ESVer(command)).await?;
        answer::take(
            self.stage,
            usize::from(AUDIT),
            Awaited::StreamVersion(stream.clone(), floor),
            &value,
        )?;
        let (what, partition) = (format!("stream {stream:?}"), stream.0);
        let mut start = 0;
        loop {
            let range = Range { start: RangeStart::At(start), end: RangeEnd::Last };
            let (stream_id, count) = (stream_id.clone(), Some(SCAN_COUNT));
            let is_reversed = false;
            let command = EScan { stream_id, range, is_reversed, partition_key, count };
            let value = self.ask(Command::EScan(command)).await?;
            let scan = whole(&what, partition, start, floor);
            if let Value::Error { .. } = value {
                return answer::take(self.stage, usize::from(AUDIT), Awaited::Stream(scan), &value);
            }
            let (events, has_more) = answer::batch(&value, false)?;
            start = world.stream_scanned(&scan, &events, has_more)?;
            if !has_more {
                break;
            }
        }
        let stored = world.ghost.borrow().progress().versions().get(stream).copied();
        if is_exact { index_scan::scan_len(&what, stored.unwrap_or(0), start) } else { Ok(()) }
    }
}
