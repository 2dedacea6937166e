//! One connection of a simulated client: requests as bytes, replies and pushes as values.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use sierradb_protocol::Value;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

use super::resp::{self, DecodeError};
use crate::net::TurmoilStream;

/// The reason why a connection became unusable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The peer or the network closed the connection.
    #[error("the connection ended: {0}")]
    Ended(String),
    /// The received bytes are not a valid reply.
    #[error("invalid RESP reply: {0}")]
    Malformed(String),
}

/// A client's RESP connection.
#[derive(Debug)]
pub struct RespConnection<S = TurmoilStream> {
    stream: S,
    input: BytesMut,
    /// The input length required before decoding is attempted again.
    needed: usize,
    last_len: usize,
    buffer: Vec<u8>,
}

const READ_BYTES: usize = 16 << 10;

impl<S: AsyncRead + AsyncWrite + Unpin> RespConnection<S> {
    /// Wraps a connected stream.
    pub fn new(stream: S) -> Self {
        Self { stream, input: BytesMut::new(), needed: 0, last_len: 0, buffer: vec![0; READ_BYTES] }
    }

    /// Sends requests in one socket write.
    ///
    /// # Errors
    /// Fails if the connection is closed.
    pub async fn send(&mut self, requests: &[Vec<Bytes>]) -> Result<(), WireError> {
        let mut bytes = BytesMut::new();
        requests.iter().for_each(|request| encode(request, &mut bytes));
        self.send_bytes(&bytes).await
    }

    /// Sends raw bytes, which need not be a valid request.
    ///
    /// # Errors
    /// Fails if the connection is closed.
    pub async fn send_bytes(&mut self, bytes: &[u8]) -> Result<(), WireError> {
        self.stream.write_all(bytes).await.map_err(|error| WireError::Ended(error.to_string()))
    }

    /// Returns the next reply or push. This method is cancel-safe.
    ///
    /// # Errors
    /// Fails if the connection ended or the input is malformed.
    pub async fn next(&mut self) -> Result<Value, WireError> {
        loop {
            if let Some(value) = self.decode()? {
                return Ok(value);
            }
            self.receive().await?;
        }
    }

    /// Returns the encoded length of the value that [`Self::next`] returned last.
    pub fn last_len(&self) -> usize {
        self.last_len
    }

    fn decode(&mut self) -> Result<Option<Value>, WireError> {
        if self.input.len() < self.needed {
            return Ok(None);
        }
        match resp::decode(&self.input) {
            Ok((value, len)) => {
                self.input.advance(len);
                (self.needed, self.last_len) = (0, len);
                Ok(Some(value))
            }
            Err(DecodeError::Short(needed)) => {
                self.needed = needed;
                Ok(None)
            }
            Err(DecodeError::Malformed(what)) => Err(WireError::Malformed(what)),
        }
    }

    /// Waits for at least one byte, and reads all available input.
    async fn receive(&mut self) -> Result<(), WireError> {
        let Self { stream, input, buffer, .. } = self;
        let mut received = 0;
        poll_fn(|context| {
            loop {
                let mut part = ReadBuf::new(buffer);
                match Pin::new(&mut *stream).poll_read(context, &mut part) {
                    Poll::Ready(Ok(())) if !part.filled().is_empty() => {
                        received += part.filled().len();
                        input.put_slice(part.filled());
                    }
                    Poll::Pending if received == 0 => return Poll::Pending,
                    // Return the data first. The next call sees any end of stream or error again.
                    Poll::Pending | Poll::Ready(_) if received > 0 => return Poll::Ready(Ok(())),
                    Poll::Pending => return Poll::Pending,
                    Poll::Ready(Ok(())) => {
                        return Poll::Ready(Err(WireError::Ended("end of stream".to_owned())));
                    }
                    Poll::Ready(Err(error)) => {
                        return Poll::Ready(Err(WireError::Ended(error.to_string())));
                    }
                }
            }
        })
        .await
    }
}

fn encode(words: &[Bytes], to: &mut BytesMut) {
    to.put_slice(format!("*{}\r\n", words.len()).as_bytes());
    for word in words {
        to.put_slice(format!("${}\r\n", word.len()).as_bytes());
        to.put_slice(word);
        to.put_slice(b"\r\n");
    }
}
