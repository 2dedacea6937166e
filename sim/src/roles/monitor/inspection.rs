//! Inspects the servers after the faults have ended, while no other client uses them. Every reported statistic must
//! then agree with the disks and the model, and every command-line tool must report the correct status. The inspection
//! may be repeated with some nodes stopped.
//!
//! Elections, repairs and merges take time, so a failing check is retried for [`TIMEOUT_MS`].

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use sierradb_io::Prng;

use super::compare::{
    ensure, ensure_eq, ensure_json_eq, field, items, number, pick, text, violation,
};
use super::disk_contents::DiskContents;
use super::layout::{Bucket, ClusterLayout, Member};
use super::stats::Stats;
use super::tools::{FAILED, Readiness, ToolRun};
use super::{http, poller};
use crate::disks::DIR;
use crate::lane::everything::fleet::{MemberStatus, StopMode};
use crate::oracle::notes::manifest_flags;
use crate::reader::segment_name;
use crate::roles::files::DirView;
use crate::roles::{ActorEnv, Link, to_usize};
use crate::violation::{CheckResult, Violation};
use crate::workload::context::{now_ms, sleep_ms};

const TIMEOUT_MS: u64 = 30_000;
const RETRY_MS: u64 = 1_500;

/// Metrics that background work and closing connections can change between a scrape and `INFO`.
const VOLATILE_METRICS: [&str; 3] =
    ["sierradb_cache_hits_total", "sierradb_cache_misses_total", "sierradb_disk_free_bytes"];

struct Inspection<'a> {
    env: &'a ActorEnv,
    rng: Prng,
    /// Maps each node number to the index of its machine.
    machines: BTreeMap<u64, usize>,
    stopped: Vec<usize>,
}

fn no_reply_violation(what: &str) -> Violation {
    violation("no-reply", format!("a healthy server does not answer {what}"))
}

async fn request(link: &mut Link, line: &str) -> CheckResult<Json> {
    poller::request(link, line).await?.ok_or_else(|| no_reply_violation(line))
}

async fn expect_reply(link: &mut Link, code: &str, line: &str, expected: Json) -> CheckResult {
    ensure_json_eq(code, line, &request(link, line).await?, &expected)
}

/// Inspects the servers, and then again after stopping up to `stops` of them.
pub(super) async fn run(env: &ActorEnv, seed: u64, stops: u64) -> CheckResult {
    env.set_activity("waits for its turn to inspect the servers");
    env.wait_for_exclusive().await;
    env.set_activity("inspects the servers");
    let (fleet, _turn) = (env.fleet(), env.fleet().lock_servers().await);
    let mut inspection =
        Inspection { env, rng: Prng::new(seed), machines: BTreeMap::new(), stopped: Vec::new() };
    let layout = inspection.inspect_with_retries().await?;
    inspection.scrub(&layout).await?;
    env.ctx.count("inspections");
    let mut running: Vec<usize> = inspection.machines.values().copied().collect();
    // Stop no nodes if the membership can change, because the cluster might replace them.
    if running.len() < 2 || stops == 0 || fleet.has_changed() || env.has_fast_replacement() {
        return Ok(());
    }
    for _ in 0..stops.min(running.len() as u64 - 1) {
        let machine = pick(&mut inspection.rng, &running);
        running.retain(|it| *it != machine);
        env.trace_event("monitor.stop", &[("n", machine as u64 + 1)]);
        let mode = pick(&mut inspection.rng, &[StopMode::Kill, StopMode::Shutdown]);
        fleet.machine(machine).stop(mode).await;
        inspection.stopped.push(machine);
    }
    sleep_ms(2 * RETRY_MS).await;
    let layout = inspection.inspect_with_retries().await?;
    inspection.check_wait(&layout).await?;
    env.ctx.count("inspected outages");
    inspection.stopped.drain(..).for_each(|machine| fleet.machine(machine).start());
    env.wait_until_stable().await;
    let layout = inspection.inspect_with_retries().await?;
    inspection.check_wait(&layout).await
}

impl Inspection<'_> {
    async fn connect(&self, machine: usize) -> CheckResult<Link> {
        self.env.connect(machine).await.ok_or_else(|| no_reply_violation("HELLO"))
    }

    async fn run_tool(&self, machine: usize, line: &str) -> CheckResult<ToolRun> {
        poller::run_tool(self.env, machine, line).await.ok_or_else(|| no_reply_violation(line))
    }

    fn random_running_node(&mut self, layout: &ClusterLayout) -> (u64, usize) {
        let running =
            layout.members.iter().filter(|(_, it)| it.is_up).map(|(node, it)| (*node, it.machine));
        pick(&mut self.rng, &running.collect::<Vec<_>>())
    }

    async fn inspect_with_retries(&mut self) -> CheckResult<ClusterLayout> {
        let deadline_ms = now_ms() + TIMEOUT_MS;
        loop {
            match self.inspect().await {
                Err(_) if now_ms() < deadline_ms => sleep_ms(RETRY_MS).await,
                result => return result,
            }
        }
    }

    async fn inspect(&mut self) -> CheckResult<ClusterLayout> {
        let fleet = self.env.fleet();
        let (mut links, mut buckets, mut is_cluster) = (BTreeMap::new(), Vec::new(), false);
        for machine in self.env.members().into_iter().filter(|it| !self.stopped.contains(it)) {
            let mut link = self.connect(machine).await?;
            let status = request(&mut link, "ECLUSTER STATUS").await?;
            is_cluster |= field(&status, "cluster_id") != "0000000000000000";
            if fleet.machine(machine).has_bit_rot.get() {
                request(&mut link, "ECLUSTER SCRUB NOW").await?;
            }
            if buckets.is_empty() {
                buckets = Bucket::parse_all(&request(&mut link, "ECLUSTER PARTITIONS").await?);
            }
            self.machines.insert(number(&status, "node_id"), machine);
            links.insert(number(&status, "node_id"), link);
        }
        let (partitions, dead) = (self.env.spec().settings.partitions, self.read_dead_disks());
        let mut layout = ClusterLayout { buckets, partitions, dead, ..ClusterLayout::default() };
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

    fn read_dead_disks(&self) -> BTreeMap<u64, Option<DiskContents>> {
        let (fleet, world) = (self.env.fleet(), &self.env.ctx.world);
        let read = |number| {
            let (node, machine) = (world.disks.node_on(number)? as u64, fleet.machine(number));
            let mut holdings = DiskContents::new(DIR, 0..world.buckets);
            holdings.refresh(&machine.host);
            (!self.machines.contains_key(&node))
                .then_some((node, (!machine.has_bit_rot.get()).then_some(holdings)))
        };
        fleet.with_status(MemberStatus::Dead).into_iter().filter_map(read).collect()
    }

    /// Reads a member's disk, and checks that it has logs for exactly the buckets that `layout` assigns to the member.
    fn read_disk(&self, layout: &ClusterLayout, node: u64, machine: usize) -> CheckResult<Member> {
        let (fleet, world) = (self.env.fleet(), &self.env.ctx.world);
        let (server, is_up) = (fleet.machine(machine), !self.stopped.contains(&machine));
        let held = layout.buckets.iter().filter(|it| it.replica_nodes().any(|it| it == node));
        let held: Vec<u16> = held.map(|it| it.id).collect();
        let has_log =
            |it: &u16| DirView::new(&server.host, DIR).bucket(*it).has_file(segment_name(1));
        let buckets = self.env.spec().settings.buckets;
        let what = format!("the list of logs on node {node}");
        ensure_eq("cluster/holders", &what, &(0..buckets).filter(has_log).collect(), &held)?;
        let mut contents = DiskContents::new(DIR, held.iter().copied());
        contents.refresh(&server.host);
        contents.has_outage = !self.stopped.is_empty();
        if is_up {
            world.read_disks()?;
            let disk_log = world.disk_log.borrow();
            let durable =
                disk_log.events().values().filter(|it| held.contains(&(it.partition % buckets)));
            let what = format!("the number of events on node {node}");
            ensure_eq("cluster/events", &what, contents.events.len(), durable.count())?;
        }
        Ok(Member { machine, address: server.address(), is_up, contents })
    }

    /// Checks a node's statistics about its local data against its disk, and returns its `INFO` and its metrics.
    async fn check_store(
        &mut self,
        layout: &ClusterLayout,
        node: u64,
        link: &mut Link,
    ) -> CheckResult<(Stats, Stats)> {
        let (accept, is_open_metrics) = http::random_accept(&mut self.rng);
        let response = poller::http_get(self.env, link.machine, "/metrics", accept).await;
        let response = response.ok_or_else(|| no_reply_violation("/metrics"))?;
        let metrics = http::parse_scrape(&response, is_open_metrics)?;
        let info = Stats::parse_info(text(&request(link, "INFO all").await?))?;
        info.check_info()?;
        metrics.check_agreement(&info, &VOLATILE_METRICS)?;
        info.expect_all(&[("segments.quarantined", 0), ("partitions.append_in_flight", 0)])?;
        info.expect_value("persistence.aof_last_write_status", "ok")?;
        let flags = manifest_flags(&self.env.fleet().machine(link.machine).host, DIR);
        let shown = info.get("server.features").map(|it| it.split_whitespace().map(str::to_owned));
        let shown = shown.map(Iterator::collect);
        ensure_eq("figure/server.features", "server.features", shown, Some(flags))?;
        // Allow a difference of one second. `INFO` was read after the scrape, and in between the wall clock may have
        // gained on the order clock (the source of append times).
        let ahead_s = info.number("server.order_clock_ahead_ms")? / 1_000;
        metrics.expect_between("sierradb_order_clock_ahead_seconds", ahead_s, ahead_s + 1)?;
        if let Some(Member { contents, .. }) = layout.members.get(&node) {
            contents.check(&info, true)?;
            contents.check_index(&info)?;
            // `DBSIZE` must return the number of local streams even if the node cannot reach a majority.
            expect_reply(link, "reply/dbsize", "DBSIZE", json!(contents.stream_count())).await?;
        }
        Ok((info, metrics))
    }

    async fn check_cluster(
        &mut self,
        layout: &ClusterLayout,
        node: u64,
        link: &mut Link,
        [info, metrics]: [&Stats; 2],
    ) -> CheckResult {
        let fleet = self.env.fleet();
        let status = request(link, "ECLUSTER STATUS").await?;
        let (nodes, moves) =
            (request(link, "ECLUSTER NODES").await?, request(link, "ECLUSTER MOVES").await?);
        layout.check_nodes(&nodes)?;
        layout.check_status(node, [&status, &nodes, &moves])?;
        layout.check_stats(node, &nodes, info, metrics)?;
        metrics.expect_value("sierradb_buckets_moving", items(&moves).len())?;
        expect_reply(link, "cluster/leaders", "ECLUSTER LEADERS", layout.expected_leaders())
            .await?;
        if !fleet.has_changed() {
            let factor = u64::from(fleet.factor.get());
            let found = (number(&status, "factor"), number(&status, "voters"), items(&nodes).len());
            let expected = (factor, factor, layout.members.len());
            ensure_eq("cluster/status", "the factor, the voters and the nodes", found, expected)?;
            for (listed, member) in items(&nodes).iter().zip(layout.members.values()) {
                let boots = fleet.machine(member.machine).host.boot_count();
                let is_right = field(listed, "state") == "active"
                    && (1..=boots).contains(&number(listed, "boot"));
                ensure(is_right, "cluster/nodes", || {
                    format!("a node with {boots} starts is listed as {listed}")
                })?;
            }
        }
        let partition = self.rng.below(layout.partitions.into());
        let at = to_usize(partition) % layout.buckets.len().max(1);
        let Some(bucket) = layout.buckets.get(at) else { return Ok(()) };
        let place = json!({ "partition": partition, "bucket": bucket.id, "leader": bucket.leader, "replicas": bucket.voters });
        expect_reply(link, "cluster/where", &format!("ECLUSTER WHERE {partition}"), place).await?;
        if !self.stopped.is_empty() {
            return Ok(());
        }
        let found = request(link, &format!("ECLUSTER PARTITIONS {partition}")).await?;
        layout.check_bucket(node, bucket, &found)
    }

    /// Checks `/readyz`, `ping`, `cluster status` and `cluster can-stop` through one node.
    async fn check_tools(&mut self, layout: &ClusterLayout, is_cluster: bool) -> CheckResult {
        let ((_, machine), lost) = (self.random_running_node(layout), layout.unavailable_buckets());
        let reason = layout.unready_reason().unwrap_or_default();
        let expected = Readiness::predict(lost.len(), layout.buckets.len(), &reason);
        let response = poller::http_get(self.env, machine, "/readyz", "").await;
        let response = response.ok_or_else(|| no_reply_violation("/readyz"))?;
        expected.check(&response)?;
        self.run_tool(machine, "ping").await?.expect(expected.code, &expected.message)?;

        let outage = if lost.is_empty() { String::new() } else { layout.no_majority_text(&lost) };
        let exit = self.run_tool(machine, "cluster status").await?;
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
        let node = pick(&mut self.rng, &Vec::from_iter(layout.members.keys().copied()));
        let needs_it = layout.buckets.iter().find(|it| !layout.has_majority(it, Some(node)));
        let exit = self.run_tool(machine, &format!("cluster can-stop {node}")).await?;
        match needs_it {
            None => exit.expect(0, ""),
            Some(_) if !lost.is_empty() => exit.expect(FAILED, &outage),
            Some(bucket) => {
                exit.expect(FAILED, &format!("bucket {} would have no majority", bucket.id))
            }
        }
    }

    /// Checks that `cluster wait` succeeds if all nodes are up, and otherwise fails and lists the nodes that are down.
    async fn check_wait(&mut self, layout: &ClusterLayout) -> CheckResult {
        let (_, machine) = self.random_running_node(layout);
        let line =
            if self.stopped.is_empty() { "cluster wait" } else { "cluster wait --timeout 2" };
        let exit = self.run_tool(machine, line).await?;
        let is_expected_code = (exit.code == 0) == self.stopped.is_empty();
        exit.ensure(is_expected_code, "success exactly if all nodes are up")?;
        let mut down = layout.members.keys().filter(|node| !layout.is_up(**node));
        down.try_for_each(|node| exit.expect(FAILED, &format!("\n  node {node} is down")))
    }

    /// Runs a scrub on one node, and checks that it reads all of the node's data and finds no corruption.
    async fn scrub(&mut self, layout: &ClusterLayout) -> CheckResult {
        let (node, machine) = self.random_running_node(layout);
        let mut link = self.connect(machine).await?;
        let before = wait_for_scrub(&mut link).await?;
        request(&mut link, "ECLUSTER SCRUB NOW").await?;
        let after = wait_for_scrub(&mut link).await?;
        let Some(Member { contents, .. }) = layout.members.get(&node) else { return Ok(()) };
        let segments = contents.segments.values();
        let bytes: u64 = segments.map(|it| it.used_bytes() + it.index_bytes.unwrap_or(0)).sum();
        let is_right = number(&after, "passes") > number(&before, "passes")
            && number(&after, "read_bytes") >= number(&before, "read_bytes") + bytes
            && number(&after, "segments") >= contents.segments.len() as u64
            && items(field(&after, "damaged")).is_empty();
        ensure(is_right, "scrub/pass", || {
            format!("a pass over {bytes} bytes led from {before} to {after}")
        })
    }
}

/// Checks the consumer group metrics. Each node reports only the buckets that it leads, so the sum over all nodes must
/// match `EGROUP INFO`.
async fn check_groups(link: &mut Link, scrapes: &[Stats]) -> CheckResult {
    let mut groups = BTreeMap::new();
    for name in items(&request(link, "EGROUP LIST").await?).iter().map(text) {
        let info = request(link, &format!("EGROUP INFO {name}")).await?;
        groups.insert(format!("{{group=\"{name}\"}}"), info);
    }
    for (metric, key) in
        [("sierradb_group_lag_events", "lag"), ("sierradb_group_parked_streams", "parked")]
    {
        let mut sums = BTreeMap::<&str, u64>::new();
        for scrape in scrapes {
            for label in scrape.with_prefix(metric).into_keys() {
                *sums.entry(label).or_default() += scrape.number(&format!("{metric}{label}"))?;
            }
        }
        let expected = groups.iter().map(|(label, info)| (label.as_str(), number(info, key)));
        ensure_eq("metrics/groups", metric, sums, expected.collect())?;
    }
    Ok(())
}

async fn wait_for_scrub(link: &mut Link) -> CheckResult<Json> {
    let deadline_ms = now_ms() + TIMEOUT_MS;
    loop {
        let progress = request(link, "ECLUSTER SCRUB").await?;
        if field(&progress, "hurried") == false {
            return Ok(progress);
        }
        ensure(now_ms() < deadline_ms, "scrub/endless", || {
            format!("the scrub stays at {progress}")
        })?;
        sleep_ms(100).await;
    }
}
