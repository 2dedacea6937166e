//! Loads of streams that are not in the server's own cache, against PostgreSQL.
//!
//! Before each turn, the server is restarted, and then its files are dropped from the page cache. A turn loads one
//! stream in a hundred, so that no load finds its events in a page that an earlier load has read. Index pages do get
//! cached during a turn. The first load opens the connection and is not timed.
//!
//! For the one warm row, the files are read into the page cache instead, and the clients load random streams.
//!
//! Data that a server reads into its own memory at startup is not evicted, and the host of a virtual machine may still
//! cache the disk for both servers.

use crate::context::{Bench, Row, Setting, row};
use crate::load::{Load, Until};
use crate::node::{Product, Side};
use crate::pgbench::Table;
use crate::programs::POSTGRES;
use crate::request::Operation;
use crate::rounds::{IDLE_TIME, Round};
use crate::streams::{self, LOAD_EVENTS, Order, Streams};
use crate::usage::{proc_field, wait_until_idle};
use anyhow::{Result, ensure};
use ci::process::{Process, StopKind};
use rustix::fs::{Advice, fadvise};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

const TEN_EVENTS: [Row<Source>; 1] = [row("cold load of 10 events, 1 client", 1, 1, Source::Disk)];
const HUNDRED_EVENTS: [Row<Source>; 1] =
    [row("cold load of 100 events, 1 client", 1, 1, Source::Disk)];
const LARGE: [Row<Source>; 2] = [
    row("large database, warm load, 16 clients", 16, 1, Source::PageCache),
    row("large database, cold load, 16 clients", 16, 1, Source::Disk),
];

/// A cold turn loads one out of every `SAMPLE_STEP` streams.
const SAMPLE_STEP: u64 = 100;
/// With segments of this size, most events are in sealed segments, whose indexes are on the disk as in a large database.
const SMALL_SEGMENTS: Setting = ("segment.size_bytes", 16 << 20);
/// Scrubbing would read the files back into the page cache.
pub(crate) const NO_SCRUBBING: Setting = ("scrub.interval_hours", 0);
/// The group `large` has this many times the streams of `--streams`.
const LARGE_FACTOR: u64 = 10;
/// SierraDB's memory limit in the group `large`. Its block cache and its stream cache get an eighth each.
const LARGE_MEMORY_BYTES: u64 = 2 << 30;
/// PostgreSQL's buffers in the group `large`, which equal those two caches.
const LARGE_BUFFER_BYTES: u64 = LARGE_MEMORY_BYTES / 4;
/// The time in which both servers fill their caches before a warm turn.
const WARM_UP: Duration = Duration::from_secs(3);

enum Source {
    PageCache,
    Disk,
}

/// What both servers store, and their settings. A server runs only while it is being filled or measured.
struct Database<'a> {
    bench: &'a Bench,
    streams: u64,
    /// The number of events in each stream.
    events: u64,
    settings: [Setting; 2],
    /// PostgreSQL's buffers, if they differ from the default.
    buffer_bytes: Option<u64>,
}

pub(crate) fn small(bench: &Bench) -> Result<()> {
    for (rows, events) in [(TEN_EVENTS, 10), (HUNDRED_EVENTS, 100)] {
        let streams = bench.options.streams * LOAD_EVENTS / events;
        let settings = [SMALL_SEGMENTS, NO_SCRUBBING];
        Database { bench, streams, events, settings, buffer_bytes: None }.measure(&rows)?;
    }
    Ok(())
}

pub(crate) fn large(bench: &Bench) -> Result<()> {
    let database = Database {
        bench,
        streams: LARGE_FACTOR * bench.options.streams,
        events: LOAD_EVENTS,
        settings: [("memory.limit_bytes", LARGE_MEMORY_BYTES), NO_SCRUBBING],
        buffer_bytes: Some(LARGE_BUFFER_BYTES),
    };
    database.measure(&LARGE)
}

impl Database<'_> {
    fn measure(&self, rows: &[Row<Source>]) -> Result<()> {
        let Some(rows) = self.bench.begin(rows)? else { return Ok(()) };
        let sides = self.bench.sides(|root| POSTGRES.side(root))?;
        sides.iter().try_for_each(|side| self.fill(side))?;
        for row in rows {
            let named = sides.iter().map(|side| (&side.name, side));
            self.bench.compare(row.name, named, |side, seed| match row.work {
                Source::PageCache => self.warm_turn(side, row.clients, seed),
                Source::Disk => self.cold_turn(side, row.clients),
            })?;
        }
        Ok(())
    }

    fn dir(&self, side: &Side) -> PathBuf {
        self.bench.dir.join(&side.name)
    }

    fn fill(&self, side: &Side) -> Result<()> {
        if side.product == Product::Postgres {
            let table = Table::create(side, &self.dir(side))?;
            self.buffer_bytes.map_or(Ok(()), |bytes| table.set_buffers(bytes))?;
            return table.fill(self.streams, self.events);
        }
        let node = self.bench.start(side, &self.settings)?;
        streams::fill(&node, self.streams, self.events)?;
        node.stop(StopKind::Polite)
    }

    fn warm_turn(&self, side: &Side, clients: usize, seed: u64) -> Result<Round> {
        for path in files(&self.dir(side))? {
            std::io::copy(&mut File::open(path)?, &mut std::io::sink())?;
        }
        let (streams, events, time) = (self.streams, self.events, self.bench.options.time());
        if side.product == Product::Postgres {
            let table = Table::start(side, &self.dir(side))?;
            return Round::measure(&[&table.server.process], || {
                table.load_at_random(streams, events, clients, WARM_UP, time)
            });
        }
        let node = self.bench.start(side, &self.settings)?;
        wait_until_idle(&[&node.process], IDLE_TIME)?;
        let load =
            Load { clients, pipeline: 1, until: Until::Time { warm_up: WARM_UP, measured: time } };
        let round = Round::measure(&[&node.process], || {
            Streams::random(streams, seed).send(&node, load, Operation::Load, events)
        })?;
        node.stop(StopKind::Polite)?;
        Ok(round)
    }

    fn cold_turn(&self, side: &Side, clients: usize) -> Result<Round> {
        let (streams, events, dir) = (self.streams, self.events, self.dir(side));
        let loads = (streams.div_ceil(SAMPLE_STEP) + 1).next_multiple_of(clients as u64);
        if side.product == Product::Postgres {
            let table = Table::start(side, &dir)?;
            evict(&table.server.process, &dir)?;
            return Round::measure(&[&table.server.process], || {
                table.load(streams, events, clients, loads)
            });
        }
        let node = self.bench.start(side, &self.settings)?;
        evict(&node.process, &dir)?;
        let load = Load { clients, pipeline: 1, until: Until::RequestsAfterFirst(loads) };
        let before = proc_field(&node.process, "io", "read_bytes")?;
        let round = Round::measure(&[&node.process], || {
            Streams { count: streams, order: Order::Spread }.send(
                &node,
                load,
                Operation::Load,
                events,
            )
        })?;
        ensure!(
            proc_field(&node.process, "io", "read_bytes")? > before,
            "cold loads read nothing from the disk; put {} on a file system that is not in memory",
            dir.display()
        );
        node.stop(StopKind::Polite)?;
        Ok(round)
    }
}

/// Evicts the database from the page cache once the server is idle, because startup reads files too.
fn evict(server: &Process, dir: &Path) -> Result<()> {
    wait_until_idle(&[server], IDLE_TIME)?;
    for path in files(dir)? {
        let file = File::open(path)?;
        // Sync first, because the kernel does not evict dirty pages.
        file.sync_data()?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
    }
    Ok(())
}

/// Lists the regular files in and below `dir`.
pub(crate) fn files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.extend(files(&entry.path())?);
        } else if entry.file_type()?.is_file() {
            found.push(entry.path());
        }
    }
    Ok(found)
}
