//! Runs the benchmark: fills the databases, then measures each workload.

use super::options::{GrownOptions, Scale};
use super::plan::{PIPELINE, Plan, RareAttribute, StreamSet};
use super::report::{self, Comparison, FillStats, Footprint, Log, Results, Round, Searches};
use super::rows::{ROWS, Row, Workload};
use super::secondary_index;
use super::sources::{EventId, FillRequests, LookUps, StreamRequests};
use crate::bench::load::{self, Load, StopCondition};
use crate::bench::options::Setting;
use crate::bench::process::{StopKind, read_proc_field, wait_after_appends, wait_until_idle};
use crate::bench::request::Kind;
use crate::bench::server::{STREAM_CACHE_KEY, Server};
use crate::bench::sides::{self, Bench};
use crate::error::Failure;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const ROUNDS: usize = 3;
const SMALL_SEGMENT_BYTES: u64 = 2 * 1024 * 1024;
/// The number of segments in the small ("young") and the large ("grown") database, for `Scale::Small`.
const SMALL_SEGMENTS: [u64; 2] = [60, 500];
const FULL_EVENTS: [u64; 2] = [2_400_000, 20_000_000];
/// The number of events appended to measure the log bytes per event.
const PROBE_EVENTS: u64 = 24_000;
const APPEND_CLIENTS: usize = 64;
const READ_CLIENTS: usize = 16;
/// The number of appends in each single-client measurement.
const ALONE_EVENTS: u64 = 3_000;
/// The number of appends in each multi-client measurement, as a percentage of the small database's event count.
const MANY_PER_CENT: u64 = 25;
/// The small database is rebuilt before a measurement if its event count has grown by more than this percentage.
const YOUNG_GAIN_MAX_PER_CENT: u64 = 5;
/// The number of events appended just before the server is killed, so that the restart has to run recovery.
const KILL_EVENTS: u64 = 20_000;
/// The percentage of free memory that the Redis-compatible servers may use in total. They reject writes above this
/// limit, so the benchmark fails before the machine runs out of memory.
const PEERS_MEMORY_PER_CENT: u64 = 80;
/// The Redis setting `stream-node-max-bytes` for `Scale::Full`. Redis preallocates one node per stream, which uses 23
/// GB in total with the default of 4 KiB and about 10 GB with this value.
const FULL_PEER_NODE_BYTES: u64 = 1_024;

pub(crate) struct Run<'a> {
    bench: &'a Bench<'a>,
    growth: &'a GrownOptions,
    ours: sides::Side,
    rounds: usize,
    round_time: Duration,
}

/// A running server that has been filled with events.
struct Side {
    server: Server,
    plan: Plan,
    ids: Vec<EventId>,
    filled: FillStats,
    /// The number of events appended since the server was filled.
    gained: u64,
}

impl<'a> Run<'a> {
    pub(in crate::bench) fn new(bench: &'a Bench<'a>) -> Result<Self, Failure> {
        let (options, growth) = (bench.options, &bench.options.growth);
        let (rounds, round_time) =
            (options.round_count(ROUNDS), options.round_time(growth.scale.round_time()));
        Ok(Self { bench, growth, ours: bench.ours()?, rounds, round_time })
    }

    /// Fills and measures the databases. Returns the report and the number of missed performance targets.
    pub(crate) fn measure(&self) -> Result<(String, usize), Failure> {
        let grown_dir = self.grown_dir()?;
        let [young_plan, plan] = self.plans()?;
        // Fill the Redis-compatible servers first, so that their files, which are never read, do not evict SierraDB's
        // files from the page cache.
        let mut peers = self.peers(plan)?;
        let mut grown = self.fill("grown", self.start(&grown_dir)?, plan)?;
        let written_bytes = grown.server.process.proc_field("io", "wchar")?;
        let dirtied_bytes = grown.server.process.proc_field("io", "write_bytes")?;
        let live_events = grown.server.info_number("segments", "live_events")?;
        let index_bytes = secondary_index::index_bytes(&grown_dir)?;
        let mut young = self.fill_anew("young", young_plan)?;
        let many_events = young_plan.events * MANY_PER_CENT / 100;
        let (mut compared, mut seed) = (Vec::new(), 0);
        let only = self.bench.options.only.as_deref().unwrap_or_default();
        for row in ROWS.into_iter().filter(|row| row.name.contains(only)) {
            let side_count = 2 + if row.work == Workload::LookUp { 0 } else { peers.len() };
            let mut rounds = vec![Vec::new(); side_count];
            for round in 0..self.rounds {
                if young.gained * 100 > young_plan.events * YOUNG_GAIN_MAX_PER_CENT {
                    young.server.stop(StopKind::Kill)?;
                    young = self.fill_anew("young", young_plan)?;
                }
                seed += 1;
                let sides = [&mut young, &mut grown].into_iter().chain(&mut peers);
                let mut turns: Vec<_> = sides.zip(&mut rounds).collect();
                turns.rotate_left(round % side_count);
                for (side, rounds) in turns {
                    rounds.push(self.round(side, row, many_events, seed)?);
                }
            }
            compared.push(Comparison { row, rounds });
        }
        if compared.is_empty() {
            return Err(Failure::NoRows);
        }
        let sides = [&young, &grown].into_iter().chain(&peers);
        let sides = sides.map(|side| side.filled.clone()).collect();
        drop((young, peers));
        let footprint = Footprint {
            written_bytes,
            dirtied_bytes,
            log_bytes: grown.filled.log.map_or(0, |log| log.bytes),
            resident_bytes: grown.server.process.resident_bytes()?,
            peak_bytes: grown.server.process.peak_resident_bytes()?,
            cache_bytes: grown.server.info_number("cache", "max_bytes")?
                + grown.server.setting(STREAM_CACHE_KEY)?.unwrap_or(0),
            limit_bytes: grown.server.setting("memory.limit_bytes")?,
        };
        let (server, after_stop) =
            self.restart(grown.server, StopKind::Polite, &grown_dir, plan)?;
        let mut appends = StreamRequests::appends(server.kind, plan, 0);
        load::run(&[server.address], multi_client_load(KILL_EVENTS), &mut appends)?;
        let (server, after_kill) = self.restart(server, StopKind::Kill, &grown_dir, plan)?;
        server.stop(StopKind::Polite)?;
        let searches = Searches {
            index_bytes,
            sealed_events: plan.events.saturating_sub(live_events),
            rare_events: plan.rare_count(),
            name_bytes: self.search(&grown_dir, plan, RareAttribute::Name)?,
            tag_bytes: self.search(&grown_dir, plan, RareAttribute::Tag)?,
        };
        let method = self.describe_method(many_events);
        let scale = self.growth.scale;
        let results =
            Results { scale, method, sides, compared, footprint, searches, after_stop, after_kill };
        Ok(report::markdown(&results))
    }

    fn grown_dir(&self) -> Result<PathBuf, Failure> {
        let dir = self.growth.keep.clone().unwrap_or_else(|| self.bench.dir.join("grown"));
        // Fail if the directory exists, because it may hold a real database.
        std::fs::create_dir(&dir).map_err(Failure::file(&dir))?;
        std::fs::canonicalize(&dir).map_err(Failure::file(&dir))
    }

    /// Returns the fill plans for the small and the large database. Each plan fixes its event count in advance, which
    /// is necessary to spread a stream's events evenly over the log.
    fn plans(&self) -> Result<[Plan; 2], Failure> {
        let plan = |events| Plan::new(events, self.growth.scale.random_streams());
        // Only `Scale::Small` uses the size of this trial database. Build it anyway, so that an invalid setting is
        // reported before time is spent on filling the peers.
        let probe = self.fill_anew("probe", plan(PROBE_EVENTS))?.filled;
        let bytes = probe.log.map_or(0, |log| log.bytes).max(1);
        Ok(match self.growth.scale {
            Scale::Small => {
                SMALL_SEGMENTS.map(|count| plan(count * SMALL_SEGMENT_BYTES * probe.events / bytes))
            }
            Scale::Full => FULL_EVENTS.map(plan),
        })
    }

    fn settings(&self) -> Vec<Setting> {
        let is_small = self.growth.scale == Scale::Small;
        let size = is_small.then(|| Setting::new("segment.size_bytes", SMALL_SEGMENT_BYTES));
        self.bench.settings(size)
    }

    fn peer_settings(&self) -> Vec<Setting> {
        let is_full = self.growth.scale == Scale::Full;
        let node = is_full.then(|| Setting::new("stream-node-max-bytes", FULL_PEER_NODE_BYTES));
        node.into_iter().chain(self.growth.peer_set.iter().cloned()).collect()
    }

    fn start(&self, dir: &Path) -> Result<Server, Failure> {
        self.ours.start(dir, &self.settings())
    }

    fn peers(&self, plan: Plan) -> Result<Vec<Side>, Failure> {
        let peers = if self.growth.no_peers { Vec::new() } else { self.bench.peers()? };
        let free_bytes = read_proc_field("/proc/meminfo", "MemAvailable")? * 1024;
        let mut servers = Vec::new();
        for (nth, peer) in peers.iter().enumerate() {
            let server = peer.start(&self.bench.dir.join(format!("peer-{nth}")), &[])?;
            let max_bytes = free_bytes * PEERS_MEMORY_PER_CENT / 100 / peers.len() as u64;
            for setting in
                [Setting::new("maxmemory", max_bytes)].iter().chain(&self.peer_settings())
            {
                server.send_command(&["CONFIG", "SET", &setting.key, &setting.value])?;
            }
            servers.push((&peer.name, server));
        }
        servers.into_iter().map(|(name, server)| self.fill(name, server, plan)).collect()
    }

    fn fill_anew(&self, name: &str, plan: Plan) -> Result<Side, Failure> {
        let dir = self.bench.dir.join(name);
        if dir.exists() {
            std::fs::remove_dir_all(&dir).map_err(Failure::file(&dir))?;
        }
        self.fill(name, self.start(&dir)?, plan)
    }

    fn fill(&self, name: &str, server: Server, plan: Plan) -> Result<Side, Failure> {
        println!("filling {name} with {} events", plan.events);
        let mut fill = FillRequests::new(server.kind, plan);
        let rate = load::run(&[server.address], multi_client_load(plan.events), &mut fill)?.rate();
        wait_until_idle(&[&server.process], self.growth.scale.quiet_time())?;
        let log = match server.kind {
            Kind::SierraDb => Some(Log {
                segments: server.info_number("segments", "count")?,
                bytes: server.info_number("segments", "bytes")?,
            }),
            Kind::Redis => None,
        };
        let resident_bytes = server.process.resident_bytes()?;
        let filled =
            FillStats { name: name.to_owned(), events: plan.events, rate, resident_bytes, log };
        Ok(Side { server, plan, ids: fill.ids, filled, gained: 0 })
    }

    /// Measures the workload `row` once on one server. The CPU time includes background work caused by the requests.
    fn round(
        &self,
        side: &mut Side,
        row: Row,
        many_events: u64,
        seed: u64,
    ) -> Result<Round, Failure> {
        let (server, plan) = (&side.server, side.plan);
        let (address, kind) = (&[server.address], server.kind);
        let until = StopCondition::Time { warm_up: self.round_time / 4, measured: self.round_time };
        let reads = Load { clients: READ_CLIENTS, pipeline: 1, until };
        let mut append = |load| {
            let measured = load::run(address, load, &mut StreamRequests::appends(kind, plan, seed));
            measured.inspect(|measured| side.gained += measured.replies)
        };
        let before = server.process.cpu_time()?;
        let measured = match row.work {
            Workload::Load(set) => {
                load::run(address, reads, &mut StreamRequests::loads(kind, plan, set, seed))
            }
            Workload::LookUp => load::run(address, reads, &mut LookUps::new(&side.ids, seed)),
            Workload::AppendAlone => append(single_client_load(ALONE_EVENTS)),
            Workload::AppendMany => append(multi_client_load(many_events)),
        }?;
        wait_until_idle(&[&server.process], self.growth.scale.quiet_time())?;
        let used = server.process.cpu_time()?.saturating_sub(before);
        let processor_micros = used.as_secs_f64() * 1e6 / measured.all_replies.max(1) as f64;
        let figure = match row.work {
            Workload::AppendAlone => measured.latency.p50().as_secs_f64() * 1e6,
            _ => measured.rate(),
        };
        let (name, shown) = (&side.filled.name, report::figure(row.work, figure));
        println!("{:34} {name}: {shown}, {processor_micros:.1} µs CPU per request", row.name);
        Ok(Round { figure, processor_micros })
    }

    /// Restarts the server. Returns it with the time from startup until it served its first stream load.
    fn restart(
        &self,
        server: Server,
        end: StopKind,
        dir: &Path,
        plan: Plan,
    ) -> Result<(Server, Duration), Failure> {
        server.stop(end)?;
        let since = Instant::now();
        let server = self.start(dir)?;
        let mut loads = StreamRequests::loads(server.kind, plan, StreamSet::Scattered, 0);
        load::run(&[server.address], single_client_load(1), &mut loads)?;
        Ok((server, since.elapsed()))
    }

    /// Starts a server and returns the number of bytes that it reads to find all events with the rare name or tag.
    fn search(&self, dir: &Path, plan: Plan, rare: RareAttribute) -> Result<u64, Failure> {
        // Disable scrubbing, whose disk reads would inflate the measurement.
        let mut settings = self.settings();
        settings.push(Setting::new("scrub.interval_hours", 0));
        let server = self.ours.start(dir, &settings)?;
        wait_after_appends(&[&server.process])?;
        let bytes = secondary_index::bytes_read(&server, rare, plan.rare_count())?;
        server.stop(StopKind::Polite).map(|()| bytes)
    }

    fn describe_method(&self, many_events: u64) -> String {
        format!(
            "Medians of {} alternating rounds: {:?} of reads by {READ_CLIENTS} clients, {ALONE_EVENTS} appends by one client or \
             {many_events} by many clients, to random streams out of {}. SierraDB: defaults{}. Peers: AOF, `appendfsync always`{}.",
            self.rounds,
            self.round_time,
            self.growth.scale.random_streams(),
            Setting::list(&self.settings()),
            Setting::list(&self.peer_settings()),
        )
    }
}

fn single_client_load(requests: u64) -> Load {
    Load { clients: 1, pipeline: 1, until: StopCondition::Requests(requests) }
}

fn multi_client_load(requests: u64) -> Load {
    Load { clients: APPEND_CLIENTS, pipeline: PIPELINE, until: StopCondition::Requests(requests) }
}
