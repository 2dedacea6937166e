//! What every layer may use: limits, knobs, ids and the context of the node.

mod context;
mod ids;
pub(crate) mod knobs;
pub mod limits;
mod mutex;

pub(crate) use context::NodeContext;
pub(crate) use ids::{Reserved, hosts_replica, is_removed, node_index, node_of, replica_id};
pub(crate) use mutex::lock;
