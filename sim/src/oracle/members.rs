//! P22: checks each bucket's membership history, which the simulator reads directly from the disks.
//!
//! Machine `n` (zero-based) has node id `n + 1`. The lower 32 bits of a replica id are its node id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sierradb_io::sim::SimHost;

use super::quorum::{DurableFiles, ReaderCache, find_event};
use crate::reader::{LogReader, Membership, checksum_at, read_bucket_state};
use crate::violation::{CheckResult, Violation, require};

/// The membership history observed on the disks so far.
pub struct MemberHistory {
    dir: &'static str,
    /// The members that each bucket began with.
    first: Vec<Arc<Membership>>,
    /// Read progress by machine and bucket.
    disks: BTreeMap<(usize, u16), ReplicaCursor>,
    /// All membership changes ever found on any disk, by bucket, index and term.
    changes: BTreeMap<(u16, u64, u64), Arc<Membership>>,
    /// Replicas that were deleted from their disks.
    ended: BTreeSet<(u16, u64)>,
    bookmarks: ReaderCache,
    /// For each bucket, the index of the last entry of a restored or recovered log. Membership changes up to that index
    /// belong to the previous cluster.
    pub inherited: Vec<u64>,
    /// A machine whose disk has lost data or was rolled back, so data that is missing there is not a violation.
    pub faulty: Option<usize>,
    /// The replication factor, set only in fault-free simulations. If it is set, no membership change may reduce a
    /// bucket's voter count below it.
    pub undisturbed: Option<usize>,
}

/// How far the files of one bucket on one machine were read.
struct ReplicaCursor {
    reader: LogReader,
    /// Segment and offset of the last frame.
    last: Option<(u64, u64)>,
    /// The highest membership change number that this disk has ever held.
    reached: u64,
    replica: Option<u64>,
    /// The index of the membership in the state file when `replica` was first seen. A new replica gets that membership
    /// from its leader, and not from its own log.
    given_index: u64,
}

/// Returns the zero-based number of the machine that hosts `replica`.
pub fn machine_of(replica: u64) -> usize {
    usize::try_from((replica & u64::from(u32::MAX)).saturating_sub(1)).unwrap_or(usize::MAX)
}

impl MemberHistory {
    /// Creates an empty history for the data directory `dir`. `first` holds the initial voters of each bucket.
    pub fn new(dir: &'static str, first: Vec<Vec<u64>>) -> Self {
        let change = |voters| Arc::new(Membership { index: 1, voters, ..Membership::default() });
        Self {
            dir,
            first: first.into_iter().map(change).collect(),
            disks: BTreeMap::new(),
            changes: BTreeMap::new(),
            ended: BTreeSet::new(),
            bookmarks: ReaderCache::new(),
            inherited: Vec::new(),
            faulty: None,
            undisturbed: None,
        }
    }

    fn buckets(&self) -> std::ops::Range<u16> {
        0..u16::try_from(self.first.len()).unwrap_or(u16::MAX)
    }

    fn membership_at(&self, bucket: u16, reader: &LogReader) -> Arc<Membership> {
        let own = reader.membership().filter(|change| self.is_from_this_era(bucket, change));
        own.or(self.first.get(usize::from(bucket))).cloned().unwrap_or_default()
    }

    fn is_from_this_era(&self, bucket: u16, change: &Membership) -> bool {
        self.inherited.get(usize::from(bucket)).is_none_or(|last| change.index > *last)
    }

    /// Returns the number of distinct membership changes found on the disks.
    pub fn change_count(&self) -> u64 {
        self.changes.len() as u64
    }

    /// Returns the latest membership of a bucket on any disk.
    pub fn latest(&self, bucket: u16) -> Arc<Membership> {
        let all = self.changes.range((bucket, 0, 0)..=(bucket, u64::MAX, u64::MAX));
        let latest = all.map(|(_, change)| change).max_by_key(|it| (it.number, it.term));
        latest.or(self.first.get(usize::from(bucket))).cloned().unwrap_or_default()
    }

    /// Returns the latest membership of a bucket on one disk.
    pub fn latest_on(&self, machine: usize, bucket: u16) -> Option<Arc<Membership>> {
        let disk = self.disks.get(&(machine, bucket)).filter(|disk| disk.replica.is_some())?;
        Some(self.membership_at(bucket, &disk.reader))
    }

    /// Returns the machine with the most up-to-date log of `bucket`. Raft guarantees that this log has every committed
    /// entry.
    pub fn most_advanced(&self, bucket: u16) -> Option<usize> {
        let disks = self.disks.iter().filter(|((_, it), _)| *it == bucket);
        let is_sound = |machine: usize| self.faulty != Some(machine);
        let best =
            disks.max_by_key(|((machine, _), disk)| (disk.reader.position(), is_sound(*machine)));
        best.map(|((machine, _), _)| *machine)
    }

    /// Returns whether every bucket would survive the loss of any one disk, according to the latest membership on each
    /// disk.
    pub fn is_redundant(&self) -> bool {
        let is_redundant = |bucket| {
            let latest = self.latest(bucket);
            let knows =
                |id: &u64| self.latest_on(machine_of(*id), bucket).is_some_and(|it| it == latest);
            latest.voters.len() >= 3 && latest.changed_voter == 0 && latest.voters.iter().all(knows)
        };
        self.buckets().all(is_redundant)
    }

    /// Reads and checks the new data on all disks.
    ///
    /// # Errors
    /// Fails if a rule of membership changes is violated.
    pub fn check_disks(&mut self, machines: &[SimHost]) -> CheckResult {
        self.check_changed_disks(machines, |_| true)
    }

    /// Reads and checks the new data on the disks that may have changed.
    ///
    /// # Errors
    /// Fails if a rule of membership changes is violated.
    pub fn check_changed_disks(
        &mut self,
        machines: &[SimHost],
        has_changed: impl Fn(usize) -> bool,
    ) -> CheckResult {
        for bucket in self.buckets() {
            let (mut new, mut ended) = (Vec::new(), Vec::new());
            for (number, machine) in machines.iter().enumerate().filter(|it| has_changed(it.0)) {
                let image = DurableFiles::new(machine, self.dir, bucket);
                new.extend(self.read_new_changes((number, bucket), &image));
                ended.extend(self.read_state((number, bucket), &image)?);
            }
            new.iter()
                .try_for_each(|(before, change)| self.check_change(bucket, before, change))?;
            ended.into_iter().try_for_each(|replica| self.check_deletion(bucket, replica))?;
        }
        Ok(())
    }

    /// Reads the new frames of one replica's log. Returns each membership change not yet seen on any disk, paired with
    /// the membership before it.
    fn read_new_changes(
        &mut self,
        key: (usize, u16),
        image: &DurableFiles<'_>,
    ) -> Vec<(Arc<Membership>, Arc<Membership>)> {
        let fresh = || ReplicaCursor {
            reader: LogReader::new(key.1),
            last: None,
            reached: 0,
            replica: None,
            given_index: 0,
        };
        let mut disk = self.disks.remove(&key).unwrap_or_else(fresh);
        let chain = disk.reader.chain_checksum();
        if disk.last.is_some_and(|it| checksum_at(image, it.0, it.1) != Some(chain)) {
            (disk.reader, disk.last) = (LogReader::new(key.1), None); // log truncated or deleted
        }
        let (mut new, mut before) = (Vec::new(), self.membership_at(key.1, &disk.reader));
        while let Ok(frame) = disk.reader.next_frame(image) {
            disk.last = Some((frame.segment, frame.offset));
            let Some(change) = frame.change.filter(|it| self.is_from_this_era(key.1, it)) else {
                continue;
            };
            disk.reached = disk.reached.max(change.number);
            if self.changes.insert((key.1, change.index, change.term), change.clone()).is_none() {
                new.push((before, change.clone()));
            }
            before = change;
        }
        self.disks.insert(key, disk);
        new
    }

    /// Checks the state file. Returns the id of the replica that was deleted from this disk since the last read, if
    /// any.
    fn read_state(
        &mut self,
        key: (usize, u16),
        image: &DurableFiles<'_>,
    ) -> CheckResult<Option<u64>> {
        let ((machine, bucket), state) = (key, read_bucket_state(image));
        let Some(disk) = self.disks.get_mut(&key) else { return Ok(None) };
        let replica = state.map(|state| state.replica).filter(|id| *id != 0);
        let before = std::mem::replace(&mut disk.replica, replica);
        let index = state.map_or(0, |it| it.members_index);
        if before != replica {
            disk.given_index = index;
        }
        if self.faulty == Some(machine) {
            return Ok(None);
        }
        let last = disk.reader.membership().map_or(0, |change| change.index);
        require(state.is_none_or(|it| it.members_index >= last), "members", "not-noted", || {
            format!(
                "machine {machine} has membership change {last} of bucket {bucket}, but its state file says {state:?}"
            )
        })?;
        let is_cut = replica.is_some()
            && index > last.max(disk.given_index)
            && index <= disk.reader.position().1;
        require(!is_cut, "members", "cut-change-kept", || {
            format!(
                "machine {machine} would restart with membership change {index} of bucket {bucket}, but its log has another entry there"
            )
        })?;
        let is_new = replica.is_none_or(|id| !self.ended.contains(&(bucket, id)));
        require(is_new, "members", "id-again", || {
            format!("replica {replica:x?} of bucket {bucket} was deleted but reappeared")
        })?;
        Ok(before.filter(|_| before != replica))
    }

    /// Returns whether the machine of `replica` has ever stored membership change `number` or a later change.
    fn has_reached(&self, replica: u64, bucket: u16, number: u64) -> bool {
        let machine = machine_of(replica);
        let disk = self.disks.get(&(machine, bucket));
        self.faulty == Some(machine) || disk.is_some_and(|disk| disk.reached >= number)
    }

    fn check_change(&self, bucket: u16, before: &Membership, change: &Membership) -> CheckResult {
        let rule = |holds: bool, name: &'static str| {
            require(holds, "members", name, || {
                format!("bucket {bucket}: invalid change from {before:x?} to {change:x?}")
            })
        };
        let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<u64>>();
        let (voters, voters_before) = (set(&change.voters), set(&before.voters));
        let is_step = voters.symmetric_difference(&voters_before).count() <= 1;
        rule(is_step && change.number == before.number + 1, "no-step")?;
        let mut added = change.learners.iter().filter(|id| !before.learners.contains(id));
        rule(added.all(|id| id >> 32 == change.number), "id-again")?;
        let is_ripe =
            |id: &u64| before.learners.contains(id) && self.has_reached(*id, bucket, before.number);
        rule(voters.difference(&voters_before).all(is_ripe), "votes-without-log")?;
        // With an odd factor, an even number of voters lasts only for a step, such as the move of a sole voter.
        let factor = self.undisturbed.unwrap_or(0);
        let is_between = factor % 2 == 1 && voters_before.len().is_multiple_of(2);
        let least = factor.min(voters_before.len().saturating_sub(is_between.into()));
        rule(voters.len() >= least, "too-few-voters")
    }

    /// Checks that a replica was deleted only after a majority had stored a later membership change, which proves that
    /// the replica's removal was committed.
    fn check_deletion(&mut self, bucket: u16, replica: u64) -> CheckResult {
        self.ended.insert((bucket, replica));
        let all =
            || self.changes.range((bucket, 0, 0)..=(bucket, u64::MAX, u64::MAX)).map(|(_, it)| it);
        let is_stored = |change: &Membership, number| {
            // The quorum that commits a promotion does not include the promoted voter.
            let voters = || change.voters.iter().filter(|id| **id != change.changed_voter);
            let holders = voters().filter(|id| self.has_reached(**id, bucket, number));
            2 * holders.count() > voters().count()
        };
        let is_without = |change: &&Arc<Membership>| {
            let mut named =
                change.voters.iter().chain(&change.learners).chain([&change.changed_voter]);
            change.number > replica >> 32 && named.all(|id| *id != replica)
        };
        let is_free = all().filter(is_without).any(|it| is_stored(it, it.number));
        require(is_free, "members", "deleted-early", || {
            format!("replica {replica:x} of bucket {bucket} deleted at {:x?}", self.latest(bucket))
        })
    }

    /// Checks that an acknowledged event is durable on a majority of the voters at its log position, or of a later
    /// membership if the reply was delayed. The machine `lost` is assumed to hold the event.
    ///
    /// # Errors
    /// Fails if no such majority has the event.
    pub fn require_quorum(
        &mut self,
        machines: &[SimHost],
        place: (u16, u64),
        id: u128,
        lost: Option<usize>,
    ) -> CheckResult {
        let bucket = place.0 % self.buckets().end.max(1);
        let (mut holders, mut times) = (BTreeSet::from_iter(lost), Vec::new());
        for is_from_start in [false, true] {
            for (number, machine) in machines.iter().enumerate() {
                let image = DurableFiles::new(machine, self.dir, bucket);
                let mark =
                    self.bookmarks.get(&(number, bucket)).filter(|_| !is_from_start).cloned();
                let start = mark.unwrap_or_else(|| LogReader::new(bucket));
                let Some(mut reader) = find_event(&image, start, place, id) else { continue };
                self.bookmarks.insert((number, bucket), reader.clone());
                holders.insert(number);
                while reader
                    .next_frame(&image)
                    .is_ok_and(|it| it.events.iter().all(|it| it.id != id))
                {}
                times.push(self.membership_at(bucket, &reader));
                let rest = std::iter::from_fn(|| reader.next_frame(&image).ok());
                times.extend(rest.filter_map(|frame| frame.change));
                let has_majority = |members: &Arc<Membership>| {
                    let voters =
                        members.voters.iter().filter(|id| holders.contains(&machine_of(**id)));
                    2 * voters.count() > members.voters.len()
                };
                if times.iter().any(has_majority) {
                    return Ok(());
                }
            }
        }
        let detail = format!(
            "{id:x} at {place:?} was acknowledged, but is only on machines {holders:?} of {:x?}",
            times.first()
        );
        Err(Violation::new("ghost-quorum", "not-durable", detail))
    }
}
