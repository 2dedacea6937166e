//! Calls that are refused, or cause a warning.

use std::assert_matches;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sierradb_client::store::ExpectedVersion::Any;
use sierradb_client::store::{Error, NewEvent, Selector, Store};

use super::logs::Logs;
use super::{Shop, connect, start};

#[tokio::test]
async fn a_transaction_that_overlooks_its_own_event_causes_one_warning() {
    let (server, logs) = (start(), Logs::capture());
    let store = Store::<Shop>::connect([server.address()]).await.unwrap();
    for tag in ["secret-1", "secret-2"] {
        let claimed = store.transact(None, async |tx| {
            tx.append("a", [NewEvent::new(Shop::Paid(1)).tag(tag)])?;
            assert_eq!(tx.query(Selector::new().tag(tag)).await?, []);
            tx.require_none(Selector::new().tag(tag))
        });
        assert_eq!(claimed.await.unwrap().versions.len(), 1);
    }
    assert_eq!(logs.count("call require_none before append"), 1);
    assert_eq!(logs.count("a query leaves out a matching event"), 1);
    assert_eq!(logs.count("secret"), 0);
}

#[test]
fn a_transaction_cannot_make_one_claim_twice() {
    let server = start();
    let store = connect(&server);
    for requires_first in [true, false] {
        let claimed = store.transact(None, |tx| {
            for tags in [["x", "y"], ["y", "x"]] {
                let require = || tx.require_none(Selector::new().tag(tags[0]).tag(tags[1]));
                requires_first.then(require).transpose()?;
                tx.append("a", [NewEvent::new(Shop::Paid(1)).tag("x").tag("y")])?;
                (!requires_first).then(require).transpose()?;
            }
            Ok(())
        });
        assert_matches!(claimed, Err(Error::Conflict { already_exists: true, sequence: None, .. }));
    }
}

#[tokio::test]
async fn an_event_with_a_skipped_value_causes_one_warning() {
    #[derive(PartialEq, Serialize, Deserialize)]
    enum Cart {
        Priced {
            #[serde(skip)]
            total: u32,
        },
    }
    let (server, logs) = (start(), Logs::capture());
    let store = Store::<Cart>::connect([server.address()]).await.unwrap();
    for (total, warnings) in [(0, 0), (1, 1), (2, 1)] {
        store.append("a", [Cart::Priced { total }], Any, None).await.unwrap();
        assert_eq!(logs.count("an event will be read back with other data"), warnings);
    }
}

#[test]
fn metadata_that_would_be_lost_is_refused() {
    let server = start();
    let (store, event) = (connect(&server), || NewEvent::new(Shop::Paid(1)));
    let deep = (0..200).fold(json!(1), |inner, _| json!([inner]));
    for event in [
        event().metadata("rate", f64::INFINITY),
        event().metadata("rates", vec![1.0, f32::NAN]),
        event().metadata("deep", deep),
    ] {
        assert_matches!(store.append("a", [event], Any, None), Err(Error::Invalid { .. }));
    }
    let kept = event().metadata("rate", None::<f64>).metadata("rates", vec![0.5]);
    store.append("a", [kept], Any, None).unwrap();
}
