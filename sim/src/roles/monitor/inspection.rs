//! Inspects the servers after the faults have ended, while no other client uses them. Every reported statistic must
//! then agree with the disks and the model, and every command-line tool must report the correct status. The inspection
//! may be repeated with some nodes stopped.
//!
//! Elections, repairs and merges take time, so a failing check is retried for [`PATIENCE_MS`].

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use sierradb_io::Prng;

use super::compare::{ensure, field, items, number, pick, same, same_json, text, violation};
use super::figures::Figures;
use super::holdings::Holdings;
use super::layout::{Bucket, Layout, Member};
use super::tools::{Exit, FAILED, Readiness};
use super::{http, watch};
use crate::disks::DIR;
use crate::lane::everything::fleet::{Halt, Standing};
use crate::oracle::notes::required_flags;
use crate::reader::segment_name;
use crate::roles::files::View;
use crate::roles::{Link, Seat, narrow};
use crate::violation::{Checked, Violation};
use crate::workload::stage::{now_ms, sleep_ms};

const PATIENCE_MS: u64 = 30_000;
const RETRY_MS: u64 = 1_500;

/// Metrics that background work and closing connections can change between a scrape and `INFO`.
const RESTLESS: [&str; 3] =
    ["sierradb_cache_hits_total", "sierradb_cache_misses_total", "sierradb_disk_free_bytes"];

struct Inspection<'a> {
    seat: &'a Seat,
    draw: Prng,
    /// Maps each node number to the index of its machine.
    machines: BTreeMap<u64, usize>,
    stopped: Vec<usize>,
}

fn silent(what: &str) -> Violation {
    violation("no-reply", format!("a healthy server does not answer {what}"))
}

async fn ask(link: &mut Link, line: &str) -> Checked<Json> {
    watch::ask(link, line).await?.ok_or_else(|| silent(line))
}

async fn expect(link: &mut Link, code: &str, line: &str, expected: Json) -> Checked {
    same_json(code, line, &ask(link, line).await?, &expected)
}

/// Inspects the servers, and then again after stopping up to `stops` of them.
pub(super) async fn run(seat: &Seat, seed: u64, stops: u64) -> Checked {
    seat.does("waits for its turn to inspect the servers");
    seat.alone().await;
    seat.does("inspects the servers");
    let (fleet, _turn) = (seat.fleet(), seat.fleet().turn().await);
    let mut inspection =
        Inspection { seat, draw: Prng::new(seed), machines: BTreeMap::new(), stopped: Vec::new() };
    let layout = inspection.until_right().await?;
    inspection.scrub(&layout).await?;
    seat.stage.count("inspections");
    let mut running: Vec<usize> = inspection.machines.values().copied().collect();
    // Stop no nodes if the membership can change, because the cluster might replace them.
    if running.len() < 2 || stops == 0 || fleet.has_changed() || seat.replaces_soon() {
        return Ok(());
    }
    for _ in 0..stops.min(running.len() as u64 - 1) {
        let machine = pick(&mut inspection.draw, &running);
        running.retain(|it| *it != machine);
        seat.note("monitor.stop", &[("n", machine as u64 + 1)]);
        fleet
            .machine(machine)
            .stop(pick(&mut inspection.draw, &[Halt::Kill, Halt::Shutdown]))
            .await;
        inspection.stopped.push(machine);
    }
    sleep_ms(2 * RETRY_MS).await;
    let layout = inspection.until_right().await?;
    inspection.check_wait(&layout).await?;
    seat.stage.count("inspected outages");
    inspection.stopped.drain(..).for_each(|machine| fleet.machine(machine).start());
    seat.until_calm().await;
    let layout = inspection.until_right().await?;
    inspection.check_wait(&layout).await
}

impl Inspection<'_> {
    async fn connect(&self, machine: usize) -> Checked<Link> {
        self.seat.connect(machine).await.ok_or_else(|| silent("HELLO"))
    }

    async fn tool(&self, machine: usize, line: &str) -> Checked<Exit> {
        watch::tool(self.seat, machine, line).await.ok_or_else(|| silent(line))
    }

    fn any_running(&mut self, layout: &Layout) -> (u64, usize) {
        let running =
            layout.members.iter().filter(|(_, it)| it.is_up).map(|(node, it)| (*node, it.machine));
        pick(&mut self.draw, &running.collect::<Vec<_>>())
    }

    async fn until_right(&mut self) -> Checked<Layout> {
        let deadline_ms = now_ms() + PATIENCE_MS;
        loop {
            match self.inspect().await {
                Err(_) if now_ms() < deadline_ms => sleep_ms(RETRY_MS).await,
                result => return result,
            }
        }
    }

    async fn inspect(&mut self) -> Checked<Layout> {
        let fleet = self.seat.fleet();
        let (mut links, mut buckets, mut is_cluster) = (BTreeMap::new(), Vec::new(), false);
        for machine in self.seat.members().into_iter().filter(|it| !self.stopped.contains(it)) {
            let mut link = self.connect(machine).await?;
            let status = ask(&mut link, "ECLUSTER STATUS").await?;
            is_cluster |= field(&status, "cluster_id") != "0000000000000000";
            if fleet.machine(machine).has_rot.get() {
                ask(&mut link, "ECLUSTER SCRUB NOW").await?;
            }
            if buckets.is_empty() {
                buckets = Bucket::all_of(&ask(&mut link, "ECLUSTER PARTITIONS").await?);
            }
            self.machines.insert(number(&status, "node_id"), machine);
            links.insert(number(&status, "node_id"), link);
        }
        let mut layout = Layout {
            buckets,
            partitions: self.seat.spec().settings.partitions,
            dead: self.read_dead_disks(),
            ..Layout::default()
        };
        for (node, machine) in &self.machines {
            let member = self.read_disk(&layout, *node, *machine)?;
            layout.members.insert(*node, member);
        }
        layout.check_leaders()?;
        let mut scrapes = Vec::new();
        for (node, link) in &mut links {
            let (info, metrics) = self.check_store(&layout, *node, link).await?;
            if is_cluster {
                self.check_cluster(&layout, *node, link, [&info, &metrics]).await?;
            }
            scrapes.push(metrics);
        }
        if let Some(link) = links.values_mut().next().filter(|_| self.stopped.is_empty()) {
            check_groups(link, &scrapes).await?;
        }
        self.check_tools(&layout, is_cluster).await?;
        Ok(layout)
    }

    fn read_dead_disks(&self) -> BTreeMap<u64, Option<Holdings>> {
        let (fleet, world) = (self.seat.fleet(), &self.seat.stage.world);
        let read = |number| {
            let (node, machine) = (world.disks.node_on(number)? as u64, fleet.machine(number));
            let mut holdings = Holdings::new(DIR, 0..world.buckets);
            holdings.refresh(&machine.host);
            (!self.machines.contains_key(&node))
                .then_some((node, (!machine.has_rot.get()).then_some(holdings)))
        };
        fleet.with_standing(Standing::Dead).into_iter().filter_map(read).collect()
    }

    /// Reads a member's disk, and checks that it has logs for exactly the buckets that `layout` assigns to the member.
    fn read_disk(&self, layout: &Layout, node: u64, machine: usize) -> Checked<Member> {
        let (fleet, world) = (self.seat.fleet(), &self.seat.stage.world);
        let (server, is_up) = (fleet.machine(machine), !self.stopped.contains(&machine));
        let held: Vec<u16> = layout
            .buckets
            .iter()
            .filter(|it| it.holders().any(|it| it == node))
            .map(|it| it.id)
            .collect();
        let has_log = |it: &u16| View::new(&server.host, DIR).bucket(*it).has(segment_name(1));
        let buckets = self.seat.spec().settings.buckets;
        same(
            "cluster/holders",
            &format!("the list of logs on node {node}"),
            &(0..buckets).filter(has_log).collect(),
            &held,
        )?;
        let mut holdings = Holdings::new(DIR, held.iter().copied());
        holdings.refresh(&server.host);
        holdings.has_outage = !self.stopped.is_empty();
        if is_up {
            world.advance()?;
            let ghost = world.ghost.borrow();
            let durable = ghost
                .events()
                .values()
                .filter(|it| held.contains(&(it.partition % buckets)))
                .count();
            same(
                "cluster/events",
                &format!("the number of events on node {node}"),
                holdings.events.len(),
                durable,
            )?;
        }
        Ok(Member { machine, address: server.address(), is_up, holdings })
    }

    /// Checks a node's statistics about its local data against its disk, and returns its `INFO` and its metrics.
    async fn check_store(
        &mut self,
        layout: &Layout,
        node: u64,
        link: &mut Link,
    ) -> Checked<(Figures, Figures)> {
        let (accept, is_open_metrics) = http::draw_accept(&mut self.draw);
        let response = watch::get(self.seat, link.machine, "/metrics", accept)
            .await
            .ok_or_else(|| silent("/metrics"))?;
        let metrics = http::samples(&response, is_open_metrics)?;
        let info = Figures::of_info(text(&ask(link, "INFO all").await?))?;
        info.check_info()?;
        metrics.check_agreement(&info, &RESTLESS)?;
        info.expect_all(&[("segments.quarantined", 0), ("partitions.append_in_flight", 0)])?;
        info.expect("persistence.aof_last_write_status", "ok")?;
        let flags = required_flags(&self.seat.fleet().machine(link.machine).host, DIR);
        let shown = info.get("server.features").map(|it| it.split_whitespace().map(str::to_owned));
        same(
            "figure/server.features",
            "server.features",
            shown.map(Iterator::collect),
            Some(flags),
        )?;
        // Allow a difference of one second. `INFO` was read after the scrape, and in between the wall clock may have
        // gained on the order clock (the source of append times).
        let ahead_s = info.number("server.order_clock_ahead_ms")? / 1_000;
        metrics.expect_between("sierradb_order_clock_ahead_seconds", ahead_s, ahead_s + 1)?;
        if let Some(Member { holdings, .. }) = layout.members.get(&node) {
            holdings.check(&info, true)?;
            holdings.check_index(&info)?;
            // `DBSIZE` must return the number of local streams even if the node cannot reach a majority.
            expect(link, "reply/dbsize", "DBSIZE", json!(holdings.streams())).await?;
        }
        Ok((info, metrics))
    }

    async fn check_cluster(
        &mut self,
        layout: &Layout,
        node: u64,
        link: &mut Link,
        [info, metrics]: [&Figures; 2],
    ) -> Checked {
        let fleet = self.seat.fleet();
        let status = ask(link, "ECLUSTER STATUS").await?;
        let (nodes, moves) =
            (ask(link, "ECLUSTER NODES").await?, ask(link, "ECLUSTER MOVES").await?);
        layout.check_nodes(&nodes)?;
        layout.check_status(node, [&status, &nodes, &moves])?;
        layout.check_figures(node, &nodes, info, metrics)?;
        metrics.expect("sierradb_buckets_moving", items(&moves).len())?;
        expect(link, "cluster/leaders", "ECLUSTER LEADERS", layout.leaders()).await?;
        if !fleet.has_changed() {
            let factor = u64::from(fleet.factor.get());
            let found = (number(&status, "factor"), number(&status, "voters"), items(&nodes).len());
            same(
                "cluster/status",
                "the factor, the voters and the nodes",
                found,
                (factor, factor, layout.members.len()),
            )?;
            for (listed, member) in items(&nodes).iter().zip(layout.members.values()) {
                let boots = fleet.machine(member.machine).host.boots();
                let is_right = field(listed, "state") == "active"
                    && (1..=boots).contains(&number(listed, "boot"));
                ensure(is_right, "cluster/nodes", || {
                    format!("a node with {boots} starts is listed as {listed}")
                })?;
            }
        }
        let partition = self.draw.below(layout.partitions.into());
        let at = narrow(partition) % layout.buckets.len().max(1);
        let Some(bucket) = layout.buckets.get(at) else { return Ok(()) };
        let place = json!({ "partition": partition, "bucket": bucket.id, "leader": bucket.leader, "replicas": bucket.voters });
        expect(link, "cluster/where", &format!("ECLUSTER WHERE {partition}"), place).await?;
        if !self.stopped.is_empty() {
            return Ok(());
        }
        layout.check_bucket(
            node,
            bucket,
            &ask(link, &format!("ECLUSTER PARTITIONS {partition}")).await?,
        )
    }

    /// Checks `/readyz`, `ping`, `cluster status` and `cluster can-stop` through one node.
    async fn check_tools(&mut self, layout: &Layout, is_cluster: bool) -> Checked {
        let ((_, machine), lost) = (self.any_running(layout), layout.lost());
        let expected =
            Readiness::of(lost.len(), layout.buckets.len(), &layout.cause().unwrap_or_default());
        let response =
            watch::get(self.seat, machine, "/readyz", "").await.ok_or_else(|| silent("/readyz"))?;
        expected.check(&response)?;
        self.tool(machine, "ping").await?.expect(expected.code, &expected.message)?;

        let outage = if lost.is_empty() { String::new() } else { layout.no_majority(&lost) };
        let exit = self.tool(machine, "cluster status").await?;
        exit.expect(if lost.is_empty() { 0 } else { FAILED }, &outage)?;
        for (node, member) in &layout.members {
            let row = format!("\n{node:>4}  {}", if member.is_up { "up " } else { "down " });
            let is_noted = exit.out.contains(&format!("\nnode {node} is down"));
            exit.ensure(exit.out.contains(&row) && is_noted != member.is_up, &row)?;
        }
        // Skip `cluster can-stop` if many buckets have no leader, because it waits two seconds for each such bucket.
        if !is_cluster || lost.len() > 2 {
            return Ok(());
        }
        let node = pick(&mut self.draw, &Vec::from_iter(layout.members.keys().copied()));
        let needs_it = layout.buckets.iter().find(|it| !layout.has_majority(it, Some(node)));
        let exit = self.tool(machine, &format!("cluster can-stop {node}")).await?;
        match needs_it {
            None => exit.expect(0, ""),
            Some(_) if !lost.is_empty() => exit.expect(FAILED, &outage),
            Some(bucket) => {
                exit.expect(FAILED, &format!("bucket {} would have no majority", bucket.id))
            }
        }
    }

    /// Checks that `cluster wait` succeeds if all nodes are up, and otherwise fails and lists the nodes that are down.
    async fn check_wait(&mut self, layout: &Layout) -> Checked {
        let (_, machine) = self.any_running(layout);
        let exit = self
            .tool(
                machine,
                if self.stopped.is_empty() { "cluster wait" } else { "cluster wait --timeout 2" },
            )
            .await?;
        let is_expected_code = (exit.code == 0) == self.stopped.is_empty();
        exit.ensure(is_expected_code, "success exactly if all nodes are up")?;
        let mut down = layout.members.keys().filter(|node| !layout.is_up(**node));
        down.try_for_each(|node| exit.expect(FAILED, &format!("\n  node {node} is down")))
    }

    /// Runs a scrub on one node, and checks that it reads all of the node's data and finds no corruption.
    async fn scrub(&mut self, layout: &Layout) -> Checked {
        let (node, machine) = self.any_running(layout);
        let mut link = self.connect(machine).await?;
        let before = finished_scrub(&mut link).await?;
        ask(&mut link, "ECLUSTER SCRUB NOW").await?;
        let after = finished_scrub(&mut link).await?;
        let Some(Member { holdings, .. }) = layout.members.get(&node) else { return Ok(()) };
        let bytes: u64 = holdings
            .segments
            .values()
            .map(|it| it.used_bytes() + it.index_bytes.unwrap_or(0))
            .sum();
        let is_right = number(&after, "passes") > number(&before, "passes")
            && number(&after, "read_bytes") >= number(&before, "read_bytes") + bytes
            && number(&after, "segments") >= holdings.segments.len() as u64
            && items(field(&after, "damaged")).is_empty();
        ensure(is_right, "scrub/pass", || {
            format!("a pass over {bytes} bytes led from {before} to {after}")
        })
    }
}

/// Checks the consumer group metrics. Each node reports only the buckets that it leads, so the sum over all nodes must
/// match `EGROUP INFO`.
async fn check_groups(link: &mut Link, scrapes: &[Figures]) -> Checked {
    let mut groups = BTreeMap::new();
    for name in items(&ask(link, "EGROUP LIST").await?).iter().map(text) {
        groups.insert(
            format!("{{group=\"{name}\"}}"),
            ask(link, &format!("EGROUP INFO {name}")).await?,
        );
    }
    for (metric, key) in
        [("sierradb_group_lag_events", "lag"), ("sierradb_group_parked_streams", "parked")]
    {
        let mut sums = BTreeMap::<&str, u64>::new();
        for scrape in scrapes {
            for label in scrape.below(metric).into_keys() {
                *sums.entry(label).or_default() += scrape.number(&format!("{metric}{label}"))?;
            }
        }
        let expected = groups.iter().map(|(label, info)| (label.as_str(), number(info, key)));
        same("metrics/groups", metric, sums, expected.collect())?;
    }
    Ok(())
}

async fn finished_scrub(link: &mut Link) -> Checked<Json> {
    let deadline_ms = now_ms() + PATIENCE_MS;
    loop {
        let progress = ask(link, "ECLUSTER SCRUB").await?;
        if field(&progress, "hurried") == false {
            return Ok(progress);
        }
        ensure(now_ms() < deadline_ms, "scrub/endless", || {
            format!("the scrub stays at {progress}")
        })?;
        sleep_ms(100).await;
    }
}
