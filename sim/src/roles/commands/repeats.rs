//! Runs Redis libraries that repeat appends without ids after a timeout, on a separate server whose disk stalls.
//!
//! Their requests are often equal on purpose. Each must be stored exactly once, however often it was sent.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use sierradb_io::sim::{Fault, SimConfig, SimHost};
use sierradb_io::{Io, Prng};
use sierradb_protocol::Value;
use sierradb_server::Server;

use crate::disks::DIR;
use crate::roles::reply::{field, items, text};
use crate::roles::scratch::{Client, load_config, run_isolated, scratch_violation};
use crate::roles::{ActorEnv, pick};
use crate::violation::{CheckResult, require};

const ROUNDS: u32 = 12;
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// A stall ends between two timeouts. A client that closes just as its reply arrives cannot be told from one that has read it.
const STALLS_MS: [u64; 4] = [0, 1_000, 3_000, 7_000];

const KEY: &str = "550e8400-e29b-41d4-a716-446655440000";

/// The stream and the name of an event.
type Event = (String, String);

pub(super) fn check(env: &ActorEnv, seed: u64) -> CheckResult {
    let mutants = env.host.config().mutants.clone();
    let config = SimConfig { host: 203, mutants, ..SimConfig::default() };
    let repeats = run_isolated(seed, config, |host| Box::pin(run(host, seed)));
    (0..repeats.map_err(scratch_violation)??).for_each(|_| env.ctx.count("repeats of libraries"));
    Ok(())
}

/// Returns how many pipelines were repeated.
async fn run(host: SimHost, seed: u64) -> CheckResult<u64> {
    let mut rng = Prng::new(!seed);
    let settings = "bucket.count = 2\npartition.count = 4\nsegment.size_bytes = 131072\n\
                    segment.preallocate = 'reserve'\n";
    host.make_dir(DIR);
    let io = &host.boot();
    let _server =
        Server::start(io.clone(), load_config(settings)?).await.map_err(scratch_violation)?;
    let mut libraries = Vec::from_iter((0..rng.between(1, 4)).map(|_| None));
    let (mut expected, mut repeats) = (BTreeMap::<Event, u64>::new(), 0);
    for _ in 0..ROUNDS {
        let duration = Duration::from_millis(pick(&mut rng, &STALLS_MS));
        let dir = format!("{DIR}/buckets/00000").into();
        host.inject(match rng.chance(1, 2) {
            true => Fault::Stall(duration),
            false => Fault::StallDir { dir, duration },
        });
        let calls = libraries.iter_mut().map(|library| {
            let requests = (0..pick(&mut rng, &[1, 1, 3])).map(|_| random_request(&mut rng));
            let (lines, events): (Vec<_>, Vec<_>) = requests.unzip();
            events.into_iter().flatten().for_each(|it| *expected.entry(it).or_default() += 1);
            call(io, library, lines.concat())
        });
        repeats += try_join_all(Vec::from_iter(calls)).await?.into_iter().sum::<u64>();
        io.sleep(duration).await;
    }
    let mut reader = Client::connect(io).await?;
    reader.request("HELLO 3").await?;
    let mut stored = BTreeMap::<Event, u64>::new();
    for event in items(field(&reader.request_ok("EALL 0 COUNT 1000").await?, "events")) {
        let event = (text(field(event, "stream_id")), text(field(event, "event_name")));
        *stored.entry(event).or_default() += 1;
    }
    host.kill();
    require(stored == expected, "idempotent", "library-repeat", || {
        format!("libraries have appended {expected:?}, but the server has {stored:?}")
    })?;
    Ok(repeats)
}

/// Returns the lines of an append without ids, and its events.
fn random_request(rng: &mut Prng) -> (Vec<String>, Vec<Event>) {
    let (stream, name) = (format!("lamp-{}", rng.below(3)), pick(rng, &["On", "Off"]));
    let append = format!("EAPPEND {stream} {name}");
    let (lines, stream, count) = match rng.below(6) {
        0 => (vec![format!("EMAPPEND {KEY} hall-1 {name} hall-1 {name}")], "hall-1".to_owned(), 2),
        1 => (vec![format!("EWRITE * EVENT {stream} {name}")], stream, 1),
        2 => (vec!["MULTI".to_owned(), append.clone(), append, "EXEC".to_owned()], stream, 2),
        _ => (vec![append], stream, 1),
    };
    (lines, vec![(stream, name.to_owned()); count])
}

/// Sends a pipeline as redis-py does: after a timeout, it closes the connection and sends all of it through a new one.
/// Returns the number of repeats.
async fn call(io: &Io, library: &mut Option<Client>, lines: Vec<String>) -> CheckResult<u64> {
    let mut repeats = 0;
    loop {
        let mut client = match library.take() {
            Some(client) => client,
            None => {
                let mut client = Client::connect(io).await?;
                client.request_ok("CLIENT SETINFO LIB-NAME redis-py").await?;
                client
            }
        };
        let Some(replies) = io.timeout(REPLY_TIMEOUT, client.pipeline(&lines)).await else {
            repeats += 1;
            continue;
        };
        let error = replies?.into_iter().find(|it| matches!(it, Value::Error { .. }));
        require(error.is_none(), "idempotent", "library-refused", || {
            format!("{lines:?} got {error:?}")
        })?;
        *library = Some(client);
        return Ok(repeats);
    }
}

#[cfg(test)]
mod tests {
    use sierradb_io::sim::search_size;

    use super::*;

    #[test]
    fn equal_appends_of_several_libraries_are_each_stored_once() {
        for seed in 0..search_size(40, 600) {
            let repeats =
                run_isolated(seed, SimConfig::default(), |host| Box::pin(run(host, seed)));
            assert_eq!(repeats.unwrap().err(), None, "seed {seed}");
        }
    }
}
