//! Random salts for transactions.
//!
//! A redacted frame keeps its checksum, which could be used to confirm a guess of short erased content. To prevent
//! that, the checksum also covers a salt, which redaction overwrites. Salts come from the operating system's random
//! source, so an erased salt cannot be predicted from other salts.
//!
//! A salt costs 8 bytes. Notes have none, nor has a transaction whose first event has the encryption extension. A
//! cluster adds salts once all nodes know them.

use std::fmt;
use std::sync::Arc;

use sierradb_io::Io;

use crate::base::extension::{self, Salt};
use crate::base::feed::Feed;
use crate::base::knobs::SALTS_PER_DRAW;
use crate::base::transaction::Transaction;

pub(crate) struct SaltGenerator {
    io: Io,
    feed: Arc<Feed>,
    unused: Vec<Salt>,
}

impl SaltGenerator {
    pub(crate) fn new(io: Io, feed: Arc<Feed>) -> Self {
        Self { io, feed, unused: Vec::new() }
    }

    /// Returns the salt for a transaction, if it gets one. Notes (internal log records) get no salt, because they are
    /// never erased.
    pub(super) fn next(&mut self, transaction: &Transaction) -> Option<Salt> {
        let first = transaction.events.first()?;
        if !self.feed.is_salting()
            || transaction.is_note()
            || !extension::may_end_with_salt(&first.extensions)
        {
            return None;
        }
        if self.unused.is_empty() {
            self.unused.resize(SALTS_PER_DRAW.get(), Salt::default());
            self.io.entropy().fill_secret(self.unused.as_flattened_mut());
        }
        self.unused.pop()
    }
}

impl fmt::Debug for SaltGenerator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SaltGenerator").finish_non_exhaustive()
    }
}
