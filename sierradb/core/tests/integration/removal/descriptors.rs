//! A lack of file descriptors delays the work on sealed segments, and is never taken for corruption.

use std::assert_matches;
use std::time::Duration;

use sierradb::internal::removal::Removal;
use sierradb::{ReadError, ReadRange};
use sierradb_io::DiskOp;
use sierradb_io::sim::{Fault, OpFault, SimConfig, Target};

use super::world::{PARTITION, World, file};

const EMFILE: i32 = 24;

/// Runs `test` while the file `name` is closed, and cannot be opened for 25 seconds of attempts.
fn without_descriptors(name: &str, test: impl AsyncFnOnce(&mut World)) {
    let config = SimConfig { least_knobs: &["disk.closable_files"], ..SimConfig::default() };
    sierradb_io::sim::run_with(1, config, |host| async move {
        let mut world = World::new(host, 1).await;
        world.fill(150).await;
        world.close_and_verify().await;
        world.restart().await;
        world.db.scrub_now();
        world.idle().await;
        assert!(world.host.open_handles() <= 9, "{} files are open", world.host.open_handles());
        for after in 0..2_500 {
            let (target, fault) = (Target::Path(file(name).into()), OpFault::Errno(EMFILE));
            world.host.inject(Fault::On { op: DiskOp::Open, target, after, fault });
        }
        test(&mut world).await;
        assert_eq!(world.db.damaged_places(), []);
    });
}

#[test]
fn the_scrub_repeats_a_segment_whose_files_it_could_not_open() {
    for name in ["0000000001.seg", "0000000001.idx"] {
        without_descriptors(name, async |world| {
            world.db.scrub_now();
            for passes in [1, 2] {
                world.io.sleep(Duration::from_secs(15)).await;
                assert_eq!(world.db.scrub_stats().passes, passes, "{name}");
            }
        });
    }
}

#[test]
fn an_erasure_stays_pending_until_its_segment_can_be_opened() {
    without_descriptors("0000000001.seg", async |world| {
        world.remove(Removal::Erase, |it| it.partition_sequence == 0).await;
        assert!(!world.is_redacted().await);
        world.io.sleep(Duration::from_secs(60)).await;
        world.check_all().await;
    });
}

#[test]
fn a_read_that_cannot_open_an_index_fails_with_the_disk_error() {
    without_descriptors("0000000001.idx", async |world| {
        let error = world.db.read_partition(PARTITION, ReadRange::from(5, 1)).await.unwrap_err();
        assert_matches!(&error, ReadError::Disk { source, .. } if source.lacks_handles());
    });
}
