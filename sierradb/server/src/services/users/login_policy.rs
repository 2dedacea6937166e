//! Keeps a node from allowing more anonymous access than the rest of its cluster.
//!
//! Users defined in the settings are never shared, and an upgraded cluster shares no users. So a new node asks its
//! peers for their login policy before it serves clients. If they require a login and this node would not, it copies
//! the users of one peer and requires a login too. A node that has served clients before follows `login_record`.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use sierradb_cluster::{AnonymousAccess, AuthSource, AuthSummary, Node, PeerAuth};
use sierradb_io::{Io, NodeId};

use crate::base::config::Config;
use crate::base::start_error::StartError;
use crate::data::store::Store;
use crate::services::users::{Users, login_record, sync_task};

const PEER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a new node waits for the remaining peers' login policies if one peer is known to allow anonymous access.
const PEER_POLICY_TIMEOUT: Duration = Duration::from_secs(2);

const USERS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The login policy that this server publishes to other nodes.
struct LocalLoginPolicy {
    users: Arc<Users>,
    wants_certificates: bool,
    /// The cached digest of the users, as `(generation, digest)`.
    digest: Mutex<Option<(u64, u64)>>,
}

/// A new node's next action: wait for its peers, serve clients, or first copy a stricter peer's login policy.
#[derive(Debug, PartialEq, Eq)]
enum StartupAction {
    Wait,
    Serve,
    CopyFrom(NodeId),
}

/// Waits until this node may serve clients, and publishes its login policy to the other nodes.
///
/// # Errors
/// Fails if settings that the server cannot change would leave it more permissive than its peers, or if its users
/// cannot be saved.
pub(crate) async fn check_access(
    io: &Io,
    config: &Config,
    store: &Store,
    users: &Arc<Users>,
) -> Result<(), StartError> {
    let Some(node) = store.node() else {
        return Ok(login_record::check_at_startup(users, store).await?);
    };
    let logins = LocalLoginPolicy::new(config, users);
    // Founding nodes wait for each other's login policy, so each must publish its own first to avoid a deadlock.
    if node.is_founder() {
        node.publish_auth(logins.clone());
    }
    if node.is_auth_unchecked() {
        let mut stricter = find_stricter_peer(io, node, logins.summary().anonymous).await;
        // The users may have been shared or changed since this node read the log. A peer does not send shared users, so
        // copying only its restriction would lock them out.
        if let Some((peer, _)) = stricter
            && sync_task::catch_up_with(users, store, peer).await?
        {
            stricter = find_stricter_peer(io, node, logins.summary().anonymous).await;
        }
        if let Some((peer, lines)) = stricter {
            let summary = node.auth_summary_of(peer);
            let is_limited = summary.is_some_and(|it| it.anonymous == AnonymousAccess::Limited);
            let wanted =
                if is_limited { AnonymousAccess::Limited } else { AnonymousAccess::Refused };
            adopt_peer_policy(config, users, peer.0 - 1, wanted, lines).await?;
        }
        node.mark_auth_checked();
    }
    node.publish_auth(logins);
    Ok(login_record::check_at_startup(users, store).await?)
}

/// Waits for the peers' login policies. Returns a peer that restricts anonymous clients more than `own`, and its ACL
/// lines.
async fn find_stricter_peer(
    io: &Io,
    node: &Node,
    own: AnonymousAccess,
) -> Option<(NodeId, String)> {
    let (began, mut is_told) = (io.clock().now(), false);
    loop {
        let waited = io.clock().now().since(began);
        let anonymous = |(peer, access)| match access {
            PeerAuth::Reported(access) => (peer, Some(access.anonymous)),
            PeerAuth::Unknown => (peer, None),
        };
        let peers: Vec<_> = node.peer_auth().into_iter().map(anonymous).collect();
        match choose_action(own, &peers, waited) {
            StartupAction::Serve => return None,
            StartupAction::CopyFrom(peer) if let Some(lines) = node.users_of(peer) => {
                return Some((peer, lines));
            }
            StartupAction::CopyFrom(_) | StartupAction::Wait => {}
        }
        if waited >= PEER_POLICY_TIMEOUT && !std::mem::replace(&mut is_told, true) {
            tracing::warn!(
                target: "sierradb_server::member::access",
                "this new node requires no login, so it will not serve clients until another node reports whether the cluster requires one; check that the other nodes are up"
            );
        }
        io.sleep(PEER_POLL_INTERVAL).await;
    }
}

fn choose_action(
    own: AnonymousAccess,
    peers: &[(NodeId, Option<AnonymousAccess>)],
    waited: Duration,
) -> StartupAction {
    let told = || peers.iter().filter_map(|(peer, anonymous)| Some(((*anonymous)?, *peer)));
    match told().min_by_key(|(anonymous, peer)| (std::cmp::Reverse(*anonymous), *peer)) {
        Some((anonymous, peer)) if anonymous > own => StartupAction::CopyFrom(peer),
        _ if own == AnonymousAccess::Refused || told().count() == peers.len() => {
            StartupAction::Serve
        }
        Some(_) if waited >= PEER_POLICY_TIMEOUT => StartupAction::Serve,
        _ => StartupAction::Wait,
    }
}

async fn adopt_peer_policy(
    config: &Config,
    users: &Arc<Users>,
    peer: u32,
    wanted: AnonymousAccess,
    lines: String,
) -> Result<(), StartError> {
    let refused = |cause: String| StartError::Config {
        text: format!(
            "node {peer} refuses or limits clients that have not logged in, but this new node would not: {cause}"
        ),
    };
    // Do not modify a configured users file, because other nodes may share it.
    if let Some(path) = &config.users_file {
        return Err(refused(format!(
            "set auth.password, or add the line `user default off` to {}",
            path.display()
        )));
    }
    let stored = match wanted {
        AnonymousAccess::Limited => Arc::clone(users).adopt_anonymous_limits(lines).await,
        AnonymousAccess::Unlimited | AnonymousAccess::Refused => {
            Arc::clone(users).adopt_required_login(lines).await
        }
    };
    stored.map_err(|error| refused(error.to_string()))?;
    tracing::warn!(
        target: "sierradb_server::member::access",
        "node {peer} refuses or limits clients that have not logged in, so this new node does too. The users were copied from that node. If clients log in with auth.password, set that here and restart this node"
    );
    Ok(())
}

/// Publishes changes of the users to the other nodes, and warns if a line makes this node more permissive than they
/// are. Never returns.
pub(crate) async fn publish_policy_loop(io: &Io, config: &Config, users: &Arc<Users>, node: &Node) {
    let logins = LocalLoginPolicy::new(config, users);
    // Start with `published` as `None`, so that the first iteration publishes any user changes made since startup.
    let (mut published, mut was_exposed) = (None, false);
    loop {
        io.sleep(USERS_POLL_INTERVAL).await;
        let access = logins.summary();
        if published.replace(access) != Some(access) {
            node.publish_auth(logins.clone());
        }
        let own = access.anonymous;
        let is_stricter =
            |access: &PeerAuth| matches!(access, PeerAuth::Reported(it) if it.anonymous > own);
        let stricter = node.peer_auth().into_iter().find(|(_, access)| is_stricter(access));
        let stricter =
            stricter.filter(|_| users.anonymous_user().is_some_and(|it| !it.is_implicit()));
        let stricter = stricter.filter(|_| !users.is_local_only());
        if let Some((peer, _)) = stricter.as_ref().filter(|_| !was_exposed) {
            tracing::warn!(
                target: "sierradb_server::member::access",
                "the default user of this node is defined with nopass, but node {} is stricter: anyone who can reach this node can read the cluster's events. Set auth.password here, or create the same users and run ACL SETUSER default off",
                peer.0 - 1
            );
        }
        was_exposed = stricter.is_some();
    }
}

impl LocalLoginPolicy {
    fn new(config: &Config, users: &Arc<Users>) -> Arc<Self> {
        let (users, wants_certificates) = (Arc::clone(users), config.requires_client_cert());
        Arc::new(Self { users, wants_certificates, digest: Mutex::new(None) })
    }
}

impl AuthSource for LocalLoginPolicy {
    fn summary(&self) -> AuthSummary {
        let generation = self.users.generation();
        let anonymous = match self.users.anonymous_user().filter(|_| !self.wants_certificates) {
            Some(user) if user.is_unlimited() => AnonymousAccess::Unlimited,
            Some(_) => AnonymousAccess::Limited,
            None => AnonymousAccess::Refused,
        };
        let mut known = self.digest.lock().unwrap_or_else(PoisonError::into_inner);
        known.take_if(|(of, _)| *of != generation);
        let (_, users_digest) = *known.get_or_insert_with(|| (generation, self.users.digest()));
        AuthSummary { anonymous, users_digest, shared: self.users.sharing_summary() }
    }

    fn users(&self) -> String {
        self.users.export()
    }
}

#[cfg(test)]
mod tests {
    use super::AnonymousAccess::{Limited, Refused, Unlimited};
    use super::*;
    use crate::base::config::{self, ConfigFile, MachineInfo};

    #[test]
    fn new_node_allows_anonymous_clients_only_if_its_peers_do() {
        let (now, late) = (Duration::ZERO, PEER_POLICY_TIMEOUT);
        let cases = [
            (Unlimited, [None, None], late, StartupAction::Wait),
            (Unlimited, [Some(Unlimited), None], now, StartupAction::Wait),
            (Unlimited, [Some(Unlimited), None], late, StartupAction::Serve),
            (Unlimited, [Some(Unlimited), Some(Unlimited)], now, StartupAction::Serve),
            (Unlimited, [Some(Unlimited), Some(Refused)], now, StartupAction::CopyFrom(NodeId(2))),
            (Unlimited, [Some(Limited), None], now, StartupAction::CopyFrom(NodeId(1))),
            (Limited, [Some(Limited), Some(Limited)], now, StartupAction::Serve),
            (Limited, [Some(Refused), Some(Refused)], now, StartupAction::CopyFrom(NodeId(1))),
            (Refused, [None, None], now, StartupAction::Serve),
        ];
        for (own, [first, second], waited, expected) in cases {
            let peers = [(NodeId(1), first), (NodeId(2), second)];
            assert_eq!(choose_action(own, &peers, waited), expected, "{own:?} {peers:?}");
        }
    }

    #[test]
    fn new_node_fails_to_start_rather_than_edit_a_permissive_shared_users_file() {
        const USERS: &[u8] = b"user default on nopass ~* +@all\n";
        sierradb_io::sim::run(0, |host| async move {
            let io = host.boot();
            host.make_dir("/shared");
            host.put_file("/shared/users.acl", USERS);
            let text = "dir = '/data'\nauth.users_file = '/shared/users.acl'".to_owned();
            let file = Some(ConfigFile { name: "test.toml".to_owned(), text });
            let sources = config::Sources { file, ..config::Sources::default() };
            let machine = MachineInfo { cores: 2, process_id: 1, ..MachineInfo::default() };
            let settings = config::check(config::load(&sources).unwrap(), &machine).unwrap();
            let users = Arc::new(Users::load(&io, &settings).await.unwrap());

            let lines = "user default off\n".to_owned();
            let error = adopt_peer_policy(&settings, &users, 1, Refused, lines)
                .await
                .unwrap_err()
                .to_string();
            assert!(error.ends_with("`user default off` to /shared/users.acl"), "{error}");
            assert_eq!(host.current_image("/shared/users.acl").unwrap(), USERS);
        });
    }
}
