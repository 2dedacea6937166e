//! Runs `import`. However it ends, each stream must have the file's first events for it, in order. With exit code 0, it
//! must have all, and an ordered file must have kept its order unless a run has failed for that reason. The ledger knows
//! the transactions, so the usual checkers find those that are doubled, split or changed.

use std::collections::BTreeMap;

use serde_json::json;
use sierradb_io::Prng;
use sierradb_server::tool::{ImportArgs, run_import_on};
use uuid::Uuid;

use super::process::{self, INPUT, ToolRun};
use crate::history::{Submission, SubmittedEvent, VersionCheck};
use crate::oracle::ledger::OpId;
use crate::roles::{ActorEnv, pick};
use crate::violation::{CheckResult, require};

pub(super) struct InputFile {
    text: String,
    ops: Vec<OpId>,
    /// The number of the workload's keys that the file uses.
    keys: u32,
    renumber: bool,
    /// Whether the append times must follow the file.
    keeps_order: bool,
    /// Whether a run has failed to keep the order, so that the next one gives it up.
    unordered: bool,
    is_repeated: bool,
}

/// Imports `unfinished` or a new file. Returns the file if the import must be repeated.
pub(super) async fn run(
    env: &ActorEnv,
    unfinished: Option<InputFile>,
    rng: &mut Prng,
) -> CheckResult<Option<InputFile>> {
    let (world, mut input) =
        (&env.ctx.world, unfinished.unwrap_or_else(|| InputFile::new(env, rng)));
    env.set_activity("import");
    input.ops.iter().for_each(|op| world.ledger.borrow_mut().begin_attempt(*op));
    let run = process::run(env, &input.text, 0..input.keys, rng, async |io, server, output| {
        let (file, renumber, unordered) = (INPUT.to_owned(), input.renumber, input.unordered);
        let args = ImportArgs { file, renumber, unordered, server, ..ImportArgs::default() };
        run_import_on(io, &args, output).await
    });
    let (run, boot) = (run.await?, world.disks.boot_count());
    input.ops.iter().for_each(|op| world.ledger.borrow_mut().record_unknown(*op, boot));
    let Some(run) = run else {
        return Ok(Some(InputFile { keeps_order: false, is_repeated: true, ..input }));
    };
    input.check(env, &run)?;
    input.unordered |= has_lost_order(&run);
    (input.keeps_order, input.is_repeated) = (input.keeps_order && !input.unordered, true);
    Ok((run.code != Some(0)).then_some(input))
}

fn has_lost_order(run: &ToolRun) -> bool {
    run.err.contains("continue with --unordered")
}

impl InputFile {
    /// Generates events with versions for new streams, or events for the streams that other clients append to.
    fn new(env: &ActorEnv, rng: &mut Prng) -> Self {
        let (world, keys, tag) = (&env.ctx.world, pick(rng, &[1, 2, 4]), rng.next_u64() >> 1);
        let (has_versions, renumber) = pick(rng, &[(true, false), (true, true), (false, false)]);
        let (is_ordered, mut versions) = (rng.chance(1, 2), BTreeMap::new());
        let mut file = Self {
            text: String::new(),
            ops: Vec::new(),
            keys,
            renumber,
            keeps_order: is_ordered,
            unordered: false,
            is_repeated: false,
        };
        for _ in 0..rng.between(2, 14) {
            let key = u32::try_from(rng.below(keys.into())).unwrap_or(0);
            let (home, transaction) = (world.keyspace.key_at(key), rng.next_u64());
            let mut events = Vec::new();
            for nth in 0..pick(rng, &[1, 1, 1, 2, 3]) {
                let (_, stream) = match has_versions && !renumber || rng.chance(1, 4) {
                    true => world.keyspace.single_event_stream(key, tag + rng.below(2)),
                    false => world.keyspace.stream_at(key, 0),
                };
                let version =
                    *versions.entry(stream.clone()).and_modify(|it| *it += 1).or_insert(0_u64);
                let id = Uuid::from_u64_pair(transaction, tag + nth);
                let line = json!({
                    "event_id": id.to_string(),
                    "partition_key": home.key.to_string(),
                    "transaction_id": Uuid::from_u64_pair(transaction, 0).to_string(),
                    "stream_id": stream,
                    "stream_version": has_versions.then_some(version),
                    "event_name": "Event0",
                    "payload": id.to_string(),
                    "ordered": is_ordered,
                });
                file.text += &format!("{line}\n");
                events.push(SubmittedEvent {
                    id: id.as_u128(),
                    stream,
                    expected: VersionCheck::Any,
                    name: "Event0".to_owned(),
                    timestamp_ns: None,
                    payload: id.to_string().into(),
                    metadata: "".into(),
                    tags: Vec::new(),
                });
            }
            let (partition, partition_key) = (home.partition, home.key.as_u128());
            let submission = Submission { partition, partition_key, events };
            file.ops.push(world.ledger.borrow_mut().submit(submission));
        }
        file
    }

    fn check(&self, env: &ActorEnv, run: &ToolRun) -> CheckResult {
        let world = &env.ctx.world;
        let (log, ledger) = (world.disk_log.borrow(), world.ledger.borrow());
        let (mut streams, mut may_fail) = (BTreeMap::<&str, Vec<Option<u64>>>::new(), run.may_fail);
        let mut times = Vec::new();
        for submission in self.ops.iter().map(|op| &ledger.op(*op).submission) {
            may_fail |= world.may_reject_appends(submission.partition);
            for event in &submission.events {
                let stored = log.events().get(&event.id);
                streams.entry(&event.stream).or_default().push(stored.map(|it| it.version));
                times.extend(stored.map(|it| it.timestamp_ns));
            }
        }
        let detail =
            || format!("exit code {:?} with the versions {streams:?}: {}", run.code, run.err);
        require(!run.is_overdue, "import", "hangs", detail)?;
        let is_sorted = streams.values().all(|it| it.is_sorted_by_key(|it| it.unwrap_or(u64::MAX)));
        require(is_sorted, "import", "order", detail)?;
        if run.code != Some(0) {
            // The fault that has left a gap can have hit an earlier run.
            return require(
                may_fail || self.is_repeated && has_lost_order(run),
                "import",
                "failed",
                detail,
            );
        }
        env.ctx.count("dump: imports");
        require(!self.keeps_order || times.is_sorted(), "import", "global-order", || {
            format!("the append times are {times:?}: {}", run.err)
        })?;
        require(streams.values().flatten().all(Option::is_some), "import", "incomplete", detail)
    }
}
