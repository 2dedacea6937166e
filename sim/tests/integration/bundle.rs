//! Tests that the simulator can read and check the output of `sierradb debug-bundle`.

use std::path::Path;

use serde_json::{Value, json};
use sierradb::internal::Engine;
use sierradb::{DatabaseOptions, Transaction};
use sierradb_io::sim::{SimHost, run};
use sierradb_protocol::id::default_partition_key;
use sierradb_server::bundle::{BundleArgs, BundleData, Redaction, run_debug_bundle};
use sim::bundle::load::Bundle;
use sim::bundle::record::RecordedRequest;
use uuid::Uuid;

use crate::fixtures::{new_event, small};

pub(crate) const DIR: &str = "/data";
const OUT: &str = "/report.tar.zst";
const APPENDS: u128 = 30;

/// Appends to a store, and returns the request log lines that a server would have written.
async fn fill(host: &SimHost) -> Vec<Value> {
    let options = DatabaseOptions { partition_count: 2, segment_size_bytes: 64 << 10, ..small(1) };
    let store = Engine::open_with(host.boot(), Path::new(DIR), options).await.expect("it opens");
    let mut ops = Vec::new();
    for number in 1..=APPENDS {
        let key = default_partition_key(b"orders");
        let event = new_event(Uuid::from_u128(number), "orders", 4_000);
        let append = Transaction::new(key, key, vec![event]).expect("it is small");
        let result = store.append_events(append).await.expect("the disk is healthy");
        ops.push(json!({
            "t_us": 1_000 * ops.len(),
            "conn": 1,
            "cmd": "EAPPEND",
            "outcome": "ok",
            "partition": result.partition_id.get(),
            "sequence": result.first_partition_sequence,
            "versions": result.stream_versions().collect::<Vec<_>>(),
            "ids": [Uuid::from_u128(number).to_string()],
        }));
    }
    ops
}

/// Returns a bundle of the data directory of `host`, which must be powered off.
pub(crate) async fn pack(host: &SimHost, redact: Redaction) -> Vec<u8> {
    let args = BundleArgs {
        dir: DIR.to_owned(),
        out: OUT.to_owned(),
        data: BundleData::Full,
        redact,
        server: None,
        config: None,
        log_file: None,
        log: "1MiB".parse().expect("a size"),
    };
    assert_eq!(run_debug_bundle(&host.boot(), &args).await.expect("stdout is open"), 0);
    host.current_image(OUT).expect("it was written")
}

#[test]
fn debug_bundle_check_detects_an_acknowledged_event_missing_from_the_log() {
    let (packed, ops) = run(5, |host| async move {
        host.make_dir(Path::new(DIR));
        let ops = fill(&host).await;
        host.kill();
        (pack(&host, Redaction::Payloads).await, ops)
    });
    let bundle = Bundle::read(&packed).expect("its hashes hold");
    let ops: Vec<RecordedRequest> =
        ops.into_iter().map(|op| serde_json::from_value(op).expect("it is one")).collect();
    let mut log = bundle.read_log();
    assert_eq!(log.check_acks(&ops), Ok(APPENDS.try_into().expect("they are few")));
    assert!(bundle.check_recovery().expect("a crash in a start changes nothing") > 20);
    log.events.remove(&17);
    assert_eq!(log.check_acks(&ops).expect_err("an event is gone").signature, "acked/lost");
}
