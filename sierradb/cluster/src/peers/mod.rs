//! The other nodes: calls to them, which of them are trusted, and which are up.
//!
//! [`calls`] numbers outgoing requests and matches their replies. [`trust`] checks greetings against the
//! [`cluster_file`]. [`state`] holds the result, together with the node table and the latest [`reports`].
//!
//! # Invariants
//!
//! - A node whose directory was emptied, or is detectably an older copy, is refused.
//! - Any request or reply may be lost, so callers wait with a timeout.

mod calls;
mod cluster_file;
mod reports;
mod state;
mod trust;

pub(crate) use calls::{CallId, PendingReply, RpcEndpoint};
pub use cluster_file::random_id;
pub(crate) use cluster_file::{ClusterFile, ClusterFileError, derive_database_id};
pub(crate) use reports::{ReportedLeader, Reports};
pub use state::NodeView;
pub(crate) use state::Peers;
pub(crate) use trust::{BOOT_WENT_BACK, FEATURE_UNSUPPORTED, NOT_SAVED, PeerTrust};
