//! An administrator who changes users, and the clients that log in as them.

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;

use super::{Script, Seat, Timed};
use crate::mutants::{Mutant, server};
use crate::spec::RunSpec;
use crate::violation::Checked;

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    server("later_streams_unjudged", "permissions are checked only for the first stream of a transaction", 20),
    server("event_unjudged", "EGET returns an event without checking permissions for its stream", 20),
    server("rights_of_login_kept", "a connection keeps the permissions that it had at login", 20),
    server("subscription_outlives_right", "a subscription continues after its permission is revoked", 20),
    server("users_not_synced", "a change to a user is acknowledged before it is durable", 20),
];

/// One step of this role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step;

pub(super) fn draw(_draw: &mut Prng, _spec: &mut RunSpec) -> Vec<Script<Step>> {
    Vec::new()
}

pub(super) async fn play(_seat: &Seat, _script: &[Timed<Step>]) -> Checked {
    Ok(())
}
