//! The node table, the placement of buckets and the plans for moving them, as data and pure functions.
//!
//! The [`node_table`] determines the target placement of each bucket: [`placement`] computes the first one,
//! [`rebalance`] later ones, and [`zone_placement`] those of a cluster whose nodes have a [`zone`]. [`move_plan`]
//! chooses the next step toward it.

mod key_rule;
mod move_plan;
pub(crate) mod name;
pub(crate) mod node_table;
mod placement;
pub(crate) mod rebalance;
pub(crate) mod zone;
mod zone_placement;

pub use key_rule::with_key_rule;
pub(crate) use move_plan::{Decision, MovePlanner, Step, next_membership};
pub(crate) use name::Names;
pub use name::{InvalidNodeName, NodeName};
pub use node_table::{ClusterSpec, NodeState, TableError};
pub(crate) use node_table::{NodeRow, NodeTable, TableChange, Topology};
pub use rebalance::{Placement, rebalance};
pub(crate) use zone::Zones;
pub use zone::{InvalidZone, Zone};
