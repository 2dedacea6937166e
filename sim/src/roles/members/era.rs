//! Rebuilds the cluster after a restore or a recovery, and checks how every node treats the clients of the old database.

use std::collections::BTreeMap;

use sierradb_protocol::reply::EventPage;
use sierradb_protocol::{ErrorCode, Value};
use tokio::sync::MutexGuard;
use uuid::Uuid;

use super::operator::Operator;
use super::{joins, names};
use crate::lane::everything::fleet::MemberStatus;
use crate::roles::reply::field;
use crate::roles::{ActorEnv, Link, split_args};
use crate::violation::{CheckResult, Violation, require};
use crate::workload::context::now_ms;
use crate::workload::replies::to_seen_event;

/// The page sizes of the `EALL` reads that collect cursors before the database is replaced.
const PAGES: [u64; 3] = [2, 10_000, 10_000];

/// Maps each partition to the number of events before an `EALL` cursor's position.
type Positions = BTreeMap<u16, u64>;

/// The database id and the cursors that a client obtained before the database was replaced.
#[derive(Debug, Default)]
pub(in crate::roles) struct OldClientState {
    database_id: Option<Uuid>,
    cursors: Vec<(String, Positions)>,
}

impl OldClientState {
    /// Fetches the database id and a few `EALL` cursors from a member. Faults may leave the result incomplete.
    pub(in crate::roles) async fn capture(env: &ActorEnv) -> Self {
        let mut memory = Self::default();
        let Some(mut link) = env.connect(env.fleet().member(0)).await else { return memory };
        memory.database_id =
            link.request_line("HELLO 3").await.and_then(|it| field(&it, "database_id").uuid().ok());
        let (mut cursor, mut positions) = ("0".to_owned(), Positions::new());
        for count in PAGES {
            let reply = link.request_line(&format!("EALL {cursor} COUNT {count}")).await;
            let Some(page) = reply.and_then(|it| EventPage::read(&it).ok()) else { break };
            let next = (0..env.ctx.world.partitions).zip(page.cursor.next.iter().copied());
            positions.extend(next.filter(|(_, next)| *next > 0));
            cursor = page.cursor.to_string();
            memory.cursors.push((cursor.clone(), positions.clone()));
        }
        memory
    }
}

/// Lets spare machines join the first node of the new database, and waits until the cluster has settled.
pub(in crate::roles) async fn rebuild_cluster(
    env: &ActorEnv,
    joiners: usize,
    memory: OldClientState,
    _turn: MutexGuard<'_, ()>,
) -> CheckResult {
    let (mut operator, era) = (Operator::new(env), env.ctx.era());
    let spares: Vec<usize> =
        env.fleet().with_status(MemberStatus::Spare).into_iter().take(joiners).collect();
    joins::join_spares(&mut operator, 0, &spares).await?;
    names::check_restored_is_replicated(&operator).await?;
    operator.await_convergence().await?;
    let kept = env.ctx.eras.borrow().get(era - 1).cloned().unwrap_or_default();
    for machine in env.members() {
        let began_ms = now_ms();
        while check_old_client(env, machine, &memory, &kept).await?.is_none() {
            operator.wait_before_retry(began_ms, "replies to an old client").await?;
        }
    }
    Ok(())
}

/// Checks how a node treats the old cursors and database id. Returns `None` if the node did not reply.
async fn check_old_client(
    env: &ActorEnv,
    machine: usize,
    memory: &OldClientState,
    kept: &Positions,
) -> CheckResult<Option<()>> {
    let Some(mut link) = env.connect(machine).await else { return Ok(None) };
    for (cursor, positions) in &memory.cursors {
        let is_kept = positions.iter().all(|(it, next)| kept.get(it).is_some_and(|it| it >= next));
        let Some(reply) = link.request_line(&format!("EALL {cursor} COUNT 50")).await else {
            return Ok(None);
        };
        let fail = |code| {
            let detail = format!("a cursor at {positions:?}, kept are {kept:?}: {reply:?}");
            Violation::new("era", code, detail)
        };
        match &reply {
            Value::Error { code: ErrorCode::InvalidArg, text } => {
                let (_, next) =
                    text.rsplit_once("go on from ").ok_or_else(|| fail("cursor-refused"))?;
                if check_suggested_cursor(env, &mut link, next, positions, kept).await?.is_none() {
                    return Ok(None);
                }
            }
            Value::Error { .. } => return Ok(None),
            _ if !is_kept => return Err(fail("late-cursor-accepted")),
            _ => {
                for (partition, first) in first_sequences(env, &reply)? {
                    let start = positions.get(&partition).copied().unwrap_or(0);
                    if env.ctx.world.skip_trimmed(partition, start, first)? != first {
                        return Err(fail("cursor-moved"));
                    }
                }
            }
        }
    }
    let Some(old) = memory.database_id else { return Ok(Some(())) };
    let Some(reply) = link.request(split_args(&format!("HELLO 3 DATABASE_ID {old}"))).await else {
        return Ok(None);
    };
    let is_refused = matches!(reply, Value::Error { .. });
    require(is_refused, "era", "old-id-accepted", || format!("{reply:?}"))?;
    Ok(Some(()))
}

/// Checks the replacement cursor that the server suggests when it rejects an old cursor. It must skip neither events
/// that the client has not seen nor events written after the restore.
async fn check_suggested_cursor(
    env: &ActorEnv,
    link: &mut Link,
    cursor: &str,
    positions: &Positions,
    kept: &Positions,
) -> CheckResult<Option<()>> {
    let reply = link.request_line(&format!("EALL {cursor} COUNT 50")).await;
    let is_unavailable =
        |it: &Value| matches!(it, Value::Error { code, .. } if *code != ErrorCode::InvalidArg);
    let Some(reply) = reply.filter(|it| !is_unavailable(it)) else { return Ok(None) };
    for (partition, first) in first_sequences(env, &reply)? {
        let shared = positions.get(&partition).min(kept.get(&partition)).copied().unwrap_or(0);
        let skips_nothing = first <= env.ctx.world.skip_trimmed(partition, shared, first)?;
        require(skips_nothing, "era", "cursor-skips", || {
            format!(
                "partition {partition} continues at {first}, but the histories share only {shared} events"
            )
        })?;
    }
    Ok(Some(()))
}

/// Returns the sequence of each partition's first event in an `EALL` reply.
fn first_sequences(env: &ActorEnv, reply: &Value) -> CheckResult<Positions> {
    let page = EventPage::read(reply)
        .map_err(|error| Violation::new("era", "cursor-refused", error.to_string()))?;
    let mut firsts = Positions::new();
    for event in page.events.iter().map(to_seen_event) {
        env.ctx.world.check_event(&event)?;
        firsts.entry(event.partition).or_insert(event.sequence);
    }
    Ok(firsts)
}
