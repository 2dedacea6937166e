//! An application that needs appends to succeed while a majority is up.

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;

use super::{Script, Seat, Timed};
use crate::mutants::Mutant;
use crate::spec::RunSpec;
use crate::violation::Checked;

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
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
