//! The node table, the placement of buckets and the plans for moving them, as data and pure functions.
//!
//! The [`node_table`] determines the target placement of each bucket: [`placement`] computes the first one, [`rebalance`]
//! later ones, and [`zone_placement`] those of a cluster whose nodes have a [`zone`]. [`move_plan`] chooses the next step toward it.

pub(crate) mod key_rule;
pub(crate) mod move_plan;
pub(crate) mod node_table;
pub(crate) mod placement;
pub(crate) mod rebalance;
pub(crate) mod zone;
mod zone_placement;
