//! Enables the initial feature flags of a new cluster.
//!
//! Normally a flag is enabled at its feature's first use, which requires every node to be up, and a downgrade is
//! possible until then. A new cluster has no earlier release to downgrade to, and all its nodes are up at the first
//! start, so it enables the flags immediately.

use sierradb::Feature;
use sierradb_cluster::{EnableError, Node};
use sierradb_io::Io;

use crate::base::limits::{INITIAL_FEATURES_PAUSE, INITIAL_FEATURES_WAIT};

/// The feature flags that a new cluster starts with, oldest release first, because the first unsupported flag ends the
/// attempt. Do not add flags that the previous release lacks, or its nodes could not join.
const INITIAL_FEATURES: [Feature; 5] =
    [Feature::Order, Feature::Groups, Feature::Redaction, Feature::Trim, Feature::GroupSettings];

/// Enables `INITIAL_FEATURES` on all nodes. Each founding node of a new cluster calls this before it serves clients.
pub(super) async fn enable_initial(io: &Io, node: &Node) {
    let enable_all = async {
        for feature in INITIAL_FEATURES {
            while let Err(error) = node.enable_feature(feature).await {
                match error {
                    // Give up: a founding node runs an older release, or no partition ids are left for internal
                    // records. The client that first uses the feature gets the error.
                    EnableError::Unsupported(_) | EnableError::TooManyPartitions => return,
                    EnableError::Unconfirmed(_) | EnableError::Unavailable => {
                        io.sleep(INITIAL_FEATURES_PAUSE).await
                    }
                }
            }
        }
    };
    if io.timeout(INITIAL_FEATURES_WAIT, enable_all).await.is_none() {
        tracing::warn!(
            target: "sierradb_server::member::features",
            "failed to enable the feature flags of this new cluster, so the first group, ordered read, erasure or trim may need all nodes; check that they are up"
        );
    }
}
