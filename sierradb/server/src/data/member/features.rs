//! Enables the feature flags with which a new cluster starts.
//!
//! The first use of a feature needs every node, so that an upgrade can be undone until then. A new cluster has no earlier
//! release to go back to, and all of its nodes are up at its first start. So it enables the flags at once.

use sierradb::Feature;
use sierradb_cluster::{EnableError, Node};
use sierradb_io::Io;

use crate::base::limits::{FIRST_FEATURES_PAUSE, FIRST_FEATURES_WAIT};

/// Release 0.6.0 knows all of these, so its nodes can still join. Do not add later flags.
const FIRST_FEATURES: [Feature; 4] =
    [Feature::Order, Feature::Groups, Feature::Redaction, Feature::Trim];

/// Enables the first flags on all nodes. A founder of a new cluster calls it before it serves clients.
pub(super) async fn enable_first(io: &Io, node: &Node) {
    let enable_all = async {
        for feature in FIRST_FEATURES {
            while let Err(error) = node.enable(feature).await {
                match error {
                    // A founder runs an older release, or the database cannot store notes. The first use of the feature
                    // reports the error.
                    EnableError::Unsupported(_) | EnableError::TooManyPartitions => return,
                    EnableError::Unconfirmed(_) | EnableError::Unavailable => {
                        io.sleep(FIRST_FEATURES_PAUSE).await
                    }
                }
            }
        }
    };
    if io.timeout(FIRST_FEATURES_WAIT, enable_all).await.is_none() {
        tracing::warn!(
            target: "sierradb_server::member::features",
            "failed to enable the feature flags of this new cluster, so the first group, ordered read, erasure or trim may need all nodes; check that they are up"
        );
    }
}
