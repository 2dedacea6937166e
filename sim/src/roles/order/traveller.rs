//! A client that sends each write through another node, with the position of the previous write as `AFTER`.

use futures_util::future::join_all;
use sierradb_io::Prng;
use sierradb_protocol::command::{EWrite, WriteEvent};
use sierradb_protocol::reply::read_positioned;
use sierradb_protocol::{AnyCommand, Command, ErrorCode, Key, Position, Value};

use crate::history::Failure;
use crate::oracle::order::check_position;
use crate::roles::{Link, Seat, narrow};
use crate::violation::{Checked, require};
use crate::workload::answer::{self, Awaited, Shape};
use crate::workload::judge::Attempt;

/// The number of writes in one step.
const WRITES: u32 = 6;

pub(super) async fn travel(seat: &Seat, draw: &mut Prng) -> Checked {
    // All connections precede the first position, so none of them leads to a database that was restored after it.
    let links = join_all(seat.members().into_iter().map(|it| seat.connect(it))).await;
    let mut links: Vec<Link> = links.into_iter().flatten().collect();
    let (mut cause, first_key) = (None, u32::try_from(draw.below(8)).unwrap_or(0));
    for key in first_key..first_key + WRITES {
        links.retain(Link::is_open);
        let at = narrow(draw.below(links.len().max(1) as u64));
        let Some(link) = links.get_mut(at).filter(|_| !seat.stage.is_quiet()) else { break };
        let Some(effect) = write(seat, link, key, cause).await? else { continue };
        require(Some(effect) > cause, "order", "effect-before-position", || {
            format!("a write through n{} got {effect:?} after {cause:?}", link.machine + 1)
        })?;
        seat.stage.count("order: positioned writes");
        cause = Some(effect);
    }
    Ok(())
}

/// Writes one event, and returns its position if the reply has one.
async fn write(
    seat: &Seat,
    link: &mut Link,
    key: u32,
    after: Option<Position>,
) -> Checked<Option<Position>> {
    let (Command::EAppend(append), Awaited::Append { attempt, partition, .. }) =
        seat.submit(key, 0)?
    else {
        unreachable!("the submission is an EAPPEND")
    };
    let (world, id) = (&seat.stage.world, append.event.event_id.unwrap_or_default().as_u128());
    let events = vec![WriteEvent::new(append.event, Vec::new())];
    let mut write = EWrite::new(None, append.partition_key.map(Key::Uuid), Vec::new(), events);
    (write.with_position, write.after) = (true, after);
    let reply = link.ask(AnyCommand::EWrite(write).to_args()).await;
    let attempt = Attempt { boot: world.disks.boots(), ..attempt };
    match &reply {
        None => world.refused(attempt, &Failure::Unknown, "no reply")?,
        Some(Value::Error { code: ErrorCode::NoPerm | ErrorCode::NoAuth, text }) => {
            world.refused(attempt, &Failure::Busy, text)?
        }
        // The node may have to read the partition of the cause, which can be in any bucket.
        Some(Value::Error { code: ErrorCode::ReadErr, text }) if after.is_some() => {
            world.read_failed(None, text)?;
            world.refused(attempt, &Failure::Busy, text)?;
        }
        Some(reply) => {
            let awaited = Awaited::Append { attempt, partition, shape: Shape::Several };
            answer::take(&seat.stage, seat.number, awaited, reply)?;
        }
    }
    // The position is null if a fault kept the node from reading it.
    let reply = reply.filter(|it| matches!(it, Value::Map(_)) && read_positioned(it) != Ok(None));
    reply.map(|it| check_position(&world.ghost.borrow(), id, &it)).transpose()
}
