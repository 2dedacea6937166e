//! A separate server that gets many segments, trims and erasures, which the main servers rarely have time for.
//!
//! It compresses old segments and may keep only four sealed files open. An [`Archive`] follows it through its history.

use std::collections::BTreeMap;
use std::sync::Arc;

use sierradb_io::Prng;
use sierradb_io::sim::{SimConfig, SimHost};
use sierradb_protocol::Value;
use sierradb_protocol::reply::Fields;
use sierradb_server::Server;
use sierradb_server::tool::ServerArgs;
use uuid::Uuid;

use super::archive::{Access, Archive};
use crate::disks::DIR;
use crate::oracle::erased::word_of;
use crate::oracle::notes::required_flags;
use crate::oracle::removals::REMOVABLE;
use crate::reader::LogReader;
use crate::roles::files::View;
use crate::roles::scratch::{Client, PORT, broken, configure, run_apart};
use crate::roles::{Seat, pick};
use crate::violation::{Checked, require};
use crate::workload::stage::sleep_ms;

const ROUNDS: u64 = 6;
const DAY_MS: u64 = 86_400_000;

/// The cache of four files, and the lock, unsealed segments, checkpoints, drafts and pinned files of two buckets.
const MAX_OPEN_FILES: u64 = 4 + 18;

struct History {
    host: SimHost,
    client: Client,
    /// The payloads of the events that are never removed.
    kept: BTreeMap<Uuid, String>,
    events: u64,
}

pub(super) fn check(seat: &Seat, seed: u64) -> Checked {
    let mutants = seat.host.config().mutants.clone();
    let config = SimConfig {
        host: 203,
        least_knobs: &["disk.closable_files"],
        mutants,
        ..SimConfig::default()
    };
    seat.stage.count("long histories");
    run_apart(seed, config, |host| Box::pin(run(host, Prng::new(seed)))).map_err(broken)?
}

async fn run(host: SimHost, mut draw: Prng) -> Checked {
    let (buckets, age_ms) = (pick(&mut draw, &[1, 1, 2]), pick(&mut draw, &[0, 2_000, DAY_MS]));
    let settings = format!(
        "bucket.count = {buckets}\npartition.count = 2\nsegment.size_bytes = 131072\nsegment.preallocate = 'reserve'\n\
         segment.compress_after_ms = {age_ms}\ntrim.grace_ms = {}\ncache.capacity_bytes = {}\n",
        pick(&mut draw, &[0, 0, 2_500]),
        pick(&mut draw, &[0, 1 << 20]),
    );
    host.make_dir(DIR);
    let io = host.boot();
    let server = Server::start(io.clone(), configure(&settings)?).await.map_err(broken)?;
    let mut history = History {
        host: host.clone(),
        client: Client::connect(&io).await?,
        kept: BTreeMap::new(),
        events: 0,
    };
    history.ask("HELLO 3").await?;
    let access = Access {
        boot: &|machine| machine.boot().with_net(Arc::new(host.net())),
        server: ServerArgs { server: Some(format!("127.0.0.1:{PORT}")), ..ServerArgs::default() },
        patience_ms: None,
        excuses: &|_| false,
    };
    let mut archive = Archive::new(&host, &mut draw);
    archive.check_refusals(&access).await?;
    for round in 0..ROUNDS {
        history.advance(round, &mut draw).await?;
        if draw.chance(1, 2) {
            archive.back_up(&access, true, &mut draw).await?;
        }
        if draw.chance(1, 3) {
            archive.restore(&access, &mut draw).await?;
        }
        let content =
            archive.back_up(&access, false, &mut draw).await?.ok_or_else(|| broken("no backup"))?;
        let payload_of = |id| history.kept.get(&Uuid::from_u128(id));
        let kept = content
            .logs
            .iter()
            .flatten()
            .filter(|it| payload_of(it.event.id).is_some_and(|kept| *kept == it.event.payload));
        require(kept.count() == history.kept.len(), "backup", "stale", || {
            "the archive lacks events".to_owned()
        })?;
        if round >= ROUNDS / 2 && draw.chance(1, 3) {
            archive.corrupt(&access, &content, &mut draw).await?;
        }
    }
    sleep_ms(10_000).await;
    (0..buckets).try_for_each(|bucket| check_compression(&host, bucket, age_ms < DAY_MS))?;
    drop(history);
    server.stop().await;
    host.kill();
    require(host.panics().is_empty(), "liveness", "scratch-panic", || host.panics().join("; "))
}

impl History {
    async fn ask(&mut self, line: &str) -> Checked<Value> {
        let (reply, open) = (self.client.ask(line).await?, self.host.open_handles());
        require(open <= MAX_OPEN_FILES, "resources", "open-files", || {
            format!("{open} files are open")
        })?;
        match reply {
            Value::Error { code, text } => Err(broken(format!("{line:.80} got {code} {text}"))),
            reply => Ok(reply),
        }
    }

    /// Appends about two segments, removes events of earlier rounds, and reads while the server rewrites its files.
    async fn advance(&mut self, round: u64, draw: &mut Prng) -> Checked {
        let streams = [
            "kept".to_owned(),
            format!("{REMOVABLE}person-{round}"),
            format!("{REMOVABLE}log-{round}"),
        ];
        for stream in streams.iter().cycle().take(pick(draw, &[3, 27, 27, 36])) {
            self.events += 1;
            let id = Uuid::from_u128(self.events.into());
            let noise: String = (0..100).map(|_| format!("{:016x}", draw.next_u64())).collect();
            let payload = word_of(id.as_u128()).repeat(pick(draw, &[4, 800, 2_000])) + &noise;
            self.ask(&format!("EAPPEND {stream} E EVENT_ID {id} PAYLOAD {payload}")).await?;
            self.kept.extend((stream == "kept").then_some((id, payload)));
        }
        if let Some(earlier) = round.checked_sub(1) {
            let log = format!("{REMOVABLE}log-{earlier}");
            let last: u64 = self.ask(&format!("ESVER {log}")).await?.number().map_err(broken)?;
            self.ask(&format!("ETRIM {log} BEFORE {last}")).await?;
        }
        if draw.chance(1, 2) {
            self.ask(&format!("EERASE STREAM {REMOVABLE}person-{}", draw.below(round + 1))).await?;
        }
        for (id, payload) in self.kept.clone() {
            sleep_ms(2_500 / self.kept.len() as u64).await;
            let reply = self.ask(&format!("EGET {id}")).await?;
            let is_right = Fields::of(&reply).is_ok_and(|it| {
                it.get("payload").is_ok_and(|it| *it == Value::Bulk(payload.into()))
            });
            require(is_right, "backup", "long-history/read", || format!("event {id} has changed"))?;
        }
        Ok(())
    }
}

/// Checks that all full segments are compressed if they are old, and otherwise only those with removed events.
fn check_compression(host: &SimHost, bucket: u16, are_old: bool) -> Checked {
    let (dir, mut reader, mut has_removed) =
        (View::new(host, DIR), LogReader::new(bucket), BTreeMap::new());
    while let Ok(frame) = reader.next_frame(&dir.bucket(bucket)) {
        *has_removed.entry(frame.segment).or_insert(false) |=
            frame.events.iter().any(|it| it.is_erased);
    }
    has_removed.pop_last();
    has_removed.retain(|segment, has| {
        if dir.is_compacted((bucket, *segment)) { !are_old && !*has } else { are_old }
    });
    let flags = required_flags(host, DIR);
    let is_only_compressed = has_removed.is_empty() && flags.contains("compression");
    require(is_only_compressed, "backup", "long-history/compression", || {
        format!(
            "the segments {:?} are in the wrong state, with {flags:?}; they are old: {are_old}",
            has_removed.keys()
        )
    })
}
