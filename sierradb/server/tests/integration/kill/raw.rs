//! Replies of a server on a raw socket.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// The longest wait for a reply.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// A reply, as far as this test cares.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Reply {
    Text(Vec<u8>),
    Number(i64),
    Null,
    List(Vec<Reply>),
    Map(Vec<(Reply, Reply)>),
    Error(String),
}

impl Reply {
    pub(crate) fn get(&self, key: &str) -> &Reply {
        let Self::Map(entries) = self else { panic!("{self:?} is no map") };
        let found = entries.iter().find(|(name, _)| *name == Reply::Text(key.into()));
        &found.unwrap_or_else(|| panic!("no {key} in {self:?}")).1
    }

    pub(crate) fn number(&self, key: &str) -> i64 {
        match self.get(key) {
            Self::Number(number) => *number,
            other => panic!("{key} is {other:?}"),
        }
    }

    pub(crate) fn bytes(&self, key: &str) -> Vec<u8> {
        match self.get(key) {
            Self::Text(bytes) => bytes.clone(),
            other => panic!("{key} is {other:?}"),
        }
    }

    pub(crate) fn text(&self, key: &str) -> String {
        String::from_utf8(self.bytes(key)).unwrap()
    }

    pub(crate) fn list(&self, key: &str) -> &[Reply] {
        match self.get(key) {
            Self::List(items) => items,
            other => panic!("{key} is {other:?}"),
        }
    }
}

pub(crate) struct Connection(pub(crate) BufReader<TcpStream>);

impl Connection {
    pub(crate) fn open(addr: SocketAddr) -> std::io::Result<Self> {
        let stream = TcpStream::connect(addr)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        let mut connection = Self(BufReader::new(stream));
        connection.call(&[b"HELLO", b"3"])?;
        Ok(connection)
    }

    pub(crate) fn call(&mut self, words: &[&[u8]]) -> std::io::Result<Reply> {
        self.0.get_mut().write_all(&request(words))?;
        self.read()
    }

    pub(crate) fn read(&mut self) -> std::io::Result<Reply> {
        let mut line = String::new();
        if self.0.read_line(&mut line)? == 0 || !line.ends_with("\r\n") {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let (kind, rest) = line.trim_end().split_at(1);
        let count = || rest.parse::<usize>().unwrap();
        Ok(match kind {
            "+" => Reply::Text(rest.into()),
            "-" => Reply::Error(rest.to_owned()),
            ":" => Reply::Number(rest.parse().unwrap()),
            "#" => Reply::Number(i64::from(rest == "t")),
            "_" => Reply::Null,
            "$" => {
                let mut bytes = vec![0; count() + 2];
                self.0.read_exact(&mut bytes)?;
                bytes.truncate(bytes.len() - 2);
                Reply::Text(bytes)
            }
            "*" | ">" => Reply::List((0..count()).map(|_| self.read()).collect::<Result<_, _>>()?),
            "%" => {
                let entries = (0..count()).map(|_| Ok((self.read()?, self.read()?)));
                Reply::Map(entries.collect::<std::io::Result<_>>()?)
            }
            other => panic!("{other}{rest} is no reply"),
        })
    }
}

pub(crate) fn request(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}
