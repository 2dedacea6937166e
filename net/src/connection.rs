//! One client connection: moves bytes between the socket, the [`Decoder`] and the [`OutputBuffer`] buffer.
//!
//! Each call of [`Connection::drive_io`] writes pending output in as few system calls as the socket allows, and then reads.
//! The size of a read adapts to the traffic. This module does not interpret requests.
//!
//! # Invariants
//!
//! - `drive_io` is cancel-safe, so the connection's task can wait for the socket and for finished requests at the same
//!   time.
//! - Backpressure: nothing is read while unsent replies exceed their budget.
//! - A connection yields to other tasks after it has written [`WRITE_YIELD_BYTES`](limits::WRITE_YIELD_BYTES).

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use sierradb_io::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

use crate::budget::OutputBudget;
use crate::limits;
use crate::outgoing::OutputBuffer;
use crate::resp::Decoder;

/// Whether `Connection::drive_io` may read from the socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadMode {
    /// Read, unless too many replies are unsent.
    On,
    /// Only write, because the connection has reached its limit of in-flight requests or accepts no more requests.
    Off,
}

/// The reason why `Connection::drive_io` returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IoEvent {
    /// Bytes arrived, so the decoder may have new requests.
    Received,
    /// The client has closed its sending side. It may still read.
    Ended,
    /// Reading was off, and the last reply has been handed to the socket.
    Drained,
}

/// A client's socket with its decoder and its outgoing bytes.
pub struct Connection {
    stream: Box<dyn Stream>,
    decoder: Decoder,
    outgoing: OutputBuffer,
    /// The size of the next read, in bytes.
    chunk: usize,
    received_bytes: u64,
    sent_bytes: u64,
    /// Whether the stream may still buffer written bytes, as a TLS stream does.
    is_unflushed: bool,
    /// A limit on unsent bytes, to be set on the socket before the first push is written.
    max_unsent_bytes: Option<u32>,
}

impl Connection {
    /// Wraps `stream` in a connection that accepts requests of up to `max_request_bytes`.
    pub fn new(stream: Box<dyn Stream>, max_request_bytes: usize) -> Self {
        Self {
            stream,
            decoder: Decoder::new(max_request_bytes),
            outgoing: OutputBuffer::new(),
            chunk: limits::READ_CHUNK_MIN_BYTES,
            received_bytes: 0,
            sent_bytes: 0,
            is_unflushed: false,
            max_unsent_bytes: None,
        }
    }

    /// Charges the connection's output to the shared `budget`. Call this before writing anything.
    #[must_use]
    pub fn with_budget(mut self, budget: OutputBudget) -> Self {
        self.outgoing = OutputBuffer::with_budget(budget);
        self
    }

    /// Limits the socket's unsent data to about `bytes`, starting with the first push message. Otherwise the kernel
    /// would buffer megabytes for a subscriber that does not read, and the server would consider that data delivered.
    pub fn limit_unsent_pushes(&mut self, bytes: u32) {
        self.max_unsent_bytes = Some(bytes);
    }

    /// The client's address.
    pub fn peer_addr(&self) -> SocketAddr {
        self.stream.peer_addr()
    }

    /// The local address that the client connected to.
    pub fn local_addr(&self) -> SocketAddr {
        self.stream.local_addr()
    }

    /// Whether the client is known to have closed its sending side, even if there is unread data. It costs a system
    /// call.
    pub fn is_peer_closed(&self) -> bool {
        self.stream.is_peer_closed()
    }

    /// Returns the decoder of incoming requests.
    pub fn decoder(&mut self) -> &mut Decoder {
        &mut self.decoder
    }

    /// Returns the buffer of outgoing replies and pushes.
    pub fn outgoing(&mut self) -> &mut OutputBuffer {
        &mut self.outgoing
    }

    /// Bytes read so far.
    pub fn received_bytes(&self) -> u64 {
        self.received_bytes
    }

    /// Bytes handed to the socket so far.
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes
    }

    /// Whether all written bytes have reached the kernel, which sends them even after the socket is closed.
    pub fn is_flushed(&self) -> bool {
        !self.is_unflushed
    }

    /// Writes pending replies and push messages and reads input, until one of the outcomes in [`IoEvent`] occurs. With
    /// [`ReadMode::Off`] and no pending replies it never returns, so the caller must also wait for another future.
    ///
    /// Cancel-safe: dropping the future loses no data.
    ///
    /// # Errors
    /// Fails on a socket error. The connection is then unusable.
    pub async fn drive_io(&mut self, reading: ReadMode) -> io::Result<IoEvent> {
        poll_fn(|context| self.poll_io(context, reading)).await
    }

    /// Writes all replies and the pushes queued so far. Use a timeout: this waits for as long as the client does not
    /// read.
    ///
    /// # Errors
    /// Fails if writing to the socket fails.
    pub async fn flush(&mut self) -> io::Result<()> {
        poll_fn(|context| {
            self.poll_write(context)?;
            if !self.outgoing.is_empty() {
                return Poll::Pending;
            }
            Pin::new(&mut self.stream).poll_flush(context)
        })
        .await
    }

    /// Closes the sending side of the socket. Call `flush` first.
    ///
    /// # Errors
    /// Fails if the socket cannot be shut down.
    pub async fn shutdown(&mut self) -> io::Result<()> {
        poll_fn(|context| Pin::new(&mut self.stream).poll_shutdown(context)).await
    }

    fn poll_io(
        &mut self,
        context: &mut Context<'_>,
        reading: ReadMode,
    ) -> Poll<io::Result<IoEvent>> {
        let had_replies = self.outgoing.unsent_reply_bytes() > 0;
        self.poll_write(context)?;
        if reading == ReadMode::On {
            // Do not read while unsent replies exceed their budget. Returning `Pending` is safe, because the write
            // above has registered the waker.
            return if self.outgoing.is_over_budget() {
                Poll::Pending
            } else {
                self.poll_read(context)
            };
        }
        if had_replies && self.outgoing.unsent_reply_bytes() == 0 {
            return Poll::Ready(Ok(IoEvent::Drained));
        }
        Poll::Pending
    }

    /// Writes until the socket is full, no output is left, or `WRITE_YIELD_BYTES` have been written. In each case, the
    /// task is woken when it can continue.
    fn poll_write(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let mut written_bytes = 0;
        while written_bytes < limits::WRITE_YIELD_BYTES {
            self.outgoing.collect_pushes(context);
            if self.outgoing.is_empty() {
                if self.is_unflushed {
                    self.is_unflushed =
                        Pin::new(&mut self.stream).poll_flush(context)?.is_pending();
                }
                return Ok(());
            }
            let written = match self.outgoing.only_replies() {
                Some(replies) => {
                    let some = replies.get(..limits::WRITE_YIELD_BYTES).unwrap_or(replies);
                    Pin::new(&mut self.stream).poll_write(context, some)?
                }
                None => {
                    if let Some(bytes) = self.max_unsent_bytes.take() {
                        self.stream.set_max_unsent_bytes(bytes);
                    }
                    self.poll_write_slices(context)?
                }
            };
            match written {
                Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(count) => {
                    self.sent_bytes += u64::try_from(count).unwrap_or(0);
                    self.outgoing.advance(count);
                    self.is_unflushed = true;
                    written_bytes += count;
                }
                Poll::Pending => return Ok(()),
            }
        }
        context.waker().wake_by_ref();
        Ok(())
    }

    fn poll_write_slices(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut slices = [IoSlice::new(&[]); limits::WRITE_SLICES];
        let used = self.outgoing.fill_slices(&mut slices);
        let pieces = slices.get(..used).unwrap_or_default();
        Pin::new(&mut self.stream).poll_write_vectored(context, pieces)
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<IoEvent>> {
        let room = self.decoder.missing_bytes().clamp(self.chunk, limits::READ_CHUNK_MAX_BYTES);
        let count = if room <= limits::SMALL_READ_BYTES {
            self.decoder.release_excess(room);
            ready!(self.poll_read_small(context))?
        } else {
            let buffer = self.decoder.reserve_input(room);
            let read = pin!(self.stream.read_buf(buffer));
            ready!(read.poll(context))?
        };
        if count == 0 {
            return Poll::Ready(Ok(IoEvent::Ended));
        }
        self.received_bytes += u64::try_from(count).unwrap_or(0);
        if count >= self.chunk {
            self.chunk = (self.chunk * 2).min(limits::READ_CHUNK_MAX_BYTES);
        } else if count < self.chunk / 4 {
            self.chunk = (self.chunk / 2).max(limits::READ_CHUNK_MIN_BYTES);
        }
        Poll::Ready(Ok(IoEvent::Received))
    }

    fn poll_read_small(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut space = [const { MaybeUninit::uninit() }; limits::SMALL_READ_BYTES];
        let mut read = ReadBuf::uninit(&mut space);
        ready!(Pin::new(&mut self.stream).poll_read(context, &mut read))?;
        self.decoder.receive(read.filled());
        Poll::Ready(Ok(read.filled().len()))
    }
}

#[cfg(test)]
mod tests;
