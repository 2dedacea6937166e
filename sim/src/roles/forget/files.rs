//! Searches the files of the servers for content that all nodes claim to have erased.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::disks::DIR;
use crate::history::SeenEvent;
use crate::lane::everything::fleet::MemberStatus;
use crate::oracle::erased::{self, marker_of};
use crate::oracle::quorum::DurableFiles;
use crate::oracle::removal_permits;
use crate::oracle::retention::content_bytes;
use crate::reader::{BucketFiles, LogReader, compacted, segment_name};
use crate::roles::ActorEnv;
use crate::roles::files::DirView;
use crate::violation::{CheckResult, require};
use crate::workload::context::now_ms;

/// How often the members' files are searched for erased content, which a restart, a repair or a new replica could bring
/// back.
const SEARCH_MS: u64 = 2_000;

/// The state of the search for erased content in server files. It is reset after a restore or recovery.
#[derive(Debug, Default)]
pub(super) struct ErasureSearch {
    /// The file paths seen on each machine, recorded before each erasure. They are kept because a file that was deleted
    /// since then may still be on the disk, and must be searched too.
    names: BTreeMap<usize, BTreeSet<PathBuf>>,
    /// Each machine's count of disk operations at its last search, used to skip unchanged disks.
    operations: BTreeMap<usize, u64>,
    searched_ms: u64,
    /// Log readers for possible new replicas: one for each machine and bucket that had no log when an erasure last
    /// completed on all nodes.
    new_logs: BTreeMap<(usize, u16), LogReader>,
    /// The compacted segments already checked, each identified by its machine, segment number and first 32 bytes.
    compacted: BTreeSet<(usize, u64, [u8; 32])>,
}

impl ErasureSearch {
    pub(super) fn remember_names(&mut self, env: &ActorEnv) {
        for (number, machine) in env.fleet().machines.iter().enumerate() {
            let names = self.names.entry(number).or_default();
            names.extend(erased::files_in(&machine.host, Path::new(DIR)));
        }
    }

    /// Records that all nodes have erased these events, and checks that no file has their content.
    pub(super) fn check_purged(&mut self, env: &ActorEnv, events: &[SeenEvent]) -> CheckResult {
        env.ctx.purged.borrow_mut().extend(events.iter().map(|it| marker_of(it.id)));
        self.operations.clear();
        self.new_logs.clear();
        for (number, machine) in env.fleet().machines.iter().enumerate() {
            let files = DirView::new(&machine.host, DIR).durable();
            let is_absent = |bucket: &u16| !files.bucket(*bucket).has_file(segment_name(1));
            let absent = (0..env.ctx.world.buckets).filter(is_absent);
            self.new_logs.extend(absent.map(|it| ((number, it), LogReader::new(it))));
        }
        self.search(env, "left")
    }

    /// Searches the logs of new replicas for erased content that a leader wrongly sent. Must run often, because a
    /// replica redacts such content soon after receiving it.
    pub(super) fn search_new_replicas(&mut self, env: &ActorEnv) -> CheckResult {
        for ((number, bucket), reader) in &mut self.new_logs {
            let (machine, words) = (env.fleet().machine(*number), env.ctx.purged.borrow());
            let is_in_use =
                matches!(machine.status.get(), MemberStatus::Changing | MemberStatus::Member);
            // No erasure reaches the old disk of a removed node, which must delete its replicas before it rejoins.
            if !is_in_use || machine.may_rejoin.get() {
                continue;
            }
            let image = DurableFiles::new(&machine.host, DIR, *bucket);
            let mut events =
                std::iter::from_fn(|| reader.next_frame(&image).ok()).flat_map(|it| it.events);
            // Ignore content shorter than four bytes. In an unsalted frame it cannot be redacted, because redaction
            // needs four bytes to preserve the frame's checksum.
            let found = events.find(|it| {
                it.is_removable() && content_bytes(it) >= 4 && words.contains(&marker_of(it.id))
            });
            require(found.is_none(), "erased", "replicated", || {
                format!("the new replica on {} has {found:?}", machine.name)
            })?;
        }
        Ok(())
    }

    /// As soon as one of the bucket's first two segments is compacted, checks that no event's content was dropped
    /// prematurely. A later check could miss this, because the trim may have become irreversible by then.
    pub(super) fn check_compactions(&mut self, env: &ActorEnv, bucket: u16) -> CheckResult {
        for number in env.members() {
            let files = DirView::new(&env.fleet().machine(number).host, DIR).durable();
            let is_new = |segment| {
                let mut head = [0; 32];
                files.bucket(bucket).read(&segment_name(segment), 0, &mut head);
                head.starts_with(compacted::MAGIC) && self.compacted.insert((number, segment, head))
            };
            if (1..3).any(is_new) {
                let redacted = files.events(bucket).filter(|it| it.is_erased);
                removal_permits::check_redacted(&env.ctx, redacted.map(|it| it.id))?;
            }
        }
        Ok(())
    }

    pub(super) fn search_if_due(&mut self, env: &ActorEnv) -> CheckResult {
        if now_ms() < self.searched_ms + SEARCH_MS { Ok(()) } else { self.search(env, "came-back") }
    }

    fn search(&mut self, env: &ActorEnv, code: &str) -> CheckResult {
        self.searched_ms = now_ms();
        for number in env.members() {
            let host = &env.fleet().machine(number).host;
            if self.operations.insert(number, host.disk_op_count()) != Some(host.disk_op_count()) {
                let names = self.names.entry(number).or_default();
                names.extend(erased::files_in(host, Path::new(DIR)));
                let purged = env.ctx.purged.borrow();
                erased::require_erased(code, host, names.iter().cloned(), &purged)?;
            }
        }
        Ok(())
    }
}
