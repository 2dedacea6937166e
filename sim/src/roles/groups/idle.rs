//! Checks, after the faults, that neither a worker that has hung up nor a crash makes an idle group wait for its lease.
//! A group that has delivered again must wait, even if its lease was shortened since.

use sierradb_io::Prng;
use sierradb_protocol::Value;
use sierradb_protocol::reply::{GroupBatch, GroupInfo};

use crate::lane::everything::fleet::StopMode;
use crate::roles::{ActorEnv, Link, split_args};
use crate::violation::{CheckResult, require};
use crate::workload::context::sleep_ms;

/// The time after which the manual promises that an idle group does not wait.
const IDLE_MS: u64 = 15_000;

/// Enough time for a request, or the end of a connection, to take effect.
const STEP_MS: u64 = 1_500;

/// Gives up at the first request that fails, because the other steps of the role check availability.
pub(super) async fn check(env: &ActorEnv, rng: &mut Prng) -> CheckResult {
    env.wait_for_exclusive().await;
    let (group, since_ms) = (format!("idle{}", env.number), env.healthy_since_ms());
    let is_disturbed = || since_ms.is_none() || env.healthy_since_ms() != since_ms;
    let links = env.connect_any(rng).await.zip(env.connect_any(rng).await);
    let Some((mut link, mut gone)) = links else { return Ok(()) };
    let stream = env.ctx.world.keyspace.stream_at(0, 0).1;
    let create = format!("EGROUP CREATE {group} FROM LATEST LEASE 600000 PREFIX {stream}");
    let created = link.request_line(&create).await;
    if !matches!(created, Some(Value::Simple(_))) {
        return Ok(());
    }
    gone.send(&[split_args(&format!("EGROUP READ {group} gone BLOCK 0"))]).await;
    if gone.next(STEP_MS).await.is_some() {
        return Ok(());
    }
    gone.close();
    sleep_ms(STEP_MS).await;
    env.append(&mut link, 0, 0).await?;
    sleep_ms(STEP_MS).await;
    let Some(before) = fetch_info(&mut link, &group).await.filter(|_| !is_disturbed()) else {
        return Ok(());
    };
    let is_free = before.partitions.iter().all(|it| it.consumer.is_none());
    require(is_free, "group", "closed-reader", || format!("{before:?}"))?;

    if process_batch(&mut link, &group).await.is_none() {
        return Ok(());
    }
    sleep_ms(IDLE_MS).await;
    // An election before the group became idle makes it wait, rightly.
    let waits = |info: &GroupInfo| info.partitions.iter().any(|it| it.resumes_in_ms > 0);
    if fetch_info(&mut link, &group).await.is_none_or(|it| waits(&it)) || is_disturbed() {
        return Ok(());
    }
    let is_leased = rng.chance(1, 2);
    if is_leased {
        env.append(&mut link, 0, 0).await?;
        let batch = link.request_line(&format!("EGROUP READ {group} worker")).await;
        let Some(Value::Map(_)) = batch else { return Ok(()) };
        link.request_line(&format!("EGROUP UPDATE {group} LEASE 100")).await;
    }
    let (_turn, number) = (env.fleet().lock_servers().await, env.fleet().member(rng.next_u64()));
    env.fleet().machine(number).stop(StopMode::Kill).await;
    env.fleet().machine(number).start();
    env.wait_until_stable().await;
    let Some(mut link) = env.connect_any(rng).await else { return Ok(()) };
    let Some(after) = fetch_info(&mut link, &group).await else { return Ok(()) };
    env.ctx.count("groups: idle crashes");
    if is_leased {
        let is_held = waits(&after) || after.partitions.iter().any(|it| it.consumer.is_some());
        return require(is_held, "group", "lease-forgotten", || format!("{after:?}"));
    }
    require(!waits(&after), "group", "idle-waits", || format!("{after:?}"))
}

async fn fetch_info(link: &mut Link, group: &str) -> Option<GroupInfo> {
    GroupInfo::read(&link.request_line(&format!("EGROUP INFO {group}")).await?).ok()
}

pub(super) async fn process_batch(link: &mut Link, group: &str) -> Option<()> {
    let reply = link.request_line(&format!("EGROUP READ {group} worker")).await?;
    let GroupBatch { delivery, next, .. } = GroupBatch::read(&reply).ok()??;
    let ack = format!("EGROUP ACK {group} {} {} {next}", delivery.partition, delivery.number);
    matches!(link.request_line(&ack).await?, Value::Simple(_)).then_some(())
}
