//! Searches the files of the servers for content that all nodes claim to have erased.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::disks::DIR;
use crate::history::Seen;
use crate::lane::everything::fleet::Standing;
use crate::oracle::erased::{self, word_of};
use crate::oracle::mandates;
use crate::oracle::quorum::Durable;
use crate::oracle::retention::content_bytes;
use crate::reader::{Image, LogReader, compacted, segment_name};
use crate::roles::Seat;
use crate::roles::files::View;
use crate::violation::{Checked, require};
use crate::workload::stage::now_ms;

/// How often the members' files are searched for erased content, which a restart, a repair or a new replica could bring
/// back.
const SEARCH_MS: u64 = 2_000;

/// The state of the search for erased content in server files. It is reset after a restore or recovery.
#[derive(Debug, Default)]
pub(super) struct Files {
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

impl Files {
    pub(super) fn remember_names(&mut self, seat: &Seat) {
        for (number, machine) in seat.fleet().machines.iter().enumerate() {
            self.names
                .entry(number)
                .or_default()
                .extend(erased::files_in(&machine.host, Path::new(DIR)));
        }
    }

    /// Records that all nodes have erased these events, and checks that no file has their content.
    pub(super) fn purged(&mut self, seat: &Seat, events: &[Seen]) -> Checked {
        seat.stage.purged.borrow_mut().extend(events.iter().map(|it| word_of(it.id)));
        self.operations.clear();
        self.new_logs.clear();
        for (number, machine) in seat.fleet().machines.iter().enumerate() {
            let files = View::new(&machine.host, DIR).durable();
            let is_absent = |bucket: &u16| !files.bucket(*bucket).has(segment_name(1));
            self.new_logs.extend(
                (0..seat.stage.world.buckets)
                    .filter(is_absent)
                    .map(|it| ((number, it), LogReader::new(it))),
            );
        }
        self.search(seat, "left")
    }

    /// Searches the logs of new replicas for erased content that a leader wrongly sent. Must run often, because a
    /// replica redacts such content soon after receiving it.
    pub(super) fn search_new_replicas(&mut self, seat: &Seat) -> Checked {
        for ((number, bucket), reader) in &mut self.new_logs {
            let (machine, words) = (seat.fleet().machine(*number), seat.stage.purged.borrow());
            if !matches!(machine.standing.get(), Standing::Changing | Standing::Member) {
                continue;
            }
            let image = Durable::new(&machine.host, DIR, *bucket);
            let mut events =
                std::iter::from_fn(|| reader.next_frame(&image).ok()).flat_map(|it| it.events);
            // Ignore content shorter than four bytes. In an unsalted frame it cannot be redacted, because redaction
            // needs four bytes to preserve the frame's checksum.
            let found = events.find(|it| {
                it.is_removable() && content_bytes(it) >= 4 && words.contains(&word_of(it.id))
            });
            require(found.is_none(), "erased", "replicated", || {
                format!("the new replica on {} has {found:?}", machine.name)
            })?;
        }
        Ok(())
    }

    /// As soon as one of the bucket's first two segments is compacted, checks that no event's content was dropped
    /// prematurely. A later check could miss this, because the trim may have become irreversible by then.
    pub(super) fn check_compactions(&mut self, seat: &Seat, bucket: u16) -> Checked {
        for number in seat.members() {
            let files = View::new(&seat.fleet().machine(number).host, DIR).durable();
            let is_new = |segment| {
                let mut head = [0; 32];
                files.bucket(bucket).read(&segment_name(segment), 0, &mut head);
                head.starts_with(compacted::MAGIC) && self.compacted.insert((number, segment, head))
            };
            if (1..3).any(is_new) {
                let redacted = files.events(bucket).filter(|it| it.is_erased);
                mandates::check_redacted(&seat.stage, redacted.map(|it| it.id))?;
            }
        }
        Ok(())
    }

    pub(super) fn search_if_due(&mut self, seat: &Seat) -> Checked {
        if now_ms() < self.searched_ms + SEARCH_MS {
            Ok(())
        } else {
            self.search(seat, "came-back")
        }
    }

    fn search(&mut self, seat: &Seat, code: &str) -> Checked {
        self.searched_ms = now_ms();
        for number in seat.members() {
            let host = &seat.fleet().machine(number).host;
            if self.operations.insert(number, host.completions()) != Some(host.completions()) {
                let names = self.names.entry(number).or_default();
                names.extend(erased::files_in(host, Path::new(DIR)));
                erased::require_gone(
                    code,
                    host,
                    names.iter().cloned(),
                    &seat.stage.purged.borrow(),
                )?;
            }
        }
        Ok(())
    }
}
