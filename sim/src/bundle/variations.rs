//! Converts the appends, simple reads, timing and faults that a real server recorded into a whole-system simulation.
//!
//! The simulation starts with an empty store and renames keys and streams, so it preserves the access pattern but not
//! the data, tags or conditions. The real server's thread schedule is not reproduced, so reproducing a failure may take
//! several seeds ([`vary_spec`]).

use std::collections::BTreeMap;

use sierradb::DatabaseOptions;
use sierradb_protocol::command::{EScan, EWrite};
use sierradb_protocol::{Command, ExpectedVersion, Key, StreamId};

use super::checker::merge_appends;
use super::record::{RecordedRequest, Recording, ServerEvent};
use super::values::ArgSubstitutes;
use crate::config::FaultClass;
use crate::nemesis::act::{Act, DiskFailure, ScheduledAct};
use crate::nemesis::recipe::{self, RecipeParams};
use crate::spec::{Machine, RunSpec, Settings};
use crate::swarm::Overrides;
use crate::workload::plan::{ClientPlan, EventPlan, RelativeVersion, Request, Step};

/// Maximum number of connections to replay. The busiest are chosen.
pub const MAX_CLIENTS: usize = 100;

/// Maximum simulated duration of a bundle's replay.
const MAX_MS: u64 = 600_000;

const MAX_SEGMENT_BYTES: u64 = 64 << 20;

/// A scan for more events asks for this many.
const MAX_SCANNED: u64 = 10_000;

/// Maximum downtime of a node after a crash.
const MAX_DOWN_MS: u64 = 2_000;

/// Assumed round-trip time of a simulated request.
const REQUEST_US: u64 = 5_000;

const EIO: i32 = 5;
const ENOSPC: i32 = 28;

/// Builds the specification of a simulation that replays `record`. Returns `None` if no request can be replayed.
pub fn build_spec(record: &Recording, options: &DatabaseOptions) -> Option<RunSpec> {
    let mut places = StreamTable::default();
    recorded_commands(record).for_each(|(op, command)| places.register_streams(op, &command));
    // Convert the requests in arrival order, because each relative expected version depends on the earlier appends of
    // all connections.
    let asked = recorded_commands(record)
        .filter_map(|(op, it)| Some((op, plan_request(op, &it, &mut places)?)));
    let mut connections: BTreeMap<u64, Vec<RequestPair<'_>>> = BTreeMap::new();
    asked.for_each(|asked| connections.entry(asked.0.conn).or_default().push(asked));
    let connections = busiest_connections(connections);
    let pace = TimeScale::from_connections(&connections)?;
    let plan =
        |asked| ClientPlan { steps: group_into_steps(asked, &pace), ..ClientPlan::default() };
    let clients = connections.into_iter().map(plan).collect();
    let faults_ms = (pace.at_ms(record.ops.last()?.t_us) + 1_000).min(MAX_MS);
    let settings = build_settings(options, &places, fault_class(&record.notes), faults_ms);
    let nemesis = fault_schedule(record, &pace, faults_ms);
    let machine = Machine::default();
    Some(RunSpec { seed: 0, settings, machine, clients, nemesis, roles: Vec::new() })
}

/// A recorded request and its simulated equivalent.
type RequestPair<'a> = (&'a RecordedRequest, Request);

fn busiest_connections<T>(connections: BTreeMap<u64, Vec<T>>) -> Vec<Vec<T>> {
    let mut connections: Vec<Vec<T>> = connections.into_values().collect();
    connections.sort_by_key(|asked| std::cmp::Reverse(asked.len()));
    connections.truncate(MAX_CLIENTS);
    connections
}

/// Scales recorded time to simulated time, because simulated requests are slower than real ones.
struct TimeScale {
    start_us: u64,
    factor: u64,
}

impl TimeScale {
    fn from_connections(connections: &[Vec<RequestPair<'_>>]) -> Option<Self> {
        let start_us =
            connections.iter().filter_map(|asked| asked.first()).map(|it| it.0.t_us).min()?;
        let factor = |asked: &Vec<RequestPair<'_>>| {
            let took_us = asked.last().map_or(1, |it| (it.0.t_us - start_us).max(1));
            (asked.len() as u64 * REQUEST_US).div_ceil(took_us)
        };
        Some(Self { start_us, factor: connections.iter().map(factor).max()?.max(1) })
    }

    fn scaled_ms(&self, us: u64) -> u64 {
        (us.saturating_mul(self.factor) / 1_000).min(MAX_MS)
    }

    fn at_ms(&self, t_us: u64) -> u64 {
        self.scaled_ms(t_us.saturating_sub(self.start_us))
    }
}

/// Returns a variation of `spec` with the same requests, random machine parameters and additional faults.
pub fn vary_spec(spec: &RunSpec, seed: u64) -> RunSpec {
    let drawn = RunSpec::generate_with(seed, &Overrides::single_server());
    let clients = u8::try_from(spec.clients.len()).unwrap_or(u8::MAX);
    let scene = RecipeParams { faults_ms: spec.settings.faults_ms, nodes: 1, clients };
    let mut nemesis = spec.nemesis.clone();
    nemesis.extend(recipe::plan_faults(seed, spec.settings.trouble, &scene));
    nemesis.sort_by_key(|act| act.at_ms);
    RunSpec { seed, machine: drawn.machine, nemesis, ..spec.clone() }
}

/// Returns the valid requests of the record, with each append or transaction as one `EWRITE`.
fn recorded_commands(record: &Recording) -> impl Iterator<Item = (&RecordedRequest, Command)> {
    let (mut values, mut queues) =
        (ArgSubstitutes::default(), BTreeMap::<u64, Vec<Command>>::new());
    record.ops.iter().filter_map(move |op| {
        let command = values.rebuild_command(op)?;
        if op.outcome == "queued" {
            queues.entry(op.conn).or_default().push(command);
            return None;
        }
        let queued = queues.remove(&op.conn).filter(|_| command == Command::Exec);
        match merge_appends(queued.iter().flatten().chain([&command])) {
            Some(_) if matches!(op.outcome.as_str(), "INVALIDARG" | "ERR" | "EXECABORT") => None,
            Some(write) => Some((op, Command::EWrite(write))),
            None => Some((op, command)),
        }
    })
}

fn key_of(write: &EWrite) -> Option<Key> {
    write.key.clone().or_else(|| Some(Key::Name(write.events.first()?.event.stream_id.clone())))
}

/// Maps recorded keys and streams to indexes, and tracks stream versions.
#[derive(Default)]
struct StreamTable {
    keys: Vec<String>,
    streams: Vec<Vec<String>>,
    /// For each partition, the index in `keys` of a partition key that maps to it.
    of_partition: BTreeMap<u16, u32>,
    /// The next version of each stream, keyed by `(key index, stream index)`.
    next: BTreeMap<(u32, u32), u64>,
}

impl StreamTable {
    /// Returns the key index and stream index of a stream. A stream without a key gets a key of its own.
    fn indexes_of(&mut self, key: Option<Key>, stream: &StreamId) -> (u32, u32) {
        let key = key.unwrap_or_else(|| Key::Name(stream.clone())).uuid().to_string();
        let at = intern_name(&mut self.keys, &key);
        self.streams.resize(self.keys.len(), Vec::new());
        let streams = self.streams.get_mut(at).map(|streams| intern_name(streams, stream.as_str()));
        (to_u32(at), to_u32(streams.unwrap_or(0)))
    }

    fn register_streams(&mut self, op: &RecordedRequest, command: &Command) {
        let Command::EWrite(write) = command else { return };
        for event in write.events.iter().map(|it| &it.event) {
            let (key, _) = self.indexes_of(key_of(write), &event.stream_id);
            self.of_partition.extend(op.partition.map(|partition| (partition, key)));
        }
    }

    fn key_of(&self, partition: Option<u16>) -> u32 {
        partition.and_then(|it| self.of_partition.get(&it)).copied().unwrap_or(0)
    }

    fn plan_events(&mut self, op: &RecordedRequest, write: &EWrite) -> (u32, Vec<EventPlan>) {
        let mut first = 0;
        let mut events = Vec::with_capacity(write.events.len());
        for (nth, event) in write.events.iter().map(|it| &it.event).enumerate() {
            let (key, stream) = self.indexes_of(key_of(write), &event.stream_id);
            first = key;
            let got = op.versions.get(nth).copied();
            let next = self.next.get(&(key, stream)).copied().or(got);
            let expect = relative_version(event.expected_version, next, op.outcome == "WRONGVER");
            events.push(EventPlan { stream, expect, len: event.payload.len() });
            self.next.extend(got.map(|got| ((key, stream), got.saturating_add(1))));
        }
        (first, events)
    }
}

/// Converts a recorded expected version to an offset from the stream's last version, so that a version check that
/// succeeded in the recording also succeeds in the replay.
fn relative_version(
    expected: ExpectedVersion,
    next: Option<u64>,
    was_refused: bool,
) -> RelativeVersion {
    let missed_by = i64::from(was_refused);
    match (expected, next) {
        (ExpectedVersion::Any, _) => RelativeVersion::Any,
        (ExpectedVersion::Exists, _) => RelativeVersion::Exists,
        (ExpectedVersion::Exact(version), Some(next)) => {
            let away = i128::from(version) + 1 - i128::from(next);
            RelativeVersion::Last(i64::try_from(away).unwrap_or(missed_by))
        }
        _ => RelativeVersion::Last(missed_by),
    }
}

fn intern_name(names: &mut Vec<String>, name: &str) -> usize {
    names.iter().position(|known| known == name).unwrap_or_else(|| {
        names.push(name.to_owned());
        names.len() - 1
    })
}

fn to_u32(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// Groups requests into steps. A request that arrived while a reply was pending is pipelined with the previous one.
fn group_into_steps(asked: Vec<RequestPair<'_>>, pace: &TimeScale) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut answered_us = pace.start_us;
    for (op, request) in asked {
        match steps.last_mut().filter(|_| op.t_us < answered_us) {
            Some(step) => step.requests.push(request),
            None => steps.push(Step {
                number: to_u32(steps.len()),
                wait_ms: pace.scaled_ms(op.t_us.saturating_sub(answered_us)),
                requests: vec![request],
                hangs_up: false,
            }),
        }
        answered_us = answered_us.max(op.t_us.saturating_add(op.took_us));
    }
    steps
}

fn plan_request(
    op: &RecordedRequest,
    command: &Command,
    places: &mut StreamTable,
) -> Option<Request> {
    let mut scan = |it: &EScan| {
        let (key, stream) = places.indexes_of(it.partition_key.map(Key::Uuid), &it.stream_id);
        let count = it.count().min(MAX_SCANNED);
        Request::ScanStream { key, stream, back: count, count }
    };
    Some(match command {
        Command::EWrite(write) => {
            let (key, events) = places.plan_events(op, write);
            Request::Append { key, events, is_queued: op.ends_transaction(), more: 0 }
        }
        Command::EScan(it) => scan(it),
        Command::EGet(_) => Request::Get { back: 0 },
        Command::EPScan(it) => {
            let count = it.count().min(MAX_SCANNED);
            Request::ScanPartition { key: places.key_of(op.partition), back: count, count }
        }
        Command::ESVer(it) => {
            let (key, stream) = places.indexes_of(it.partition_key.map(Key::Uuid), &it.stream_id);
            Request::StreamVersion { key, stream }
        }
        Command::EPSeq(_) => Request::PartitionSequence { key: places.key_of(op.partition) },
        Command::Ping(_) => Request::Ping,
        _ => return None,
    })
}

fn fault_class(notes: &[ServerEvent]) -> FaultClass {
    let has = |errno| notes.iter().any(|note| note.errno == Some(errno));
    match (has(EIO), has(ENOSPC)) {
        (true, _) => FaultClass::Errors,
        (_, true) => FaultClass::Full,
        _ => FaultClass::Crashes,
    }
}

fn build_settings(
    options: &DatabaseOptions,
    places: &StreamTable,
    trouble: FaultClass,
    faults_ms: u64,
) -> Settings {
    let streams = places.streams.iter().map(Vec::len).max().unwrap_or(1);
    Settings {
        trouble,
        faults_ms,
        tick_ms: 1,
        latency_min_ms: 0,
        latency_max_ms: 1,
        partitions: options.partition_count.min(1_024),
        buckets: options.bucket_count.min(64),
        segment_size_bytes: options.segment_size_bytes.min(MAX_SEGMENT_BYTES),
        append_buffer_count: options.append_buffer_count,
        is_zeroed: false,
        cache_capacity_bytes: options.cache_capacity_bytes,
        reply_max_bytes: 1 << 24,
        write_threads: options.write_threads.unwrap_or(1).clamp(1, 64),
        keys: to_u32(places.keys.len()).clamp(1, 10_000),
        streams: to_u32(streams).clamp(1, 10_000),
        nodes: 1,
        factor: 1,
        spares: 0,
        zones: 0,
        has_names: false,
        listens_at_first: false,
        is_new_database: false,
        has_tenants: false,
        is_focused: false,
        extra: BTreeMap::new(),
        files: BTreeMap::new(),
        login: None,
    }
}

fn fault_schedule(record: &Recording, pace: &TimeScale, faults_ms: u64) -> Vec<ScheduledAct> {
    let mut acts = Vec::new();
    let mut was_stopped = true;
    for note in &record.notes {
        // Faults before the first request cannot be replayed.
        let is_late = note.t_us >= pace.start_us;
        let last_us =
            record.ops.iter().map(|op| op.t_us).take_while(|t_us| *t_us < note.t_us).last();
        let since_us = last_us.unwrap_or(note.t_us);
        let down_ms = ((note.t_us - since_us) / 1_000).clamp(1, MAX_DOWN_MS);
        let (at_us, act) = match note.event.as_str() {
            // A start without a preceding stop implies a crash. Place the crash right after the last request.
            "start" if !was_stopped => (since_us, Some(Act::Power { node: 0, down_ms })),
            "stop" => (note.t_us, Some(Act::Stop { node: 0, down_ms: 1 })),
            _ => (note.t_us, to_fault(note)),
        };
        match note.event.as_str() {
            "start" => was_stopped = false,
            "stop" => was_stopped = true,
            _ => {}
        }
        let at_ms = pace.at_ms(at_us);
        let act = act.filter(|_| is_late && at_ms < faults_ms);
        acts.extend(act.map(|act| ScheduledAct { at_ms, act }));
    }
    acts
}

fn to_fault(note: &ServerEvent) -> Option<Act> {
    match note.event.as_str() {
        "stall" => note.late_ms.map(|for_ms| Act::Pause { node: 0, for_ms }),
        "clock_step" => note.by_ms.map(|by_ms| Act::ClockJump { node: 0, by_ms }),
        "bucket" if note.errno == Some(ENOSPC) => {
            Some(Act::Fill { node: 0, for_ms: 2_000, free_bytes: None })
        }
        "bucket" if note.errno == Some(EIO) => {
            Some(Act::Fail { node: 0, how: DiskFailure::Sync, suffix: ".seg".to_owned(), after: 0 })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn op(t_us: u64, more: serde_json::Value) -> RecordedRequest {
        let mut line = json!({ "t_us": t_us, "took_us": 900, "conn": 3, "cmd": "EAPPEND", "partition": 7, "outcome": "ok" });
        line.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        Recording::parse(&line.to_string(), "").ops.remove(0)
    }

    #[test]
    fn recorded_history_converts_to_timed_requests_and_a_scheduled_crash() {
        let args = |expected: &str| json!(["s", "E", "EXPECTED_VERSION", expected]);
        let ops = vec![
            op(1_000_000, json!({ "args": args("41"), "versions": [42], "sequence": 9 })),
            op(1_000_500, json!({ "args": args("any"), "versions": [43], "sequence": 10 })),
            op(1_500_000, json!({ "args": args("41"), "outcome": "WRONGVER" })),
            op(1_600_000, json!({ "cmd": "EPSEQ", "args": ["7"] })),
            op(1_700_000, json!({ "cmd": null, "outcome": "ERR" })),
        ];
        let note = |t_us: u64, event: &str| {
            serde_json::from_value(json!({ "t_us": t_us, "event": event })).unwrap()
        };
        let notes = vec![note(5, "start"), note(1_200_000, "start")];
        let record = Recording { ops, notes, ..Recording::default() };
        let spec = build_spec(&record, &DatabaseOptions::default()).unwrap();
        let expects = |step: &Step| match &step.requests[0] {
            Request::Append { events, .. } => Some(events[0].expect),
            _ => None,
        };
        let steps = &spec.clients[0].steps;
        assert_eq!(steps.iter().map(|it| it.requests.len()).collect::<Vec<_>>(), [2, 1, 1]);
        assert_eq!(expects(&steps[0]), Some(RelativeVersion::Last(0)));
        assert_eq!(expects(&steps[1]), Some(RelativeVersion::Last(-2)));
        assert_eq!(steps[1].wait_ms, 498);
        let power = Act::Power { node: 0, down_ms: 199 };
        assert_eq!(spec.nemesis, [ScheduledAct { at_ms: 0, act: power }]);
        assert_eq!(spec.check(), Ok(()));
    }
}
