//! Tests the Rust client's methods for erasure, trimming and retention. The blocking client wraps the asynchronous
//! client, so this covers both.

use sierradb_client::{
    EAppendOptions, EErase, ETrim, ErrorCode, RetentionRule, StreamId, blocking,
};

use crate::clients::server::Server;

#[test]
fn client_can_erase_events_trim_streams_and_manage_retention_rules() {
    let server = Server::start();
    let client = blocking::SierraClient::connect(&server.url()).unwrap();
    let append = |()| client.eappend("s", "E", EAppendOptions::new().payload(b"data")).unwrap();
    let (ids, stream) = ([(); 3].map(append).map(|it| it.event_id), || StreamId::new("s").unwrap());
    let estimate = client.eretain_dry_run(RetentionRule::new("s").count(1)).unwrap();
    assert_eq!((estimate.events, estimate.bytes), (2, 8));
    assert_eq!(
        client
            .eerase(EErase { reason: Some("request 7".into()), ..EErase::events([ids[0]]) })
            .unwrap()
            .erased,
        1
    );
    assert_eq!(client.eerase(EErase::stream(stream())).unwrap().erased, 3);

    let rule = RetentionRule::new("s").count(10).bytes(1_000);
    client.eretain_set(rule.clone()).unwrap();
    assert_eq!(client.eretain_list().unwrap()[0].rule, rule);
    assert_eq!(client.etrim(ETrim::before(stream(), 2)).unwrap(), 2);
    client.eretain_undo("s").unwrap();
    assert_eq!(client.etrim(ETrim::before(stream(), 1)).unwrap(), 1);
    assert_eq!(client.eretain_delete("s").unwrap_err().code(), Some(ErrorCode::NotFound));
}
