//! Checks guarantee P34: every command on every node derives a stream's partition key from the stream name according to
//! the database's `key_rule` setting.

use sierradb_io::Prng;
use sierradb_protocol::id::default_partition_key;
use sierradb_protocol::reply::{EventBatch, PulledEvents};
use sierradb_protocol::{PartitionId, Value};
use uuid::Uuid;

use super::pick;
use super::vocabulary::Vocabulary;
use crate::roles::link::Link;
use crate::roles::reply::{field, info_value};
use crate::spec::RunSpec;
use crate::violation::{CheckResult, require};

pub(super) fn default_key(spec: &RunSpec, name: &str) -> Uuid {
    if spec.has_single_key() {
        return default_partition_key(b"");
    }
    let braced = name.split_once('{').and_then(|(_, rest)| Some(rest.split_once('}')?.0));
    let text = braced.filter(|it| spec.has_brace_keys() && !it.is_empty()).unwrap_or(name);
    default_partition_key(text.as_bytes())
}

/// Checks that the node reports the configured `key_rule`, and that it finds streams by name alone, without an explicit
/// partition key.
pub(super) async fn check_key_rule(
    words: &Vocabulary<'_>,
    machine: usize,
    rng: &mut Prng,
) -> CheckResult {
    let env = words.env;
    let Some(mut link) = env.connect(machine).await else { return Ok(()) };
    let Some(info @ Value::Bulk(_)) = link.request_line("INFO server").await else { return Ok(()) };
    let rule = env.spec().key_rule_name();
    let found = info_value::<String>(&info, "key_rule:");
    require(found.as_deref() == Some(rule), "keys", "rule", || {
        format!("n{} has the key rule {found:?}, not {rule}", machine + 1)
    })?;
    let group = words.random_key_group(rng);
    for name in &group.streams {
        check_stream(words, &mut link, (group.partition, name), rng).await?;
    }
    Ok(())
}

/// Reads the stream `name`, which is or will be in `partition`, without a key or with its default key.
pub(super) async fn check_stream(
    words: &Vocabulary<'_>,
    link: &mut Link,
    (mut partition, name): (u16, &str),
    rng: &mut Prng,
) -> CheckResult {
    let (env, world, machine) = (words.env, &words.env.ctx.world, link.machine);
    let mut option = String::new();
    if rng.chance(1, 4) {
        option = format!(" KEY {name}");
        partition = PartitionId::of_key(default_key(env.spec(), name), world.partitions).get();
    }
    let stream = (partition, name.to_owned());
    let (floor, since_ms) =
        (world.ledger.borrow().version_floor(&stream), words.env.healthy_since_ms());
    let last = floor.saturating_sub(1);
    let lines = [
        format!("ESVER {name}{option}"),
        format!("ESINFO {name}{option}"),
        format!("ESCAN {name} + -{option} COUNT 1"),
        format!("EREAD STREAMS {name}{option} FROM {last} COUNT 1"),
    ];
    let line = pick(rng, &lines);
    let Some(reply) = link.request_line(&line).await else { return Ok(()) };
    if let Value::Error { code, text } = &reply {
        return words.check_read_error(since_ms, *code, text);
    }
    world.read_disks()?;
    let most =
        world.disk_log.borrow().event_ids(stream.0, Some(&name.to_owned().into())).len() as u64;
    require((floor..=most).contains(&reported_stream_len(&reply)), "keys", "stream", || {
        let reply = format!("{reply:?}");
        format!("{line} to n{} got {reply:.300}; it has {floor} to {most} events", machine + 1)
    })?;
    env.ctx.count("find: names");
    Ok(())
}

/// Returns the stream length that a reply implies: its stream version plus one, or 0 if it has no version.
fn reported_stream_len(reply: &Value) -> u64 {
    let events = EventBatch::read(reply).map(|it| it.events);
    let version = match events.or_else(|_| PulledEvents::read(reply).map(|it| it.events)) {
        Ok(events) => events.first().map(|it| it.stream_version),
        Err(_) => field(reply, "stream_version").number().or(reply.number()).ok(),
    };
    version.map_or(0, |it| it + 1)
}
