//! The configuration of a node.

use std::path::PathBuf;
use std::time::Duration;

use sierradb::DatabaseOptions;
use sierradb::internal::Feature;
use sierradb_io::Io;
use uuid::Uuid;

use crate::base::limits::{DEFAULT_COPY_BYTES_PER_SECOND, DEFAULT_REPLACE_AFTER};
use crate::message::{Greeting, JoinInfo, NameTrailer, PROTOCOL};
use crate::peers::{ClusterFile, random_id};
use crate::topology::{ClusterSpec, NodeName, Zone};

/// The configuration of a node.
#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// The data directory.
    pub dir: PathBuf,
    /// The storage options. Partition count, bucket count and segment size must be the same on all nodes.
    pub database: DatabaseOptions,
    /// How the node becomes a cluster member, if it is not one yet.
    pub beginning: BootstrapMode,
    /// The address on which this node serves clients. Other nodes show it to operators.
    pub client_address: String,
    /// The cluster name, which is passed to joining nodes; empty for the default.
    pub cluster_name: String,
    /// The name to record in the directory, if it is known to be the cluster's.
    pub confirmed_cluster_name: Option<String>,
    /// Whether the settings name the cluster, which the directory records.
    pub is_cluster_name_set: bool,
    /// The seeds to record in the directory. Without any, it keeps the earlier ones.
    pub seeds: Vec<String>,
    /// Whether to delete the recorded addresses of the other members, before any of them is dialed.
    pub forgets_addresses: bool,
    /// Whether this node may found a cluster with others. Otherwise it can only replace a member.
    pub may_found: bool,
    /// Minimum wait before founding a cluster, so that a member of an existing cluster has time to connect.
    pub first_start_wait: Duration,
    /// Downtime after which a node's replicas move elsewhere, if there are more nodes than replicas per bucket. Zero
    /// disables this.
    pub replace_after: Duration,
    /// How fast a leader reads the log of a bucket for new replicas.
    pub copy_bytes_per_second: u64,
    /// The zone that this node runs in.
    pub zone: Option<Zone>,
    /// The name of this node.
    pub name: Option<NodeName>,
}

/// How a directory becomes a member of a cluster.
#[derive(Debug, Clone)]
pub enum BootstrapMode {
    /// Create a new cluster of the nodes 1 to `nodes`, all of which have new data directories.
    Together {
        /// The number of founding nodes.
        nodes: u16,
        /// The replication factor, capped at `nodes`.
        factor: u16,
        /// The cluster id, which must be the same on all founders and unique to the cluster.
        cluster: u128,
    },
    /// Start as the first node of a cluster that others will join. The directory may hold the events of a single
    /// server.
    Alone {
        /// The replication factor, which applies once there are enough nodes.
        factor: u16,
    },
    /// Join an existing cluster, using the welcome from one of its members.
    Joining(Box<JoinInfo>),
}

impl NodeOptions {
    /// Returns the default options for a node with this directory.
    pub fn new(dir: PathBuf, database: DatabaseOptions, beginning: BootstrapMode) -> Self {
        Self {
            dir,
            database,
            beginning,
            client_address: String::new(),
            cluster_name: String::new(),
            confirmed_cluster_name: None,
            is_cluster_name_set: false,
            seeds: Vec::new(),
            forgets_addresses: false,
            may_found: true,
            first_start_wait: Duration::ZERO,
            replace_after: DEFAULT_REPLACE_AFTER,
            copy_bytes_per_second: DEFAULT_COPY_BYTES_PER_SECOND,
            zone: None,
            name: None,
        }
    }

    /// Returns the cluster settings from the configuration. Their database id is nil, unless this node is joining an
    /// existing cluster and has the id from its welcome message.
    pub(super) fn cluster_spec(&self, io: &Io) -> ClusterSpec {
        let (cluster, founders, factor) = match &self.beginning {
            BootstrapMode::Joining(welcome) => return welcome.charter().clone(),
            BootstrapMode::Together { nodes, factor, cluster } => {
                (Uuid::from_u128(*cluster), *nodes, *factor.min(nodes))
            }
            BootstrapMode::Alone { factor } => (random_id(io), 1, *factor),
        };
        let DatabaseOptions { partition_count, bucket_count, segment_size_bytes, .. } =
            self.database;
        ClusterSpec {
            cluster,
            identity: Uuid::nil(),
            founders,
            factor,
            partition_count,
            bucket_count,
            segment_size_bytes,
            max_transaction_bytes: 0,
        }
    }

    /// Creates a greeting from this node's record. It asks for a greeting in reply.
    pub(super) fn greeting(&self, record: &ClusterFile) -> Greeting {
        Greeting {
            incarnation: record.incarnation,
            boot: record.boot,
            lives: record.lives.clone(),
            members: record.incarnations(),
            client_address: self.client_address.clone(),
            asks_back: true,
            bare_table: record.table.clone(),
            protocol: PROTOCOL,
            is_stand_in: record.is_stand_in,
            cluster_name: self.cluster_name.clone(),
            access: None,
            wants_users: false,
            users: None,
            supported: Feature::KNOWN.iter().map(|it| it.name().to_owned()).collect(),
            enabled: Vec::new(),
            order_clock_ns: 0,
            zone: self.zone.clone(),
            table_zones: record.table.as_ref().and_then(|table| table.zones.clone()),
            names: NameTrailer {
                own: self.name.clone(),
                table: record.table.as_ref().map(|table| table.names.clone()).unwrap_or_default(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use sierradb_io::NodeId;

    use super::*;
    use crate::message::{Envelope, EnvelopeError};
    use crate::topology::node_table::tests::table;
    use crate::topology::zone::tests::zones;

    /// Frames the encoded `fields` of a greeting as a message.
    fn message(fields: impl serde::Serialize) -> bytes::Bytes {
        let mut bytes = postcard::to_vec(&(0_u64, 5_u32, fields)).unwrap();
        let len = u32::try_from(bytes.len()).unwrap();
        bytes.extend([len, len + 8].map(u32::to_le_bytes).concat());
        bytes.into()
    }

    #[test]
    fn a_greeting_has_the_layout_of_the_previous_release_and_earlier_ones_are_refused() {
        let mut record = ClusterFile::new(NodeId(1), Uuid::from_u128(1));
        record.set_table(table(3, 3).with_zones(Some(zones("abc"))));
        let beginning = BootstrapMode::Alone { factor: 3 };
        let mut options = NodeOptions::new("/data".into(), Default::default(), beginning);
        options.zone = Zone::try_from("d".to_owned()).ok();
        let own = options.greeting(&record);
        let base = (own.incarnation, own.boot, &own.lives, &own.members, "", true);
        let (table, zones) = (Some(&own.bare_table), Some((&own.zone, &own.table_zones)));
        let details = |protocol: u32| {
            let none = None::<()>;
            Some((protocol, false, "", none, false, none, &own.supported, &own.enabled, 0_u64))
        };
        assert_eq!(own.clone().encode(), message((base, table, details(PROTOCOL), zones)));
        let read: Greeting = postcard::from_bytes(&postcard::to_vec(&own).unwrap()).unwrap();
        assert_eq!((read.table(), read.zone), (record.table, options.zone));
        assert!(Envelope::decode(&message((base, table, details(4), zones))).is_ok());
        for old in [
            message(base),
            message((base, table)),
            message((base, table, details(1))),
            message((base, table, details(3), zones)),
        ] {
            assert_eq!(Envelope::decode(&old), Err(EnvelopeError::OldRelease));
        }
    }
}
