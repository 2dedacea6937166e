//! A separate server that gets many segments, trims and erasures, which the main servers rarely have time for.
//!
//! It compresses old segments and may keep only four sealed files open. An [`Archive`] follows it through its history.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join;
use sierradb_io::Prng;
use sierradb_io::sim::{SimConfig, SimHost};
use sierradb_protocol::Value;
use sierradb_protocol::reply::Fields;
use sierradb_server::Server;
use sierradb_server::tool::ServerArgs;
use uuid::Uuid;

use super::archive::{Archive, DatabaseAccess};
use super::follow::{CATCH_UP_MS, ERASURE_MS, Follower, LAG_MS, holds_within};
use crate::disks::DIR;
use crate::oracle::erased::{erased_markers, marker_of};
use crate::oracle::notes::manifest_flags;
use crate::oracle::removals::REMOVABLE;
use crate::reader::LogReader;
use crate::roles::files::DirView;
use crate::roles::scratch::{Client, PORT, load_config, run_isolated, scratch_violation};
use crate::roles::{ActorEnv, pick};
use crate::violation::{CheckResult, require};
use crate::workload::context::sleep_ms;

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

pub(super) fn check(env: &ActorEnv, seed: u64) -> CheckResult {
    let mutants = env.host.config().mutants.clone();
    let least_knobs = &["disk.closable_files"];
    let config = SimConfig { host: 203, least_knobs, mutants, ..SimConfig::default() };
    env.ctx.count("long histories");
    run_isolated(seed, config, |host| Box::pin(run(host, Prng::new(seed))))
        .map_err(scratch_violation)?
}

async fn run(host: SimHost, mut rng: Prng) -> CheckResult {
    let (buckets, age_ms) = (pick(&mut rng, &[1, 1, 2]), pick(&mut rng, &[0, 2_000, DAY_MS]));
    let settings = format!(
        "bucket.count = {buckets}\npartition.count = 2\nsegment.size_bytes = 131072\nsegment.preallocate = 'reserve'\n\
         segment.compress_after_ms = {age_ms}\ntrim.grace_ms = {}\ncache.capacity_bytes = {}\n",
        pick(&mut rng, &[0, 0, 2_500]),
        pick(&mut rng, &[0, 1 << 20]),
    );
    host.make_dir(DIR);
    let io = host.boot();
    let server =
        Server::start(io.clone(), load_config(&settings)?).await.map_err(scratch_violation)?;
    let client = Client::connect(&io).await?;
    let mut history = History { host: host.clone(), client, kept: BTreeMap::new(), events: 0 };
    history.request("HELLO 3").await?;
    let access = DatabaseAccess {
        boot: &|machine| machine.boot().with_net(Arc::new(host.net())),
        server: ServerArgs { server: Some(format!("127.0.0.1:{PORT}")), ..ServerArgs::default() },
        timeout_ms: None,
        excuses: &|_| false,
    };
    let mut archive = Archive::new(&host, &mut rng);
    archive.check_refusals(&access).await?;
    for round in 0..ROUNDS {
        if rng.chance(1, 3) {
            let watch = async |follower: &Follower<'_>, rng: &mut Prng| {
                let faults = &mut Prng::new(rng.next_u64());
                join(history.run_round(round, rng), follower.disturb(2_500, faults)).await.0?;
                history.missed_deadline(follower, buckets).await
            };
            Box::pin(archive.follow(&access, &mut rng, watch)).await?;
        } else {
            history.run_round(round, &mut rng).await?;
        }
        if rng.chance(1, 4) {
            Box::pin(archive.restore_points(&access, &mut rng)).await?;
        }
        if rng.chance(1, 2) {
            archive.back_up(&access, true, &mut rng).await?;
        }
        if rng.chance(1, 3) {
            archive.restore(&access, &mut rng).await?;
        }
        let content = archive.back_up(&access, false, &mut rng).await?;
        let content = content.ok_or_else(|| scratch_violation("no backup"))?;
        let payload_of = |id| history.kept.get(&Uuid::from_u128(id));
        let events = content.logs.iter().flatten().map(|it| &it.event);
        let kept = events.filter(|it| payload_of(it.id).is_some_and(|kept| *kept == it.payload));
        let is_complete = kept.count() == history.kept.len();
        require(is_complete, "backup", "stale", || "the archive lacks events".to_owned())?;
        if round >= ROUNDS / 2 && rng.chance(1, 3) {
            archive.test_corruption(&access, &content, &mut rng).await?;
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
    async fn request(&mut self, line: &str) -> CheckResult<Value> {
        let (reply, open) = (self.client.request_ok(line).await?, self.host.open_handles());
        require(open <= MAX_OPEN_FILES, "resources", "open-files", || {
            format!("{open} files are open")
        })?;
        Ok(reply)
    }

    /// Returns the first deadline that `backup --follow` misses.
    async fn missed_deadline(
        &mut self,
        follower: &Follower<'_>,
        buckets: u16,
    ) -> CheckResult<Option<&'static str>> {
        let (dir, mut logs) = (DirView::new(&self.host, DIR), Vec::<Vec<_>>::new());
        for (limit_ms, deadline) in [(CATCH_UP_MS, "catching up"), (LAG_MS, "copying an append")] {
            self.request("EAPPEND other E").await?;
            logs = (0..buckets).map(|it| dir.durable().events(it).collect()).collect();
            let floors = Vec::from_iter(logs.iter().map(|it| it.len() as u64));
            if !holds_within(limit_ms, || follower.covers(&floors)).await {
                return Ok(Some(deadline));
            }
        }
        let words = erased_markers(logs.iter().flatten());
        Ok((!holds_within(ERASURE_MS, || follower.lacks(&words)).await).then_some("erasing"))
    }

    /// Appends about two segments, removes events of earlier rounds, and reads while the server rewrites its files.
    async fn run_round(&mut self, round: u64, rng: &mut Prng) -> CheckResult {
        let removable = |name: &str| format!("{REMOVABLE}{name}-{round}");
        let streams = ["kept".to_owned(), removable("person"), removable("log")];
        for stream in streams.iter().cycle().take(pick(rng, &[3, 27, 27, 36])) {
            self.events += 1;
            let id = Uuid::from_u128(self.events.into());
            let noise: String = (0..100).map(|_| format!("{:016x}", rng.next_u64())).collect();
            let payload = marker_of(id.as_u128()).repeat(pick(rng, &[4, 800, 2_000])) + &noise;
            self.request(&format!("EAPPEND {stream} E EVENT_ID {id} PAYLOAD {payload}")).await?;
            self.kept.extend((stream == "kept").then_some((id, payload)));
        }
        if let Some(earlier) = round.checked_sub(1) {
            let log = format!("{REMOVABLE}log-{earlier}");
            let last: u64 =
                self.request(&format!("ESVER {log}")).await?.number().map_err(scratch_violation)?;
            self.request(&format!("ETRIM {log} BEFORE {last}")).await?;
        }
        if rng.chance(1, 2) {
            self.request(&format!("EERASE STREAM {REMOVABLE}person-{}", rng.below(round + 1)))
                .await?;
        }
        for (id, payload) in self.kept.clone() {
            sleep_ms(2_500 / self.kept.len() as u64).await;
            let reply = self.request(&format!("EGET {id}")).await?;
            let is_right = Fields::of(&reply).is_ok_and(|it| {
                it.get("payload").is_ok_and(|it| *it == Value::Bulk(payload.into()))
            });
            require(is_right, "backup", "long-history/read", || format!("event {id} has changed"))?;
        }
        Ok(())
    }
}

/// Checks that all full segments are compressed if they are old, and otherwise only those with removed events.
fn check_compression(host: &SimHost, bucket: u16, are_old: bool) -> CheckResult {
    let (dir, mut reader, mut has_removed) =
        (DirView::new(host, DIR), LogReader::new(bucket), BTreeMap::new());
    while let Ok(frame) = reader.next_frame(&dir.bucket(bucket)) {
        *has_removed.entry(frame.segment).or_insert(false) |=
            frame.events.iter().any(|it| it.is_erased);
    }
    has_removed.pop_last();
    has_removed.retain(|segment, has| {
        if dir.is_compacted((bucket, *segment)) { !are_old && !*has } else { are_old }
    });
    let flags = manifest_flags(host, DIR);
    let is_only_compressed = has_removed.is_empty() && flags.contains("compression");
    require(is_only_compressed, "backup", "long-history/compression", || {
        format!(
            "the segments {:?} are in the wrong state, with {flags:?}; they are old: {are_old}",
            has_removed.keys()
        )
    })
}
