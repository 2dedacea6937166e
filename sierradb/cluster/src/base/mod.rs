//! What every layer may use: limits, knobs, ids and the context of the node.

pub(crate) mod context;
pub(crate) mod ids;
pub(crate) mod knobs;
pub mod limits;
pub(crate) mod mutex;
