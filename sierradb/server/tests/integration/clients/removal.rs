//! Tests the Rust client's calls for erasure, trimming and retention. The blocking store wraps the asynchronous one, so
//! this covers both.

use serde::{Deserialize, Serialize};
use sierradb_client::store::{ExpectedVersion, ReadOptions};
use sierradb_client::{ErrorCode, RetentionRule, blocking};

use crate::clients::server::Server;

#[derive(Serialize, Deserialize, PartialEq)]
enum Counter {
    Added(u32),
}

#[test]
fn client_can_erase_events_trim_streams_and_manage_retention_rules() {
    let server = Server::start();
    let store = blocking::Store::<Counter>::connect([server.url()]).unwrap();
    let admin = store.admin();
    for _ in 0..3 {
        store.append("s", [Counter::Added(1000)], ExpectedVersion::Any, None).unwrap();
    }
    let ids: Vec<_> = store.read("s", ReadOptions::new()).map(|it| it.unwrap().id).collect();
    let estimate = admin.estimate_retention(RetentionRule::new("s").count(1)).unwrap();
    assert_eq!((estimate.events, estimate.bytes), (2, 8));
    assert_eq!(admin.erase_events(&ids[..1], Some("request 7")).unwrap().erased, 1);
    assert_eq!(admin.erase_events(&ids, None).unwrap().erased, 3);

    let rule = RetentionRule::new("s").count(10).bytes(1_000);
    admin.set_retention(rule.clone()).unwrap();
    assert_eq!(admin.retention_rules().unwrap()[0].rule, rule);
    assert_eq!(admin.trim("s", 2).unwrap(), 2);
    admin.undo_retention("s").unwrap();
    assert_eq!(admin.trim("s", 1).unwrap(), 1);
    assert_eq!(admin.delete_retention("s").unwrap_err().code(), Some(ErrorCode::NotFound));
}
