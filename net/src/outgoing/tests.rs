//! Tests of output order, budgets and closing.

use std::task::Poll;

use sierradb_io::os::wait;
use sierradb_protocol::Sink;

use super::*;

fn context() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

/// Writes at most `count` bytes of pending output, as a socket would.
fn write(out: &mut OutputBuffer, count: usize) -> Vec<u8> {
    out.collect_pushes(&context());
    let mut slices = [IoSlice::new(&[]); 8];
    let used = out.fill_slices(&mut slices);
    let mut bytes: Vec<u8> =
        slices[..used].iter().flat_map(|slice| slice.iter().copied()).collect();
    bytes.truncate(count);
    out.advance(bytes.len());
    bytes
}

fn write_all(out: &mut OutputBuffer) -> String {
    let mut all = Vec::new();
    loop {
        let bytes = write(out, usize::MAX);
        if bytes.is_empty() {
            return String::from_utf8(all).unwrap();
        }
        all.extend(bytes);
    }
}

fn send(sender: &PushSender, frame: &str) {
    wait(sender.send(Bytes::copy_from_slice(frame.as_bytes()), None)).unwrap();
}

#[test]
fn replies_are_written_before_queued_pushes_but_after_a_partly_written_push() {
    let mut out = OutputBuffer::new();
    let sender = out.push_sender();
    send(&sender, "<push1>");
    send(&sender, "<push2>");
    assert_eq!(write(&mut out, 3), b"<pu");
    out.reply(Dialect::Resp3).word("OK");
    send(&sender, "<push3>");
    assert_eq!(write(&mut out, 5), b"sh1>+");
    assert_eq!(write_all(&mut out), "OK\r\n<push2><push3>");
    assert!(out.is_empty());
    assert_eq!(out.waiting_push_bytes(), 0);
}

#[test]
fn a_push_wakes_the_most_recently_registered_waker() {
    struct WakeFlag(AtomicBool);
    impl std::task::Wake for WakeFlag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let mut out = OutputBuffer::new();
    let sender = out.push_sender();
    let bells = [(); 2].map(|()| Arc::new(WakeFlag(AtomicBool::new(false))));
    for bell in [&bells[0], &bells[0], &bells[1]] {
        out.collect_pushes(&Context::from_waker(&Waker::from(Arc::clone(bell))));
    }
    send(&sender, "<push>");
    assert_eq!(bells.each_ref().map(|bell| bell.0.swap(false, Ordering::Relaxed)), [false, true]);
    assert_eq!(write_all(&mut out), "<push>");

    let waker = Waker::from(Arc::clone(&bells[0]));
    out.collect_pushes(&Context::from_waker(&waker));
    out.push_sender().close();
    out.collect_pushes(&Context::from_waker(&waker));
    assert!(bells[0].0.swap(false, Ordering::Relaxed), "a subscription has ended");
    send(&sender, "<push>");
    assert!(bells[0].0.load(Ordering::Relaxed), "the others go on");
}

#[test]
fn pushes_stay_in_order_across_several_vectored_writes() {
    let mut out = OutputBuffer::new();
    let sender = out.push_sender();
    let frames: Vec<String> = (0..50).map(|n| format!("<{n}>")).collect();
    frames.iter().for_each(|frame| send(&sender, frame));
    assert_eq!(write_all(&mut out), frames.concat());
}

#[test]
fn closing_a_subscription_discards_all_but_a_partly_written_frame() {
    let mut out = OutputBuffer::new();
    let (gone, stays) = (out.push_sender(), out.push_sender());
    send(&gone, "<gone1>");
    send(&stays, "<stays>");
    send(&gone, "<gone2>");
    assert_eq!(write(&mut out, 2), b"<g");
    gone.close();
    out.reply(Dialect::Resp3).word("OK");
    assert_eq!(wait(gone.send(Bytes::from_static(b"late"), None)), Err(PushClosed));
    assert_eq!(write_all(&mut out), "one1>+OK\r\n<stays>");
    assert_eq!(out.waiting_push_bytes(), 0, "its charge is given back");
    assert_eq!(wait(gone.wait_for_room()), Err(PushClosed));
    assert_eq!(wait(stays.wait_for_room()), Ok(()));
}

#[test]
fn senders_wait_until_written_frames_free_the_budget() {
    let mut out = OutputBuffer::new();
    let sender = out.push_sender();
    let half = Bytes::from(vec![b'x'; limits::PUSH_BUDGET_BYTES / 2 - limits::PUSH_OVERHEAD_BYTES]);
    for _ in 0..2 {
        wait(sender.send(half.clone(), None)).unwrap();
    }
    assert_eq!(out.waiting_push_bytes(), limits::PUSH_BUDGET_BYTES);
    let mut waiting = Box::pin(sender.send(Bytes::from_static(b"more"), None));
    assert!(waiting.as_mut().poll(&mut context()).is_pending());
    assert_eq!(write(&mut out, half.len() - 1).len(), half.len() - 1);
    assert!(waiting.as_mut().poll(&mut context()).is_pending(), "a frame in part is no room");
    assert_eq!(write(&mut out, 1).len(), 1);
    assert!(waiting.as_mut().poll(&mut context()).is_ready());
}

#[test]
fn push_larger_than_the_queue_limit_is_accepted_once_the_queue_is_empty() {
    let mut out = OutputBuffer::new();
    let sender = out.push_sender();
    let huge = Bytes::from(vec![b'x'; limits::PUSH_BUDGET_BYTES * 2]);
    wait(sender.send(huge.clone(), None)).unwrap();
    let mut room = Box::pin(sender.wait_for_room());
    assert!(room.as_mut().poll(&mut context()).is_pending());
    assert_eq!(write_all(&mut out).len(), huge.len());
    assert!(room.as_mut().poll(&mut context()).is_ready());
    // If a small push is already queued, an oversized push must wait until the whole budget is free.
    send(&sender, "small");
    let mut second = Box::pin(sender.send(huge, None));
    assert!(second.as_mut().poll(&mut context()).is_pending());
    assert_eq!(write_all(&mut out), "small");
    assert!(second.as_mut().poll(&mut context()).is_ready());
}

#[test]
fn pending_and_later_push_sends_fail_after_the_connection_is_dropped() {
    let out = OutputBuffer::new();
    let sender = out.push_sender();
    let full = Bytes::from(vec![b'x'; limits::PUSH_BUDGET_BYTES]);
    wait(sender.send(full.clone(), None)).unwrap();
    let mut waiting = Box::pin(sender.send(full, None));
    assert!(waiting.as_mut().poll(&mut context()).is_pending());
    drop(out);
    assert_eq!(wait(waiting), Err(PushClosed));
    assert_eq!(wait(sender.send(Bytes::from_static(b"x"), None)), Err(PushClosed));
}

/// Adds an already encoded reply.
fn reply(out: &mut OutputBuffer, bytes: &[u8]) {
    out.replies().encoder(Dialect::Resp2).put_encoded(BytesMut::from(bytes));
}

#[test]
fn an_encoded_reply_is_copied_only_if_other_replies_are_pending() {
    let mut out = OutputBuffer::new();
    let long = BytesMut::from(&[b'x'; 10_000][..]);
    let place = long.as_ptr();
    out.replies().encoder(Dialect::Resp2).put_encoded(long);
    assert_eq!(out.only_replies().unwrap().as_ptr(), place, "not copied");
    out.replies().encoder(Dialect::Resp2).word("OK");
    reply(&mut out, b"+long\r\n");
    assert_eq!(write_all(&mut out), "x".repeat(10_000) + "+OK\r\n+long\r\n");
}

#[test]
fn output_is_over_budget_while_unsent_replies_reach_the_reply_size_limit() {
    let mut out = OutputBuffer::new();
    reply(&mut out, &vec![b'x'; limits::REPLY_BUDGET_BYTES - 1]);
    assert!(!out.is_over_budget());
    reply(&mut out, b"x");
    assert!(out.is_over_budget());
    assert_eq!(write_all(&mut out).len(), limits::REPLY_BUDGET_BYTES);
    assert!(!out.is_over_budget());
    assert_eq!(out.replies.capacity(), 0, "room is given back");
}

#[test]
fn batched_replies_encode_correctly_and_preallocate_the_buffer() {
    let mut out = OutputBuffer::new();
    for _ in 0..2 {
        let mut replies = out.replies();
        for number in 0..300 {
            replies.encoder(Dialect::Resp3).integer(number);
            replies.encoder(Dialect::Resp2).boolean(true);
        }
        assert!(!replies.is_over_budget());
        drop(replies);
        let expected: String = (0..300).map(|number| format!(":{number}\r\n:1\r\n")).collect();
        assert_eq!(write_all(&mut out), expected);
    }
    out.replies().encoder(Dialect::Resp3).word("OK");
    assert!(out.replies.capacity() >= out.last_burst && out.last_burst > 2_000);
}

#[test]
fn replies_staged_in_the_encoder_count_against_the_budget() {
    let mut out = OutputBuffer::new();
    reply(&mut out, &vec![b'x'; limits::REPLY_BUDGET_BYTES - 5]);
    let mut replies = out.replies();
    assert!(!replies.is_over_budget());
    replies.encoder(Dialect::Resp2).word("OK");
    assert!(replies.is_over_budget());
}

#[test]
fn waiting_for_pushes_to_drain_ends_when_all_are_written_or_the_connection_closes() {
    let mut out = OutputBuffer::new();
    let sender = out.push_sender();
    wait(sender.wait_drained()).unwrap();
    send(&sender, "<push>");
    let mut drained = Box::pin(sender.wait_drained());
    assert!(drained.as_mut().poll(&mut context()).is_pending());
    assert_eq!(sender.waiting_bytes(), "<push>".len() + limits::PUSH_OVERHEAD_BYTES);
    write_all(&mut out);
    assert_eq!(drained.as_mut().poll(&mut context()), Poll::Ready(Ok(())));
    send(&sender, "<push>");
    let mut waiting = [Box::pin(sender.wait_drained()), Box::pin(sender.wait_drained())];
    assert!(waiting.iter_mut().all(|it| it.as_mut().poll(&mut context()).is_pending()));
    drop(out);
    wait(sender.closed());
    for wait in &mut waiting {
        assert_eq!(wait.as_mut().poll(&mut context()), Poll::Ready(Err(PushClosed)));
    }
}

#[test]
fn memory_lease_is_released_after_all_frames_that_share_it_are_written() {
    let budget = OutputBudget::default();
    let mut out = OutputBuffer::with_budget(budget.clone());
    let sender = out.push_sender();
    let lease = budget.try_reserve(1000).map(Arc::new);
    for _ in 0..2 {
        wait(sender.send(Bytes::from_static(b"<push>"), lease.clone())).unwrap();
    }
    drop(lease);
    assert_eq!(write(&mut out, 6), b"<push>");
    assert_eq!(budget.used_bytes(), 1000);
    write_all(&mut out);
    assert_eq!(budget.used_bytes(), 0);
}
