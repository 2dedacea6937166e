use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::sim::{Latency, SimHost, YieldRate, run_with};
use crate::{File, OpenOptions};

const LOG: &str = "/log";

fn config(permille: u32) -> SimConfig {
    let survival = SurvivalRate::Permille(permille);
    SimConfig { survival, yields: YieldRate::Never, ..SimConfig::default() }
}

async fn open(host: &SimHost) -> Arc<dyn File> {
    host.boot().disk().open(Path::new(LOG), OpenOptions::WRITE).await.unwrap()
}

async fn write(file: &Arc<dyn File>, byte: u8, offset: u64, len: usize) {
    file.write_all_at(vec![Bytes::from(vec![byte; len])], offset).await.unwrap();
}

/// Runs `work` on a file of 4 KiB of zeros and cuts the power, for many seeds. Returns the distinct surviving contents.
fn surviving_contents<F: Future<Output = ()>>(
    config: &SimConfig,
    work: impl Fn(Arc<dyn File>) -> F,
) -> BTreeSet<Vec<u8>> {
    let work = &work;
    let one = |seed| {
        run_with(seed, config.clone(), |host| async move {
            host.put_file(LOG, &[0; 4_096]);
            work(open(&host).await).await;
            host.power_loss();
            host.durable_image(LOG).unwrap()
        })
    };
    (0..60).map(one).collect()
}

#[test]
fn power_loss_leaves_each_unsynced_sector_at_an_independently_chosen_version() {
    let found = surviving_contents(&config(500), |file| async move {
        write(&file, 1, 0, 4_096).await;
        write(&file, 2, 256, 3_584).await;
        write(&file, 3, 1_024, 512).await;
    });
    assert!(found.len() > 50, "{} different images", found.len());
    let mut thirds = BTreeSet::new();
    for image in &found {
        for (number, sector) in image.chunks(512).enumerate() {
            let distinct: BTreeSet<u8> = sector.iter().copied().collect();
            let is_edge = number == 0 || number == 7;
            assert!(distinct.len() == 1 || is_edge && distinct == BTreeSet::from([1, 2]));
        }
        thirds.insert(image[1_024]);
    }
    assert_eq!(thirds, BTreeSet::from([0, 1, 2, 3]));
}

#[test]
fn a_4_kib_sector_survives_or_is_lost_as_a_whole() {
    let config = SimConfig { sector_bytes: 4_096, ..config(500) };
    let found = surviving_contents(&config, |file| async move { write(&file, 1, 0, 4_096).await });
    assert_eq!(found, BTreeSet::from([vec![0; 4_096], vec![1; 4_096]]));
}

#[test]
fn power_loss_keeps_no_unsynced_data_at_0_percent_survival_and_all_at_100() {
    let work = |file: Arc<dyn File>| async move {
        write(&file, 1, 0, 4_096).await;
        file.set_len(5_000).await.unwrap();
    };
    assert_eq!(surviving_contents(&config(0), work), BTreeSet::from([vec![0; 4_096]]));
    let mut all = vec![1; 4_096];
    all.resize(5_000, 0);
    assert_eq!(surviving_contents(&config(1_000), work), BTreeSet::from([all]));
}

#[test]
fn a_sector_may_hold_garbage_if_torn_writes_are_enabled() {
    let config = SimConfig { sectors: SectorWrites::Torn, ..config(700) };
    let found = surviving_contents(&config, |file| async move { write(&file, 1, 0, 4_096).await });
    let is_garbage = |sector: &[u8]| sector != [0; 512] && sector != [1; 512];
    assert!(found.iter().any(|image| image.chunks(512).any(is_garbage)));
}

#[test]
fn power_loss_may_keep_the_new_file_length_but_lose_the_appended_data() {
    let found =
        surviving_contents(&config(500), |file| async move { write(&file, 1, 4_096, 512).await });
    let kinds: BTreeSet<(usize, u8)> =
        found.iter().map(|image| (image.len(), image.last().copied().unwrap())).collect();
    // Three outcomes are possible: the new length and the data survive, only the length survives, or the file keeps its
    // old length, which hides the data.
    assert_eq!(kinds, BTreeSet::from([(4_608, 1), (4_608, 0), (4_096, 0)]));
}

#[test]
fn data_cut_off_by_a_power_loss_does_not_reappear_when_the_file_is_extended() {
    run_with(1, config(500), |host| async move {
        host.put_file(LOG, &[0; 100]);
        for _ in 0..40 {
            write(&open(&host).await, 1, 100, 5_000).await;
            host.power_loss();
            if host.durable_image(LOG).unwrap().len() == 100 {
                let file = open(&host).await;
                file.set_len(6_000).await.unwrap();
                file.sync_data().await.unwrap();
                assert_eq!(host.durable_image(LOG).unwrap(), [0; 6_000]);
                host.kill();
            }
            host.truncate_file(LOG, 100);
            host.put_file(LOG, &[0; 100]);
        }
    });
}

#[test]
fn a_power_loss_may_undo_a_truncation() {
    let found = surviving_contents(&config(500), |file| async move {
        write(&file, 1, 0, 4_096).await;
        file.sync_data().await.unwrap();
        file.set_len(1_000).await.unwrap();
    });
    assert!(found.contains(&vec![1; 1_000]));
    let undone = |image: &Vec<u8>| image.len() == 4_096 && image[1_024..].contains(&1);
    assert!(found.iter().any(undone));
}

#[test]
fn unwritten_space_holds_zeros_or_garbage_as_configured() {
    let work = |file: Arc<dyn File>| async move {
        file.allocate(64 << 10).await.unwrap();
        write(&file, 1, 4_096, 100).await;
        file.sync_data().await.unwrap();
    };
    let clean = surviving_contents(&config(0), work);
    assert_eq!(clean.len(), 1);
    assert!(clean.iter().all(|image| image[4_196..].iter().all(|byte| *byte == 0)));
    let soiled = SimConfig { unwritten: UnwrittenSpace::Garbage, ..config(0) };
    let soiled = surviving_contents(&soiled, work);
    assert!(soiled.len() > 20);
    for image in &soiled {
        assert_eq!(image.len(), 64 << 10);
        assert_eq!(image[4_096..4_196], [1; 100], "what was written stays");
    }
    let at_its_end = |image: &Vec<u8>| image[8_192..8_704].iter().any(|byte| *byte != 0);
    assert!(soiled.iter().any(at_its_end), "the first unwritten sector is struck often");
}

#[test]
fn a_sync_covers_only_writes_that_completed_before_the_call() {
    let latency = Some(Latency { base_us: 10_000, per_mib_us: 0, tail_us: 0 });
    run_with(1, SimConfig { latency, ..config(0) }, |host| async move {
        host.put_file(LOG, &[0; 4_096]);
        let file = open(&host).await;
        write(&file, 1, 0, 512).await;
        let late = async {
            tokio::task::yield_now().await;
            write(&file, 2, 512, 512).await;
        };
        let (synced, ()) = tokio::join!(file.sync_data(), late);
        synced.unwrap();
        host.power_loss();
        let image = host.durable_image(LOG).unwrap();
        assert_eq!((image[0], image[512]), (1, 0));
    });
}

#[test]
fn power_loss_during_a_sync_leaves_the_data_partially_written() {
    let latency = Some(Latency { base_us: 10_000, per_mib_us: 0, tail_us: 0 });
    let images: BTreeSet<Vec<u8>> = (0..30)
        .map(|seed| {
            run_with(seed, SimConfig { latency, ..config(500) }, |host| async move {
                host.put_file(LOG, &[0; 4_096]);
                let file = open(&host).await;
                write(&file, 1, 0, 4_096).await;
                let in_flight = host.sim_time() + Duration::from_millis(5);
                host.crash_at(CrashPoint::Time(in_flight), CrashKind::Power);
                assert!(host.until_crash(file.sync_data()).await.is_none());
                host.durable_image(LOG).unwrap()
            })
        })
        .collect();
    assert!(images.len() > 20);
}

#[test]
fn cancelled_write_is_applied_fully_partly_or_not_at_all() {
    let latency = Some(Latency { base_us: 10_000, per_mib_us: 0, tail_us: 0 });
    let applied = |seed| {
        run_with(seed, SimConfig { latency, ..config(0) }, |host| async move {
            host.put_file(LOG, &[0; 4_096]);
            let file = open(&host).await;
            tokio::select! {
                biased;
                () = write(&file, 1, 0, 4_096) => {}
                () = tokio::task::yield_now() => {}
            }
            let image = host.current_image(LOG).unwrap();
            let applied = image.iter().take_while(|byte| **byte == 1).count();
            assert!(image[applied..].iter().all(|byte| *byte == 0));
            applied
        })
    };
    let applied: Vec<usize> = (0..40).map(applied).collect();
    assert!(applied.contains(&0) && applied.contains(&4_096));
    assert!(applied.iter().any(|count| (1..4_096).contains(count)));
}

#[test]
fn a_never_polled_write_has_no_effect() {
    run_with(1, config(0), |host| async move {
        host.put_file(LOG, &[0; 10]);
        let file = open(&host).await;
        drop(file.write_all_at(vec![Bytes::from_static(b"1234567890")], 0));
        assert_eq!(host.current_image(LOG).unwrap(), [0; 10]);
    });
}

/// Creates `a`, `b` and `c` in this order and cuts the power, for many seeds. Returns the distinct sets of surviving
/// names.
fn surviving_names(metadata: MetadataOrder) -> BTreeSet<Vec<String>> {
    let one = |seed| {
        let config = SimConfig { metadata, ..config(500) };
        run_with(seed, config, |host| async move {
            let io = host.boot();
            for name in ["/a", "/b", "/c"] {
                io.disk().open(Path::new(name), OpenOptions::CREATE_NEW).await.unwrap();
            }
            host.power_loss();
            let names = host.files();
            names.iter().map(|(path, _)| path.display().to_string()).collect()
        })
    };
    (0..60).map(one).collect()
}

#[test]
fn power_loss_keeps_a_prefix_of_new_files_with_a_journal_and_any_subset_without() {
    let list = |text: &str| text.chars().map(|name| format!("/{name}")).collect::<Vec<_>>();
    let prefixes = ["", "a", "ab", "abc"].map(list);
    assert_eq!(surviving_names(MetadataOrder::Journal), BTreeSet::from(prefixes));
    let loose = surviving_names(MetadataOrder::Loose);
    assert!(loose.len() == 8, "{loose:?}");
}

#[test]
fn power_loss_may_keep_a_rename_but_lose_the_unsynced_file_contents() {
    let one = |seed| {
        run_with(seed, config(500), |host| async move {
            host.put_file("/old", b"old");
            let io = host.boot();
            let fresh = Path::new("/new.tmp");
            let file = io.disk().open(fresh, OpenOptions::CREATE_NEW).await.unwrap();
            write(&file, 7, 0, 3).await;
            io.disk().rename(fresh, Path::new("/old")).await.unwrap();
            host.power_loss();
            host.durable_image("/old").unwrap()
        })
    };
    let found: BTreeSet<Vec<u8>> = (0..60).map(one).collect();
    assert!(found.contains(b"old".as_slice()), "atomic: the old content");
    assert!(found.contains(&vec![7; 3]), "or the new");
    assert!(found.contains(&Vec::new()) || found.contains(&vec![0; 3]), "or what was not synced");
}

#[test]
fn preallocating_16_mib_repeatedly_is_cheap() {
    run_with(1, config(500), |host| async move {
        host.put_file(LOG, b"");
        for round in 0..100 {
            let file = open(&host).await;
            file.allocate(16 << 20).await.unwrap();
            file.zero_range(0, 16 << 20).await.unwrap();
            write(&file, 1, round * 100, 100).await;
            file.sync_data().await.unwrap();
            host.power_loss();
        }
        assert_eq!(host.files(), [(LOG.into(), 16 << 20)]);
    });
}

#[test]
fn unsynced_writes_become_durable_when_the_pending_change_limit_is_exceeded() {
    run_with(1, config(0), |host| async move {
        host.put_file(LOG, &[0; 4_096]);
        let file = open(&host).await;
        let limit = crate::limits::SIM_PENDING_CHANGES;
        for _ in 0..limit + 2 {
            write(&file, 1, 0, 1).await;
        }
        assert_eq!(host.durable_image(LOG).unwrap()[0], 1, "written back by the kernel");
    });
}
