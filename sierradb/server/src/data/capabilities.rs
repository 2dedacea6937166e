//! Takes the step that enables the [capabilities](sierradb::internal::Feature::capabilities) of this release.
//!
//! Every node of a cluster tries the step from its start until it succeeds, which it does once all nodes are up and know
//! the capabilities.

use std::time::Duration;

use sierradb_cluster::{EnableError, Node};
use sierradb_io::Io;

use crate::base::limits::{CAPABILITIES_PAUSE, FIRST_CAPABILITIES_PAUSE, FIRST_CAPABILITIES_WAIT};

/// Returns once all nodes have enabled the capabilities, or the database has no room for the notes that they need.
pub(crate) async fn enable_in_cluster(io: &Io, node: &Node) {
    retry_step(io, node, CAPABILITIES_PAUSE).await;
}

/// Each founder of a new cluster calls this before it serves clients, because all nodes are up at that moment.
pub(super) async fn enable_in_new_cluster(io: &Io, node: &Node) {
    let step = async {
        if retry_step(io, node, FIRST_CAPABILITIES_PAUSE).await {
            node.complete_pointers().await;
        }
    };
    if io.timeout(FIRST_CAPABILITIES_WAIT, step).await.is_none() {
        tracing::warn!(
            "failed to enable the feature flags of this new cluster; retrying. Groups, ordered reads, erasures and trims fail until all nodes are up"
        );
    }
}

/// Returns false if the database has no room for notes.
async fn retry_step(io: &Io, node: &Node, pause: Duration) -> bool {
    loop {
        match node.enable_capabilities().await {
            Ok(()) => return true,
            Err(EnableError::TooManyPartitions) => return false,
            Err(_) => io.sleep(pause).await,
        }
    }
}
