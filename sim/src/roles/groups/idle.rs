//! Checks, after the faults, that neither a worker that has hung up nor a crash makes an idle group wait for its lease.
//! A group that has delivered again must wait, even if its lease was shortened since.

use sierradb_io::Prng;
use sierradb_protocol::Value;
use sierradb_protocol::reply::{GroupBatch, GroupInfo};

use crate::lane::everything::fleet::Halt;
use crate::roles::{Link, Seat, words};
use crate::violation::{Checked, require};
use crate::workload::stage::sleep_ms;

/// The time after which the manual promises that an idle group does not wait.
const IDLE_MS: u64 = 15_000;

/// Enough time for a request, or the end of a connection, to take effect.
const STEP_MS: u64 = 1_500;

/// Gives up at the first request that fails, because the other steps of the role judge availability.
pub(super) async fn check(seat: &Seat, draw: &mut Prng) -> Checked {
    seat.alone().await;
    let (group, since_ms) = (format!("idle{}", seat.number), seat.healthy_since_ms());
    let is_disturbed = || since_ms.is_none() || seat.healthy_since_ms() != since_ms;
    let links = seat.connect_any(draw).await.zip(seat.connect_any(draw).await);
    let Some((mut link, mut gone)) = links else { return Ok(()) };
    let stream = seat.stage.world.places.stream_at(0, 0).1;
    let created = link
        .ask_line(&format!("EGROUP CREATE {group} FROM LATEST LEASE 600000 PREFIX {stream}"))
        .await;
    if !matches!(created, Some(Value::Simple(_))) {
        return Ok(());
    }
    gone.send(&[words(&format!("EGROUP READ {group} gone BLOCK 0"))]).await;
    if gone.next(STEP_MS).await.is_some() {
        return Ok(());
    }
    gone.close();
    sleep_ms(STEP_MS).await;
    seat.append(&mut link, 0, 0).await?;
    sleep_ms(STEP_MS).await;
    let Some(before) = info(&mut link, &group).await.filter(|_| !is_disturbed()) else {
        return Ok(());
    };
    let is_free = before.partitions.iter().all(|it| it.consumer.is_none());
    require(is_free, "group", "closed-reader", || format!("{before:?}"))?;

    if handle(&mut link, &group).await.is_none() {
        return Ok(());
    }
    sleep_ms(IDLE_MS).await;
    // An election before the group became idle makes it wait, rightly.
    let waits = |info: &GroupInfo| info.partitions.iter().any(|it| it.resumes_in_ms > 0);
    if info(&mut link, &group).await.is_none_or(|it| waits(&it)) || is_disturbed() {
        return Ok(());
    }
    let is_leased = draw.chance(1, 2);
    if is_leased {
        seat.append(&mut link, 0, 0).await?;
        let Some(Value::Map(_)) = link.ask_line(&format!("EGROUP READ {group} worker")).await
        else {
            return Ok(());
        };
        link.ask_line(&format!("EGROUP UPDATE {group} LEASE 100")).await;
    }
    let (_turn, number) = (seat.fleet().turn().await, seat.fleet().member(draw.next_u64()));
    seat.fleet().machine(number).stop(Halt::Kill).await;
    seat.fleet().machine(number).start();
    seat.until_calm().await;
    let Some(mut link) = seat.connect_any(draw).await else { return Ok(()) };
    let Some(after) = info(&mut link, &group).await else { return Ok(()) };
    seat.stage.count("groups: idle crashes");
    if is_leased {
        let is_held = waits(&after) || after.partitions.iter().any(|it| it.consumer.is_some());
        return require(is_held, "group", "lease-forgotten", || format!("{after:?}"));
    }
    require(!waits(&after), "group", "idle-waits", || format!("{after:?}"))
}

async fn info(link: &mut Link, group: &str) -> Option<GroupInfo> {
    GroupInfo::read(&link.ask_line(&format!("EGROUP INFO {group}")).await?).ok()
}

/// Reads and acknowledges one batch.
async fn handle(link: &mut Link, group: &str) -> Option<()> {
    let reply = link.ask_line(&format!("EGROUP READ {group} worker")).await?;
    let GroupBatch { delivery, next, .. } = GroupBatch::read(&reply).ok()??;
    let ack = format!("EGROUP ACK {group} {} {} {next}", delivery.partition, delivery.number);
    matches!(link.ask_line(&ack).await?, Value::Simple(_)).then_some(())
}
