//! Searches the files of the servers for content whose erasure has no pending node.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::disks::DIR;
use crate::history::Seen;
use crate::lane::everything::fleet::Standing;
use crate::oracle::erased::{self, word_of};
use crate::roles::Seat;
use crate::violation::Checked;
use crate::workload::stage::now_ms;

/// How often members are searched again. Content could come back with a restart, a repair or a new replica.
const SEARCH_MS: u64 = 2_000;

/// The state of the searches in one era.
#[derive(Debug, Default)]
pub(super) struct Files {
    /// The files of each machine before an erasure. One that has been deleted since may still be on the device.
    names: BTreeMap<usize, BTreeSet<PathBuf>>,
    /// The disk operations of each machine when it was last searched.
    operations: BTreeMap<usize, u64>,
    searched_ms: u64,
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

    /// An erasure of these events has reported no pending node.
    pub(super) fn purged(&mut self, seat: &Seat, events: &[Seen]) -> Checked {
        seat.stage.purged.borrow_mut().extend(events.iter().map(|it| word_of(it.id)));
        self.operations.clear();
        self.search(seat, "left")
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
        for number in seat.fleet().with_standing(Standing::Member) {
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
