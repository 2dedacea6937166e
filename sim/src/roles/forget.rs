//! An application whose events are erased, trimmed and subject to retention rules, and the operator who removes them.
//!
//! Its streams share partitions, segments and tags with the streams of all other clients. The [`writer`], the
//! [`operator`] and the [`reader`] run concurrently, each as a [`client`] that picks its own nodes. The operator also
//! sets retention [`rules`], and searches the [`files`] of all members for erased content. The [`finale`] checks that
//! all background work finishes. On separate servers, [`corrupt`] tests retention with corrupt events, and [`full`]
//! tests it with a full disk. [`grace`] gives one node too short a trim grace period. [`twins`] looks for data that
//! is derived from erased content, such as hashes.

mod client;
mod corrupt;
mod files;
mod finale;
mod full;
mod grace;
mod inquiry;
mod operator;
mod reader;
mod rules;
mod twins;
mod writer;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;

use self::client::{Application, Client};
use super::{Role, RoleKind, Script, Seat, Seeded, Timed, pick, seeded};
use crate::config::Trouble;
use crate::mutants::{Mutant, server, servers};
use crate::nemesis::act::{Act, Failing, Moment, Parted, REMOVAL_MARKS, Scheduled};
use crate::spec::{GRACE, RunSpec};
use crate::violation::{Checked, Violation};
use crate::workload::draw::{clients, is_crowded};

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    servers(1, "salt_compared", "a retry is compared with the salt of the stored event", 20),
    servers(1, "overwrite_before_journal", "a frame is overwritten before the redaction journal is durable", 200),
    servers(1, "redacted_before_sync", "an erasure counts as done before its segment is synced", 40),
    servers(1, "erased_tag_stays_indexed", "a secondary index keeps the hash of an erased tag", 20),
    servers(1, "purge_keeps_unsealed", "an erasure leaves the hashes of its tags in `unsealed.sdx`", 40),
    servers(1, "cached_content_served", "a read returns erased content from the stream cache", 40),
    servers(1, "recent_frames_kept", "a read returns erased content from the recent frames in memory", 100),
    Mutant { beside: Some(RoleKind::Offline), ..servers(3, "mend_restores_content", "a repair from another replica writes erased content back", 400) },
    Mutant { beside: Some(RoleKind::Members), ..servers(1, "mask_chosen_again", "a redacted frame gets another mask when it is replicated", 200) },
    servers(3, "stale_replica_serves_erased", "a replica serves an event before it has applied its erasure", 100),
    Mutant { beside: Some(RoleKind::Members), ..servers(3, "raft_keeps_erased", "a leader sends erased content from its memory to a new replica", 400) },
    Mutant { beside: Some(RoleKind::Members), ..server("pending_counts_voters", "`pending` ignores learners and removed replicas", 400) },
    Mutant { beside: Some(RoleKind::Backup), ..servers(1, "mirror_skips_old_segments", "a backup does not redact the older segments of its mirror", 60) },
    Mutant { beside: Some(RoleKind::Backup), ..servers(1, "restore_ignores_tombstones", "a restore ignores the erasures that its mirror has not applied", 200) },
    servers(1, "notice_suppressed", "a client that takes the id of a notice keeps it from being appended", 40),
    servers(1, "find_skips_trimmed", "the search for an erasure leaves out trimmed events", 60),
    servers(1, "has_more_ignores_trims", "`has_more` counts trimmed events", 40),
    servers(1, "trimmed_not_reported", "a scan does not report the trimmed events that it has passed", 20),
    servers(1, "undo_restores_final", "an undo restores events whose trim is final", 40),
    servers(1, "stale_bitmap_used", "reads keep the bitmap from before an undo", 40),
    servers(1, "trimmed_stream_restarts", "the versions of a fully trimmed stream begin again", 40),
    servers(1, "undoable_compacted", "compaction drops events whose trim can still be undone", 100),
    servers(1, "rename_before_sync", "a compacted segment replaces the original before it is synced", 100),
    servers(1, "redaction_lost_in_compaction", "compaction brings back content that was erased meanwhile", 200),
    servers(3, "retention_trusts_own_clock", "a leader measures the age of events by its own clock alone", 200),
    servers(1, "retention_uses_timestamps", "a retention rule measures age by the clients' timestamps", 40),
    servers(1, "retention_trims_unreadable", "a retention rule trims a corrupt event of a kept stream", 60),
    servers(1, "log_uses_reserve", "a fast log grows through the reserve of its disk", 20),
    servers(1, "full_disk_refuses_rules", "a full disk refuses the notes that would free space", 20),
    servers(3, "grace_ignores_other_nodes", "a leader makes trims final by its own grace period alone", 100),
    Mutant { beside: Some(RoleKind::Groups), ..servers(1, "retention_passes_group", "a retention rule trims events that a group has not processed", 100) },
];

/// The number of steps that each client performs while faults are injected.
const STEPS: u64 = 14;

const DAY_MS: u64 = 86_400_000;

pub(super) type Step = Seeded<Action>;

/// The actions of this role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Appends small transactions, retries earlier ones, or writes on the condition that a tag is unused.
    Write,
    /// Appends so much to one stream that a segment fills up.
    Fill,
    /// Sends a pipeline of reads.
    Read,
    /// Erases some events or a stream.
    Erase,
    /// Trims a stream.
    Trim,
    /// Trims the stream of large events to trigger a compaction. Once the compaction begins, erases small events that
    /// share frames with the trimmed events.
    Compact,
    /// Undoes the trims of a stream.
    Undo,
    /// Sets or deletes a retention rule.
    Retain,
    /// Sends an invalid removal command, which must remove nothing.
    Mistake,
    /// Applies a retention rule on a separate server that has a corrupt transaction.
    Corrupt,
    /// Fills the disk of a separate server, and frees space with a retention rule.
    FullDisk,
    /// Sets `trim.grace_ms` (how long a trim can be undone) to 0 on one node.
    ShortenGrace,
    /// Runs one history on two separate servers, with different content in the erased events, and compares their files.
    Twins,
}

pub(super) fn draw(draw: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    let faults_ms = spec.settings.faults_ms;
    let grace_ms = pick(draw, &[0, 300, 300, 1_000, 1_000, 3_000, DAY_MS]);
    spec.settings.extra.insert(GRACE.to_owned(), grace_ms.to_string());
    let mut removals = vec![Action::Mistake];
    let kinds = [
        &[Action::Erase; 5][..],
        &[Action::Trim, Action::Trim, Action::Trim, Action::Undo],
        &[Action::Retain; 3],
    ];
    let chosen = pick(draw, &[1, 2, 3, 3, 3, 5, 6, 7, 7]);
    removals.extend((0..).zip(kinds).filter(|(bit, _)| chosen >> bit & 1 == 1).flat_map(|it| it.1));
    let removals = super::focus(spec, "forget", &removals);
    let mut timed = vec![(0, Action::Write)];
    for _ in 0..STEPS {
        timed.push((draw.below(faults_ms), Action::Write));
        timed.push((draw.between(faults_ms / 6, faults_ms), Action::Read));
        timed.push((draw.between(faults_ms / 8, faults_ms), pick(draw, &removals)));
    }
    // Use small segments and large payloads, unless sockets read only 7 bytes at a time (large payloads would be too
    // slow) or `is_crowded` selects a workload that needs large segments.
    if spec.machine.chunk_bytes != 7 && !is_crowded(spec.seed) && draw.chance(3, 4) {
        spec.settings.segment_size_bytes = 128 << 10;
        // Regenerate the client scripts, because their maximum payload size depends on the segment size.
        spec.clients = clients(spec.seed, spec.clients.len() as u64, &spec.settings);
        timed.extend((0..3).map(|_| (draw.below(faults_ms / 3 + 1), Action::Fill)));
        timed.push((draw.between(faults_ms / 3, faults_ms * 2 / 3), Action::Compact));
    }
    timed.sort_by_key(|(at_ms, _)| *at_ms);
    timed.extend((0..3).map(|_| (faults_ms, pick(draw, &removals))));
    if draw.chance(1, 2) {
        delay_moves(spec);
    }
    add_faults(draw, spec, removals.contains(&Action::Retain));
    let mut script: Script<Step> = seeded(draw, timed);
    for action in [Action::Corrupt, Action::ShortenGrace, Action::FullDisk, Action::Twins] {
        if draw.chance(1, 3) {
            let at_ms = draw.below(faults_ms / 2 + 1);
            let place = script.partition_point(|it| it.at_ms <= at_ms);
            script.insert(place, Timed { at_ms, step: Step { action, seed: draw.next_u64() } });
        }
    }
    if spec.settings.nodes > 2 && draw.chance(1, 3) {
        isolate_during_removals(draw, spec, &script);
    }
    vec![script]
}

/// Cuts one node off just before some removals, so that the reads after their replies can meet a stale replica.
fn isolate_during_removals(draw: &mut Prng, spec: &mut RunSpec, script: &[Timed<Step>]) {
    let node = u8::try_from(draw.below(spec.settings.nodes.into())).unwrap_or(0);
    let removals = script.iter().filter(|it| {
        it.at_ms < spec.settings.faults_ms
            && matches!(it.step.action, Action::Erase | Action::Trim | Action::Compact)
    });
    for &Timed { at_ms, .. } in removals.skip(1).take(2) {
        let part = |peer| Act::Part { node, peer, how: Parted::Both, for_ms: 2_000 };
        spec.nemesis
            .extend((0..spec.settings.nodes).map(|peer| Scheduled { at_ms, act: part(peer) }));
    }
}

/// Reschedules the `members` role's steps into the last third of the fault phase, so that replicas are added after some
/// erasures and receive redacted frames.
fn delay_moves(spec: &mut RunSpec) {
    let faults_ms = spec.settings.faults_ms;
    for role in &mut spec.roles {
        let Role::Members(script) = role else { continue };
        for step in script.iter_mut().filter(|it| it.at_ms < faults_ms) {
            step.at_ms = (2 * faults_ms + step.at_ms) / 3;
        }
    }
}

fn add_faults(draw: &mut Prng, spec: &mut RunSpec, has_rules: bool) {
    let (faults_ms, nodes) = (spec.settings.faults_ms, spec.settings.nodes);
    let node = u8::try_from(draw.below(nodes.into())).unwrap_or(0);
    let mut acts = Vec::new();
    for _ in 0..pick(draw, &[0, 0, 2, 4]) {
        let group = pick(draw, &REMOVAL_MARKS).bytes().fold(0, u8::wrapping_sub);
        let point = match draw.below(3) {
            0 => Moment::AfterMark { group, nth: 1, operation: draw.between(1, 16) },
            _ => Moment::Mark(pick(draw, &REMOVAL_MARKS).to_owned(), pick(draw, &[1, 1, 2, 3])),
        };
        acts.push(Act::Crash { node, point, power: draw.chance(3, 4), down_ms: 50 });
    }
    // Slow compactions down, so that an erasure can happen while one is in progress.
    let slow = Act::Fail { node, how: Failing::SlowSync, suffix: ".seg.tmp".to_owned(), after: 0 };
    spec.nemesis.extend(
        (!spec.seed.is_multiple_of(3)).then_some(Scheduled { at_ms: faults_ms / 3, act: slow }),
    );
    if has_rules && draw.chance(1, 2) {
        acts.push(Act::ClockJump { node, by_ms: (30 * DAY_MS).cast_signed() });
    }
    // Add disk errors only in single-server simulations. In a cluster, at most one node may have disk errors, and the
    // main fault schedule chooses that node.
    if nodes == 1 && spec.settings.spares == 0 && spec.settings.trouble == Trouble::Errors {
        let how = pick(draw, &[Failing::Open, Failing::Write, Failing::Sync]);
        acts.push(Act::Fail { node, how, suffix: ".tmp".to_owned(), after: draw.below(4) });
    }
    spec.nemesis.extend(
        acts.into_iter()
            .map(|act| Scheduled { at_ms: draw.between(faults_ms / 6, faults_ms), act }),
    );
}

pub(super) async fn play(seat: &Seat, script: &[Timed<Step>]) -> Checked {
    let (app, faults_ms) = (Application::new(seat), seat.spec().settings.faults_ms);
    let during_faults = async |actions: &[Action]| {
        let mut client = Client::new(&app);
        for Timed { at_ms, step } in script.iter().filter(|it| actions.contains(&it.step.action)) {
            seat.at(*at_ms).await;
            if *at_ms < faults_ms && !seat.stage.is_quiet() {
                client.perform(step).await?;
            }
        }
        Ok::<_, Violation>(())
    };
    let work = async {
        let removals = [
            Action::Erase,
            Action::Trim,
            Action::Compact,
            Action::Undo,
            Action::Retain,
            Action::Mistake,
        ];
        let others = [Action::Corrupt, Action::ShortenGrace, Action::FullDisk, Action::Twins];
        let clients = [&[Action::Write, Action::Fill][..], &[Action::Read], &removals, &others];
        futures_util::future::try_join_all(clients.map(&during_faults)).await?;
        let last = script.iter().filter(|it| it.at_ms >= faults_ms).map(|it| &it.step);
        Box::pin(Client::new(&app).finish(last)).await
    };
    tokio::select! {
        biased; // the watch ends only with a violation
        result = app.watch() => result,
        result = work => result,
    }
}

impl Client<'_> {
    async fn perform(&mut self, step: &Step) -> Checked {
        let draw = &mut Prng::new(step.seed);
        self.seat.does(format_args!("{:?}", step.action));
        if step.action == Action::Corrupt {
            return Box::pin(corrupt::check(&self.seat.host, step.seed)).await;
        }
        if step.action == Action::FullDisk {
            return Box::pin(full::check(&self.seat.host, step.seed)).await;
        }
        if step.action == Action::Twins {
            return twins::check(self.seat, step.seed);
        }
        if !self.connect(draw).await {
            return Ok(());
        }
        let stream = self.app.stream(draw);
        match step.action {
            Action::Write => self.write(draw).await,
            Action::Fill => self.fill(draw).await,
            Action::Read => self.read(stream, draw).await,
            Action::Compact => Box::pin(self.race_compaction(draw)).await,
            Action::Retain => self.change_rule(draw).await,
            Action::Mistake => self.make_mistake(stream, draw).await,
            Action::ShortenGrace => self.shorten_grace().await,
            action => Box::pin(self.remove_and_read(action, draw)).await,
        }
    }
}
