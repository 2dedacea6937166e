//! Checks that appends stop before they use a disk's reserved free space, and resume once a retention rule frees space.
//!
//! This check runs on a separate server, because other roles need the main servers to keep accepting appends.

use sierradb_io::Prng;
use sierradb_io::sim::{Fault, SimHost};
use sierradb_protocol::{ErrorCode, Value};

use super::pick;
use crate::roles::scratch::{POLL_MS, ScratchServer, TIMEOUT_MS, scratch_violation};
use crate::violation::{CheckResult, require};
use crate::workload::context::{now_ms, sleep_ms};

const RESERVE_BYTES: u64 = 1 << 20;

/// Runs the full-disk test on a new machine, which has the same deliberate bugs enabled as the host `like`.
pub(super) async fn check(like: &SimHost, seed: u64) -> CheckResult {
    let mut server = ScratchServer::start(like, seed, RESERVE_BYTES).await?;
    let result = run(&mut server, &mut Prng::new(seed)).await;
    server.finish(result)
}

async fn run(server: &mut ScratchServer, rng: &mut Prng) -> CheckResult {
    server.request("EAPPEND customer Moved PAYLOAD somewhere").await?;
    let free_bytes = RESERVE_BYTES + rng.between(800_000, 1_200_000);
    server.host.inject(Fault::Fill { free_bytes });
    let append = format!("EAPPEND sensor E PAYLOAD {}", "x".repeat(pick(rng, &[9_000, 25_000])));
    while try_append(server, &append).await? {}

    // Require only half of the reserved space to be free, because index files and checkpoints may use some of it.
    let left_bytes = server.free_bytes().await?;
    require(left_bytes > RESERVE_BYTES / 2, "retention", "reserve-used", || {
        format!("appends have left {left_bytes} bytes of the reserve")
    })?;
    for line in ["EERASE STREAM customer", "ETRIM customer BEFORE 1", "ERETAIN SET sensor AGE 1"] {
        server.request(line).await?;
    }
    let deadline_ms = now_ms() + TIMEOUT_MS;
    while !try_append(server, &append).await? {
        require(now_ms() < deadline_ms, "retention", "stays-full", || {
            format!("the rule has not brought appends back; {left_bytes} bytes were free")
        })?;
        sleep_ms(POLL_MS).await;
    }
    Ok(())
}

/// Sends an append, which must succeed unless the disk is full.
async fn try_append(server: &mut ScratchServer, append: &str) -> CheckResult<bool> {
    match server.client.request(append).await? {
        Value::Error { code: ErrorCode::MisConf, .. } => Ok(false),
        Value::Error { code, text } => {
            Err(scratch_violation(format!("an append got {code} {text}")))
        }
        _ => Ok(true),
    }
}
