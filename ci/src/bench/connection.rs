//! A blocking connection that streams the values of a reply to a callback, without assembling the reply in memory.

use crate::bench::server::REQUEST_TIMEOUT;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};

const READ_BYTES: usize = 256 * 1024;

/// A connection to SierraDB or Redis.
pub(super) struct Connection {
    stream: BufReader<TcpStream>,
}

impl Connection {
    pub(super) fn open(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        Ok(Self { stream: BufReader::with_capacity(READ_BYTES, stream) })
    }

    pub(super) fn send(&mut self, requests: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(requests)
    }

    /// Reads one reply or push frame, and calls `visit` with each string and number in it. Fails on an error reply.
    pub(super) fn receive(&mut self, visit: impl FnMut(&[u8])) -> io::Result<()> {
        read_reply(&mut self.stream, visit)
    }
}

fn read_reply(stream: &mut impl BufRead, mut visit: impl FnMut(&[u8])) -> io::Result<()> {
    let (mut missing, mut buffer) = (1, Vec::new());
    while missing > 0 {
        missing -= 1;
        buffer.clear();
        stream.read_until(b'\n', &mut buffer)?;
        let [kind, text @ .., b'\r', b'\n'] = buffer.as_slice() else {
            return Err(io::ErrorKind::UnexpectedEof.into());
        };
        // A null in RESP2 has the length -1.
        let len = || str::from_utf8(text).ok().and_then(|it| it.parse::<usize>().ok());
        match kind {
            b'-' => {
                let text = String::from_utf8_lossy(text);
                return Err(io::Error::other(format!("the server replied: {text}")));
            }
            b'*' | b'>' => missing += len().unwrap_or(0),
            b'%' => missing += 2 * len().unwrap_or(0),
            b'$' => {
                let Some(len) = len() else { continue };
                buffer.resize(len + 2, 0);
                stream.read_exact(&mut buffer)?;
                buffer.truncate(len);
                visit(&buffer);
            }
            b'_' => {}
            _ => visit(text),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_reply_consumes_exactly_one_reply() {
        let mut bytes: &[u8] =
            b"%2\r\n+a\r\n*2\r\n:7\r\n$-1\r\n+b\r\n$3\r\nx\ny\r\n-ERR no\r\n*1\r\n";
        let mut values = Vec::new();
        read_reply(&mut bytes, |value| values.push(value.to_vec())).unwrap();
        assert_eq!(values, [&b"a"[..], b"7", b"b", b"x\ny"]);
        assert!(read_reply(&mut bytes, |_| {}).unwrap_err().to_string().contains("ERR no"));
        let error = read_reply(&mut bytes, |_| {}).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }
}
