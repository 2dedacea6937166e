//! The Rust client's methods for consumer groups, and its worker loop.

use std::future::{pending, ready};
use std::time::Duration;

use sierradb_client::{
    ClientError, EWriteEvent, EWriteRequest, ErrorCode, FollowFrom, GroupDefinition, GroupEvent,
    GroupQuery, PartitionId, Selector, SierraAnyCommandExt, SierraClient, blocking,
};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::clients::server::Server;

const PATIENCE: Duration = Duration::from_secs(30);

type Outcome = Result<(), &'static str>;

/// Builds a write with one event for each of `streams`, all in one partition.
fn events(streams: &[&str]) -> EWriteRequest {
    let add = |write: EWriteRequest, stream: &&str| write.event(EWriteEvent::new(*stream, "E"));
    streams.iter().fold(EWriteRequest::new().key("k"), add)
}

/// Starts a server, creates the group `g`, and appends [`events`].
async fn prepare(lease: Duration, streams: &[&str]) -> (Server, SierraClient, PartitionId) {
    let (server, client) = Server::with_client().await;
    client.egroup_create(GroupDefinition::new("g", FollowFrom::At(0)).lease(lease)).await.unwrap();
    let partition = client.ewrite(events(streams)).await.unwrap().appended.partition_id;
    (server, client, partition)
}

/// A worker in a task of its own, whose handler waits for the test to decide each outcome.
struct Worker {
    calls: mpsc::Receiver<(GroupEvent, oneshot::Sender<Outcome>)>,
    task: JoinHandle<Result<(), ClientError>>,
}

impl Worker {
    fn start(client: &SierraClient) -> Self {
        let (client, (sender, calls)) = (client.clone(), mpsc::channel(1));
        let task = tokio::spawn(async move {
            let handler = |event| {
                let (decision, outcome) = oneshot::channel();
                sender.try_send((event, decision)).unwrap();
                async { outcome.await.unwrap_or(Err("the test has ended")) }
            };
            client.run_worker("g", "worker", pending(), handler).await
        });
        Self { calls, task }
    }

    async fn call(&mut self) -> (GroupEvent, oneshot::Sender<Outcome>) {
        timeout(PATIENCE, self.calls.recv()).await.unwrap().unwrap()
    }

    async fn handle(&mut self, sequence: u64, outcome: Outcome) -> GroupEvent {
        let (event, decision) = self.call().await;
        assert_eq!(event.partition_sequence, sequence);
        decision.send(outcome).unwrap();
        event
    }
}

#[test]
fn blocking_client_supports_every_egroup_subcommand() {
    let server = Server::start();
    let client = blocking::SierraClient::connect(&server.url()).unwrap();
    let definition =
        GroupDefinition::new("g", FollowFrom::Latest).filter(Selector::new().name("E"));
    client.egroup_create(definition.lease(PATIENCE).max_tries(3)).unwrap();
    assert_eq!(client.egroup_list().unwrap(), ["g"]);
    let info = client.egroup_info("g").unwrap();
    assert_eq!((info.lease_ms, info.max_tries), (30_000, Some(3)));
    assert_eq!(info.filter, ["NAME", "E"]);

    client.ewrite(events(&["a", "b", "b"])).unwrap();
    let query = GroupQuery::new("g", "worker").count(2).wait(PATIENCE);
    let read = || client.egroup_read(query.clone()).unwrap().unwrap();
    let first = read();
    let partition = first.delivery.partition;
    assert_eq!(first.events.len(), 2);
    assert!(!client.egroup_wait("g", partition, 0, Duration::ZERO).unwrap());
    client.egroup_release("g", first.delivery, 1).unwrap();
    assert!(client.egroup_wait("g", partition, 0, Duration::MAX).unwrap());

    client.egroup_park("g", read().delivery, 1, "no mail").unwrap();
    assert_eq!(client.egroup_parked("g").unwrap().first().unwrap().reason, "no mail");
    assert!(!client.egroup_retry_stream("g", partition, "a", None).unwrap());
    assert!(client.egroup_retry_stream("g", partition, "b", Some(1)).unwrap());
    let last = read();
    assert_eq!(last.events.first().unwrap().partition_sequence, 2);
    client.egroup_ack("g", last.delivery, last.next).unwrap();
    assert_eq!(client.egroup_read(GroupQuery::new("g", "worker")).unwrap(), None);

    assert!(client.egroup_delete("g").unwrap() && !client.egroup_delete("g").unwrap());
    assert!(matches!(client.egroup_info("no name"), Err(ClientError::Name(_))));
}

#[tokio::test]
async fn a_worker_parks_a_failed_stream_and_ends_when_its_group_is_deleted() {
    let (_server, client, partition) = prepare(PATIENCE, &["a", "b", "b", "a"]).await;
    let mut worker = Worker::start(&client);
    worker.handle(0, Ok(())).await;
    worker.handle(1, Err("no mail")).await;
    worker.handle(3, Ok(())).await;
    let parked = client.egroup_parked("g").await.unwrap();
    let parked: Vec<_> = parked.iter().map(|it| (it.partition_sequence, &*it.reason)).collect();
    assert_eq!(parked, [(1, "no mail")]);

    assert_eq!(client.egroup_retry("g").await.unwrap(), 1);
    worker.handle(1, Ok(())).await;
    worker.handle(2, Ok(())).await;
    assert!(client.egroup_wait("g", partition, 2, PATIENCE).await.unwrap());
    client.egroup_delete("g").await.unwrap();
    let error = timeout(PATIENCE, worker.task).await.unwrap().unwrap().unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::NotFound));
}

#[tokio::test]
async fn worker_renews_its_lease_and_abandons_the_batch_if_the_lease_expires() {
    let lease = Duration::from_secs(1);
    let (_server, client, _) = prepare(lease, &["a"; 14]).await;
    let mut worker = Worker::start(&client);
    let first = worker.handle(0, Ok(())).await;
    for sequence in 1..=12 {
        let (event, decision) = worker.call().await;
        assert_eq!((event.partition_sequence, event.delivery), (sequence, first.delivery));
        sleep(if sequence < 12 { lease / 10 } else { lease * 3 / 2 }).await;
        decision.send(Ok(())).unwrap();
    }
    let again = worker.handle(12, Ok(())).await;
    assert!(again.tries == 2 && again.delivery.number > first.delivery.number, "{again:?}");
}

#[tokio::test]
async fn a_worker_continues_after_a_server_crash() {
    let (server, client, partition) = prepare(Duration::from_secs(1), &["a"]).await;
    let mut worker = Worker::start(&client);
    let (_, decision) = worker.call().await;
    let _server = server.kill_and_restart();
    decision.send(Ok(())).unwrap();
    worker.handle(0, Ok(())).await;
    assert!(client.egroup_wait("g", partition, 0, PATIENCE).await.unwrap());
}

#[tokio::test]
async fn a_stopped_worker_releases_the_rest_of_its_batch() {
    let (server, client, _) = prepare(PATIENCE * 2, &["a"; 3]).await;
    let stop = Notify::new();
    let handler = |_| {
        stop.notify_one();
        ready(Outcome::Ok(()))
    };
    client.run_worker("g", "first", stop.notified(), handler).await.unwrap();
    let query = GroupQuery::new("g", "second").wait(PATIENCE);
    let rest = client.egroup_read(query).await.unwrap().unwrap();
    assert_eq!((rest.tries, rest.events.len()), (1, 2));

    drop(server);
    let offline = client.run_worker("g", "first", sleep(Duration::from_millis(100)), handler);
    timeout(PATIENCE / 3, offline).await.unwrap().unwrap();
}

#[tokio::test]
async fn worker_at_the_parked_stream_limit_retries_with_backoff_and_serves_other_partitions() {
    let streams: Vec<_> = (0..=1_000).map(|n| format!("s{n}")).collect();
    let streams: Vec<_> = streams.iter().map(String::as_str).collect();
    let (_server, client, partition) = prepare(PATIENCE, &streams).await;
    for sequence in 0..1_000 {
        let query = GroupQuery::new("g", "worker").count(1).wait(PATIENCE);
        let batch = client.egroup_read(query).await.unwrap().unwrap();
        client.egroup_park("g", batch.delivery, sequence, "").await.unwrap();
    }
    let mut calls = 0;
    let fail = |event: GroupEvent| {
        assert_eq!((event.partition_sequence, event.tries), (1_000, 1));
        calls += 1;
        ready(Outcome::Err("no mail"))
    };
    client.run_worker("g", "worker", sleep(Duration::from_millis(500)), fail).await.unwrap();
    assert!((1..=8).contains(&calls), "{calls}");

    let other = EWriteRequest::new().key("l").event(EWriteEvent::new("other", "E"));
    assert_ne!(client.ewrite(other).await.unwrap().appended.partition_id, partition);
    let mut worker = Worker::start(&client);
    let other_arrives = async {
        loop {
            let (event, decision) = worker.call().await;
            let is_other = event.stream_id == "other";
            decision.send(if is_other { Ok(()) } else { Err("no mail") }).unwrap();
            if is_other {
                break;
            }
        }
    };
    timeout(PATIENCE, other_arrives).await.unwrap();
    worker.handle(1_000, Ok(())).await;
}
