//! Tells whether a request with a key and one without may touch the same stream. Their partitions do not show that,
//! because a request without a key follows its stream to any partition.

use std::hash::BuildHasher;

use foldhash::fast::FixedState;
use sierradb_protocol::command::{Command, Properties, Scope};
use sierradb_protocol::{Condition, StreamId};

use crate::data::store::Store;
use crate::serve::handler::Target;

/// The streams that one request reads or writes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StreamUse {
    pub(super) is_keyless: bool,
    is_append: bool,
    /// Each stream id sets one bit in each word. So requests that share an id share a bit in every word.
    bits: [u64; 4],
}

impl StreamUse {
    pub(super) fn of(database: &Store, command: &Command, target: &Target) -> Option<Self> {
        let append = |is_keyless| Self { is_keyless, is_append: true, bits: [0; 4] };
        Some(match (command, target) {
            (_, Target::Transaction(multi, _)) => append(multi.key.as_ref()?.is_implied())
                .with(multi.events.iter().map(|it| &it.stream_id)),
            (Command::EAppend(it), Target::Append(key, _)) => {
                append(key.is_implied()).with([&it.event.stream_id])
            }
            (Command::EMAppend(it), _) => {
                append(false).with(it.events.iter().map(|it| &it.stream_id))
            }
            (Command::EWrite(it), Target::Append(key, _)) => {
                let checked = it.conditions.iter().filter_map(|condition| match condition {
                    Condition::Stream { stream_id, .. } => Some(stream_id),
                    Condition::Absent { .. } => None,
                });
                append(key.is_implied())
                    .with(it.events.iter().map(|it| &it.event.stream_id))
                    .with(checked)
            }
            (_, Target::Read(_)) => match Properties::of(command).scope {
                Scope::Stream(id, key) => {
                    Self { is_append: false, ..append(key.is_none()) }.with([id])
                }
                _ if database.local().may_have_foreign_streams() => {
                    Self { is_keyless: false, is_append: false, bits: [u64::MAX; 4] }
                }
                _ => return None,
            },
            _ => return None,
        })
    }

    fn with<'a>(mut self, ids: impl IntoIterator<Item = &'a StreamId>) -> Self {
        for id in ids {
            let hash = FixedState::default().hash_one(id.as_bytes()).to_le_bytes();
            self.bits.iter_mut().zip(hash).for_each(|(word, byte)| *word |= 1 << (byte % 64));
        }
        self
    }

    pub(super) fn conflicts_with(&self, other: &Self) -> bool {
        self.is_keyless != other.is_keyless
            && (self.is_append || other.is_append)
            && self.bits.iter().zip(other.bits).all(|(own, other)| own & other != 0)
    }
}
