//! Runs one connection between two nodes: greetings, frames and keepalive pings.

use bytes::{Buf, Bytes, BytesMut};
use sierradb_io::{NodeId, Stream};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};

use super::frame::{self, Frames, HEAD_BYTES, Kind};
use super::handshake::Hello;
use super::links::Shared;
use super::state::Ticket;
use crate::limits::{
    LINK_COPY_BYTES, LINK_PIECE_PART, LINK_PING_INTERVAL, LINK_READ_BYTES, LINK_READ_MAX_BYTES,
    LINK_READ_MIN_BYTES, LINK_SILENCE, LINK_WRITE_BYTES,
};

/// Why a connection ended.
pub(super) type Ended = String;

/// Sends this node's greeting.
pub(super) async fn greet(stream: &mut Box<dyn Stream>, own: Hello) -> Result<(), Ended> {
    let mut out = Frames::new(usize::MAX);
    out.put(Kind::Hello, own.encode());
    stream.write_all_buf(&mut out).await.map_err(|error| error.to_string())?;
    stream.flush().await.map_err(|error| error.to_string())
}

/// Reads the peer's greeting.
pub(super) async fn meet(stream: &mut Box<dyn Stream>) -> Result<Hello, Ended> {
    let mut bytes = BytesMut::new();
    loop {
        // Read byte by byte, so that frames after the greeting stay in the stream.
        let byte = stream.read_u8().await.map_err(|error| error.to_string())?;
        bytes.extend_from_slice(&[byte]);
        match frame::take(&mut bytes).map_err(|error| error.to_string())? {
            Some((Kind::Hello, body)) => return Hello::decode(&body).map_err(|it| it.to_string()),
            Some(_) => return Err("the peer sent no greeting".to_owned()),
            None => {}
        }
    }
}

/// Sends and receives frames until the connection ends.
pub(super) async fn run(
    shared: &Shared,
    stream: Box<dyn Stream>,
    peer: NodeId,
    ticket: &Ticket,
) -> Ended {
    stream.set_nodelay(true);
    let (incoming, outgoing) = tokio::io::split(stream);
    tokio::select! {
        biased; // when either direction ends, so does the connection
        ended = read(shared, incoming, peer, ticket) => ended,
        ended = write(shared, outgoing, peer, ticket) => ended,
    }
}

async fn read(
    shared: &Shared,
    mut incoming: ReadHalf<Box<dyn Stream>>,
    peer: NodeId,
    ticket: &Ticket,
) -> Ended {
    let mut bytes = BytesMut::new();
    let (mut usual_len, mut piece_len) = (0, 0);
    loop {
        loop {
            match frame::take(&mut bytes) {
                Ok(Some((Kind::Of(class), body))) => {
                    usual_len = body.len().max(usual_len - usual_len / 8).min(LINK_READ_MAX_BYTES);
                    // Copy small frames, so that retaining a small frame does not keep the whole read buffer allocated.
                    let is_small = body.len() < piece_len / LINK_PIECE_PART;
                    let body = if is_small { Bytes::copy_from_slice(&body) } else { body };
                    shared.receive(peer, ticket.epoch, class, body).await;
                }
                Ok(Some((Kind::Introduction, body))) => shared.introduced(&body),
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(error) => return error.to_string(),
            }
        }
        // Making room allocates a new buffer, because earlier frames still refer to the current buffer. Prefer to
        // allocate between frames, when no partly received frame has to be copied.
        let room = bytes.capacity() - bytes.len();
        if room < LINK_READ_MIN_BYTES || (bytes.is_empty() && room < usual_len + HEAD_BYTES) {
            bytes.reserve(LINK_READ_BYTES.max(usual_len / 4 * 5 + HEAD_BYTES)); // extra room for short frames
            piece_len = bytes.capacity();
        }
        match shared.io.timeout(LINK_SILENCE, incoming.read_buf(&mut bytes)).await {
            Some(Ok(0)) => return "the peer closed the connection".to_owned(),
            Some(Ok(_)) => ticket.count_read(),
            Some(Err(error)) => return error.to_string(),
            None => return "the peer stopped responding".to_owned(),
        }
    }
}

async fn write(
    shared: &Shared,
    mut outgoing: WriteHalf<Box<dyn Stream>>,
    peer: NodeId,
    ticket: &Ticket,
) -> Ended {
    // Without vectored writes, copying all bodies is cheaper than one write per chunk.
    let copied_below = if outgoing.is_write_vectored() { LINK_COPY_BYTES } else { usize::MAX };
    let mut out = Frames::new(copied_below);
    loop {
        while out.remaining() < LINK_WRITE_BYTES
            && let Some((kind, body)) = shared.next_frame(peer, ticket.epoch)
        {
            out.put(kind, body);
        }
        // A frame queued since the check above is not missed, because `Notify` stores a permit.
        let queued = ticket.queued.notified();
        if !out.has_remaining() && shared.io.timeout(LINK_PING_INTERVAL, queued).await.is_none() {
            out.put(Kind::Ping, Bytes::new());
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
    frames: &mut Frames,
) -> std::io::Result<()> {
    outgoing.write_all_buf(frames).await?;
    outgoing.flush().await
}
