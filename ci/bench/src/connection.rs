//! A blocking connection that streams the values of a reply to a callback, without assembling the reply in memory.

use crate::request::command;
use crate::usage::parse_field;
use anyhow::{Context, Result, bail};
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const READ_BYTES: usize = 256 * 1024;

/// A connection to SierraDB or Redis.
pub(crate) struct Connection {
    stream: BufReader<TcpStream>,
}

/// The strings and numbers of a reply, in order.
pub(crate) struct Reply(pub(crate) Vec<String>);

impl Connection {
    pub(crate) fn open(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        Ok(Self { stream: BufReader::with_capacity(READ_BYTES, stream) })
    }

    pub(crate) fn send(&mut self, requests: &[u8]) -> Result<()> {
        Ok(self.stream.get_mut().write_all(requests)?)
    }

    /// Reads one reply or push frame, and calls `visit` with each string and number in it. Fails on an error reply.
    pub(crate) fn receive(&mut self, visit: impl FnMut(&[u8])) -> Result<()> {
        read_reply(&mut self.stream, visit)
    }

    /// Sends a request whose arguments are separated by spaces. Fails on an error reply.
    pub(crate) fn call(&mut self, line: &str) -> Result<Reply> {
        let mut values = Vec::new();
        self.send(&command(line))?;
        self.receive(|it| values.push(String::from_utf8_lossy(it).into_owned()))
            .with_context(|| format!("`{line:.60}` failed"))?;
        Ok(Reply(values))
    }
}

impl Reply {
    /// Returns the value of the first `key`, or an empty text.
    pub(crate) fn text(&self, key: &str) -> &str {
        self.0.iter().skip_while(|it| *it != key).nth(1).map_or("", String::as_str)
    }

    pub(crate) fn numbers(&self, key: &str) -> Vec<usize> {
        self.0.iter().skip_while(|it| *it != key).skip(1).map_while(|it| it.parse().ok()).collect()
    }
}

/// Sends one request on a new connection.
pub(crate) fn call(address: SocketAddr, line: &str) -> Result<Reply> {
    Connection::open(address)?.call(line)
}

/// Returns a numeric field from a section of `INFO`.
pub(crate) fn info_number(address: SocketAddr, section: &str, name: &str) -> Result<u64> {
    parse_field(&call(address, &format!("INFO {section}"))?.0.concat(), name)
}

fn read_reply(stream: &mut impl BufRead, mut visit: impl FnMut(&[u8])) -> Result<()> {
    let (mut missing, mut buffer) = (1, Vec::new());
    while missing > 0 {
        missing -= 1;
        buffer.clear();
        stream.read_until(b'\n', &mut buffer)?;
        let [kind, text @ .., b'\r', b'\n'] = buffer.as_slice() else {
            bail!("the server closed the connection");
        };
        // A null in RESP2 has the length -1.
        let len = || str::from_utf8(text).ok().and_then(|it| it.parse::<usize>().ok());
        match kind {
            b'-' => bail!("the server replied: {}", String::from_utf8_lossy(text)),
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
        assert!(error.to_string().contains("closed"));
    }
}
