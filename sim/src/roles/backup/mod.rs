//! An operator who backs up and restores.

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;

use super::{Script, Seat, Timed};
use crate::mutants::{Mutant, server};
use crate::spec::RunSpec;
use crate::violation::Checked;

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    server("ends_read_one_by_one", "a backup reads the ends of the buckets at different times", 20),
    server("moment_not_confirmed", "a cluster backup does not confirm that its snapshot is consistent", 100),
    server("copy_not_synced", "a backup completes before its files are synced", 20),
    server("manifest_before_logs", "a partly restored directory can be opened", 20),
    server("history_kept", "a restored database keeps the identity of the original", 5),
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
