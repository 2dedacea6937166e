//! Which nodes there are, whom they trust, what each holds and who leads.

pub(crate) mod access;
pub(crate) mod balance;
pub(crate) mod bootstrap;
pub(crate) mod gossip;
pub(crate) mod handover;
pub(crate) mod hosting;
pub(crate) mod ids;
pub(crate) mod overview;
pub(crate) mod placement;
pub(crate) mod plan;
pub(crate) mod rebalance;
pub(crate) mod reconcile;
pub(crate) mod record;
pub(crate) mod registry;
pub(crate) mod rehearsal;
pub(crate) mod table;
pub(crate) mod trust;
pub(crate) mod welcome;
