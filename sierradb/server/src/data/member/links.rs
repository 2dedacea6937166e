//! The cluster port, and the links to other nodes.

use std::time::Duration;

use sierradb_io::{Io, NodeId};
use sierradb_net::{Admission, LinkOptions, LinkPort, Links, multiaddr};
#[cfg(feature = "libp2p")]
use sierradb_net::{MdnsMode, P2pOptions};

use crate::base::config::{ClusterConfig, Config, MdnsScope, Transport};
use crate::base::start_error::StartError;

/// The cluster port of this server. It is bound before startup makes any persistent change, and stays bound until the
/// node stops.
pub(super) struct ClusterPort {
    io: Io,
    port: LinkPort,
    #[cfg_attr(not(feature = "libp2p"), expect(dead_code, reason = "only libp2p links use it"))]
    transport: Transport,
    call_wait: Duration,
    secret: Option<String>,
    previous_secret: Option<Option<String>>,
    admission: Admission,
}

impl ClusterPort {
    pub(super) async fn bind(
        io: &Io,
        config: &Config,
        cluster: &ClusterConfig,
    ) -> Result<Self, StartError> {
        let failed = |source| StartError::Listen { address: multiaddr(cluster.listen), source };
        Ok(Self {
            io: io.clone(),
            port: LinkPort::bind(io.clone(), cluster.listen).await.map_err(failed)?,
            transport: cluster.transport,
            call_wait: cluster.call_wait,
            secret: config.cluster_secret.clone(),
            previous_secret: config.previous_cluster_secret.clone(),
            admission: cluster.admission.clone(),
        })
    }

    /// Returns how long a server with an empty data directory waits for a member of an existing cluster to connect.
    pub(super) fn discovery_timeout(&self) -> Duration {
        self.call_wait
    }

    /// Creates the network links to other nodes for a cluster member, which identifies itself with its node id and
    /// secret `key`.
    pub(super) fn member_links(
        &self,
        settings: &ClusterConfig,
        node: NodeId,
        cluster: u128,
        key: [u8; 32],
    ) -> Result<Links, StartError> {
        tracing::info!(target: "sierradb_net", "listening for other nodes on {}", multiaddr(self.port.local_addr()));
        self.create_links(self.options(node, cluster, &settings.seeds), key, settings.mdns_scope)
    }

    /// Creates links with which a member can only visit other nodes, which know it by its `key`.
    pub(super) fn visitor_links(&self, key: [u8; 32]) -> Result<Links, StartError> {
        self.create_links(self.options(Links::UNASSIGNED, 0, &[]), key, MdnsScope::Off)
    }

    /// Creates network links for a server that is not a cluster member yet. They use a temporary random key.
    pub(super) fn non_member_links(&self, cluster: u128) -> Result<Links, StartError> {
        let mut key = [0; 32];
        self.io.entropy().fill_secret(&mut key);
        self.create_links(self.options(Links::UNASSIGNED, cluster, &[]), key, MdnsScope::Off)
    }

    fn options(&self, node: NodeId, cluster: u128, seeds: &[String]) -> LinkOptions {
        LinkOptions { node, cluster, seeds: seeds.to_vec(), admission: self.admission.clone() }
    }

    #[cfg_attr(not(feature = "libp2p"), expect(unused_variables, reason = "only used by libp2p"))]
    fn create_links(
        &self,
        options: LinkOptions,
        key: [u8; 32],
        looks_around: MdnsScope,
    ) -> Result<Links, StartError> {
        let (io, port) = (self.io.clone(), self.port.clone());
        #[cfg(feature = "libp2p")]
        if self.transport == Transport::Libp2p {
            let mdns = match looks_around {
                MdnsScope::Off => MdnsMode::Off,
                MdnsScope::ThisMachine => MdnsMode::ThisMachine,
                MdnsScope::LocalNetwork => MdnsMode::Network,
            };
            let (password, previous_password) = (self.secret.clone(), self.previous_secret.clone());
            let p2p = P2pOptions { secret: key, password, previous_password, mdns };
            return Links::over_libp2p(io, port, options, p2p)
                .map_err(|cause| StartError::Links { cause });
        }
        if self.secret.is_some() || self.previous_secret.is_some() {
            let text = "cluster.secret requires libp2p links, but this server uses plain TCP links; set it to `none`, or use a build with the libp2p feature"
                .to_owned();
            return Err(StartError::Config { text });
        }
        Ok(Links::over_tcp(io, port, options))
    }
}
