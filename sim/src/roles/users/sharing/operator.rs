//! An operator who sends `ACL SHARE` as the manual says: after an upgrade, and after a restore or a recovery that has lost the
//! shared users or updates to them.

use std::collections::BTreeMap;

use sierradb_io::Prng;

use super::changes::request;
use super::{FILE, read_file};
use crate::lane::everything::fleet::MemberStatus;
use crate::oracle::acl::ChangeOutcome;
use crate::oracle::shared_users::{AUXILIARY, UserGrants, storage};
use crate::roles::ActorEnv;
use crate::violation::CheckResult;
use crate::workload::context::{now_ms, sleep_ms};

const RETRY_MS: u64 = 200;

/// How long the operator keeps retrying `ACL SHARE` after fault injection ends. An error from a healthy cluster is not
/// retried, but reported as a violation.
const TIMEOUT_MS: u64 = 20_000;

/// An upgraded database whose users have been shared.
#[derive(Debug)]
pub(super) struct Upgrade {
    /// The machine whose users were shared.
    pub(super) source: usize,
    /// The machines on which a local user was created, each with its count of disk replacements at that time.
    pub(super) locals: BTreeMap<usize, u32>,
}

/// The first node after a restore or a recovery.
#[derive(Debug)]
pub(in crate::roles) struct RestoredNode {
    machine: usize,
    /// The node's local users, if they still need `ACL SHARE`.
    unshared: Option<UserGrants>,
}

/// Initialises the model for a new database, which shares its users automatically.
pub(super) fn init_model(env: &ActorEnv) {
    if env.spec().settings.is_new_database && !env.ctx.sharing.borrow().has_begun() {
        env.ctx.sharing.borrow_mut().begin(&UserGrants::default(), 0);
    }
}

/// Gives some nodes of an upgraded database a user of their own, and shares the users of one node.
pub(super) async fn upgrade(env: &ActorEnv, rng: &mut Prng) -> CheckResult<Option<Upgrade>> {
    if env.spec().settings.is_new_database {
        return Ok(None);
    }
    let (fleet, mut locals) = (env.fleet(), BTreeMap::new());
    let source = fleet.member(rng.next_u64());
    for machine in fleet.with_status(MemberStatus::Member).into_iter().filter(|_| rng.chance(2, 3))
    {
        let link = env.connect(machine).await.filter(|_| env.ctx.era() == 0);
        let (Some(mut link), disk) = (link, fleet.machine(machine).disk_changes.get()) else {
            continue;
        };
        let line = format!("ACL SETUSER {AUXILIARY}{machine}");
        if request(env, &mut link, &line).await? == ChangeOutcome::Acknowledged {
            locals.insert(machine, disk);
        }
    }
    let is_shared = share(env, source, 0, &UserGrants::default()).await?;
    Ok(is_shared.then_some(Upgrade { source, locals }))
}

/// Retries `ACL SHARE` until it is acknowledged, then initialises the model with `view`. Returns false if it gave up.
///
/// All attempts go to one node, because a delayed attempt on another node could replace the users again.
async fn share(env: &ActorEnv, machine: usize, era: usize, view: &UserGrants) -> CheckResult<bool> {
    let until_ms = env.spec().settings.faults_ms.max(now_ms()) + TIMEOUT_MS;
    let own = env.fleet().machine(machine);
    let (disk, is_same) = (own.disk_changes.get(), || env.ctx.era() == era);
    while now_ms() < until_ms && is_same() && own.status.get() == MemberStatus::Member {
        let link =
            env.connect(machine).await.filter(|_| is_same() && own.disk_changes.get() == disk);
        if let Some(mut link) = link
            && request(env, &mut link, "ACL SHARE").await? == ChangeOutcome::Acknowledged
        {
            env.ctx.count("sharing: shares");
            env.ctx.sharing.borrow_mut().begin(view, now_ms());
            return Ok(true);
        }
        sleep_ms(RETRY_MS).await;
    }
    Ok(false)
}

/// Resets the users model after a restore or recovery, based on the log and the users file of `machine`. If the
/// log has no users, the operator first installs the run's configured files.
pub(in crate::roles) fn begin_era(env: &ActorEnv, machine: usize) -> RestoredNode {
    let (disk_log, mut history) = (env.ctx.world.disk_log.borrow(), env.ctx.sharing.borrow_mut());
    let stream = storage::user_notes(disk_log.notes().iter());
    let users = storage::replay_users(&stream);
    if users.is_none() {
        env.fleet().install_files(machine);
    }
    let file = read_file(env, machine, FILE);
    let stamp = file.as_deref().and_then(storage::last_applied_id);
    let is_copy_in_log = stream.iter().any(|note| Some(note.id) == stamp);
    let mut successor = RestoredNode { machine, unshared: None };
    history.clear();
    match users.filter(|_| file.is_none() || is_copy_in_log) {
        Some(users) => {
            env.ctx.count("sharing: eras with users");
            history.begin(&UserGrants::parse(users.values().map(String::as_str)), now_ms());
        }
        None if stamp.is_some() || env.spec().has_shared_users() => {
            successor.unshared = Some(UserGrants::parse(file.unwrap_or_default().lines()));
        }
        None => {}
    }
    successor
}

impl RestoredNode {
    /// Sends `ACL SHARE` to the new first node, if its users are not shared yet.
    pub(in crate::roles) async fn share(&self, env: &ActorEnv) -> CheckResult {
        let Some(view) = &self.unshared else { return Ok(()) };
        share(env, self.machine, env.ctx.era(), view).await.map(drop)
    }
}
