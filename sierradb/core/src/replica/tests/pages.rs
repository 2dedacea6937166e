//! Tests for repairing unreadable pages in the parts of a log that startup does not read.

use super::*;

/// Stores entries with bodies of these lengths, seals all segments but the last, and returns the entries.
async fn filled(host: &SimHost, lens: &[usize]) -> Vec<ReplicaEntry> {
    let io = host.boot();
    let (database, log) = open(&io, 1).await;
    log.lead(2);
    for (number, len) in (1..).zip(lens) {
        drop(database.begin_append_in(2, event(number, *len), now(&io)));
    }
    let entries = log.take_planned(2);
    store(&log, Order { ticket: 1, entries: entries.clone(), ..Order::default() }).await;
    log.commit(entries.last().unwrap().index);
    io.sleep(Duration::from_secs(5)).await;
    database.close().await;
    entries
}

#[test]
fn entries_on_any_unreadable_page_are_repaired() {
    for lens in [[9_000; 20], [300; 20].map(|len| len * 3), [15_000; 20]] {
        simulated(async |host| {
            let entries = filled(&host, &lens).await;
            let path = format!("{DIR}/buckets/00000/0000000001.seg");
            let whole = host.durable_image(&path).unwrap();
            let used = whole.iter().rposition(|byte| *byte != 0).unwrap() + 1;
            // Skip the last page of the active segment, which recovery handles at the next startup.
            let is_sealed = host.durable_image(path.replace("seg", "idx")).is_some();
            let pages = if is_sealed { used.div_ceil(4_096) } else { used / 4_096 };
            for page in 1..pages {
                let io = host.boot();
                let (database, log) = open(&io, 1).await;
                log.commit(entries.last().unwrap().index);
                let offset = u64::try_from(page * 4_096).unwrap();
                host.inject(Fault::LatentSector { path: path.clone().into(), offset });
                let read = database.read_partition(PartitionId::new(0), ReadRange::from(0, 100));
                let is_met = read.await.is_err() || !database.stats().buckets[0].damaged.is_empty();
                assert!(is_met, "page {page}");
                let mut segment_repair = log.damaged().await;
                while let Some(index) = segment_repair.next().await.unwrap() {
                    let at = usize::try_from(index - entries[0].index).unwrap();
                    let written = segment_repair.write(&entries[at]).await;
                    assert!(written.is_ok(), "page {page} of {used} bytes: {written:?}");
                }
                io.sleep(Duration::from_secs(1)).await;
                assert!(host.durable_image(&path).unwrap() == whole, "page {page}");
                assert_eq!(visible(&database).await.len(), 20);
                database.close().await;
            }
        });
    }
}

#[test]
fn kill_while_repairing_the_last_page_of_a_sealed_segment_loses_nothing() {
    simulated(async |host| {
        let entries = filled(&host, &[9_000; 20]).await;
        let path = format!("{DIR}/buckets/00000/0000000001.seg");
        let whole = host.durable_image(&path).unwrap();
        // Simulate a kill between the write, which pads the page, and the truncation.
        let mut longer = whole.clone();
        longer.resize(whole.len().next_multiple_of(4_096), 0);
        assert!(longer.len() > whole.len());
        host.put_file(&path, &longer);
        let io = host.boot();
        let (database, log) = open(&io, 1).await;
        assert_eq!(log.take_start().unwrap().standing, Standing::Sound);
        log.commit(entries.last().unwrap().index);
        assert_eq!(visible(&database).await.len(), 20);
        database.close().await;
        assert!(host.durable_image(&path).unwrap() == whole);
    });
}
