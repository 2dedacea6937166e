//! What nodes tell each other: bytes of their own, whose lengths are checked before anything is made of them.

pub(crate) mod raft;
pub(crate) mod read;
pub(crate) mod report;
pub(crate) mod rpc;
pub(crate) mod transactions;
