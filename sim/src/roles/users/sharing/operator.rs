//! An operator who sends `ACL SHARE` as the manual says: after an upgrade, and after a restore or a recovery that has lost the
//! shared users or updates to them.

use std::collections::BTreeMap;

use sierradb_io::Prng;

use super::changes::request;
use super::{FILE, read_file};
use crate::lane::everything::fleet::Standing;
use crate::oracle::rights::Ending;
use crate::oracle::sharing::{AUXILIARY, View, stored};
use crate::roles::Seat;
use crate::violation::Checked;
use crate::workload::stage::{now_ms, sleep_ms};

/// The delay before `ACL SHARE` is retried.
const RETRY_MS: u64 = 200;

/// How long the operator keeps retrying `ACL SHARE` after fault injection ends. An error from a healthy cluster is not
/// retried, but reported as a violation.
const PATIENCE_MS: u64 = 20_000;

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
pub(in crate::roles) struct Successor {
    machine: usize,
    /// The node's local users, if they still need `ACL SHARE`.
    unshared: Option<View>,
}

/// Initialises the model for a new database, which shares its users automatically.
pub(super) fn begin(seat: &Seat) {
    if seat.spec().settings.is_new_database && !seat.stage.sharing.borrow().has_begun() {
        seat.stage.sharing.borrow_mut().begin(&View::default(), 0);
    }
}

/// Gives some nodes of an upgraded database a user of their own, and shares the users of one node.
pub(super) async fn upgrade(seat: &Seat, draw: &mut Prng) -> Checked<Option<Upgrade>> {
    if seat.spec().settings.is_new_database {
        return Ok(None);
    }
    let (fleet, mut locals) = (seat.fleet(), BTreeMap::new());
    let source = fleet.member(draw.next_u64());
    for machine in fleet.with_standing(Standing::Member).into_iter().filter(|_| draw.chance(2, 3)) {
        let link = seat.connect(machine).await.filter(|_| seat.stage.era() == 0);
        let (Some(mut link), disk) = (link, fleet.machine(machine).disk_changes.get()) else {
            continue;
        };
        let line = format!("ACL SETUSER {AUXILIARY}{machine}");
        if request(seat, &mut link, &line).await? == Ending::Acknowledged {
            locals.insert(machine, disk);
        }
    }
    let is_shared = share(seat, source, 0, &View::default()).await?;
    Ok(is_shared.then_some(Upgrade { source, locals }))
}

/// Retries `ACL SHARE` until it is acknowledged, then initialises the model with `view`. Returns false if it gave up.
///
/// All attempts go to one node, because a delayed attempt on another node could replace the users again.
async fn share(seat: &Seat, machine: usize, era: usize, view: &View) -> Checked<bool> {
    let until_ms = seat.spec().settings.faults_ms.max(now_ms()) + PATIENCE_MS;
    let own = seat.fleet().machine(machine);
    let (disk, is_same) = (own.disk_changes.get(), || seat.stage.era() == era);
    while now_ms() < until_ms && is_same() && own.standing.get() == Standing::Member {
        let link =
            seat.connect(machine).await.filter(|_| is_same() && own.disk_changes.get() == disk);
        if let Some(mut link) = link
            && request(seat, &mut link, "ACL SHARE").await? == Ending::Acknowledged
        {
            seat.stage.count("sharing: shares");
            seat.stage.sharing.borrow_mut().begin(view, now_ms());
            return Ok(true);
        }
        sleep_ms(RETRY_MS).await;
    }
    Ok(false)
}

/// Resets the users model after a restore or recovery, based on the log and the users file of `machine`. If the
/// log has no users, the operator first installs the run's configured files.
pub(in crate::roles) fn begin_era(seat: &Seat, machine: usize) -> Successor {
    let (ghost, mut history) = (seat.stage.world.ghost.borrow(), seat.stage.sharing.borrow_mut());
    let stream = stored::stream(ghost.notes().iter());
    let users = stored::users(&stream);
    if users.is_none() {
        seat.fleet().put_files(machine);
    }
    let file = read_file(seat, machine, FILE);
    let stamp = file.as_deref().and_then(stored::stamp);
    let is_copy_in_log = stream.iter().any(|note| Some(note.id) == stamp);
    let mut successor = Successor { machine, unshared: None };
    history.clear();
    match users.filter(|_| file.is_none() || is_copy_in_log) {
        Some(users) => {
            seat.stage.count("sharing: eras with users");
            history.begin(&View::of(users.values().map(String::as_str)), now_ms());
        }
        None if stamp.is_some() || seat.spec().has_shared_users() => {
            successor.unshared = Some(View::of(file.unwrap_or_default().lines()));
        }
        None => {}
    }
    successor
}

impl Successor {
    /// Sends `ACL SHARE` to the new first node, if its users are not shared yet.
    pub(in crate::roles) async fn share(&self, seat: &Seat) -> Checked {
        let Some(view) = &self.unshared else { return Ok(()) };
        share(seat, self.machine, seat.stage.era(), view).await.map(drop)
    }
}
