//! Records the zones that nodes announce in the node table.
//!
//! Each node announces its configured zone in its greeting. Once all nodes have one, the leader of bucket 0 enables the
//! feature `zones`, and then records all zones in one change, so that replicas move only once. After that, it records
//! every new or changed zone. A node that announces no zone keeps its recorded one.
//!
//! # Invariant
//!
//! A table has zones only after all nodes have enabled the feature, because an older release would compute a different
//! placement from it.

use sierradb::internal::Feature;

use super::{EnableError, TableManager};
use crate::base::limits::{CALL_TIMEOUT, TABLE_TIMEOUT};
use crate::read::ReadMode;
use crate::topology::{NodeRow, NodeTable, TableError, Zones};

#[derive(Debug, thiserror::Error)]
pub(super) enum ZoneUpdateError {
    #[error(transparent)]
    Enable(#[from] EnableError),
    #[error(transparent)]
    Amend(#[from] TableError),
}

impl TableManager {
    /// Records the announced zones if they differ from the table. Only the leader of bucket 0 calls this.
    pub(super) async fn record_zones(&self) -> Result<(), ZoneUpdateError> {
        let (io, layout) = (&self.cx.io, self.peers.topology());
        if self.changed_zones(&layout.table).is_none() {
            return Ok(());
        }
        if layout.table.zones.is_none() {
            let enable = Box::pin(self.features.enable(ReadMode::Linearizable, Feature::Zones));
            let enabled = io.timeout(TABLE_TIMEOUT, enable).await;
            enabled.ok_or(EnableError::Unavailable)??;
        }
        let change = |table: &NodeTable| {
            self.changed_zones(table).map_or(Ok(None), |it| table.with_zone_change(it))
        };
        // After a timeout or a lost leadership, the leader's next pass tries again.
        io.timeout(CALL_TIMEOUT, self.change_table(change)).await.flatten().transpose()?;
        Ok(())
    }

    /// Returns the zones that should replace those of `table`, if any.
    fn changed_zones(&self, table: &NodeTable) -> Option<Zones> {
        let zone = |node| {
            let zone =
                self.peers.configured_zone_of(node).or_else(|| table.zone_of(node).cloned())?;
            Some((node, zone))
        };
        let zones = Zones(table.rows.iter().map(NodeRow::node).filter_map(zone).collect());
        let is_due = match &table.zones {
            Some(recorded) => *recorded != zones,
            // A first node stays unchanged until another one joins, so that it can become a single server again.
            None => table.rows.len() > 1 && zones.0.len() == table.rows.len(),
        };
        is_due.then_some(zones)
    }
}
