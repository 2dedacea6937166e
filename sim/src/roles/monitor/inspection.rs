//! Inspects the servers after the faults have ended, while no other client uses them. The figures that alerts depend on
//! must then agree with the disks, and the exit codes of the tools with the nodes that are up. The inspection may be
//! repeated with some nodes stopped.
//!
//! Elections and repairs take time, so a failing check is retried for [`TIMEOUT_MS`].

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value as Json, json};
use sierradb_io::Prng;

use super::compare::{
    ensure, ensure_eq, ensure_fields, field, items, number, pick, text, violation,
};
use super::stats::Stats;
use super::tools::ToolRun;
use super::{http, poller};
use crate::disks::DIR;
use crate::lane::everything::fleet::StopMode;
use crate::reader::{LogReader, segment_name};
use crate::roles::files::DirView;
use crate::roles::{ActorEnv, Link};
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

/// A bucket as one node reports it.
#[derive(Debug)]
struct Bucket {
    id: u16,
    leader: Option<u64>,
    voters: Vec<u64>,
    learners: Vec<u64>,
}

impl Bucket {
    /// Reads the reply to `ECLUSTER PARTITIONS`.
    fn parse_all(reply: &Json) -> Vec<Self> {
        let nodes = |bucket, name| {
            items(field(bucket, name)).iter().map(|it| number(it, "node_id")).collect()
        };
        let bucket = |(id, it)| Self {
            id,
            leader: field(it, "leader").as_u64(),
            voters: nodes(it, "replicas"),
            learners: nodes(it, "learners"),
        };
        (0..).zip(items(reply)).map(bucket).collect()
    }
}

fn no_reply_violation(what: &str) -> Violation {
    violation("no-reply", format!("a healthy server does not answer {what}"))
}

async fn request(link: &mut Link, line: &str) -> CheckResult<Json> {
    poller::request(link, line).await?.ok_or_else(|| no_reply_violation(line))
}

/// Inspects the servers, and then again after stopping up to `stops` of them.
pub(super) async fn run(env: &ActorEnv, seed: u64, stops: u64) -> CheckResult {
    env.set_activity("waits for its turn to inspect the servers");
    env.wait_for_exclusive().await;
    env.set_activity("inspects the servers");
    let (fleet, _turn) = (env.fleet(), env.fleet().lock_servers().await);
    let mut inspection =
        Inspection { env, rng: Prng::new(seed), machines: BTreeMap::new(), stopped: Vec::new() };
    inspection.inspect_with_retries().await?;
    inspection.scrub().await?;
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
    inspection.inspect_with_retries().await?;
    inspection.check_wait().await?;
    env.ctx.count("inspected outages");
    inspection.stopped.drain(..).for_each(|machine| fleet.machine(machine).start());
    env.wait_until_stable().await;
    inspection.inspect_with_retries().await?;
    inspection.check_wait().await
}

impl Inspection<'_> {
    async fn connect(&self, machine: usize) -> CheckResult<Link> {
        self.env.connect(machine).await.ok_or_else(|| no_reply_violation("HELLO"))
    }

    async fn http_get(&self, machine: usize, path: &str) -> CheckResult<http::Message> {
        poller::http_get(self.env, machine, path).await.ok_or_else(|| no_reply_violation(path))
    }

    async fn run_tool(&self, machine: usize, line: &str) -> CheckResult<ToolRun> {
        poller::run_tool(self.env, machine, line).await.ok_or_else(|| no_reply_violation(line))
    }

    fn random_running_machine(&mut self) -> usize {
        let running = self.machines.values().filter(|it| !self.stopped.contains(it));
        let running: Vec<usize> = running.copied().collect();
        pick(&mut self.rng, &running)
    }

    fn is_up(&self, node: u64) -> bool {
        self.machines.get(&node).is_some_and(|it| !self.stopped.contains(it))
    }

    /// Whether a majority of a bucket's voters is up, not counting the node `without`.
    fn has_majority(&self, bucket: &Bucket, without: Option<u64>) -> bool {
        let up = bucket.voters.iter().filter(|node| self.is_up(**node) && Some(**node) != without);
        2 * up.count() > bucket.voters.len()
    }

    async fn inspect_with_retries(&mut self) -> CheckResult {
        let deadline_ms = now_ms() + TIMEOUT_MS;
        loop {
            match self.inspect().await {
                Err(_) if now_ms() < deadline_ms => sleep_ms(RETRY_MS).await,
                result => return result,
            }
        }
    }

    async fn inspect(&mut self) -> CheckResult {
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
        for bucket in &buckets {
            let is_live_voter =
                bucket.leader.map(|it| self.is_up(it) && bucket.voters.contains(&it));
            let is_right = is_live_voter == self.has_majority(bucket, None).then_some(true);
            ensure(is_right, "cluster/leader", || {
                format!("machines {:?} are stopped, and a node reports {bucket:?}", self.stopped)
            })?;
        }
        let mut scrapes = Vec::new();
        for (node, link) in &mut links {
            let metrics = self.check_store(&buckets, *node, link).await?;
            if is_cluster {
                self.check_cluster(&buckets, *node, link, &metrics).await?;
            }
            scrapes.push(metrics);
        }
        if let Some(link) = links.values_mut().next().filter(|_| self.stopped.is_empty()) {
            check_groups(link, &scrapes).await?;
        }
        self.check_tools(&buckets, is_cluster).await
    }

    /// Checks that a node holds all events of exactly its buckets, and reports them as healthy. Returns its metrics.
    async fn check_store(
        &self,
        buckets: &[Bucket],
        node: u64,
        link: &mut Link,
    ) -> CheckResult<Stats> {
        let (world, count) = (&self.env.ctx.world, self.env.spec().settings.buckets);
        let dir = DirView::new(&self.env.fleet().machine(link.machine).host, DIR);
        let held =
            buckets.iter().filter(|it| it.voters.contains(&node) || it.learners.contains(&node));
        let held: Vec<u16> = held.map(|it| it.id).collect();
        let logs: Vec<u16> =
            (0..count).filter(|it| dir.bucket(*it).has_file(segment_name(1))).collect();
        ensure_eq("cluster/holders", &format!("the list of logs on node {node}"), &logs, &held)?;
        let mut events = Vec::new();
        for bucket in logs {
            let mut reader = LogReader::new(bucket);
            while let Ok(frame) = reader.next_frame(&dir.bucket(bucket)) {
                if !frame.is_note {
                    events.extend(frame.events.into_iter().map(|it| (it.partition, it.stream)));
                }
            }
        }
        world.read_disks()?;
        let is_held = |partition: u16| held.contains(&(partition % count));
        let durable =
            world.disk_log.borrow().events().values().filter(|it| is_held(it.partition)).count();
        ensure_eq(
            "cluster/events",
            &format!("the event count of node {node}"),
            events.len(),
            durable,
        )?;

        let metrics = http::parse_scrape(&self.http_get(link.machine, "/metrics").await?)?;
        let info = Stats::parse_info(text(&request(link, "INFO all").await?))?;
        info.check_info()?;
        metrics.check_agreement(&info, &VOLATILE_METRICS)?;
        info.expect_all(&[
            ("segments.quarantined", 0),
            ("partitions.append_in_flight", 0),
            ("partitions.events", durable as u64),
            ("index.index_merges_due", 0),
        ])?;
        info.expect_value("persistence.aof_last_write_status", "ok")?;
        let streams = BTreeSet::from_iter(events).len();
        ensure_eq("reply/dbsize", "DBSIZE", request(link, "DBSIZE").await?, json!(streams))?;
        Ok(metrics)
    }

    /// Checks that a node knows the leaders and the nodes that are down, and that no running replica lags.
    async fn check_cluster(
        &self,
        buckets: &[Bucket],
        own: u64,
        link: &mut Link,
        metrics: &Stats,
    ) -> CheckResult {
        let lost = buckets.iter().filter(|it| it.leader.is_none()).count();
        let up = self.machines.keys().filter(|it| self.is_up(**it)).count();
        let status = json!({ "nodes_up": up, "without_leader": lost, "ready": lost == 0 });
        ensure_fields("cluster/status", &request(link, "ECLUSTER STATUS").await?, &status)?;
        metrics.expect_value("sierradb_buckets_refusing", lost)?;
        let leaders = request(link, "ECLUSTER LEADERS").await?;
        let leaders = Vec::from_iter(items(&leaders).iter().map(|it| field(it, "leader").as_u64()));
        let expected = buckets.iter().map(|it| it.leader).collect();
        ensure_eq("cluster/leaders", "the list of leaders", leaders, expected)?;
        for node in self.machines.keys() {
            let name = format!("sierradb_node_up{{node=\"{node}\"}}");
            metrics.expect_value(&name, u64::from(self.is_up(*node)))?;
        }
        for Bucket { id, voters, .. } in buckets.iter().filter(|it| it.leader == Some(own)) {
            for node in voters.iter().filter(|it| self.is_up(**it)) {
                let labels = format!("{{bucket=\"{id}\",node=\"{node}\"}}");
                metrics.expect_value(&format!("sierradb_replication_lag_entries{labels}"), 0)?;
            }
        }
        Ok(())
    }

    /// Checks `/readyz`, `ping`, `cluster status` and `cluster can-stop` through one node.
    async fn check_tools(&mut self, buckets: &[Bucket], is_cluster: bool) -> CheckResult {
        let machine = self.random_running_machine();
        let lost = buckets.iter().filter(|it| it.leader.is_none()).count();
        let (is_ready, response) = (lost < buckets.len(), self.http_get(machine, "/readyz").await?);
        let expected = if is_ready { "200" } else { "503" };
        ensure_eq("http/response", "/readyz", response.status(), expected)?;
        self.run_tool(machine, "ping").await?.expect_success(is_ready)?;
        self.run_tool(machine, "cluster status").await?.expect_success(lost == 0)?;
        // Skip `cluster can-stop` if many buckets have no leader, because it waits two seconds for each such bucket.
        if !is_cluster || lost > 2 {
            return Ok(());
        }
        let node = pick(&mut self.rng, &Vec::from_iter(self.machines.keys().copied()));
        let is_safe = buckets.iter().all(|it| self.has_majority(it, Some(node)));
        self.run_tool(machine, &format!("cluster can-stop {node}")).await?.expect_success(is_safe)
    }

    /// Checks that `cluster wait` succeeds exactly if all nodes are up.
    async fn check_wait(&mut self) -> CheckResult {
        let (machine, is_up) = (self.random_running_machine(), self.stopped.is_empty());
        let line = if is_up { "cluster wait" } else { "cluster wait --timeout 2" };
        self.run_tool(machine, line).await?.expect_success(is_up)
    }

    /// Runs a scrub on one node, which must end and find no corruption.
    async fn scrub(&mut self) -> CheckResult {
        let machine = self.random_running_machine();
        let mut link = self.connect(machine).await?;
        let before = wait_for_scrub(&mut link).await?;
        request(&mut link, "ECLUSTER SCRUB NOW").await?;
        let after = wait_for_scrub(&mut link).await?;
        let is_right = number(&after, "passes") > number(&before, "passes")
            && items(field(&after, "damaged")).is_empty();
        ensure(is_right, "scrub/pass", || format!("a pass led from {before} to {after}"))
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
