//! A client that sends each write through another node, with the position of the previous write as `AFTER`.

use futures_util::future::join_all;
use sierradb_io::Prng;
use sierradb_protocol::command::{EWrite, WriteEvent};
use sierradb_protocol::reply::read_positioned;
use sierradb_protocol::{Command, ErrorCode, Key, Position, Value};

use crate::history::AppendFailure;
use crate::oracle::order::check_position;
use crate::roles::{ActorEnv, Link, to_usize};
use crate::violation::{CheckResult, require};
use crate::workload::checks::AppendAttempt;
use crate::workload::replies::{self, AppendForm, PendingReply};

/// The number of writes in one step.
const WRITES: u32 = 6;

pub(super) async fn run(env: &ActorEnv, rng: &mut Prng) -> CheckResult {
    // All connections precede the first position, so none of them leads to a database that was restored after it.
    let links = join_all(env.members().into_iter().map(|it| env.connect(it))).await;
    let mut links: Vec<Link> = links.into_iter().flatten().collect();
    let (mut cause, first_key) = (None, u32::try_from(rng.below(8)).unwrap_or(0));
    for key in first_key..first_key + WRITES {
        links.retain(Link::is_open);
        let at = to_usize(rng.below(links.len().max(1) as u64));
        let Some(link) = links.get_mut(at).filter(|_| !env.ctx.faults_ended()) else { break };
        let Some(effect) = write(env, link, key, cause).await? else { continue };
        require(Some(effect) > cause, "order", "effect-before-position", || {
            format!("a write through n{} got {effect:?} after {cause:?}", link.machine + 1)
        })?;
        env.ctx.count("order: positioned writes");
        cause = Some(effect);
    }
    Ok(())
}

/// Writes one event, and returns its position if the reply has one.
async fn write(
    env: &ActorEnv,
    link: &mut Link,
    key: u32,
    after: Option<Position>,
) -> CheckResult<Option<Position>> {
    let (Command::EAppend(append), PendingReply::Append { attempt, partition, .. }) =
        env.register_append(key, 0)?
    else {
        unreachable!("the submission is an EAPPEND")
    };
    let (world, id) = (&env.ctx.world, append.event.event_id.unwrap_or_default().as_u128());
    let events = vec![WriteEvent::new(append.event, Vec::new())];
    let mut write = EWrite::new(None, append.partition_key.map(Key::Uuid), Vec::new(), events);
    (write.with_position, write.after) = (true, after);
    let reply = link.request(Command::EWrite(write).to_args()).await;
    let attempt = AppendAttempt { boot: world.disks.boot_count(), ..attempt };
    match &reply {
        None => world.check_failure(attempt, &AppendFailure::Unknown, "no reply")?,
        Some(Value::Error { code: ErrorCode::NoPerm | ErrorCode::NoAuth, text }) => {
            world.check_failure(attempt, &AppendFailure::Busy, text)?
        }
        // The node may have to read the partition of the cause or of the stream's default key, which can be in any bucket.
        Some(Value::Error { code: ErrorCode::ReadErr, text }) => {
            world.check_read_error(None, text)?;
            world.check_failure(attempt, &AppendFailure::Busy, text)?;
        }
        Some(reply) => {
            let awaited = PendingReply::Append { attempt, partition, shape: AppendForm::Several };
            replies::check_reply(&env.ctx, env.number, awaited, reply)?;
        }
    }
    // The position is null if a fault kept the node from reading it.
    let reply = reply.filter(|it| matches!(it, Value::Map(_)) && read_positioned(it) != Ok(None));
    reply.map(|it| check_position(&world.disk_log.borrow(), id, &it)).transpose()
}
