//! Checks that no file depends on erased content, in any encoding.
//!
//! Two servers with the same seed run the same history. Only the *secrets* differ: the payload, the metadata and a tag
//! of the events that get erased. Once `pending` is 0, their files must be equal, except for the traces that the guide
//! to personal data lists:
//!
//! - The twins' secrets have the same lengths, and give their frames the same checksums and masks. So logs, checkpoints
//!   and everything else that depends on frame headers are compared without exceptions.
//! - The digests of segments, and their hashes, are cleared before the comparison.
//!
//! No request searches for a secret tag, because its hash would decide which index pages are read.
//!
//! A pair is skipped, and counted as `twins-diverged`, if its disk operations differ, or if its disks have applied
//! different numbers of changes at a power loss, which then keeps different unsynced data.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use sierradb_io::Prng;
use sierradb_io::sim::{CrashKind, CrashPoint, MetadataOrder, SimConfig, SimHost};
use sierradb_protocol::Value;
use sierradb_server::Server;
use uuid::Uuid;

use super::pick;
use crate::disks::DIR;
use crate::roles::ActorEnv;
use crate::roles::reply::number;
use crate::roles::scratch::{Client, load_config, run_isolated, scratch_violation};
use crate::violation::{CheckResult, require};
use crate::workload::context::sleep_ms;

/// The first bytes of each kind of index footer, and the place of the digest or its hash in that footer.
const DIGESTS: [(&[u8], Range<usize>); 3] =
    [(b"SIERRIDX", 104..120), (b"SIERRRUN", 16..24), (b"SIERRSDX", 10..26)];

/// A history sets a suffix of these knobs to their minimum.
const KNOBS: &[&str] = &[
    NO_SALTS,
    "compaction.block_bytes",
    "removal.step_events",
    "secondary.save_bytes",
    "secondary.fan_in",
    "index.run_inputs",
];
const NO_SALTS: &str = "planner.salts";

/// The number of times that a history erases all secrets, and the maximum number of steps before each time.
const ROUNDS: usize = 3;
const MAX_STEPS: u64 = 24;

/// The number of times that an erasure is sent before `pending` must be 0.
const ERASE_ATTEMPTS: usize = 10;

#[derive(Default)]
struct TwinObservations {
    /// The time and the number of disk operations after each request.
    schedule: Vec<(Duration, u64)>,
    /// The number of changes to the disk at each power loss. It seeds the choice of the unsynced changes that survive.
    power_losses: Vec<u64>,
    /// The contents of files, by round, path and view.
    files: BTreeMap<(usize, PathBuf, &'static str), Vec<u8>>,
}

pub(super) fn check(env: &ActorEnv, seed: u64) -> CheckResult {
    let mut rng = Prng::new(!seed);
    let config = SimConfig {
        host: 202,
        metadata: pick(&mut rng, &[MetadataOrder::Journal, MetadataOrder::Loose]),
        least_knobs: KNOBS.split_at(pick(&mut rng, &[0, 1, 2, 3, 4, 6])).1,
        mutants: env.host.config().mutants.clone(),
        ..SimConfig::default()
    };
    let run = |secrets: u64| {
        let body = |host| Box::pin(TwinServer::run(host, Prng::new(seed), Prng::new(secrets)));
        run_isolated(seed, config.clone(), body).map_err(scratch_violation)?
    };
    let (one, other) = (run(rng.next_u64())?, run(rng.next_u64())?);
    // Until they are erased, the secrets compress to different sizes, which can shift the background work.
    // The size also decides whether the disk applies a write in two parts, and so what a later power loss keeps.
    if one.schedule != other.schedule || one.power_losses != other.power_losses {
        env.ctx.count("twins-diverged");
        return Ok(());
    }
    for key @ (round, path, view) in one.files.keys().chain(other.files.keys()) {
        let files = [one.files.get(key), other.files.get(key)];
        let [left, right] = files;
        require(left == right, "erased", "derived", || {
            let pairs = left.into_iter().flatten().zip(right.into_iter().flatten());
            format!(
                "after round {round}, the {view} bytes of {} depend on erased content at offset {}; the lengths are {:?}",
                path.display(),
                pairs.take_while(|(left, right)| left == right).count(),
                files.map(|it| it.map(Vec::len))
            )
        })?;
    }
    env.ctx.count("twins-compared");
    Ok(())
}

struct TwinServer {
    host: SimHost,
    settings: String,
    running: Option<(Server, Client)>,
    /// The source of all choices that the twins share.
    rng: Prng,
    secrets: Prng,
    /// The length and the partition key of each stream.
    streams: BTreeMap<String, (u64, String)>,
    /// All paths seen so far, because a deleted file may still be durable.
    paths: BTreeSet<PathBuf>,
    record: TwinObservations,
}

impl TwinServer {
    async fn run(host: SimHost, mut rng: Prng, secrets: Prng) -> CheckResult<TwinObservations> {
        let settings = format!(
            "bucket.count = {}\npartition.count = 2\nsegment.size_bytes = 131072\nsegment.preallocate = 'reserve'\n\
             trim.grace_ms = 0\ndebug.op_log_bytes = {}\n",
            pick(&mut rng, &[1, 1, 2]),
            pick(&mut rng, &[0, 1 << 20]),
        );
        host.make_dir(DIR);
        let (running, streams, paths, record) = Default::default();
        let mut twin = Self { host, settings, running, rng, secrets, streams, paths, record };
        for round in 0..ROUNDS {
            for _ in 0..twin.rng.between(2, MAX_STEPS) {
                twin.step().await?;
            }
            while twin.erase().await? {}
            twin.record_observation(round);
        }
        // Whatever is left in memory gets a chance to reach the disk.
        sleep_ms(1_500).await;
        twin.stop().await;
        twin.record_observation(ROUNDS);
        twin.host.kill();
        Ok(twin.record)
    }

    async fn step(&mut self) -> CheckResult {
        match self.rng.below(16) {
            0 => self.stop().await,
            1 => sleep_ms(pick(&mut self.rng, &[10, 1_100, 5_500])).await,
            2 => _ = self.erase().await?,
            3 => {
                for (stream, (len, key)) in self.streams.clone() {
                    if self.rng.chance(if stream.starts_with("bulk") { 3 } else { 1 }, 4) {
                        self.request(&format!("ETRIM {stream} BEFORE {len} FORCE {key}")).await?;
                    }
                }
                sleep_ms(pick(&mut self.rng, &[0, 2_100, 2_100])).await;
            }
            _ => self.write().await?,
        }
        Ok(())
    }

    async fn write(&mut self) -> CheckResult {
        let (owner, id) = (self.rng.below(2), self.rng.next_u64());
        let key = format!("PARTITION_KEY {}", Uuid::from_u128((u128::MAX / 3) << owner));
        let id = pick(&mut self.rng, &["*".to_owned(), format!("w{id}")]);
        let mut kinds: Vec<_> = (0..self.rng.between(1, 4))
            .map(|_| pick(&mut self.rng, &["secret", "secret2", "kept"]))
            .collect();
        kinds.extend(self.rng.chance(2, 3).then_some("bulk"));
        let mut events = String::new();
        for (nth, kind) in kinds.into_iter().enumerate() {
            let content = match kind {
                "bulk" => format!("PAYLOAD {}", "x".repeat(24_000)),
                // A sector of zeros gives the frame a mask.
                "kept" => {
                    format!("TAG a PAYLOAD {}", pick(&mut self.rng, &["\0", "k"]).repeat(1_100))
                }
                _ => {
                    let tag = self.rng.chance(2, 3).then(|| random_letters(&mut self.secrets, 16));
                    self.secret_args(nth, tag.as_deref())
                }
            };
            let stream = format!("{kind}-{owner}");
            events += &format!(" EVENT {stream} E {content}");
            self.streams.entry(stream).or_insert_with(|| (0, key.clone())).0 += 1;
        }
        for _ in 0..pick(&mut self.rng, &[1, 1, 1, 2]) {
            self.request(&format!("EWRITE {id} {key}{events}")).await?;
        }
        Ok(())
    }

    /// Returns the arguments for the secret of a transaction's `nth` event.
    ///
    /// The payload ends with the CRC of the stored bytes from the tag on. All such strings of one length contribute the
    /// same value to the CRC of a frame, although the CRCs of the single fields differ.
    fn secret_args(&mut self, nth: usize, tag: Option<&str>) -> String {
        let [metadata, payload] = [0; 2]
            .map(|_| random_letters(&mut self.secrets, pick(&mut self.rng, &[0, 5, 40, 600])));
        let has_salt = nth == 0 && !self.host.config().least_knobs.contains(&NO_SALTS);
        let salt = "\0".repeat(if has_salt { 8 } else { 0 });
        let stored = [tag.unwrap_or_default(), &salt, &metadata, &payload].concat();
        let start = crc32c::crc32c(stored.as_bytes());
        let tags = tag.map(|tag| format!("TAG a TAG {tag} ")).unwrap_or_default();
        loop {
            let nonce = random_letters(&mut self.secrets, 8);
            let crc = crc32c::crc32c_append(start, nonce.as_bytes()).to_le_bytes();
            if crc.iter().all(|it| it.is_ascii_graphic() && it.is_multiple_of(2)) {
                let crc = String::from_utf8_lossy(&crc);
                return format!("{tags}METADATA {metadata} PAYLOAD {payload}{nonce}{crc}");
            }
        }
    }

    /// Erases a stream that has secrets, and waits until `pending` is 0. Returns false if there is no such stream.
    async fn erase(&mut self) -> CheckResult<bool> {
        let last = self.streams.last_entry().filter(|it| it.key().starts_with("secret"));
        let Some(last) = last else { return Ok(false) };
        let (stream, (_, key)) = last.remove_entry();
        for _ in 0..ERASE_ATTEMPTS {
            let reply = self.request(&format!("EERASE STREAM {stream} {key}")).await?;
            if number(&reply, "pending") == Some(0) {
                return Ok(true);
            }
        }
        Err(scratch_violation(format!("the erasure of {stream} stays pending")))
    }

    /// Sends a request that must succeed. Sometimes the server crashes meanwhile, and the request is repeated.
    async fn request(&mut self, line: &str) -> CheckResult<Value> {
        loop {
            let (server, mut client) = match self.running.take() {
                Some(running) => running,
                None => self.start().await?,
            };
            let mut crash = None;
            if self.rng.chance(1, 8) {
                let most = if line.starts_with("EERASE") { 60 } else { 6 };
                let point = CrashPoint::Completion(self.rng.between(1, most));
                let kind = pick(&mut self.rng, &[CrashKind::Kill, CrashKind::Power]);
                self.host.crash_at(point, kind);
                crash = Some(kind);
            }
            let reply = self.host.until_crash(client.request(line)).await;
            self.host.clear_faults();
            self.paths.extend(self.host.files().into_iter().map(|it| it.0));
            self.record.schedule.push((self.host.sim_time(), self.host.disk_op_count()));
            match reply.transpose()? {
                Some(Value::Error { code, text }) => {
                    return Err(scratch_violation(format!("{line:.80} got {code} {text}")));
                }
                Some(reply) => {
                    self.running = Some((server, client));
                    return Ok(reply);
                }
                None if crash == Some(CrashKind::Power) => {
                    self.record.power_losses.push(self.host.disk_change_count());
                }
                None => {}
            }
        }
    }

    async fn start(&self) -> CheckResult<(Server, Client)> {
        let io = self.host.boot();
        let config = load_config(&self.settings)?;
        let server = Server::start(io.clone(), config).await.map_err(scratch_violation)?;
        let mut client = Client::connect(&io).await?;
        client.request("HELLO 3").await?;
        Ok((server, client))
    }

    async fn stop(&mut self) {
        if let Some((server, client)) = self.running.take() {
            drop(client);
            server.stop().await;
        }
    }

    fn record_observation(&mut self, round: usize) {
        self.paths.extend(self.host.files().into_iter().map(|it| it.0));
        self.record.schedule.push((self.host.sim_time(), self.host.disk_op_count()));
        for path in &self.paths {
            let cached = self.host.current_image(path);
            let durable = self.host.durable_image(path).filter(|it| Some(it) != cached.as_ref());
            for (view, file) in [("cached", cached), ("durable", durable)] {
                let key = (round, path.clone(), view);
                self.record.files.extend(file.map(|it| (key, without_digests(it))));
            }
        }
    }
}

/// Returns random letters. Their codes are even and the bytes of masks are odd, so no mask turns one into zero.
fn random_letters(rng: &mut Prng, len: usize) -> String {
    (0..len).map(|_| char::from(pick(rng, b"bdfhjlnprtvxz"))).collect()
}

/// Clears the digest in the footer of an index file, and the checksum of that page.
fn without_digests(mut file: Vec<u8>) -> Vec<u8> {
    for (header, footer) in file.chunks_mut(4_096).filter_map(|it| it.split_at_mut_checked(8)) {
        if let Some((_, digest)) = DIGESTS.into_iter().find(|it| footer.starts_with(it.0)) {
            header.split_at_mut(4).0.fill(0);
            footer.get_mut(digest).unwrap_or_default().fill(0);
        }
    }
    file
}
