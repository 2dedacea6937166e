//! Runs one connection between two nodes: greetings, frames and keepalive pings.

use bytes::{Buf, Bytes, BytesMut};
use sierradb_io::{NodeId, Stream};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};

use super::frame::{self, FrameQueue, HEADER_BYTES, Kind};
use super::handshake::Greeting;
use super::links::LinkContext;
use super::state::LinkHandle;
use crate::limits::{
    LINK_COPY_BYTES, LINK_COPY_DIVISOR, LINK_IDLE_TIMEOUT, LINK_PING_INTERVAL, LINK_READ_BYTES,
    LINK_READ_MAX_BYTES, LINK_READ_MIN_BYTES, LINK_WRITE_BYTES,
};

pub(super) type CloseReason = String;

pub(super) async fn send_greeting(
    stream: &mut Box<dyn Stream>,
    own: Greeting,
) -> Result<(), CloseReason> {
    let mut out = FrameQueue::new(usize::MAX);
    out.push(Kind::Hello, own.encode());
    stream.write_all_buf(&mut out).await.map_err(|error| error.to_string())?;
    stream.flush().await.map_err(|error| error.to_string())
}

pub(super) async fn read_greeting(stream: &mut Box<dyn Stream>) -> Result<Greeting, CloseReason> {
    let mut bytes = BytesMut::new();
    loop {
        // Read byte by byte, so that frames after the greeting stay in the stream.
        let byte = stream.read_u8().await.map_err(|error| error.to_string())?;
        bytes.extend_from_slice(&[byte]);
        match frame::take_frame(&mut bytes).map_err(|error| error.to_string())? {
            Some((Kind::Hello, body)) => {
                return Greeting::decode(&body).map_err(|it| it.to_string());
            }
            Some(_) => return Err("the peer sent no greeting".to_owned()),
            None => {}
        }
    }
}

/// Sends and receives frames until the connection ends.
pub(super) async fn run(
    shared: &LinkContext,
    stream: Box<dyn Stream>,
    peer: NodeId,
    ticket: &LinkHandle,
) -> CloseReason {
    stream.set_nodelay(true);
    let (incoming, outgoing) = tokio::io::split(stream);
    tokio::select! {
        biased; // when either direction ends, so does the connection
        ended = read(shared, incoming, peer, ticket) => ended,
        ended = write(shared, outgoing, peer, ticket) => ended,
    }
}

async fn read(
    shared: &LinkContext,
    mut incoming: ReadHalf<Box<dyn Stream>>,
    peer: NodeId,
    ticket: &LinkHandle,
) -> CloseReason {
    let mut bytes = BytesMut::new();
    let (mut usual_len, mut piece_len) = (0, 0);
    loop {
        loop {
            match frame::take_frame(&mut bytes) {
                Ok(Some((Kind::Message(class), body))) => {
                    usual_len = body.len().max(usual_len - usual_len / 8).min(LINK_READ_MAX_BYTES);
                    // Copy small frames, so that retaining a small frame does not keep the whole read buffer allocated.
                    let is_small = body.len() < piece_len / LINK_COPY_DIVISOR;
                    let body = if is_small { Bytes::copy_from_slice(&body) } else { body };
                    shared.receive(peer, ticket.epoch, class, body).await;
                }
                Ok(Some((Kind::Introduction, body))) => shared.handle_introduction(&body),
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(error) => return error.to_string(),
            }
        }
        // Making room allocates a new buffer, because earlier frames still refer to the current buffer. Prefer to
        // allocate between frames, when no partly received frame has to be copied.
        let room = bytes.capacity() - bytes.len();
        if room < LINK_READ_MIN_BYTES || (bytes.is_empty() && room < usual_len + HEADER_BYTES) {
            bytes.reserve(LINK_READ_BYTES.max(usual_len / 4 * 5 + HEADER_BYTES)); // extra room for short frames
            piece_len = bytes.capacity();
        }
        match shared.io.timeout(LINK_IDLE_TIMEOUT, incoming.read_buf(&mut bytes)).await {
            Some(Ok(0)) => return "the peer closed the connection".to_owned(),
            Some(Ok(_)) => ticket.count_read(),
            Some(Err(error)) => return error.to_string(),
            None => return "the peer stopped responding".to_owned(),
        }
    }
}

async fn write(
    shared: &LinkContext,
    mut outgoing: WriteHalf<Box<dyn Stream>>,
    peer: NodeId,
    ticket: &LinkHandle,
) -> CloseReason {
    // Without vectored writes, copying all bodies is cheaper than one write per chunk.
    let copied_below = if outgoing.is_write_vectored() { LINK_COPY_BYTES } else { usize::MAX };
    let mut out = FrameQueue::new(copied_below);
    loop {
        while out.remaining() < LINK_WRITE_BYTES
            && let Some((kind, body)) = shared.next_frame(peer, ticket.epoch)
        {
            out.push(kind, body);
        }
        // A frame queued since the check above is not missed, because `Notify` stores a permit.
        let queued = ticket.queued.notified();
        if !out.has_remaining() && shared.io.timeout(LINK_PING_INTERVAL, queued).await.is_none() {
            out.push(Kind::Ping, Bytes::new());
        }
        if out.has_remaining()
            && let Err(error) = write_all(&mut outgoing, &mut out).await
        {
            return error.to_string();
        }
    }
}

async fn write_all(
    outgoing: &mut WriteHalf<Box<dyn Stream>>,
    frames: &mut FrameQueue,
) -> std::io::Result<()> {
    outgoing.write_all_buf(frames).await?;
    outgoing.flush().await
}
