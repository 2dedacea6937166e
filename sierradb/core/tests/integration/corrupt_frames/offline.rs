//! Tests of the offline repairs with corrupt indexes, manifests and markers.

use std::assert_matches;

use sierradb::OpenError;
use sierradb::repair::{find_manifest, finish_repair, rebuild_manifest};
use sierradb_io::sim::{CrashKind, CrashPoint, MetadataOrder, SimConfig, run_with};

use super::*;

#[test]
fn a_lost_last_event_is_reported_although_an_earlier_index_is_corrupt() {
    run(1, |host| async move {
        let options = DatabaseOptions { partition_count: 2, ..no_reserve_options() };
        let (io, db) = boot_and_open(&host, options).await;
        append(&db, 0..80).await;
        let last = *frames(&host, 2).last().unwrap();
        for id in 1..=80 {
            let event = new_event(id, "other", vec![7; 1000]);
            let key = Uuid::from_u128(1 << 46); // partition 1
            let other = Transaction::new(key, key, vec![event]).unwrap();
            db.append_events(other).await.unwrap();
        }
        wait_sealed(&io, &db).await;
        db.close().await;
        corrupt_frame(&host, 2, last);
        host.put_file(segment(1).with_extension("idx"), &[7; 8_192]);
        let found = find_holes(&host.boot(), Path::new(DIR), 0).await.unwrap();
        let lost =
            found.partitions.iter().map(|it| (it.partition_id, it.first_sequence, it.events));
        assert_eq!(Vec::from_iter(lost), [(0, 79, 1)]);
    });
}

#[test]
fn a_corrupt_manifest_is_kept_if_the_power_fails_while_it_is_rebuilt() {
    for seed in 0..60 {
        let config = SimConfig { metadata: MetadataOrder::Loose, ..SimConfig::default() };
        run_with(seed, config, |host| async move {
            let ((io, db), dir) = (open(&host).await, Path::new(DIR));
            append(&db, 0..1).await;
            db.close().await;
            host.put_file(dir.join("manifest"), b"corrupt");
            let before = host.disk_op_count();
            let plan = find_manifest(&io, dir).await.unwrap();
            let reads = host.disk_op_count() - before;
            host.crash_at(CrashPoint::Completion(reads + seed % 10), CrashKind::Power);
            host.until_crash(rebuild_manifest(&io, dir, &plan)).await;
            let files = ["manifest", "manifest.damaged"].map(|it| host.current_image(dir.join(it)));
            assert!(files.contains(&Some(b"corrupt".to_vec())), "seed {seed}");
        });
    }
}

#[test]
fn a_corrupt_repair_marker_keeps_the_database_closed() {
    run(1, |host| async move {
        let ((io, db), dir) = (open(&host).await, Path::new(DIR));
        append(&db, 0..1).await;
        db.close().await;
        host.put_file(segment(1).with_file_name("replacing"), &[7; 32]);
        let finished = finish_repair(&io, dir, 0).await;
        assert_matches!(finished, Err(RepairError::Interrupted { .. }));
        let error = Engine::open_with(io, dir, no_reserve_options()).await.err();
        assert_matches!(error, Some(OpenError::Repairing { .. }));
    });
}
