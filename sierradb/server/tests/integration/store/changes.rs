//! Events whose types have changed, and codecs.

use std::assert_matches;

use serde::{Deserialize, Serialize};
use serde_json::json;
use sierradb_client::store::ExpectedVersion::Any;
use sierradb_client::store::{
    BoxError, Codec, Error, GroupOptions, Json, Model, Options, ReadAllOptions, Selector, Start,
    Store, Upgrades, WorkerOptions,
};

use super::logs::Logs;
use super::{PATIENCE, Shop, start};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Hotel {
    #[serde(alias = "Reserved")]
    Booked(u32),
}

fn named(name: &str) -> Selector {
    Selector::new().name(name)
}

async fn read<E>(store: &Store<E>, selector: Selector) -> Vec<(String, Option<E>)> {
    let page = store.read_all(ReadAllOptions::new().filter(selector)).next_page().await.unwrap();
    page.into_iter().flatten().map(|it| (it.event_type, it.data)).collect()
}

#[tokio::test]
async fn an_alias_is_the_same_type_in_reads_conditions_and_repeated_writes() {
    let (server, logs) = (start(), Logs::capture());
    let store = Store::<Hotel>::connect([server.address()]).await.unwrap();
    store.call("EWRITE old EVENT a Reserved PAYLOAD 7".split(' ')).await.unwrap();
    let required = store.transact(None, async |tx| {
        assert_eq!(tx.query(named("Booked")).await?.len(), 1);
        tx.require_none(named("Booked"))?;
        tx.append("b", [Hotel::Booked(7)])
    });
    assert_matches!(required.await, Err(Error::Conflict { already_exists: true, .. }));
    assert!(store.append("a", [Hotel::Booked(7)], Any, Some("old")).await.unwrap().repeated);
    let other = store.append("a", [Hotel::Booked(8)], Any, Some("old")).await;
    assert_matches!(other, Err(Error::DuplicateId { .. }));

    store.append("a", [Hotel::Booked(8)], Any, None).await.unwrap();
    for name in ["Booked", "Reserved"] {
        let expected = [7, 8].map(|it| ("Booked".to_owned(), Some(Hotel::Booked(it))));
        assert_eq!(read(&store, named(name)).await, expected);
    }
    assert_eq!(logs.count("WARN"), 0);

    store.erase("a", None).await.unwrap();
    let model = Model::new(|| 0, |count, _| count).erased(|count, _| count + 1);
    assert_eq!(store.load(&model, "a").await.unwrap().state, 2);
    assert_eq!(logs.count("an erased event keeps its stored type, which can be an alias"), 2); // once for each name
}

#[tokio::test]
async fn a_group_without_an_alias_opens_with_a_warning_until_it_is_widened() {
    let (server, logs) = (start(), Logs::capture());
    let connect = async || Store::<Hotel>::connect([server.address()]).await.unwrap();
    let (store, options) = (connect().await, GroupOptions::new().filter(named("Booked")));
    store.call("EGROUP CREATE g FROM 0 NAME Booked".split(' ')).await.unwrap();
    store.group("g", options.clone()).await.unwrap();
    store.group("g", options.clone()).await.unwrap();
    assert_eq!(logs.count("the group misses events"), 1);
    let group = connect().await.group("g", GroupOptions::new()).await.unwrap();
    assert_eq!(logs.count("the group misses events"), 1);
    let worker = group.start(WorkerOptions::new(), async |_| Ok(())).unwrap();
    let receipt = store.append("a", [Hotel::Booked(1)], Any, None).await.unwrap();
    group.wait(&receipt, PATIENCE).await.unwrap();
    worker.stop().await.unwrap();
    assert_eq!(logs.count("the group misses events"), 2);

    group.seek(Start::Pending, Some(named("Booked").into()), None).await.unwrap();
    assert!(group.info().await.unwrap().filter.contains(&"Reserved".into()));
    let store = connect().await;
    store.group("g", options).await.unwrap();
    store.group("g", GroupOptions::new()).await.unwrap();
    assert_eq!(logs.count("the group misses events"), 2);
}

#[tokio::test]
async fn upgrades_form_chains_and_an_old_type_can_still_be_written() {
    let (server, logs) = (start(), Logs::capture());
    let codec = Upgrades::new(Json)
        .rename("Took", "Chose")
        .upgrade("Chose", "Picked", |item| Ok(json!([item])))
        .convert("Picked", "Paid", |old| match old {
            Shop::Picked(items) if !items.is_empty() => Ok(Shop::Paid(items.iter().sum())),
            other => Ok(other),
        });
    let store = Store::connect_with(Options::new([server.address()]), codec).await.unwrap();
    store.call("EAPPEND a Took PAYLOAD 5".split(' ')).await.unwrap();
    store.append("a", [Shop::Picked([1, 2].into())], Any, None).await.unwrap();
    let expected = [5, 3].map(|it| ("Paid".to_owned(), Some(Shop::Paid(it))));
    assert_eq!(read(&store, named("Chose")).await, expected);
    assert_eq!(logs.count("WARN"), 0);

    store.append("b", [Shop::Picked([].into())], Any, None).await.unwrap();
    let error = store.load(&super::TOTAL, "b").await.unwrap_err();
    assert!(error.to_string().contains(r#"returns "Picked" instead of "Paid""#), "{error}");
}

#[tokio::test]
async fn impossible_upgrades_are_refused() {
    let server = start();
    for (renames, problem) in [
        (&[("Paid", "Paid")][..], "cycle"),
        (&[("A", "B"), ("B", "C"), ("C", "B")], "cycle"),
        (&[("A", "B")], "unknown type"),
        (&[("A", "Paid"), ("A", "Picked")], "two upgrades"),
    ] {
        let codec = (renames.iter())
            .fold(Upgrades::<Shop>::new(Json), |codec, (old, new)| codec.rename(old, new));
        let error = Store::connect_with(Options::new([server.address()]), codec).await.unwrap_err();
        assert_matches!(&error, Error::Invalid { message, .. } if message.contains(problem));
    }
    #[derive(Serialize, Deserialize)]
    enum Both {
        #[serde(alias = "Oldest")]
        Old,
        New,
    }
    let codec = Upgrades::<Both>::new(Json).rename("Old", "New");
    let error = Store::connect_with(Options::new([server.address()]), codec).await.err().unwrap();
    assert!(error.to_string().contains(r#""Oldest" has none"#), "{error}");
}

#[tokio::test]
async fn a_codec_that_changes_a_type_causes_a_warning_and_gets_no_notice() {
    struct Renaming;
    impl Codec<u8> for Renaming {
        fn encode(&self, data: &u8) -> Result<(String, Vec<u8>), BoxError> {
            Ok(("New".into(), vec![*data]))
        }

        fn decode(&self, _: &str, payload: &[u8]) -> Result<Option<u8>, BoxError> {
            Ok(Some(<[u8; 1]>::try_from(payload)?[0]))
        }
    }
    let (server, logs) = (start(), Logs::capture());
    let store = Store::connect_with(Options::new([server.address()]), Renaming).await.unwrap();
    for stream in ["a", "a", "b"] {
        store.call(["EAPPEND", stream, "Old", "PAYLOAD", "x"]).await.unwrap();
    }
    store.erase("b", None).await.unwrap();
    let data: Vec<_> = read(&store, Selector::new()).await.into_iter().map(|it| it.1).collect();
    assert_eq!(data, [Some(b'x'), Some(b'x'), None, None]);
    assert_eq!(logs.count("the codec reads one type of event as another"), 1);
}

#[tokio::test]
async fn json_decodes_a_notice_that_the_enum_lists() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Audit {
        Seen,
        #[serde(rename = "sierradb.erased")]
        Erased {
            event_ids: Vec<String>,
        },
    }
    let server = start();
    let store = Store::<Audit>::connect([server.address()]).await.unwrap();
    store.append("a", [Audit::Seen], Any, None).await.unwrap();
    store.erase("a", None).await.unwrap();
    let notices = read(&store, named("sierradb.erased")).await;
    assert_matches!(&notices[0].1, Some(Audit::Erased { event_ids }) if event_ids.len() == 1);
}
