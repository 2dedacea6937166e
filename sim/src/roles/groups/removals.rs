//! Runs two groups beside a retention rule, trims, erasures and restarts, on a separate server.
//!
//! The rule expires events at once, so only the groups keep them: while they are unread, leased, failed, parked, being
//! retried, paused or on the track of their tenant. Each group must still get every event that `ETRIM` has not removed, in the order of its stream.

use std::collections::BTreeSet;

use sierradb_io::Prng;
use sierradb_io::sim::{SimConfig, SimHost};
use sierradb_protocol::Value;

use crate::disks::DIR;
use crate::roles::reply::{field, items, number, text};
use crate::roles::scratch::{Client, POLL_MS, TIMEOUT_MS, run_isolated, scratch_violation, start};
use crate::roles::{ActorEnv, pick};
use crate::violation::{CheckResult, require};
use crate::workload::context::sleep_ms;

const STEPS: u32 = 100;
const STREAMS: [&str; 6] = ["job-0", "job-1", "@a/job-0", "@a/job-1", "@a/job-2", "@b/job-0"];
const FILTERS: [&str; 4] =
    ["", " PREFIX j PREFIX @", " PREFIX job- PREFIX @*/job-", " PREFIX x OR NAME E"];
const OPTIONS: [&str; 6] =
    ["", " TRIES 1", " LANES 2", " LANES 3 TRIES 2", " TRIES 1 REVISIT 1000", " DELAY 200"];

struct History {
    client: Client,
    rng: Prng,
    /// The group, stream and version of each event that must still be delivered.
    owed: BTreeSet<(u64, String, usize)>,
}

pub(super) fn check(env: &ActorEnv, seed: u64) -> CheckResult {
    let mutants = env.host.config().mutants.clone();
    let config = SimConfig { host: 202, mutants, ..SimConfig::default() };
    run_isolated(seed, config, |host| Box::pin(run(host, seed))).map_err(scratch_violation)?
}

async fn run(host: SimHost, seed: u64) -> CheckResult {
    let mut rng = Prng::new(!seed);
    let (buckets, partitions) = pick(&mut rng, &[(1, 1), (1, 2), (2, 4)]);
    let settings = format!(
        "bucket.count = {buckets}\npartition.count = {partitions}\nsegment.size_bytes = 131072\n\
         segment.preallocate = 'reserve'\ntrim.grace_ms = 100\n"
    );
    host.make_dir(DIR);
    let (mut server, mut client) = start(&host, &settings).await?;
    for group in 0..2 {
        let filter = pick(&mut rng, &FILTERS);
        let options = pick(&mut rng, &OPTIONS);
        let create = format!("EGROUP CREATE g{group} FROM 0 LEASE 400{options}{filter}");
        client.request_ok(&create).await?;
    }
    let limit = pick(&mut rng, &["AGE 1", "COUNT 1", "BYTES 1"]);
    for prefix in ["job", pick(&mut rng, &["@*/job", "@a/", "@"])] {
        client.request_ok(&format!("ERETAIN SET {prefix} {limit}")).await?;
    }
    let mut history = History { client, rng, owed: BTreeSet::new() };
    for _ in 0..STEPS {
        history.step().await?;
        if history.rng.chance(1, 40) {
            if history.rng.chance(1, 2) {
                server.stop().await;
            } else {
                host.kill();
                drop(server);
            }
            (server, history.client) = start(&host, &settings).await?;
        }
    }
    for group in 0..2 {
        history.drain(group).await?;
    }
    host.kill();
    Ok(())
}

impl History {
    async fn step(&mut self) -> CheckResult {
        let (group, stream) = (self.rng.below(2), pick(&mut self.rng, &STREAMS).to_owned());
        let line = match self.rng.below(24) {
            0..5 => {
                let reply = self.client.request(&format!("EAPPEND {stream} E PAYLOAD xx")).await?;
                if let Some(version) = number(&reply, "stream_version") {
                    self.owed.extend((0..2).map(|it| (it, stream.clone(), version)));
                }
                return Ok(());
            }
            5..9 => {
                sleep_ms(pick(&mut self.rng, &[100, 250, 500])).await;
                return Ok(());
            }
            9 => format!("EGROUP RETRY g{group}"),
            10 => {
                let is_paused = pick(&mut self.rng, &["yes", "no", "no", "no"]);
                format!("EGROUP UPDATE g{group} PAUSED {is_paused}")
            }
            11 => format!("EERASE STREAM {stream}"),
            12 => {
                let end = self.owed.iter().find(|it| it.1 == stream).map_or(1, |it| it.2 + 1);
                self.owed.retain(|it| it.1 != stream || it.2 >= end);
                format!("ETRIM {stream} BEFORE {end} FORCE")
            }
            _ => {
                let verbs =
                    ["ACK", "ACK", "ACK", "ACK", "PARK", "PARK", "FAIL", "FAIL", "RELEASE", ""];
                let verb = pick(&mut self.rng, &verbs);
                return self.process(group, verb).await.map(drop);
            }
        };
        self.client.request(&line).await.map(drop)
    }

    /// Reads a batch, and ends it with `verb` unless that is empty. Returns whether there was a batch.
    async fn process(&mut self, group: u64, verb: &str) -> CheckResult<bool> {
        let read = format!("EGROUP READ g{group} worker COUNT {}", self.rng.between(1, 5));
        let batch = self.client.request(&read).await?;
        let get = |map: &Value, key: &str| number(map, key).unwrap_or(0);
        let events = items(field(&batch, "events"));
        let Some(chosen) = self.rng.pick(events) else { return Ok(false) };
        let (next, rest) = match verb {
            "" => return Ok(true),
            "ACK" => (get(&batch, "next"), ""),
            "RELEASE" => (get(chosen, "partition_sequence"), ""),
            _ => (get(chosen, "partition_sequence"), " 200"), // a delay or a reason
        };
        for event in events.iter().filter(|it| get(it, "partition_sequence") < next) {
            let done = (group, text(field(event, "stream_id")), get(event, "stream_version"));
            let passed =
                self.owed.iter().find(|it| it.0 == group && it.1 == done.1 && it.2 < done.2);
            require(passed.is_none(), "group", "removed", || {
                format!("{done:?} came before {passed:?}")
            })?;
            self.owed.remove(&done);
        }
        let (partition, delivery) = (get(&batch, "partition"), get(&batch, "delivery"));
        let finish = format!("EGROUP {verb} g{group} {partition} {delivery} {next}{rest}");
        self.client.request(&finish).await.map(|_| true)
    }

    async fn drain(&mut self, group: u64) -> CheckResult {
        let mut rounds = 0;
        while self.owed.iter().any(|it| it.0 == group) {
            rounds += 1;
            require(rounds < TIMEOUT_MS / POLL_MS, "group", "removed", || {
                format!("group {group} never gets its events among {:?}", self.owed)
            })?;
            if !self.process(group, "ACK").await? {
                self.client.request(&format!("EGROUP UPDATE g{group} PAUSED no")).await?;
                self.client.request(&format!("EGROUP RETRY g{group}")).await?;
                sleep_ms(POLL_MS).await;
            }
        }
        Ok(())
    }
}
