//! The state file of a bucket: term, vote, members, log base and how far the log was certainly durable.
//!
//! Two slots of 4,096 bytes; the older one is overwritten and synced, so one valid slot always remains. What a
//! replica must not forget, as its vote, is written to both. All numbers little endian.
//!
//! | Offset | Size | Field | | Offset | Size | Field |
//! |--:|--:|---|---|--:|--:|---|
//! | 0 | 8+2+2 | `SIERSTAT`, major, minor | | 72 | 8 | index of the members |
//! | 12 | 2 | group | | 80 | 8+8 | log base index, term |
//! | 14 | 2 | flags: 1 quarantined, 2 repairing, 4 written solo | | 96 | 8 | first segment number |
//! | 16 | 8 | generation | | 104 | 4 | counts u8: voters, those before, learners, those before |
//! | 24 | 8 | term | | 112 | 8·n | ids in that order (n ≤ 64) |
//! | 32 | 8 | vote (0 none) | | 624 | 4+8+8 | members: number, changed_voter, table index |
//! | 40 | 8 | min(commit, durable index) | | 644 | 4+8+8 | the same of those before |
//! | 48 | 8 | own replica id | | 664 | 8 | index of those before |
//! | 56 | 16 | incarnation | | 4092 | 4 | CRC32C of 0..4092 |
//!
//! The file is written when the term or the vote changes, before a membership change is stored, when a repair begins or
//! ends, and at shutdown. A single node writes it only at creation and shutdown. A vote is in both slots before it is
//! sent, so that bit rot in one cannot cause a double vote. At startup, a replica uses the previous members until it
//! knows that the current ones are committed.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use sierradb_io::{DiskError, DiskErrorKind, File, Io, OpenOptions};
use uuid::Uuid;

use crate::base::membership::Membership;
use crate::segment::tolerant_read::{OnUnreadable, TolerantReader};

pub(crate) const STATE_NAME: &str = "state";
pub(crate) const SLOT_LEN: usize = 4096;
const SLOT_LEN_U64: u64 = 4096;
const CRC_AT: usize = SLOT_LEN - 4;
const MAGIC: &[u8; 8] = b"SIERSTAT";
const MAJOR: u16 = 1;
const MINOR: u16 = 0;
const MAX_IDS: usize = 64;
const FIXED_LEN: usize = 112;
const CHANGES_AT: usize = FIXED_LEN + 8 * MAX_IDS;
const _: () = assert!(CHANGES_AT == 624);

/// The replica has lost the record of its earlier votes, so it must never vote again under its id.
pub(crate) const FLAG_QUARANTINED: u16 = 1;
/// Corruption found at startup is being repaired. Until that is done, entries are missing from the end of the log.
pub(crate) const FLAG_REPAIRING: u16 = 2;
/// The log was written by a standalone database. A server may take it over as a single-member Raft group.
pub(crate) const FLAG_SOLO: u16 = 4;

/// The persistent Raft state of a bucket, as stored in one slot of its state file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PersistentState {
    pub(crate) group: u16,
    pub(crate) flags: u16,
    pub(crate) generation: u64,
    pub(crate) term: u64,
    pub(crate) vote: u64,
    /// Every entry up to this index was committed and durable here when the slot was written.
    pub(crate) durable_commit: u64,
    pub(crate) replica_id: u64,
    pub(crate) incarnation: Uuid,
    pub(crate) base_index: u64,
    pub(crate) base_term: u64,
    pub(crate) first_segment: u64,
    /// The membership from the last change in the log. It is saved here before the change's frame is written.
    pub(crate) members: Membership,
    /// The previous, committed membership, or `None` if `members` is known to be committed.
    pub(crate) members_before: Option<Membership>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SlotError {
    #[error("slot of {len} bytes is shorter than 4096")]
    Short { len: usize },
    #[error("slot checksum mismatch (stored {stored:08x}, actual {actual:08x})")]
    Checksum { stored: u32, actual: u32 },
    #[error("not a state slot")]
    Magic,
    #[error("unsupported state format {major}.x; this version reads 1.x")]
    Format { major: u16 },
    #[error("{count} member ids exceed the limit of 64")]
    Members { count: usize },
}

impl PersistentState {
    /// The state of a new bucket with this process as its only voter.
    pub(crate) fn standalone(group: u16, incarnation: Uuid) -> Self {
        Self {
            group,
            flags: FLAG_SOLO,
            generation: 0,
            term: 1,
            vote: 0,
            durable_commit: 1,
            replica_id: 1,
            incarnation,
            base_index: 1,
            base_term: 1,
            first_segment: 1,
            members: Membership::first(vec![1]),
            members_before: None,
        }
    }

    pub(crate) fn is_sole_member(&self) -> bool {
        let mut all = self.members_before.iter().chain([&self.members]);
        self.flags & FLAG_QUARANTINED == 0 && all.all(|it| it.replicas().eq([self.replica_id]))
    }

    /// Whether this replica is the only voter, in which case its committed entries may exist on no other replica.
    pub(crate) fn is_sole_voter(&self) -> bool {
        let mut all = self.members_before.iter().chain([&self.members]);
        self.flags & FLAG_QUARANTINED == 0 && all.all(|it| it.voters == [self.replica_id])
    }

    /// Returns the membership in effect when the entries up to `committed` are committed.
    pub(crate) fn members_at(&self, committed: u64) -> &Membership {
        let before = self.members_before.as_ref().filter(|_| committed < self.members.index);
        before.unwrap_or(&self.members)
    }

    /// Returns true if the saved membership change is not known to be committed and its log index is above `last`. A
    /// log that ends at index `last` then lacks that change.
    pub(crate) fn has_change_after(&self, last: u64) -> bool {
        self.members_before.is_some() && last < self.members.index
    }

    /// Makes `members` the current membership, and keeps the previous one until the change is known to be committed.
    pub(crate) fn begin_change(&mut self, members: Membership) {
        self.members_before = Some(std::mem::replace(&mut self.members, members));
    }

    /// Reverts the last membership change, because it never reached the log or was truncated.
    pub(crate) fn revert_change(&mut self) {
        if let Some(before) = self.members_before.take() {
            self.members = before;
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(SLOT_LEN);
        out.put_slice(MAGIC);
        out.put_u16_le(MAJOR);
        out.put_u16_le(MINOR);
        out.put_u16_le(self.group);
        out.put_u16_le(self.flags);
        for number in [self.generation, self.term, self.vote, self.durable_commit, self.replica_id]
        {
            out.put_u64_le(number);
        }
        out.put_slice(self.incarnation.as_bytes());
        for number in [self.members.index, self.base_index, self.base_term, self.first_segment] {
            out.put_u64_le(number);
        }
        let (last, before) = (&self.members, self.members_before.clone().unwrap_or_default());
        let members = [&last.voters, &before.voters, &last.learners, &before.learners];
        let count: usize = members.iter().map(|ids| ids.len()).sum();
        assert!(count <= MAX_IDS, "{count} member ids exceed the slot's limit");
        for ids in members {
            out.put_u8(u8::try_from(ids.len()).expect("at most 64, checked above"));
        }
        out.put_bytes(0, 4);
        for id in members.into_iter().flatten() {
            out.put_u64_le(*id);
        }
        out.resize(CHANGES_AT, 0);
        for members in [last, &before] {
            out.put_u32_le(members.number);
            out.put_u64_le(members.changed_voter);
            out.put_u64_le(members.table_index);
        }
        out.put_u64_le(before.index);
        out.resize(CRC_AT, 0);
        let crc = crc32c::crc32c(&out);
        out.put_u32_le(crc);
        out.freeze()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, SlotError> {
        let short = SlotError::Short { len: bytes.len() };
        let (mut body, mut crc) =
            bytes.get(..SLOT_LEN).and_then(|slot| slot.split_at_checked(CRC_AT)).ok_or(short)?;
        let (stored, actual) = (crc.get_u32_le(), crc32c::crc32c(body));
        if stored != actual {
            return Err(SlotError::Checksum { stored, actual });
        }
        let mut magic = [0u8; 8];
        body.copy_to_slice(&mut magic);
        if &magic != MAGIC {
            return Err(SlotError::Magic);
        }
        let major = body.get_u16_le();
        if major != MAJOR {
            return Err(SlotError::Format { major });
        }
        body.advance(2);
        let (group, flags) = (body.get_u16_le(), body.get_u16_le());
        let (generation, term, vote) = (body.get_u64_le(), body.get_u64_le(), body.get_u64_le());
        let (durable_commit, replica_id) = (body.get_u64_le(), body.get_u64_le());
        let mut incarnation = [0u8; 16];
        body.copy_to_slice(&mut incarnation);
        let (conf_index, base_index) = (body.get_u64_le(), body.get_u64_le());
        let (base_term, first_segment) = (body.get_u64_le(), body.get_u64_le());
        let counts = [body.get_u8(), body.get_u8(), body.get_u8(), body.get_u8()].map(usize::from);
        body.advance(4);
        let count = counts.iter().sum();
        if count > MAX_IDS {
            return Err(SlotError::Members { count });
        }
        let [voters, voters_before, learners, learners_before] =
            counts.map(|count| (0..count).map(|_| body.get_u64_le()).collect());
        body.advance(8 * (MAX_IDS - count));
        let mut take = |voters, learners| {
            let number = body.get_u32_le();
            let (changed_voter, table_index) = (body.get_u64_le(), body.get_u64_le());
            Membership { index: conf_index, number, voters, learners, changed_voter, table_index }
        };
        let (members, before) = (take(voters, learners), take(voters_before, learners_before));
        let before = Membership { index: body.get_u64_le(), ..before };
        Ok(Self {
            group,
            flags,
            generation,
            term,
            vote,
            durable_commit,
            replica_id,
            incarnation: Uuid::from_bytes(incarnation),
            base_index,
            base_term,
            first_segment,
            members,
            members_before: (!before.voters.is_empty()).then_some(before),
        })
    }
}

pub(crate) struct StateFile {
    file: Arc<dyn File>,
    path: PathBuf,
    /// The state in the newest valid slot.
    current: PersistentState,
}

/// The result of reading both slots at startup.
pub(crate) enum LoadedState {
    /// No state was ever written, so the bucket is new.
    Nothing,
    /// The state in the newest valid slot. The other slot may be corrupt.
    State(PersistentState),
    /// Both slots were written once and neither is readable.
    BothCorrupt,
    /// Reading one slot failed with an I/O error, and the other is not valid either.
    Unreadable(DiskError),
}

impl StateFile {
    /// Reads the state file of the bucket in `dir`.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn read(
        io: &Io,
        dir: &Path,
        unreadable: OnUnreadable,
    ) -> Result<LoadedState, DiskError> {
        let path = dir.join(STATE_NAME);
        let file = match io.disk().open(&path, OpenOptions::READ).await {
            Err(error) if error.kind == DiskErrorKind::NotFound => return Ok(LoadedState::Nothing),
            file => file?,
        };
        let mut around = TolerantReader::for_rescan();
        let bytes = match unreadable {
            OnUnreadable::Fail => {
                let (bytes, read) = file.read_at(BytesMut::zeroed(2 * SLOT_LEN), 0).await;
                read.map(|_| bytes.freeze())?
            }
            OnUnreadable::Corrupt => around.read_bytes(file.as_ref(), 0, 2 * SLOT_LEN).await?,
        };
        let (first, second) = bytes.split_at_checked(SLOT_LEN).unwrap_or((&bytes, &[]));
        let newest = [first, second]
            .into_iter()
            .filter_map(|slot| PersistentState::decode(slot).ok())
            .max_by_key(|state| state.generation);
        Ok(match newest {
            Some(state) => LoadedState::State(state),
            None if let Some(error) = around.error_in(0, u64::MAX) => {
                LoadedState::Unreadable(error.clone())
            }
            None if bytes.iter().all(|byte| *byte == 0) => LoadedState::Nothing,
            None => LoadedState::BothCorrupt,
        })
    }

    /// Opens the state file for writing. `current` is its durable state, or the initial state of a new file.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn open(
        io: &Io,
        dir: &Path,
        current: PersistentState,
    ) -> Result<Self, DiskError> {
        let path = dir.join(STATE_NAME);
        let file = io.disk().open(&path, OpenOptions::OPEN_OR_CREATE).await?;
        Ok(Self { file, path, current })
    }

    /// Opens a state file in which [`Self::read`] has found `current`, and makes it durable.
    ///
    /// A killed process may have left the newest slot or the file's name only in the page cache. The next save would
    /// then overwrite the only durable slot, and a power loss could tear both.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn reopen(
        io: &Io,
        dir: &Path,
        current: PersistentState,
    ) -> Result<Self, DiskError> {
        let slots = Self::open(io, dir, current).await?;
        slots.file.sync_data().await?;
        io.disk().sync_dir(dir).await?;
        Ok(slots)
    }

    /// Atomically creates or replaces the state file, with `state` in both slots. Durable on return.
    ///
    /// # Errors
    /// Fails on a disk error, leaving either the old file or the new one.
    pub(crate) async fn replace(
        io: &Io,
        dir: &Path,
        mut state: PersistentState,
    ) -> Result<(), DiskError> {
        let mut slots = BytesMut::with_capacity(2 * SLOT_LEN);
        // Even generations belong in the first slot.
        for generation in [2, 1] {
            state.generation = generation;
            slots.put_slice(&state.encode());
        }
        io.replace_file(dir, STATE_NAME, slots.freeze()).await
    }

    /// Overwrites the older slot with `change` applied to the current state. Durable on return.
    ///
    /// # Errors
    /// Fails on a disk error, leaving the current state unchanged.
    pub(crate) async fn save(
        &mut self,
        change: impl FnOnce(&mut PersistentState),
    ) -> Result<(), DiskError> {
        let mut next = self.current.clone();
        change(&mut next);
        next.generation = self.current.generation.saturating_add(1);
        let slot = next.generation % 2;
        self.file.write_all_at(vec![next.encode()], slot * SLOT_LEN_U64).await?;
        self.file.sync_data().await?;
        self.current = next;
        Ok(())
    }

    /// Saves a change in both slots, so that it survives the corruption of either. Use this for state that must never
    /// be lost, such as a vote.
    ///
    /// # Errors
    /// Fails like [`Self::save`].
    pub(crate) async fn save_both_slots(
        &mut self,
        change: impl FnOnce(&mut PersistentState),
    ) -> Result<(), DiskError> {
        self.save(change).await?;
        self.save(|_| {}).await
    }

    pub(crate) fn current(&self) -> &PersistentState {
        &self.current
    }
}

impl std::fmt::Debug for StateFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateFile")
            .field("path", &self.path)
            .field("current", &self.current)
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sample() -> PersistentState {
        PersistentState {
            vote: 3,
            generation: 9,
            members: Membership {
                index: 70,
                number: 5,
                voters: vec![1, 2, 3],
                learners: vec![1000],
                changed_voter: 4,
                table_index: 33,
            },
            members_before: Some(Membership {
                index: 60,
                number: 4,
                table_index: 33,
                ..Membership::first(vec![1, 2, 3, 4])
            }),
            ..PersistentState::standalone(5, Uuid::from_u128(0x0102))
        }
    }

    #[test]
    fn a_state_slot_round_trips() {
        assert_eq!(PersistentState::decode(&sample().encode()), Ok(sample()));
        assert_eq!(sample().encode().len(), SLOT_LEN);
    }

    #[test]
    fn the_state_slot_encoding_is_stable() {
        let encoded = PersistentState::standalone(5, Uuid::from_u128(0x0102)).encode();
        let head: String = encoded[..120].iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(
            head,
            "5349455253544154010000000500040000000000000000000100000000000000000000000000000001000000\
             0000000001000000000000000000000000000000000000000000010201000000000000000100000000000000\
             0100000000000000010000000000000001000000000000000100000000000000"
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]
        #[test]
        fn state_slot_with_any_flipped_bit_is_rejected(bit in 0usize..SLOT_LEN * 8) {
            let mut bytes = sample().encode().to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(PersistentState::decode(&bytes).is_err());
        }

        #[test]
        fn decoding_arbitrary_bytes_as_a_state_slot_fails_without_panicking(bytes in proptest::collection::vec(any::<u8>(), 0..5000)) {
            prop_assert!(PersistentState::decode(&bytes).is_err());
        }
    }
}
