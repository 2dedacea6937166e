//! Runs the benchmark: parses its options, starts the servers and measures each workload.

use super::histogram::Histogram;
use super::load::{self, Load, Measured, Until};
use super::request::{Kind, PAYLOAD_BYTES, Question, Requests, STREAMS};
use super::rows::{EVENTS_PER_READ_STREAM, ROWS, Row};
use super::server::{End, Server, rest};
use super::{cluster, disk, grown, plot, report};
use crate::error::Failure;
use crate::shell;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Payload of the events that make a directory large: few events, many bytes.
const STARTUP_PAYLOAD_BYTES: usize = 4_096;
/// Clients and pipeline of loads whose speed does not matter.
const FILL_LOAD: (usize, usize) = (16, 64);
/// The disk is looked at before the rows and between the first of them: it is slower at some times than at others.
const DISK_PROBE: Duration = Duration::from_secs(1);
const DISK_PROBES_BETWEEN: usize = 3;
/// What the reading rows find.
const READ_FILL: Fill = Fill {
    prefix: "read-",
    payload_bytes: PAYLOAD_BYTES,
    events: STREAMS as u64 * EVENTS_PER_READ_STREAM,
};

/// Folders of the two sides.
const OURS: &str = "ours";
const THEIRS: &str = "theirs";

/// What must be reached of the rate of another build.
const BESIDE_FLOOR: f64 = 0.95;

/// Rounds, if nobody says how many.
pub(super) const ROUNDS: usize = 3;

/// What a round counts, if nobody says how long.
pub(super) const ROUND_TIME: Duration = Duration::from_secs(3);

/// How thorough a run is.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Options {
    /// Rounds per row and server; the table shows their median [default: 3, or 9 for throughput with --cluster]
    #[arg(long)]
    rounds: Option<usize>,
    /// Measured seconds per round [default: 3, or 0.5 with --grown at the small scale]
    #[arg(long)]
    seconds: Option<f64>,
    /// Number of events for measuring memory use; 0 skips the measurement
    #[arg(long, default_value_t = 1_000_000)]
    memory_events: u64,
    /// Gigabytes of data for measuring startup time; 0 skips the measurement
    #[arg(long, default_value_t = 0.25)]
    startup_gb: f64,
    /// Measure this server binary instead of building one
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Output directory for bench.md and bench.svg
    #[arg(long, default_value = "target/bench")]
    out: PathBuf,
    /// Compare with this SierraDB binary instead of Redis, for example a build of an earlier commit
    #[arg(long, value_name = "BINARY", conflicts_with_all = ["cluster", "noise"])]
    beside: Option<PathBuf>,
    /// Fail if a result misses its limit
    #[arg(long)]
    enforce: bool,
    /// Run only the rows whose name contains this text, for example `pipeline`
    #[arg(long)]
    only: Option<String>,
    /// Compare a three-node cluster with a single node, instead of with Redis
    #[arg(long)]
    cluster: bool,
    /// Compare Redis with itself, to see how far noise moves the ratio from 1.0 on this machine
    #[arg(long)]
    noise: bool,
    /// Compare a large ("grown") database of many streams with a small ("young") one, and with Redis holding the same events
    #[arg(long, conflicts_with_all = ["cluster", "noise", "beside", "memory_events", "startup_gb"])]
    grown: bool,
    #[command(flatten)]
    growth: grown::Growth,
}

impl Options {
    fn round_time(&self, usual: Duration) -> Duration {
        self.seconds.map_or(usual, |seconds| Duration::from_secs_f64(seconds.max(0.01)))
    }
}

/// The rounds of one row.
pub(crate) struct Compared {
    pub(crate) row: &'static Row,
    /// Below this ratio the run fails if asked to.
    pub(crate) floor: f64,
    pub(crate) ours: Vec<Measured>,
    pub(crate) theirs: Vec<Measured>,
}

/// Everything a run found out.
pub(crate) struct Results {
    pub(crate) compared: Vec<Compared>,
    pub(crate) disk: Histogram,
    /// Bytes in use: before the first request, after all rows.
    pub(crate) resident: [(u64, u64); 2],
    /// Bytes per event after so many events.
    pub(crate) memory: Option<(u64, [u64; 2])>,
    pub(crate) startup: Option<Startup>,
    pub(crate) names: [&'static str; 2],
    pub(crate) method: &'static str,
}

/// Time to start with that much data.
pub(crate) struct Startup {
    pub(crate) bytes: u64,
    pub(crate) after_stop: Duration,
    pub(crate) after_kill: Duration,
}

/// Measures and writes the report.
pub(crate) fn run(root: &Path, options: &Options) -> Result<(), Failure> {
    if options.binary.is_none() && !options.noise {
        shell::step(root, "cargo", &["build", "--profile", "dist", "--bin", "sierradb"])?;
    }
    let bench = Bench::new(root, options)?;
    if options.cluster {
        return bench.measure_cluster(&root.join(&options.out));
    }
    if options.grown {
        return bench.measure_grown(&root.join(&options.out));
    }
    let results = bench.measure()?;
    let out = root.join(&options.out);
    std::fs::create_dir_all(&out).map_err(Failure::file(&out))?;
    let markdown = report::markdown(&results);
    println!("{markdown}");
    for (name, text) in [("bench.md", &markdown), ("bench.svg", &plot::svg(&results))] {
        let path = out.join(name);
        std::fs::write(&path, text).map_err(Failure::file(&path))?;
        println!("wrote {}", path.display());
    }
    let is_low = |compared: &&Compared| compared.ratio() < compared.floor;
    let low = results.compared.iter().filter(is_low).count();
    if options.enforce && low > 0 { Err(Failure::Floors { low }) } else { Ok(()) }
}

impl Compared {
    /// Our median rate over theirs.
    pub(crate) fn ratio(&self) -> f64 {
        median_rate(&self.ours) / median_rate(&self.theirs).max(1e-9)
    }
}

/// The median of the rounds' rates.
pub(crate) fn median_rate(rounds: &[Measured]) -> f64 {
    median(rounds, Measured::rate, f64::total_cmp)
}

/// The median of the rounds' percentiles.
pub(crate) fn median_latency(rounds: &[Measured], of: fn(&Histogram) -> Duration) -> Duration {
    median(rounds, |measured| of(&measured.latency), Duration::cmp)
}

/// The middle one of the items' values.
pub(crate) fn median<T, V: Copy + Default>(
    items: &[T],
    value: impl Fn(&T) -> V,
    order: impl Fn(&V, &V) -> std::cmp::Ordering,
) -> V {
    let mut values: Vec<V> = items.iter().map(value).collect();
    values.sort_by(order);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

struct Bench<'a> {
    options: &'a Options,
    dir: PathBuf,
    /// What is measured, and what stands beside it.
    sides: [Side; 2],
}

/// A server to be driven.
struct Side {
    kind: Kind,
    binary: PathBuf,
    name: &'static str,
    folder: &'static str,
}

impl<'a> Bench<'a> {
    fn new(root: &Path, options: &'a Options) -> Result<Self, Failure> {
        let dir = root.join("target/bench/data");
        if dir.exists() {
            std::fs::remove_dir_all(&dir).map_err(Failure::file(&dir))?;
        }
        std::fs::create_dir_all(&dir).map_err(Failure::file(&dir))?;
        let redis = |name, folder| {
            let binary = PathBuf::from("redis-server");
            Side { kind: Kind::Redis, binary, name, folder }
        };
        let sierradb = |binary: &Path, name, folder| {
            // The server runs in another folder than we do.
            let binary = std::fs::canonicalize(binary).map_err(Failure::file(binary))?;
            Ok(Side { kind: Kind::SierraDb, binary, name, folder })
        };
        let built = || root.join("target/dist/sierradb");
        let ours = match &options.binary {
            _ if options.noise => redis("Redis (again)", OURS),
            binary => sierradb(&binary.clone().unwrap_or_else(built), "SierraDB", OURS)?,
        };
        let theirs = match &options.beside {
            Some(binary) => sierradb(binary, "baseline", THEIRS)?,
            None => redis("Redis", THEIRS),
        };
        Ok(Self { options, dir, sides: [ours, theirs] })
    }

    fn measure(&self) -> Result<Results, Failure> {
        let mut disk = disk::sync_latency(&self.dir, DISK_PROBE)?;
        let [our_side, their_side] = &self.sides;
        let (ours, theirs) = (self.start(our_side, "")?, self.start(their_side, "")?);
        let idle = (ours.resident_bytes()?, theirs.resident_bytes()?);
        fill(&ours, READ_FILL)?;
        fill(&theirs, READ_FILL)?;
        let mut compared = Vec::new();
        let only = self.options.only.as_deref().unwrap_or_default();
        for row in ROWS.iter().filter(|row| row.name.contains(only)) {
            compared.push(self.compare(row, &ours, &theirs)?);
            if compared.len() <= DISK_PROBES_BETWEEN {
                disk.add(&disk::sync_latency(&self.dir, DISK_PROBE)?);
            }
        }
        let resident = [(idle.0, ours.resident_bytes()?), (idle.1, theirs.resident_bytes()?)];
        ours.stop(End::Kill)?;
        theirs.stop(End::Kill)?;
        let names = [our_side.name, their_side.name];
        let method = match their_side.kind {
            Kind::Redis => {
                "Redis uses AOF with `appendfsync always` and SierraDB uses its defaults, so both acknowledge an append after its fsync."
            }
            Kind::SierraDb => "Two builds of SierraDB, both with default settings.",
        };
        let (memory, startup) = (self.memory()?, self.startup()?);
        std::fs::remove_dir_all(&self.dir).map_err(Failure::file(&self.dir))?;
        Ok(Results { compared, disk, resident, memory, startup, names, method })
    }

    fn measure_cluster(&self, out: &Path) -> Result<(), Failure> {
        let measured = self.options.round_time(ROUND_TIME);
        let [ours, _] = &self.sides;
        let place = (ours.binary.as_path(), self.dir.as_path());
        let (markdown, low) = cluster::measure(place, self.options.rounds, measured)?;
        self.conclude(out, "bench-cluster.md", &markdown, low)
    }

    fn measure_grown(&self, out: &Path) -> Result<(), Failure> {
        let ([ours, _], options) = (&self.sides, self.options);
        let run = grown::Run {
            growth: &options.growth,
            binary: &ours.binary,
            dir: &self.dir,
            rounds: options.rounds.unwrap_or(ROUNDS).max(1),
            round_time: options.round_time(options.growth.scale.round_time()),
            only: options.only.as_deref().unwrap_or_default(),
        };
        let (markdown, low) = run.measure()?;
        self.conclude(out, "bench-grown.md", &markdown, low)
    }

    /// Removes the data and leaves the report, in which `low` limits were missed.
    fn conclude(&self, out: &Path, name: &str, markdown: &str, low: usize) -> Result<(), Failure> {
        std::fs::remove_dir_all(&self.dir).map_err(Failure::file(&self.dir))?;
        println!("{markdown}");
        let path = out.join(name);
        std::fs::create_dir_all(out).map_err(Failure::file(out))?;
        std::fs::write(&path, markdown).map_err(Failure::file(&path))?;
        println!("wrote {}", path.display());
        if self.options.enforce && low > 0 { Err(Failure::Floors { low }) } else { Ok(()) }
    }

    /// Rounds in turn; every other round begins with the other server.
    fn compare(
        &self,
        row: &'static Row,
        ours: &Server,
        theirs: &Server,
    ) -> Result<Compared, Failure> {
        let measured = self.options.round_time(ROUND_TIME);
        let until = Until::Time { warm_up: measured / 6, measured };
        let load = Load { clients: row.clients, pipeline: row.pipeline, until };
        let floor = if self.options.beside.is_some() { BESIDE_FLOOR } else { row.floor };
        let mut compared = Compared { row, floor, ours: Vec::new(), theirs: Vec::new() };
        for round in 0..self.options.rounds.unwrap_or(ROUNDS).max(1) {
            for first in [true, false] {
                let ours_now = first == (round % 2 == 0);
                let server = if ours_now { ours } else { theirs };
                let mut requests = Requests::new(server.kind, row.question, row.prefix());
                rest(&[ours, theirs])?;
                let before = server.processor_time()?;
                let result = load::run(&[server.address], load, &mut requests)?;
                let used = server.processor_time()?.saturating_sub(before);
                let each = used.as_secs_f64() * 1e6 / result.all_replies().max(1.0);
                let [ours_side, theirs_side] = &self.sides;
                let side = if ours_now { ours_side } else { theirs_side };
                let (row, side, rate) = (row.name, side.name, result.rate());
                println!("{row:34} {side}: {rate:.0}/s, {each:.1} µs CPU per request");
                if ours_now { compared.ours.push(result) } else { compared.theirs.push(result) }
            }
        }
        Ok(compared)
    }

    fn memory(&self) -> Result<Option<(u64, [u64; 2])>, Failure> {
        let events = self.options.memory_events;
        if events == 0 {
            return Ok(None);
        }
        let per_event = |side: &Side| {
            let server = self.start(side, "-memory")?;
            let before = server.resident_bytes()?;
            let payload_bytes = PAYLOAD_BYTES;
            fill(&server, Fill { prefix: "memory-", payload_bytes, events })?;
            let grown = server.resident_bytes()?.saturating_sub(before);
            server.stop(End::Kill)?;
            Ok(grown / events)
        };
        let [ours, theirs] = &self.sides;
        Ok(Some((events, [per_event(ours)?, per_event(theirs)?])))
    }

    fn startup(&self) -> Result<Option<Startup>, Failure> {
        if self.options.startup_gb <= 0.0 || self.options.noise {
            return Ok(None);
        }
        let bytes = Duration::from_secs_f64(self.options.startup_gb).as_nanos(); // 1 GB = 10^9 B
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let payload_bytes = STARTUP_PAYLOAD_BYTES;
        let events = bytes / u64::try_from(payload_bytes).unwrap_or(u64::MAX);
        let [ours, _] = &self.sides;
        let start = || self.start(ours, "-startup");
        let server = start()?;
        fill(&server, Fill { prefix: "large-", payload_bytes, events })?;
        server.stop(End::Polite)?;
        let server = start()?;
        let after_stop = server.started_in;
        // So that the killed server leaves something to recover.
        fill(&server, Fill { prefix: "large-", payload_bytes, events: u64::from(STREAMS) })?;
        server.stop(End::Kill)?;
        let server = start()?;
        let after_kill = server.started_in;
        server.stop(End::Kill)?;
        Ok(Some(Startup { bytes, after_stop, after_kill }))
    }

    /// Starts a server with data of its own for each purpose.
    fn start(&self, side: &Side, purpose: &str) -> Result<Server, Failure> {
        let folder = format!("{}{purpose}", side.folder);
        Server::start(side.kind, &side.binary, &self.dir.join(folder))
    }
}

/// Events to append before something is measured.
#[derive(Debug, Clone, Copy)]
struct Fill {
    prefix: &'static str,
    payload_bytes: usize,
    events: u64,
}

/// Appends to the streams in turn.
fn fill(server: &Server, fill: Fill) -> Result<(), Failure> {
    let question = Question::Append { payload_bytes: fill.payload_bytes };
    let mut requests = Requests::new(server.kind, question, fill.prefix);
    let (clients, pipeline) = FILL_LOAD;
    let load = Load { clients, pipeline, until: Until::Requests(fill.events) };
    load::run(&[server.address], load, &mut requests).map(drop)
}
