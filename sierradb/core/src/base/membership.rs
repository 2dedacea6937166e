//! The voters and learners of a bucket. A membership log entry replaces both sets, and may also contain the cluster's
//! node table.
//!
//! The body of such an entry, little endian:
//!
//! | Off | Size | Field | | Off | Size | Field |
//! |--:|--:|---|---|--:|--:|---|
//! | 0 | 8 | index of this entry | | 28 | 2+2 | how many voters, how many learners |
//! | 8 | 8 | index of the last entry with the node table | | 32 | 8·n | their ids, each list ascending |
//! | 16 | 8 | the voter added or removed, or 0 | | … | … | the node table, if this entry has one |
//! | 24 | 4 | number of this change | | | | |

use bytes::{Buf, BufMut};

/// The maximum number of replicas in a membership change. The state file must have room for two memberships.
pub const MAX_CHANGED_MEMBERS: usize = 32;

/// The voters and learners of one bucket, in effect from log entry `index` onward.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    /// The log index of the membership entry, or 1 for the initial members, which have no entry.
    pub index: u64,
    /// The number of membership changes so far, including this one.
    pub number: u32,
    /// The ids of the replicas that count towards a majority, ascending.
    pub voters: Vec<u64>,
    /// The ids of the replicas that receive entries but do not vote, ascending.
    pub learners: Vec<u64>,
    /// The id of the voter that this membership change added or removed, or 0. It identifies the previous voter set,
    /// which a restarted node may still use until the next change, because the node may not know that this change
    /// committed.
    pub changed_voter: u64,
    /// The log index of the latest entry that contains the cluster's node table, or 0 if there is none.
    pub table_index: u64,
}

impl Membership {
    /// Returns the initial membership of a new log, with these voters and no learners.
    pub fn first(voters: Vec<u64>) -> Self {
        Self { index: 1, voters, ..Self::default() }
    }

    /// Iterates over the ids of the voters, then of the learners.
    pub fn replicas(&self) -> impl Iterator<Item = u64> {
        self.voters.iter().chain(&self.learners).copied()
    }

    /// Encodes the membership.
    ///
    /// # Panics
    /// Panics if there are more than 65,535 voters or learners.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        [self.index, self.table_index, self.changed_voter]
            .into_iter()
            .for_each(|it| out.put_u64_le(it));
        out.put_u32_le(self.number);
        for ids in [&self.voters, &self.learners] {
            out.put_u16_le(u16::try_from(ids.len()).expect("a bucket has few replicas"));
        }
        self.replicas().for_each(|id| out.put_u64_le(id));
        out
    }

    /// Decodes a membership from the front of `bytes` and advances them. Returns `None` if it is truncated or invalid.
    pub fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let mut next = || bytes.try_get_u64_le().ok();
        let (index, table_index, changed_voter) = (next()?, next()?, next()?);
        let number = bytes.try_get_u32_le().ok()?;
        let counts = [bytes.try_get_u16_le().ok()?, bytes.try_get_u16_le().ok()?];
        let [voters, learners] = counts.map(|count| -> Option<Vec<u64>> {
            let ids: Vec<u64> = (0..count).map_while(|_| bytes.try_get_u64_le().ok()).collect();
            let is_sound = ids.is_sorted_by(|a, b| a < b) && ids.first() != Some(&0);
            (is_sound && ids.len() == usize::from(count)).then_some(ids)
        });
        let (voters, learners) = (voters?, learners?);
        let is_twice = learners.iter().any(|id| voters.binary_search(id).is_ok());
        let is_sound = !is_twice && !voters.is_empty() && table_index <= index;
        is_sound.then_some(Self { index, number, voters, learners, changed_voter, table_index })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sample() -> Membership {
        let (voters, learners) = (vec![1, 2, 5 << 32 | 3], vec![7 << 32 | 4]);
        Membership { index: 900, number: 7, voters, learners, changed_voter: 3, table_index: 40 }
    }

    #[test]
    fn a_membership_round_trips_and_leaves_trailing_bytes() {
        let bytes = [sample().encode(), b"table".to_vec()].concat();
        let mut rest = bytes.as_slice();
        assert_eq!(Membership::decode(&mut rest), Some(sample()));
        assert_eq!(rest, b"table");
    }

    #[test]
    fn invalid_or_truncated_memberships_are_rejected() {
        let impossible = [
            Membership { voters: Vec::new(), ..sample() },
            Membership { voters: vec![2, 1], ..sample() },
            Membership { voters: vec![0, 1], ..sample() },
            Membership { learners: vec![2], ..sample() },
            Membership { table_index: 901, ..sample() },
        ];
        for members in impossible {
            assert_eq!(Membership::decode(&mut members.encode().as_slice()), None, "{members:?}");
        }
        let bytes = sample().encode();
        assert!((0..bytes.len()).all(|len| Membership::decode(&mut &bytes[..len]).is_none()));
    }

    proptest! {
        #[test]
        fn every_decoded_membership_encodes_to_the_same_bytes(at in 0..64_usize, byte: u8) {
            let mut bytes = sample().encode();
            bytes[at] = byte;
            if let Some(members) = Membership::decode(&mut bytes.as_slice()) {
                prop_assert!(bytes.starts_with(&members.encode()));
            }
        }
    }
}
