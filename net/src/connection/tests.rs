//! Tests `Connection` against a scripted socket.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use sierradb_io::os::wait;
use sierradb_protocol::{Sink, Word};

use super::*;
use crate::{Dialect, PushSender};

#[derive(Default)]
struct SocketState {
    /// Chunks that the client has sent; `None` marks the end of the stream.
    incoming: VecDeque<Option<Vec<u8>>>,
    written: Vec<u8>,
    writes: usize,
    /// The number of bytes that the client can still receive.
    window: usize,
    /// The number of flushes that will return `Pending`.
    slow_flushes: usize,
}

#[derive(Clone)]
struct ScriptedSocket(Arc<Mutex<SocketState>>);

impl Stream for ScriptedSocket {
    fn peer_addr(&self) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], 1))
    }
    fn local_addr(&self) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 2], 2))
    }
    fn set_nodelay(&self, _on: bool) {}
    fn set_keepalive_secs(&self, _secs: u32) {}
}

impl AsyncRead for ScriptedSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        _context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let next = self.0.lock().unwrap().incoming.pop_front();
        match next {
            None => Poll::Pending,
            Some(None) => Poll::Ready(Ok(())),
            Some(Some(mut bytes)) => {
                let rest = bytes.split_off(bytes.len().min(buf.remaining()));
                buf.put_slice(&bytes);
                if !rest.is_empty() {
                    self.0.lock().unwrap().incoming.push_front(Some(rest));
                }
                Poll::Ready(Ok(()))
            }
        }
    }
}

impl AsyncWrite for ScriptedSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        _context: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut wire = self.0.lock().unwrap();
        let all: Vec<u8> = bufs.iter().flat_map(|buf| buf.iter().copied()).collect();
        let count = all.len().min(wire.window);
        if count == 0 {
            return Poll::Pending;
        }
        wire.window -= count;
        wire.writes += 1;
        wire.written.extend_from_slice(&all[..count]);
        Poll::Ready(Ok(count))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut wire = self.0.lock().unwrap();
        let Some(left) = wire.slow_flushes.checked_sub(1) else { return Poll::Ready(Ok(())) };
        wire.slow_flushes = left;
        Poll::Pending
    }

    fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

fn connection() -> (Connection, ScriptedSocket) {
    let stream = ScriptedSocket(Arc::default());
    stream.0.lock().unwrap().window = usize::MAX;
    (Connection::new(Box::new(stream.clone()), 1 << 20), stream)
}

fn poll_once(connection: &mut Connection, reading: ReadMode) -> Poll<IoEvent> {
    let mut context = Context::from_waker(std::task::Waker::noop());
    connection.poll_io(&mut context, reading).map(Result::unwrap)
}

fn sent_text(stream: &ScriptedSocket) -> String {
    String::from_utf8(std::mem::take(&mut stream.0.lock().unwrap().written)).unwrap()
}

fn receive(stream: &ScriptedSocket, bytes: &[u8]) {
    stream.0.lock().unwrap().incoming.push_back(Some(bytes.to_vec()));
}

fn next_request(connection: &mut Connection) -> Vec<Bytes> {
    connection.decoder().next().unwrap().unwrap().words().map(Word::to_bytes).collect()
}

#[test]
fn requests_are_decoded_as_they_arrive() {
    let (mut connection, stream) = connection();
    assert_eq!(poll_once(&mut connection, ReadMode::On), Poll::Pending);
    receive(&stream, b"*1\r\n$4\r\nPI");
    assert_eq!(poll_once(&mut connection, ReadMode::On), Poll::Ready(IoEvent::Received));
    assert_eq!(connection.decoder().next(), Ok(None));
    receive(&stream, b"NG\r\nPING\r\n");
    assert_eq!(poll_once(&mut connection, ReadMode::On), Poll::Ready(IoEvent::Received));
    assert_eq!(next_request(&mut connection), ["PING"]);
    assert_eq!(next_request(&mut connection), ["PING"]);
    assert_eq!(connection.decoder().next(), Ok(None));
    stream.0.lock().unwrap().incoming.push_back(None);
    assert_eq!(poll_once(&mut connection, ReadMode::On), Poll::Ready(IoEvent::Ended));
    assert_eq!(connection.received_bytes(), 20);
}

#[test]
fn pending_replies_and_pushes_are_sent_in_one_write() {
    let (mut connection, stream) = connection();
    let sender: PushSender = connection.outgoing().push_sender();
    wait(sender.send(Bytes::from_static(b">push\r\n"), None)).unwrap();
    for _ in 0..16 {
        connection.outgoing().reply(Dialect::Resp3).word("OK");
    }
    assert_eq!(poll_once(&mut connection, ReadMode::On), Poll::Pending);
    assert_eq!(sent_text(&stream), format!("{}>push\r\n", "+OK\r\n".repeat(16)));
    assert_eq!(stream.0.lock().unwrap().writes, 1);
    assert_eq!(connection.sent_bytes(), 16 * 5 + 7);
}

#[test]
fn a_buffering_stream_is_flushed_until_it_is_empty() {
    let (mut connection, stream) = connection();
    stream.0.lock().unwrap().slow_flushes = 2;
    connection.outgoing().reply(Dialect::Resp3).word("OK");
    for is_flushed in [false, false, true] {
        assert_eq!(poll_once(&mut connection, ReadMode::On), Poll::Pending);
        assert_eq!(connection.is_flushed(), is_flushed);
    }
}

#[test]
fn connection_stops_reading_requests_while_unsent_replies_exceed_the_budget() {
    let (mut connection, stream) = connection();
    stream.0.lock().unwrap().window = 10;
    receive(&stream, b"PING\r\n");
    let long = BytesMut::from(&vec![b'x'; limits::REPLY_BUDGET_BYTES + 10][..]);
    connection.outgoing().reply(Dialect::Resp2).put_encoded(long);
    assert_eq!(poll_once(&mut connection, ReadMode::On), Poll::Pending);
    assert_eq!(stream.0.lock().unwrap().incoming.len(), 1, "not read");
    stream.0.lock().unwrap().window = 1;
    assert_eq!(poll_once(&mut connection, ReadMode::On), Poll::Ready(IoEvent::Received));
}

#[test]
fn connection_with_reading_disabled_reports_drained_after_writing_its_last_reply() {
    let (mut connection, stream) = connection();
    receive(&stream, b"PING\r\n");
    assert_eq!(poll_once(&mut connection, ReadMode::Off), Poll::Pending);
    connection.outgoing().reply(Dialect::Resp2).word("OK");
    assert_eq!(poll_once(&mut connection, ReadMode::Off), Poll::Ready(IoEvent::Drained));
    assert_eq!(stream.0.lock().unwrap().incoming.len(), 1, "not read");
}

#[test]
fn idle_connection_sends_a_newly_queued_push_message() {
    let (mut connection, stream) = connection();
    let sender = connection.outgoing().push_sender();
    let received = wait(async {
        let resting = async {
            let turn = connection.drive_io(ReadMode::On);
            tokio::select! {
                biased; // the turn idles until the push wakes it, then writes without returning
                turn = turn => Some(turn),
                () = async {
                    tokio::task::yield_now().await;
                    sender.send(Bytes::from_static(b">push\r\n"), None).await.unwrap();
                    tokio::task::yield_now().await;
                } => None,
            }
        };
        resting.await
    });
    assert!(received.is_none());
    assert_eq!(sent_text(&stream), ">push\r\n");
}

#[test]
fn flush_writes_all_output_without_reading() {
    let (mut connection, stream) = connection();
    receive(&stream, b"PING\r\n");
    connection.outgoing().reply(Dialect::Resp2).word("BYE");
    wait(async {
        connection.flush().await.unwrap();
        connection.shutdown().await.unwrap();
    });
    assert_eq!(sent_text(&stream), "+BYE\r\n");
    assert_eq!(stream.0.lock().unwrap().incoming.len(), 1);
}

#[test]
fn socket_read_size_grows_after_full_reads_and_shrinks_after_small_reads() {
    let (mut connection, stream) = connection();
    for _ in 0..10 {
        let len = connection.chunk;
        receive(&stream, &vec![b' '; len]);
        assert_eq!(poll_once(&mut connection, ReadMode::On), Poll::Ready(IoEvent::Received));
        drop(connection.decoder().input().split()); // consume the input, as decoding would
        while poll_once(&mut connection, ReadMode::On) == Poll::Ready(IoEvent::Received) {
            drop(connection.decoder().input().split());
        }
    }
    assert_eq!(connection.chunk, limits::READ_CHUNK_MAX_BYTES);
    for _ in 0..10 {
        receive(&stream, b" ");
        assert_eq!(poll_once(&mut connection, ReadMode::On), Poll::Ready(IoEvent::Received));
        drop(connection.decoder().input().split()); // consume the input, as decoding would
    }
    assert_eq!(connection.chunk, limits::READ_CHUNK_MIN_BYTES);
    assert_eq!(poll_once(&mut connection, ReadMode::On), Poll::Pending);
    assert!(connection.decoder().input().capacity() <= limits::READ_CHUNK_MIN_BYTES * 4);
}

#[test]
fn socket_read_size_stays_at_the_minimum_for_small_packets() {
    let (mut connection, stream) = connection();
    let mut in_work = Vec::new();
    for _ in 0..100 {
        receive(&stream, &[b' '; 1_400]);
        let mut received = 0;
        while received < 1_400 {
            assert_eq!(poll_once(&mut connection, ReadMode::On), Poll::Ready(IoEvent::Received));
            let request = connection.decoder().input().split();
            received += request.len();
            in_work.push(request);
        }
        assert_eq!(connection.chunk, limits::READ_CHUNK_MIN_BYTES);
    }
}

#[test]
fn pipelined_requests_are_received_in_one_read_and_the_buffer_is_then_freed() {
    let (mut connection, stream) = connection();
    assert_eq!(poll_once(&mut connection, ReadMode::On), Poll::Pending);
    assert_eq!(connection.decoder().input().capacity(), 0);
    for _ in 0..10 {
        let request = format!("*2\r\n$4\r\nECHO\r\n$400\r\n{}\r\n", "x".repeat(400));
        receive(&stream, request.repeat(16).as_bytes());
        assert_eq!(poll_once(&mut connection, ReadMode::On), Poll::Ready(IoEvent::Received));
        let kept: Vec<_> = (0..16).map(|_| next_request(&mut connection)).collect();
        assert!(kept.iter().all(|words| words[1].len() == 400));
        assert_eq!(connection.decoder().next(), Ok(None));
        assert_eq!(poll_once(&mut connection, ReadMode::On), Poll::Pending);
        assert_eq!(connection.decoder().input().capacity(), 0);
    }
}

#[test]
fn an_idle_connection_frees_the_buffer_of_a_large_request() {
    let (mut connection, stream) = connection();
    let payload = "x".repeat(300_000);
    let request = format!("*2\r\n$4\r\nECHO\r\n$300000\r\n{payload}\r\n");
    for piece in request.as_bytes().chunks(1_448) {
        receive(&stream, piece);
        assert_eq!(poll_once(&mut connection, ReadMode::On), Poll::Ready(IoEvent::Received));
    }
    assert_eq!(next_request(&mut connection).len(), 2);
    assert!(connection.decoder().next().unwrap().is_none());
    assert_eq!(poll_once(&mut connection, ReadMode::On), Poll::Pending);
    assert!(connection.decoder().input().capacity() <= limits::READ_CHUNK_MIN_BYTES * 4);
}
