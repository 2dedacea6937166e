//! Requests of consumer groups that meet a concurrent change, a failed read or an older leader.

mod recovery;

use std::time::Duration;

use sierradb_io::sim::Fault;
use sierradb_protocol::reply::{GroupInfo, SeekPreview};
use sierradb_protocol::{Refusal, Value};

use super::cluster::{Setup, SimCluster};
use super::{SimClient, SimServer, error_text, sequences, simulate};
use crate::resp::{Fields, ok};
use crate::wire::harness::TINY_SEGMENTS;

const TWO_BUCKETS: &str = "bucket.count = 2\npartition.count = 2";
/// An append to partition 1, whose bucket does not hold the definitions of groups.
const APPEND: &str = "EAPPEND s E PARTITION_KEY 550e8400-e29b-41d4-a716-446655440000";
const READ: &str = "EGROUP READ g w";
const STALL: Duration = Duration::from_millis(100);

/// Creates the group `g` with one event to deliver.
async fn create(client: &mut SimClient) {
    client.succeed("EGROUP CREATE g FROM 0 REVISIT 60000").await;
    assert_eq!(client.succeed(APPEND).await.int("partition_id"), 1);
}

/// Stores 30 events, and makes reads of the first one fail. The server needs tiny segments and no cache.
async fn store_unreadable_event(server: &SimServer, client: &mut SimClient) {
    // Later segments push the first event out of memory.
    for _ in 0..30 {
        client.succeed(&format!("{APPEND} PAYLOAD {}", "x".repeat(20_000))).await;
    }
    server.io.sleep(Duration::from_secs(1)).await;
    let path = "/db/buckets/00001/0000000001.seg".into();
    server.host.inject(Fault::LatentSector { path, offset: 16_384 });
}

async fn info(client: &mut SimClient) -> GroupInfo {
    GroupInfo::read(&client.call("EGROUP INFO g").await).unwrap()
}

#[test]
fn a_batch_is_not_delivered_if_its_group_is_paused_while_it_is_built() {
    simulate(TWO_BUCKETS, async |server, mut client| {
        create(&mut client).await;
        server.host.inject(Fault::StallDir { dir: "/db/buckets/00001".into(), duration: STALL });
        let mut worker = server.begin(READ).await;
        client.succeed("EGROUP UPDATE g PAUSED yes").await;
        assert_eq!(worker.reply().await, Value::Null);
        client.succeed("EGROUP UPDATE g PAUSED no").await;
        assert_eq!(sequences(&worker.call(READ).await), [0]);
    });
}

#[test]
fn a_repeated_read_that_meets_a_pause_leaves_the_delivery_valid() {
    SimCluster::run(Setup::Replicated, async |cluster, mut client, _| {
        create(&mut client).await;
        let delivery = client.succeed(READ).await.int("delivery");
        // The leader offers the batch before the update, and the follower asks for it afterwards.
        cluster.leader.host.pause();
        let mut worker = cluster.follower.begin(READ).await;
        cluster.follower.host.pause();
        cluster.leader.host.resume();
        cluster.sleep(STALL).await;
        client.succeed("EGROUP UPDATE g PAUSED yes").await;
        cluster.follower.host.resume();
        assert_eq!(worker.reply().await, Value::Null);
        assert_eq!(worker.call(&format!("EGROUP ACK g 1 {delivery} 1")).await, ok());
    });
}

#[test]
fn the_end_of_a_pause_wakes_a_blocked_worker_at_once() {
    simulate(TWO_BUCKETS, async |server, mut client| {
        create(&mut client).await;
        client.succeed("EGROUP UPDATE g PAUSED yes").await;
        let mut worker = server.begin("EGROUP READ g w BLOCK 0").await;
        client.succeed("EGROUP UPDATE g PAUSED no").await;
        assert_eq!(sequences(&server.within(10, worker.reply()).await), [0]);
    });
}

#[test]
fn an_update_that_waits_for_a_seek_changes_the_moved_group() {
    simulate(TWO_BUCKETS, async |server, mut client| {
        create(&mut client).await;
        server.host.inject(Fault::Stall(STALL));
        let mut seeker = server.begin("EGROUP SEEK g FROM LATEST").await;
        client.succeed("EGROUP UPDATE g LEASE 1234").await;
        assert_eq!(seeker.reply().await, ok());
        let info = info(&mut client).await;
        assert_eq!((info.lease_ms, info.partitions[1].next), (1234, 1));
    });
}

#[test]
fn a_partition_rests_for_a_second_after_a_failed_read_and_shows_the_error() {
    let settings = format!("{TWO_BUCKETS}\ncache.capacity_bytes = 0\n{TINY_SEGMENTS}");
    simulate(&settings, async |server, mut client| {
        client.succeed("EGROUP CREATE g FROM 0").await;
        store_unreadable_event(server, &mut client).await;
        let error = error_text(&client.call(READ).await);
        assert_eq!(client.call(READ).await, Value::Null);
        let row = info(&mut client).await.partitions.remove(1);
        assert_eq!((row.next, row.resumes_in_ms), (0, 1_000));
        assert_eq!(row.last_error.unwrap(), error.split_once(' ').unwrap().1);
    });
}

#[test]
fn a_transaction_that_did_not_fit_in_a_batch_does_not_shorten_the_next_batch_by_its_delay() {
    simulate(TWO_BUCKETS, async |server, mut client| {
        client.succeed("EGROUP CREATE g FROM 0 DELAY 1000").await;
        let partition = client.succeed("EAPPEND s E").await.int("partition_id");
        server.io.sleep(Duration::from_secs(2)).await;
        for _ in 0..2 {
            client.succeed(&format!("EWRITE *{}", " EVENT s E".repeat(5))).await;
        }
        let delivery = client.succeed(&format!("{READ} COUNT 2 WHOLE")).await.int("delivery");
        client.succeed(&format!("EGROUP ACK g {partition} {delivery} 1")).await;
        server.io.sleep(Duration::from_secs(2)).await;
        assert_eq!(sequences(&client.call(&format!("{READ} WHOLE")).await), Vec::from_iter(1..=10));
    });
}

#[test]
fn park_refuses_an_event_outside_the_filter_even_if_it_is_unreadable() {
    let settings = format!("{TWO_BUCKETS}\ncache.capacity_bytes = 0\n{TINY_SEGMENTS}");
    simulate(&settings, async |server, mut client| {
        client.succeed("EGROUP CREATE g FROM 0 NAME Wanted").await;
        store_unreadable_event(server, &mut client).await;
        client.succeed(&APPEND.replace(" E ", " Wanted ")).await;
        let delivery = client.succeed(READ).await.int("delivery");
        assert_eq!(
            error_text(&client.call(&format!("EGROUP PARK g 1 {delivery} 0 why")).await),
            format!("INVALIDARG {}", Refusal::NotInBatch { sequence: 0 })
        );
    });
}

#[test]
fn a_dry_run_of_a_seek_past_unreadable_events_gives_an_upper_bound() {
    let settings = format!("{TWO_BUCKETS}\ncache.capacity_bytes = 0\n{TINY_SEGMENTS}");
    simulate(&settings, async |server, mut client| {
        client.succeed("EGROUP CREATE g FROM 0").await;
        store_unreadable_event(server, &mut client).await;
        let preview =
            SeekPreview::read(&client.call("EGROUP SEEK g FROM LATEST DRYRUN").await).unwrap();
        assert_eq!((preview.dropped, preview.is_exact), (30, false));
    });
}

#[test]
fn the_metrics_show_a_pause_and_the_wait_of_the_oldest_matching_event_without_a_worker() {
    simulate("http.address = '127.0.0.1:9191'", async |server, mut client| {
        for group in ["all FROM 0", "other FROM 0 NAME Other", "late FROM 0 DELAY 15000"] {
            client.succeed(&format!("EGROUP CREATE {group}")).await;
        }
        client.succeed("EGROUP UPDATE all PAUSED yes").await;
        client.succeed(APPEND).await;
        server.io.sleep(Duration::from_secs(20)).await;
        client.succeed("EGROUP CREATE new FROM 0").await;
        let mut scraper = server.connect_to(9191).await;
        scraper.raw("GET /metrics HTTP/1.0\r\n\r\n").await;
        let text = scraper.rest().await;
        let whole = |metric: &str, group: &str| {
            let (_, rest) =
                text.split_once(&format!("sierradb_group_{metric}{{group=\"{group}\"}} ")).unwrap();
            rest.split(['.', '\n']).next().unwrap()
        };
        let groups = ["all", "other", "late", "new"];
        assert_eq!(groups.map(|it| whole("oldest_waiting_seconds", it)), ["20", "0", "5", "0"]);
        assert_eq!(groups.map(|it| whole("paused", it)), ["1", "0", "0", "0"]);
    });
}
