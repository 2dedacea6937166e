use std::task::Waker;

use tokio::sync::oneshot;

use super::*;

fn ticket() -> RequestInfo {
    let (command, started, dialect) = (None, Mono(0), Dialect::Resp3);
    RequestInfo {
        command,
        started,
        dialect,
        is_muted: false,
        may_block: false,
        stream_id: None,
        streams: None,
    }
}

fn done(number: u64) -> Work {
    Work::Done(Reply::Position(Some(number)))
}

/// Creates a read of `partition` that completes with the value sent through the returned sender.
fn read(partition: Option<u16>) -> (oneshot::Sender<u64>, Work) {
    let (sender, receiver) = oneshot::channel();
    let future = Box::pin(async move { Reply::Position(receiver.await.ok()) });
    (sender, Work::Read { future, partition: partition.map(PartitionId::new) })
}

fn poll(order: &mut ReplyQueue) -> Vec<u64> {
    let mut context = Context::from_waker(Waker::noop());
    order.poll_reads(&mut context);
    let mut delivered = Vec::new();
    while let Some((_, reply)) = order.pop_ready(&mut context, |_| unreachable!()) {
        let Reply::Position(Some(number)) = reply else { panic!("{reply:?}") };
        delivered.push(number);
    }
    delivered
}

#[test]
fn replies_keep_request_order_regardless_of_completion_order() {
    let mut order = ReplyQueue::default();
    let (first, work) = read(Some(1));
    order.push(ticket(), work);
    let (second, work) = read(Some(2));
    order.push(ticket(), work);
    order.push(ticket(), done(3));
    assert!(poll(&mut order).is_empty());
    second.send(2).unwrap();
    assert!(poll(&mut order).is_empty());
    first.send(1).unwrap();
    assert_eq!(poll(&mut order), [1, 2, 3]);
    assert!(order.is_empty() && order.reads.is_empty());
}

#[test]
fn append_waits_only_for_reads_of_its_partition() {
    let mut order = ReplyQueue::default();
    let (sender, work) = read(Some(1));
    order.push(ticket(), work);
    let at = PartitionId::new;
    assert!(!order.can_start(DataAccess::Write(at(1))));
    assert!(order.can_start(DataAccess::Write(at(2))));
    assert!(order.can_start(DataAccess::Read(at(1))) && order.can_start(DataAccess::ReadAny));
    assert!(order.can_start(DataAccess::Nothing) && !order.can_start(DataAccess::Everything));
    sender.send(0).unwrap();
    assert_eq!(poll(&mut order), [0]);
    assert!(order.can_start(DataAccess::Everything));

    let (_sender, work) = read(None);
    order.push(ticket(), work);
    assert!(!order.can_start(DataAccess::Write(at(7))), "a read of any partition reads this one");
}

#[test]
fn in_flight_reads_and_requests_are_limited() {
    let mut order = ReplyQueue::default();
    let mut senders = Vec::new();
    for _ in 0..MAX_ACTIVE_READS.get() {
        assert!(order.can_start(DataAccess::ReadAny));
        let (sender, work) = read(None);
        senders.push(sender);
        order.push(ticket(), work);
    }
    assert!(!order.can_start(DataAccess::ReadAny));
    while order.can_start(DataAccess::Nothing) {
        order.push(ticket(), done(0));
    }
    assert_eq!(order.slots.len(), MAX_REQUESTS_IN_FLIGHT.get());
}

#[test]
fn remaining_replies_stay_in_order_after_a_partial_drain() {
    let mut order = ReplyQueue::default();
    (0..5).for_each(|number| order.push(ticket(), done(number)));
    let mut context = Context::from_waker(Waker::noop());
    for _ in 0..2 {
        assert!(order.pop_ready(&mut context, |_| unreachable!()).is_some());
    }
    assert_eq!(poll(&mut order), [2, 3, 4]);
}

#[test]
fn reads_beyond_the_byte_limit_per_poll_are_deferred_to_the_next_poll() {
    let mut order = ReplyQueue::default();
    for _ in 0..5 {
        let reply = Reply::Encoded(bytes::BytesMut::zeroed(MAX_TURN_READ_BYTES.get() / 2));
        let future = Box::pin(std::future::ready(reply));
        order.push(ticket(), Work::Read { future, partition: None });
    }
    let mut context = Context::from_waker(Waker::noop());
    for left in [3, 1, 0] {
        order.reset_poll_budget();
        order.poll_reads(&mut context);
        assert_eq!((order.reads.len(), order.must_yield()), (left, left > 0));
    }
}
