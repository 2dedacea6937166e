//! Checks the two slots of a bucket's state file without modifying it.

use std::path::Path;

use sierradb_io::{DiskError, DiskErrorKind, Io, OpenOptions};

use super::report::{FindingLocation, Findings, Problem};
use crate::directory::state_file::{PersistentState, SLOT_LEN, STATE_NAME};
use crate::segment::tolerant_read::TolerantReader;

/// Checks both slots, and returns the state in the newer valid one, if any. An all-zero slot was never written, and is
/// not reported.
pub(super) async fn check(
    io: &Io,
    dir: &Path,
    findings: &mut Findings,
) -> Result<Option<PersistentState>, DiskError> {
    let file = match io.disk().open(&dir.join(STATE_NAME), OpenOptions::READ).await {
        Ok(file) => file,
        Err(error) if error.kind == DiskErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let bytes = TolerantReader::for_rescan().read_bytes(file.as_ref(), 0, 2 * SLOT_LEN).await?;
    let mut newest: Option<PersistentState> = None;
    let mut bad = Vec::new();
    for (slot, content) in (0_u8..).zip(bytes.chunks(SLOT_LEN)) {
        match PersistentState::decode(content) {
            Ok(state) if newest.as_ref().is_none_or(|best| best.generation < state.generation) => {
                newest = Some(state);
            }
            Ok(_) => {}
            Err(_) if content.iter().all(|byte| *byte == 0) => {}
            Err(error) => bad.push((slot, error.to_string())),
        }
    }
    if newest.is_none() && !bad.is_empty() {
        findings.add_repairable(FindingLocation::BUCKET, Problem::State);
    } else {
        // A crash during a write can leave one slot invalid. The other slot is then used.
        for (slot, cause) in bad {
            findings.add_repairable(FindingLocation::BUCKET, Problem::StateSlot { slot, cause });
        }
    }
    Ok(newest)
}
