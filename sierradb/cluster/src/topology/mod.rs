//! The node table, the placement of buckets and the plans for moving them, as data and pure functions.
//!
//! The [`table`] determines the target placement of each bucket: [`placement`] computes the first one, [`rebalance`]
//! later ones, and [`spread`] those of a cluster whose nodes have a [`zone`]. [`plan`] chooses the next step toward it.

pub(crate) mod key_rule;
pub(crate) mod placement;
pub(crate) mod plan;
pub(crate) mod rebalance;
mod spread;
pub(crate) mod table;
pub(crate) mod zone;
