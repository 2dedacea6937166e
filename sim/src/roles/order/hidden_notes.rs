//! Checks that notes (internal log records) are invisible to clients, both in reads and in counts.

use sierradb_protocol::{ErrorCode, Value};
use uuid::Uuid;

use crate::history::SeenEvent;
use crate::oracle::notes;
use crate::roles::reply::info_value;
use crate::roles::{ActorEnv, Link};
use crate::violation::{CheckResult, require};

/// A partition number that does not exist, even among the hidden partitions that store internal log records.
const NO_PARTITION: u16 = 60_000;

/// Commands that take a partition number, each paired with the arguments to send after that number.
const BY_PARTITION: [(&str, &str); 4] =
    [("EPSCAN", " - +"), ("EPSEQ", ""), ("EPSEEK", " TIME 0"), ("EREAD PARTITIONS", " FROM 0")];

pub(super) async fn check(env: &ActorEnv, machine: usize) -> CheckResult {
    notes::check_manifests(&env.ctx, false)?;
    let Some(note) = env.ctx.world.disk_log.borrow().notes().iter().last().cloned() else {
        return Ok(());
    };
    let Some(mut link) = env.connect(machine).await else { return Ok(()) };
    check_reads(&mut link, &note).await?;
    check_counts(env, &mut link).await?;
    env.ctx.count("order: notes probed");
    Ok(())
}

async fn check_reads(link: &mut Link, note: &SeenEvent) -> CheckResult {
    let (id, key) = (Uuid::from_u128(note.id), Uuid::from_u128(note.partition_key));
    // A client's stream has the name of a pointer's stream, and can be in the partition of `key`.
    let stream =
        String::from_utf8_lossy(if notes::is_pointer(note) { b"features" } else { &note.stream });
    for request in [format!("EGET {id}"), format!("ESVER {stream} PARTITION_KEY {key}")] {
        let reply = link.request_line(&request).await;
        let is_hidden = match &reply {
            None | Some(Value::Null) => true,
            Some(Value::Error { code, .. }) => {
                matches!(code, ErrorCode::TryAgain | ErrorCode::ClusterDown | ErrorCode::ReadErr)
            }
            Some(_) => false,
        };
        require(is_hidden, "notes", "visible", || format!("{request} got {reply:?}"))?;
    }
    for (command, rest) in BY_PARTITION {
        let hidden = link.request_line(&format!("{command} {}{rest}", note.partition)).await;
        let missing = link.request_line(&format!("{command} {NO_PARTITION}{rest}")).await;
        let is_hidden = match (&hidden, &missing) {
            // Accept `TRYAGAIN`, which a server returns for every request while it is shutting down.
            (None | Some(Value::Error { code: ErrorCode::TryAgain, .. }), _) => true,
            (Some(Value::Error { .. }), None) => true,
            (
                Some(Value::Error { code, text }),
                Some(Value::Error { code: other, text: expected }),
            ) => {
                let expected =
                    expected.replace(&NO_PARTITION.to_string(), &note.partition.to_string());
                *other == ErrorCode::TryAgain || (code, text) == (other, &expected)
            }
            (Some(_), _) => false,
        };
        require(is_hidden, "notes", "visible", || {
            format!(
                "{command} got {hidden:?} for a hidden partition, and {missing:?} for a missing one"
            )
        })?;
    }
    Ok(())
}

/// Checks that `DBSIZE` and `INFO` count no more streams and events than clients have stored. The `monitor` role checks
/// the exact values on idle servers.
async fn check_counts(env: &ActorEnv, link: &mut Link) -> CheckResult {
    let size = link.request_line("DBSIZE").await.and_then(|reply| reply.number::<u64>().ok());
    let info = link.request_line("INFO all").await;
    let field = |prefix| info_value::<u64>(info.as_ref()?, prefix);
    if !link.is_open() {
        return Ok(()); // a new era may have begun
    }
    let world = &env.ctx.world;
    world.read_disks()?;
    let disk_log = world.disk_log.borrow();
    let events = disk_log.events().len() as u64;
    let streams =
        disk_log.next_positions().versions().values().filter(|next| **next > 0).count() as u64;
    let counts = [
        ("DBSIZE", size, streams),
        ("keys", field("db0:keys="), streams),
        ("events", field("events:"), events),
        ("live_events", field("live_events:"), events),
    ];
    counts.into_iter().try_for_each(|(name, found, most)| {
        require(found <= Some(most), "notes", "counted", || {
            format!("{name} is {found:?} on n{}, but clients have stored {most}", link.machine + 1)
        })
    })
}
