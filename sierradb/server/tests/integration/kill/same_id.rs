//! Tests `EGET` for a user who may read only one stream, in a cluster whose nodes each store only some buckets.

use crate::kill::cluster::Cluster;
use crate::kill::raw::{Connection, Reply};

const ID: &str = "550e8400-e29b-41d4-a716-446655440000";

#[test]
#[ignore = "slow: .ci/run includes it"]
fn eget_of_a_duplicated_event_id_returns_the_event_the_user_may_read_on_every_node() {
    let mut cluster = Cluster::with(&[("SIERRA_REPLICATION_FACTOR", "1")]);
    // These keys map to eight consecutive partitions, so each bucket gets several events with the same id.
    let keys =
        (0..8).map(|nth| format!("550e8400-e29b-41d4-a71{}-{:x}46655440000", nth / 4, nth % 4 * 4));
    for (nth, key) in keys.enumerate() {
        let append = format!("EAPPEND s{nth} Own EVENT_ID {ID} PARTITION_KEY {key}");
        cluster.wait_until(0, &append, Reply::is_ok);
    }
    for addr in cluster.addrs() {
        let mut connection = Connection::open(addr).unwrap();
        for nth in 0..8 {
            connection.ask(&format!("ACL SETUSER u{nth} on nopass ~s{nth} +@all"));
            connection.ask(&format!("AUTH u{nth} any"));
            let event = connection.ask(&format!("EGET {ID}"));
            assert_eq!(event.text("stream_id"), format!("s{nth}"));
        }
    }
}
