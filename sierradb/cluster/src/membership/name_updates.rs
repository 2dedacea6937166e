//! Records the names that nodes announce in the node table.
//!
//! The leader of bucket 0 records each new or changed name that no other member has. A node that announces no name keeps
//! its recorded one. Names do not affect placement, so they need no feature flag.
//!
//! While an active member has no name and a member is down, no new node joins through its seeds, because it may be that
//! member.
//!
//! # Invariant
//!
//! A new node that has a name gets no replicas until that name is recorded. So if it loses them, its next directory finds
//! it by that name.

use super::TableManager;
use crate::base::limits::CALL_TIMEOUT;
use crate::topology::{Names, NodeRow, NodeTable, TableError};

impl TableManager {
    /// Records the announced names if they differ from the table. Only the leader of bucket 0 calls this.
    pub(super) async fn record_names(&self) -> Result<(), TableError> {
        if self.changed_names(&self.peers.topology().table).is_none() {
            return Ok(());
        }
        let change = |table: &NodeTable| {
            self.changed_names(table).map_or(Ok(None), |it| table.with_name_change(it))
        };
        // After a timeout or a lost leadership, the leader's next pass tries again.
        self.cx.io.timeout(CALL_TIMEOUT, self.change_table(change)).await.flatten().transpose()?;
        Ok(())
    }

    /// Returns the names that should replace those of `table`, if any.
    fn changed_names(&self, table: &NodeTable) -> Option<Names> {
        let mut names = table.names.clone();
        for node in table.rows.iter().map(NodeRow::node) {
            self.peers.configured_name_of(node).into_iter().for_each(|it| names.assign(node, it));
        }
        // A first node stays unchanged until another one joins, so that it can become a single server again.
        (names != table.names && table.rows.len() > 1).then_some(names)
    }
}
