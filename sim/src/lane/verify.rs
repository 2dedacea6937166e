//! Verifies a store by reading it back: the last sequences and stream versions after each start, and all data at the
//! end of a simulation.

use std::collections::BTreeMap;

use sierradb::internal::Engine;
use sierradb_io::Prng;

use crate::config::FaultClass;
use crate::disk_observer::DiskObserver;
use crate::history::StreamKey;
use crate::oracle::index_scan;
use crate::reader::indexes;
use crate::violation::CheckResult;
use crate::workload::checks::Oracle;
use crate::workload::client::Client;

/// Number of events requested per scan in the full check.
const SCAN_COUNT: usize = 256;

/// Checks the last sequence of every partition, and the last version of every stream, that a client has observed.
///
/// # Errors
/// Fails if the store reports an earlier position than a client has seen.
pub async fn check_heads(world: &Oracle, db: &Engine, watch: &DiskObserver) -> CheckResult {
    let client = Client::new(world, db, watch, Prng::new(0));
    let partitions: Vec<u16> =
        world.ledger.borrow().partitions().map(|(partition, _)| partition).collect();
    for partition in partitions {
        client.partition_end(partition)?;
    }
    let streams: Vec<StreamKey> =
        world.ledger.borrow().streams().map(|(stream, _)| stream.clone()).collect();
    for stream in streams {
        client.stream_end(&stream).await?;
    }
    Ok(())
}

/// Looks up at most `by_id` evenly sampled event ids, including ids that were never stored, and scans every partition
/// and stream. Without a limit on the ids, it also checks the index files.
///
/// # Errors
/// Fails if a result differs from the model, or from the events that the simulator's own log parser finds on disk.
pub async fn check_all_data(
    world: &Oracle,
    db: &Engine,
    watch: &DiskObserver,
    by_id: usize,
) -> CheckResult {
    let client = Client::new(world, db, watch, Prng::new(0));
    let is_exact = world.expects_all_readable();
    let (ids, counts) = {
        let (ledger, mut disk_log) = (world.ledger.borrow(), world.disk_log.borrow_mut());
        if world.trouble != FaultClass::Lying {
            disk_log.read_new_frames(&world.host, &ledger)?;
            for (id, place) in ledger.positions() {
                disk_log.check_position(id, place)?;
            }
        }
        (ledger.ids().to_vec(), disk_log.next_positions().sequences().clone())
    };
    if by_id == usize::MAX {
        indexes::check(&world.host, &mut |_| ())?;
    }
    let step = ids.len().div_ceil(by_id.max(1)).max(1);
    for id in ids.into_iter().step_by(step) {
        let found = client.read_event(id).await?;
        if let Some(found) = found.filter(|_| is_exact) {
            index_scan::check_lookup(&world.disk_log.borrow(), id, found.as_ref())?;
        }
    }
    check_partitions(world, &client, &counts, is_exact).await?;
    check_streams(world, &client, is_exact).await
}

async fn check_partitions(
    world: &Oracle,
    client: &Client<'_>,
    counts: &BTreeMap<u16, u64>,
    is_exact: bool,
) -> CheckResult {
    for (partition, stored) in counts {
        let end = client.partition_end(*partition)?;
        if let Some(end) = end.filter(|_| is_exact) {
            index_scan::check_partition_end(&world.disk_log.borrow(), *partition, end)?;
        }
        let mut next = 0;
        while let Some((end, has_more)) =
            client.scan_partition(*partition, next, SCAN_COUNT, false).await?
        {
            next = end;
            if !has_more {
                break;
            }
        }
        if is_exact {
            index_scan::check_scan_len(&format!("partition {partition}"), *stored, next)?;
        }
        client.scan_partition(*partition, 0, SCAN_COUNT, true).await?;
    }
    Ok(())
}

async fn check_streams(world: &Oracle, client: &Client<'_>, is_exact: bool) -> CheckResult {
    let streams = world.disk_log.borrow().next_positions().versions().clone();
    for (stream, stored) in &streams {
        let end = client.stream_end(stream).await?;
        if let Some(end) = end.filter(|_| is_exact) {
            index_scan::check_stream_end(&world.disk_log.borrow(), stream, end)?;
        }
        let mut next = 0;
        while let Some((end, has_more)) =
            client.scan_stream(stream, next, SCAN_COUNT, false).await?
        {
            next = end;
            if !has_more {
                break;
            }
        }
        if is_exact {
            index_scan::check_scan_len(&format!("stream {stream:?}"), *stored, next)?;
        }
        client.scan_stream(stream, 0, SCAN_COUNT, true).await?;
    }
    Ok(())
}
