//! Tests that the scrub (background integrity scan) finds corruption in data that clients do not read, obeys its rate
//! limit, and resumes after restarts.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::path::Path;
use std::time::Duration;

use sierradb::internal::Engine;
use sierradb_io::Io;
use sierradb_io::sim::{Fault, run};
use uuid::Uuid;

use crate::support::{one_event, small_options};

const SECOND: Duration = Duration::from_secs(1);

/// The number of events that fills five segments, at four events each. The last segment is not sealed.
const EVENTS: u64 = 20;

fn file(segment: u64, extension: &str) -> String {
    format!("/data/buckets/00000/{segment:010}.{extension}")
}

async fn open(io: &Io) -> Engine {
    Engine::open_with(io.clone(), Path::new("/data"), small_options()).await.unwrap()
}

async fn filled(io: &Io) -> Engine {
    let db = open(io).await;
    fill(io, &db).await;
    db
}

async fn fill(io: &Io, db: &Engine) {
    for id in 1..=EVENTS {
        db.append_events(one_event(Uuid::nil(), id, 14_000)).await.unwrap();
    }
    io.sleep(SECOND).await;
    assert_eq!(db.scrub_stats().segments, 5);
}

fn corrupt_segments(db: &Engine) -> Vec<u64> {
    db.damaged_places().into_iter().map(|(_, place)| place.segment).collect()
}

#[test]
fn scrub_detects_corrupt_frames_segment_headers_and_index_files() {
    run(1, |host| async move {
        let io = host.boot();
        let db = filled(&io).await;
        db.scrub_now();
        io.sleep(SECOND).await;
        assert_eq!((db.scrub_stats().passes, corrupt_segments(&db)), (1, vec![]));
        let index = host.current_image(file(2, "idx")).unwrap();
        assert!(host.flip_bit(file(1, "seg"), 20, 0));
        assert!(host.flip_bit(file(2, "idx"), 20, 0));
        host.inject(Fault::LatentSector { path: file(3, "seg").into(), offset: 30_000 });
        assert!(host.flip_bit(file(5, "seg"), 60_000, 0)); // in the last event of all
        db.scrub_now();
        assert!(db.scrub_stats().is_hurried);
        io.sleep(SECOND).await;
        assert_eq!(corrupt_segments(&db), [1, 3, 5]);
        assert_eq!(host.current_image(file(2, "idx")).unwrap(), index, "built again");
        assert_eq!((db.scrub_stats().passes, db.scrub_stats().is_hurried), (2, false));
        db.close().await;
    });
}

#[test]
fn scrub_obeys_its_rate_limit_and_does_not_delay_shutdown() {
    run(2, |host| async move {
        let io = host.boot();
        let db = filled(&io).await;
        db.set_scrub_pace(Duration::ZERO, 1_000);
        io.sleep(1_000 * SECOND).await;
        assert_eq!(db.scrub_stats().read_bytes, 0, "it is switched off");
        db.scrub_now();
        io.sleep(200 * SECOND).await;
        let stats = db.scrub_stats();
        assert!((200_000..270_000).contains(&stats.read_bytes), "{stats:?}");
        assert!(io.timeout(SECOND, db.close()).await.is_some());
    });
}

#[test]
fn scrub_pass_completes_despite_frequent_restarts() {
    run(3, |host| async move {
        filled(&host.boot()).await.close().await;
        assert!(host.flip_bit(file(4, "seg"), 5_000, 0));
        for life in 1..=5 {
            host.kill();
            let io = host.boot();
            let db = open(&io).await;
            io.sleep(700 * SECOND).await;
            let stats = db.scrub_stats();
            assert_eq!((stats.segments_read, stats.passes), (life % 5, life / 5));
            assert_eq!(corrupt_segments(&db), if life < 4 { vec![] } else { vec![4] });
            db.close().await;
        }
    });
}

#[test]
fn scrub_pass_finishes_even_if_the_log_grows_faster_than_the_scrub_reads() {
    run(4, |host| async move {
        let io = host.boot();
        let db = filled(&io).await;
        db.set_scrub_pace(Duration::ZERO, 50_000);
        db.scrub_now();
        for id in 100..250 {
            db.append_events(one_event(Uuid::nil(), id, 14_000)).await.unwrap();
            io.sleep(SECOND / 5).await;
        }
        assert_eq!(db.scrub_stats().passes, 1);
        db.close().await;
    });
}

#[test]
fn scrub_pause_shortens_as_segments_are_added() {
    run(5, |host| async move {
        let io = host.boot();
        let db = open(&io).await;
        db.set_scrub_pace(5_000 * SECOND, u64::MAX);
        io.sleep(700 * SECOND).await;
        fill(&io, &db).await;
        io.sleep(1_000 * SECOND).await;
        assert_eq!(db.scrub_stats().segments_read, 1);
        db.close().await;
    });
}
