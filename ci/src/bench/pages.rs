//! A client that follows the cursor of `EALL`, and counts the events without decoding them.

use super::histogram::Histogram;
use super::replies::Replies;
use super::request::command;
use super::server::REQUEST_TIMEOUT;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

const READ_BYTES: usize = 256 * 1024;

/// A connection that reads pages of events.
pub(super) struct Pages {
    stream: BufReader<TcpStream>,
    /// The `EALL` arguments that follow the cursor in each request.
    options: String,
    replies: Replies,
}

impl Pages {
    pub(super) fn connect(address: SocketAddr, options: String) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        let stream = BufReader::with_capacity(READ_BYTES, stream);
        Ok(Self { stream, options, replies: Replies::default() })
    }

    /// Follows the cursor from the start to the end, and returns the number of events, which must be `expected`.
    pub(super) fn read_all(&mut self, expected: u64, latency: &mut Histogram) -> io::Result<u64> {
        let mut next = Some("0".to_owned());
        while let Some(cursor) = next {
            let sent_at = Instant::now();
            let words = ["EALL", &cursor].into_iter().chain(self.options.split_whitespace());
            self.stream.get_mut().write_all(&command(&Vec::from_iter(words)))?;
            next = read_page(&mut self.stream, &mut self.replies)?;
            latency.record(sent_at.elapsed());
        }
        match std::mem::take(&mut self.replies.payloads) as u64 {
            found if found == expected => Ok(found),
            found => Err(io::Error::other(format!("received {found} events, expected {expected}"))),
        }
    }
}

/// Reads one reply into `replies`. Returns its cursor if more events follow.
fn read_page(stream: &mut impl BufRead, replies: &mut Replies) -> io::Result<Option<String>> {
    // The reply starts with the header of its map, and then `cursor` and `has_more` with their values.
    let mut lines: [String; 5] = Default::default();
    for line in &mut lines {
        stream.read_line(line)?;
        if replies.feed(line.as_bytes()) > 0 {
            return Err(io::Error::other(format!("the server replied: {}", line.trim_end())));
        }
    }
    let mut is_complete = false;
    while !is_complete {
        let bytes = stream.fill_buf()?;
        let len = bytes.len();
        if len == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        is_complete = replies.feed(bytes) > 0;
        stream.consume(len);
    }
    let [_, _, cursor, _, has_more] = lines.each_ref().map(|line| line.trim_end());
    Ok(cursor.strip_prefix('+').filter(|_| matches!(has_more, "#t" | ":1")).map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_page_returns_a_cursor_only_if_more_events_follow() {
        let read = |reply: &str| read_page(&mut reply.as_bytes(), &mut Replies::default());
        let page =
            |more| format!("%3\r\n+cursor\r\n+AQ\r\n+has_more\r\n{more}\r\n+events\r\n*0\r\n");
        assert_eq!(read(&page("#t")).unwrap().as_deref(), Some("AQ"));
        assert_eq!(read(&page("#f")).unwrap(), None);
        assert!(read("-ERR no\r\n").is_err());
        assert!(read("%3\r\n+cursor\r\n").is_err());
    }
}
