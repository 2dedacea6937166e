//! Asks an existing node to admit a new node to its cluster. The request goes to the client port, so it may need a login.

use std::net::SocketAddr;

use sha2::{Digest, Sha256};
use sierradb_cluster::JoinInfo;
use sierradb_io::{Io, NodeId, cold_sort_by_key};
use sierradb_net::{
    Endpoint, RespClient, RespError, TlsFiles, multiaddr, socket_addr, split_address,
};
use sierradb_protocol::command::ECluster;
use sierradb_protocol::{Command, ErrorCode, Value};
use uuid::Uuid;

use super::survey::SeedMember;
use crate::base::config::Config;

use crate::base::reply_fields::{field, text};

/// The highest node id that a joining node tries when it has to guess the id of an existing member, because its user
/// may not run `ECLUSTER STATUS`.
const MAX_GUESSED_NODE_ID: u16 = 1_024;

/// The existing node through which a new node joins.
pub(crate) struct ContactNode<'a> {
    io: &'a Io,
    server: Endpoint,
}

/// The description of the cluster that a node gets before it joins.
pub(crate) struct ClusterPreview {
    /// A `JoinInfo` message that describes the cluster. It is obtained by asking to replace an existing member, so that
    /// no new node id is assigned.
    pub(crate) welcome: JoinInfo,
    pub(crate) name: Option<String>,
    /// Whether a member may be down. False only if all members are known to be up.
    pub(crate) may_lack_member: bool,
}

pub(crate) struct JoinFailure {
    pub(crate) cause: String,
    /// Whether another attempt may succeed without a change of settings.
    pub(crate) is_transient: bool,
}

/// The advice for an unreachable node, which applies only if the setting named that node.
const ADDRESS_ADVICE: &str = "; cluster.join must be the client address of a running node";

impl JoinFailure {
    /// Returns the cause for a node whose address came from a seed.
    pub(crate) fn cause_at_seed(&self) -> &str {
        self.cause.strip_suffix(ADDRESS_ADVICE).unwrap_or(&self.cause)
    }
}

impl From<RespError> for JoinFailure {
    fn from(error: RespError) -> Self {
        let cause = match &error {
            RespError::PasswordMissing { .. } | RespError::PasswordWrong { .. } => {
                "the node requires a valid login: set cluster.join_password, and cluster.join_user for a user other than default. If they are set, it has rejected them; a restored node has the newest passwords of its backup".to_owned()
            }
            RespError::Unreachable { .. } | RespError::Broken { .. } | RespError::Timeout { .. } => {
                format!("{error}{ADDRESS_ADVICE}")
            }
            RespError::Refused { code: ErrorCode::NoPerm, .. } => {
                format!("{error}. If the cluster has no password, give all nodes the same cluster.secret instead")
            }
            _ => error.to_string(),
        };
        Self { cause, is_transient: error.is_transient() }
    }
}

impl<'a> ContactNode<'a> {
    /// Creates a handle for the node at the client address `address`, with the credentials from `config`.
    pub(crate) fn new(io: &'a Io, config: &Config, address: &str) -> Self {
        let (address, user) = (address.to_owned(), config.join_user.clone());
        let password = config.join_password.clone().or_else(|| config.password.clone());
        let password = password.or_else(|| Some(join_token(config.cluster_secret.as_deref())));
        let tls = config.join_authorities.clone().map(|authorities| {
            let own = config.tls.as_ref().map(|tls| tls.files.clone()).unwrap_or_default();
            TlsFiles { authorities: Some(authorities), ..own }
        });
        Self { io, server: Endpoint { address, user, password, tls, tls_name: None } }
    }

    /// Like [`Self::new`], for a member that was found at a seed.
    pub(super) fn at_seed(io: &'a Io, config: &Config, member: &SeedMember) -> Self {
        let mut node = Self::new(io, config, &member.client_address);
        node.server.tls_name.clone_from(&member.seed_name);
        node
    }

    pub(crate) fn address(&self) -> &str {
        &self.server.address
    }

    /// Fetches a description of the cluster from the contacted node, without joining it.
    pub(crate) async fn fetch_preview(
        &self,
        incarnation: Uuid,
    ) -> Result<ClusterPreview, JoinFailure> {
        let mut peer = RespClient::connect(self.io, &self.server).await?;
        let status = match peer.request(&Command::ECluster(ECluster::Status)).await {
            Err(RespError::Refused { code: ErrorCode::NoPerm, .. }) => None,
            status => Some(status?),
        };
        let number = |name| match field(status.as_ref()?, name) {
            Some(Value::Integer(number)) => u16::try_from(*number).ok(),
            _ => None,
        };
        let numbers = number("node_id").map_or(0..=MAX_GUESSED_NODE_ID, |own| own..=own);
        let mut asked = Ok(None);
        for node in numbers {
            asked =
                send_join(self, &mut peer, ECluster::Join { incarnation, node: Some(node) }).await;
            if !matches!(asked, Err(RespError::Refused { code: ErrorCode::InvalidArg, .. })) {
                break;
            }
        }
        let welcome = asked?.ok_or_else(unexpected_reply)?;
        let name = welcome.cluster_name().map(str::to_owned);
        let name = name.or(status.as_ref().map(|status| text(status, "name")));
        let may_lack_member = status.is_none() || number("nodes_up") < number("nodes_total");
        Ok(ClusterPreview { welcome, name, may_lack_member })
    }

    /// Asks to join as the pending replacement for `node`, or under a new node id if `node` is `None`.
    pub(crate) async fn request_join(
        &self,
        incarnation: Uuid,
        node: Option<u16>,
    ) -> Result<JoinInfo, JoinFailure> {
        let mut peer = RespClient::connect(self.io, &self.server).await?;
        send_join(self, &mut peer, ECluster::Join { incarnation, node })
            .await?
            .ok_or_else(unexpected_reply)
    }

    /// Confirms that the waiting directory replaces that of `node`.
    pub(crate) async fn request_replacement(&self, node: NodeId) -> Result<(), JoinFailure> {
        let index = u16::try_from(node.0 - 1).map_err(|_| unexpected_reply())?;
        let mut peer = RespClient::connect(self.io, &self.server).await?;
        Ok(peer.request(&Command::ECluster(ECluster::Replace(index))).await.map(drop)?)
    }
}

/// Returns what a node without a password sends in its place. To a cluster without a password, it proves that the node
/// knows `secret`, and so lets it join from another machine. It allows nothing else, and does not reveal the secret.
pub(crate) fn join_token(secret: Option<&str>) -> String {
    let digest = Sha256::digest(format!("sierradb join token\n{}", secret.unwrap_or_default()));
    digest.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

fn unexpected_reply() -> JoinFailure {
    JoinFailure {
        cause: "the node sent an unexpected reply; check that it runs a compatible version"
            .to_owned(),
        is_transient: false,
    }
}

async fn send_join(
    host: &ContactNode<'_>,
    peer: &mut RespClient,
    join: ECluster,
) -> Result<Option<JoinInfo>, RespError> {
    let (ContactNode { io, server }, reply) = (host, peer.request(&Command::ECluster(join)).await?);
    let Some(Value::Bulk(ticket)) = field(&reply, "ticket") else { return Ok(None) };
    let (welcome, listens) =
        (JoinInfo::decode(ticket), socket_addr(&text(&reply, "cluster_address")));
    let Some((mut welcome, mut listens)) = welcome.zip(listens) else { return Ok(None) };
    // The host listens on a wildcard address, so use the IP address at which we reached it.
    if listens.ip().is_unspecified()
        && let Some((host, port)) = split_address(&server.address)
        && let Ok(mut found) = io.net().resolve(host, port).await
    {
        cold_sort_by_key(&mut found, |it| it.ip() != peer.peer_addr().ip());
        let is_alike = |it: &&SocketAddr| it.is_ipv4() == listens.is_ipv4();
        let asked = found.iter().find(is_alike).or(found.first());
        listens.set_ip(asked.map_or(listens.ip(), SocketAddr::ip));
    }
    welcome.address = multiaddr(listens);
    Ok(Some(welcome))
}
