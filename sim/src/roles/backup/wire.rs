//! Sends `EBACKUP` commands directly: takes snapshots during sequential appends, and reads frames with valid and
//! invalid arguments.

use std::cell::Cell;

use sierradb_io::Prng;
use sierradb_protocol::reply::{Fields, ReplyError};
use sierradb_protocol::{ErrorCode, Value};

use super::operator::{FaultBaseline, Operator, random_member};
use super::reference::{Frame, HEADER_LEN, Log};
use super::snapshot;
use crate::roles::files::DirView;
use crate::roles::{ActorEnv, Link, to_usize};
use crate::violation::{CheckResult, Violation, require};
use crate::workload::context::{now_ms, sleep_ms};

/// The maximum duration in milliseconds, and the maximum number of appends, of a race between snapshots and appends.
const RACE_LIMITS: (u64, u32) = (1_500, 40);

/// Maximum size of an `EBACKUP READ` reply, unless the reply consists of a single larger frame.
const MAX_READ_BYTES: usize = 512 << 10;

/// A reply to `EBACKUP MOMENT`. It is checked later, once a backup has copied the events and revealed their log order.
pub(super) struct SnapshotReply {
    start: FaultBaseline,
    database: String,
    counts: Vec<u64>,
}

/// Takes snapshots with `EBACKUP MOMENT` while another client appends to the buckets round-robin, waiting for each
/// acknowledgement before its next append.
pub(super) async fn race_snapshots(
    env: &ActorEnv,
    rng: &mut Prng,
) -> CheckResult<Vec<SnapshotReply>> {
    let (world, is_over) = (&env.ctx.world, Cell::new(false));
    let bucket_of = |key: &u32| world.keyspace.key_at(*key).partition % world.buckets;
    let mut keys: Vec<u32> = (0..env.spec().settings.keys).collect();
    keys.sort_by_key(bucket_of);
    keys.dedup_by_key(|key| bucket_of(key));
    let (writer, reader) = (random_member(env, rng), random_member(env, rng));
    let links = env.connect(writer).await.zip(env.connect(reader).await);
    let Some((mut writer, mut reader)) = links else { return Ok(Vec::new()) };
    let (end_ms, mut moments) = (now_ms() + RACE_LIMITS.0, Vec::new());
    let appends = async {
        for (_, key) in (0..RACE_LIMITS.1).zip(keys.iter().cycle()) {
            if now_ms() < end_ms && writer.is_open() && !is_over.get() {
                env.append(&mut writer, *key, 0).await?;
            }
        }
        is_over.set(true);
        Ok(())
    };
    let snapshots = async {
        while !is_over.get() && reader.is_open() && moments.len() < 40 {
            moments.extend(request_snapshot(env, &mut reader).await?);
            sleep_ms(rng.below(20)).await;
        }
        is_over.set(true);
        Ok::<_, Violation>(())
    };
    futures_util::future::try_join(appends, snapshots).await?;
    Ok(moments)
}

async fn request_snapshot(env: &ActorEnv, link: &mut Link) -> CheckResult<Option<SnapshotReply>> {
    let (start, floors) = (FaultBaseline::now(env), snapshot::min_event_counts(&env.ctx.world));
    let Some(reply) = try_request(env, link, "EBACKUP MOMENT").await else { return Ok(None) };
    let settings = &env.spec().settings;
    let read = || {
        let fields = Fields::of(&reply)?;
        let number = |name| fields.get(name)?.number::<u64>();
        let is_right = number("partition_count")? == u64::from(settings.partitions)
            && number("segment_size_bytes")? == settings.segment_size_bytes
            && (1..=settings.segment_size_bytes / 4).contains(&number("max_transaction_bytes")?)
            && number("time")? > 0;
        let counts =
            fields.get("events")?.items()?.iter().map(Value::number).collect::<Result<_, _>>()?;
        let database = fields.get("database")?.uuid()?.to_string();
        Ok::<_, ReplyError>(is_right.then_some(SnapshotReply { start, database, counts }))
    };
    let moment = read().ok().flatten().ok_or_else(|| reply_violation("EBACKUP MOMENT", &reply))?;
    env.ctx.count("moments");
    snapshot::check_min_counts(&moment.counts, &floors).map(|()| Some(moment))
}

/// Sends a request and returns the reply. Returns `None` if no reply arrives, or if the reply is an error that injected
/// server faults explain.
async fn try_request(env: &ActorEnv, link: &mut Link, request: &str) -> Option<Value> {
    let start = FaultBaseline::now(env);
    link.request_line(request).await.filter(|reply| {
        !matches!(reply, Value::Error { code, text } if start.explains_error(env, &format!("{code} {text}")))
    })
}

fn reply_violation(request: &str, reply: &Value) -> Violation {
    let reply: String = format!("{reply:?}").chars().take(400).collect();
    Violation::new("backup", "reply", format!("{request} got {reply}"))
}

impl Operator<'_> {
    /// Checks an `EBACKUP MOMENT` snapshot against the model. Does nothing if the database has been restored or
    /// recovered since, or if no backup has copied all of the snapshot's events.
    pub(super) fn check_snapshot_reply(&mut self, moment: &SnapshotReply) -> CheckResult {
        if moment.start.era != self.env.ctx.era() {
            return Ok(());
        }
        self.record_database_id(&moment.database)?;
        let reference = self.reference_logs(&moment.database);
        let known =
            reference.logs.iter().zip(&moment.counts).filter(|(log, it)| log.event_count() >= **it);
        match known.count() == moment.counts.len() {
            true => snapshot::check(&self.env.ctx.world, reference, &moment.counts, &moment.start),
            false => Ok(()),
        }
    }

    /// Sends `EBACKUP READ` for known frames, for positions at which no frame starts, and with invalid arguments.
    pub(super) async fn test_frame_reads(&self, rng: &mut Prng) -> CheckResult {
        let (env, buckets) = (self.env, self.env.ctx.world.buckets);
        let Some(mut link) = env.connect(random_member(env, rng)).await else { return Ok(()) };
        let mut refused = vec![
            (format!("EBACKUP READ {buckets} 1 4096 2"), ErrorCode::InvalidArg),
            (format!("EBACKUP READ 0 {} 4096 2", i64::MAX), ErrorCode::ReadErr),
            (format!("EBACKUP READ 0 1 {} 2", i64::MAX), ErrorCode::ReadErr),
        ];
        for words in [
            "READ 65536 1 4096 2",
            "READ 0 -1 4096 2",
            "READ 0 1 x 2",
            "READ 0 1 4096",
            "MOMENT 1",
            "COPY",
        ] {
            refused.push((format!("EBACKUP {words}"), ErrorCode::Err));
        }
        let database = self.eras.iter().find(|(_, era)| **era == env.ctx.era());
        let logs = database.map_or(&[][..], |(id, _)| &self.reference_logs(id).logs);
        for (bucket, log) in logs.iter().enumerate() {
            // Read a random frame, and the first frame of the last segment. The latter is requested at the end offset
            // of the previous segment.
            let rolled = log.frames.iter().rposition(|it| it.at.start == HEADER_LEN).unwrap_or(0);
            for nth in [to_usize(rng.below(log.frames.len().max(1) as u64)), rolled] {
                let Some(frame) = log.frames.get(nth) else { continue };
                let previous = nth.checked_sub(1).and_then(|it| log.frames.get(it));
                let (segment, offset) =
                    previous.map_or((1, HEADER_LEN), |it| (it.at.segment, it.at.end));
                let read =
                    |offset, index| format!("EBACKUP READ {bucket} {segment} {offset} {index}");
                let request = read(offset, frame.at.next_index - 1);
                if let Some(reply) = try_request(env, &mut link, &request).await {
                    matches_log_frames(&reply, log, &self.mirror, frame)
                        .then_some(())
                        .ok_or_else(|| reply_violation(&request, &reply))?;
                }
                refused.push((read(offset, frame.at.next_index), ErrorCode::ReadErr));
                refused.push((read(offset + 8, frame.at.next_index - 1), ErrorCode::ReadErr));
            }
        }
        for (request, expected) in (0..4).filter_map(|_| rng.pick(&refused)) {
            match try_request(env, &mut link, request).await {
                Some(Value::Error { code, .. }) if code == *expected => {}
                // Accept `CLUSTERDOWN` in place of `READERR`, because a node that does not store the bucket cannot
                // distinguish a missing entry from an unreachable replica.
                Some(Value::Error { code: ErrorCode::ClusterDown, .. })
                    if *expected == ErrorCode::ReadErr && may_lack_replicas(env) =>
                {
                    env.ctx.count("misleading EBACKUP errors")
                }
                Some(reply) => return Err(reply_violation(request, &reply)),
                None => {}
            }
        }
        let help = try_request(env, &mut link, "EBACKUP HELP").await.map(|it| format!("{it:?}"));
        let lists_subcommands =
            help.as_ref().is_none_or(|it| it.contains("MOMENT") && it.contains("READ"));
        require(lists_subcommands, "backup", "reply", || format!("EBACKUP HELP got {help:?}"))
    }
}

fn may_lack_replicas(env: &ActorEnv) -> bool {
    let fleet = env.fleet();
    fleet.has_changed() || fleet.factor.get() < env.spec().settings.nodes
}

/// Returns whether an `EBACKUP READ` reply consists of whole frames of `log`, starting at `first`. Bytes beyond the end
/// of `log` are not checked.
fn matches_log_frames(reply: &Value, log: &Log, mirror: &DirView, first: &Frame) -> bool {
    let Ok([segment, Value::Bulk(bytes)]) = reply.items() else { return false };
    let bytes = &mut bytes.to_vec();
    log.ignore_redactions(mirror, first.at.segment, first.at.start, bytes);
    let start = to_usize(first.at.start);
    let known = log.segment(first.at.segment).get(start..).unwrap_or_default();
    let end = (first.at.segment, first.at.start + bytes.len() as u64);
    let is_whole = log.frames.iter().any(|it| (it.at.segment, it.at.end) == end);
    segment.number::<u64>().ok() == Some(first.at.segment)
        && bytes.len() as u64 >= first.len()
        && (bytes.len() <= MAX_READ_BYTES || bytes.len() as u64 == first.len())
        && (bytes.starts_with(known) || (known.starts_with(bytes) && is_whole))
}
