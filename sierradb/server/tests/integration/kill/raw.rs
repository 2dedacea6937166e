//! A RESP3 connection that returns I/O errors, for servers that can be killed at any time. It is built on [`crate::resp`].

use std::io::{BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use sierradb_protocol::Value;

use crate::resp::{connect, read_value, request};

/// The longest wait for a reply.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// A reply without the distinctions that these tests ignore, such as between simple and bulk strings.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Reply {
    Text(Vec<u8>),
    Number(i64),
    Null,
    List(Vec<Reply>),
    Map(Vec<(Reply, Reply)>),
    Error(String),
}

impl From<Value> for Reply {
    fn from(value: Value) -> Self {
        match value {
            Value::Simple(text) => Self::Text(text.into()),
            Value::Bulk(bytes) => Self::Text(bytes.into()),
            Value::Integer(number) => Self::Number(number),
            Value::Boolean(is_true) => Self::Number(is_true.into()),
            Value::Null => Self::Null,
            Value::Array(items) | Value::Push(items) => {
                Self::List(items.into_iter().map(Self::from).collect())
            }
            Value::Map(entries) => {
                Self::Map(entries.into_iter().map(|(key, it)| (key.into(), it.into())).collect())
            }
            Value::Error { code, text } => Self::Error(format!("{code} {text}")),
        }
    }
}

impl Reply {
    pub(crate) fn is_ok(&self) -> bool {
        !matches!(self, Self::Error(_))
    }

    /// Returns whether this is an error that a client should retry.
    pub(crate) fn is_transient(&self) -> bool {
        let codes = ["TRYAGAIN", "CLUSTERDOWN", "TIMEOUT"];
        matches!(self, Self::Error(error) if codes.iter().any(|it| error.starts_with(it)))
    }

    pub(crate) fn items(&self) -> &[Reply] {
        let Self::List(items) = self else { panic!("{self:?} is no list") };
        items
    }

    pub(crate) fn get(&self, key: &str) -> &Reply {
        let Self::Map(entries) = self else { panic!("{self:?} is no map") };
        let found =
            entries.iter().find(|it| matches!(&it.0, Self::Text(name) if name == key.as_bytes()));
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
        self.get(key).items()
    }
}

pub(crate) struct Connection(pub(crate) BufReader<TcpStream>);

impl Connection {
    pub(crate) fn open(addr: SocketAddr) -> std::io::Result<Self> {
        let mut connection = Self(connect(addr, PATIENCE)?);
        connection.call(&[b"HELLO", b"3"])?;
        Ok(connection)
    }

    pub(crate) fn call(&mut self, words: &[&[u8]]) -> std::io::Result<Reply> {
        self.0.get_mut().write_all(&request(words))?;
        self.read()
    }

    /// Sends a command whose arguments are separated by spaces.
    pub(crate) fn try_ask(&mut self, line: &str) -> std::io::Result<Reply> {
        self.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    /// Like `try_ask`, but panics if the connection fails.
    pub(crate) fn ask(&mut self, line: &str) -> Reply {
        self.try_ask(line).unwrap()
    }

    pub(crate) fn read(&mut self) -> std::io::Result<Reply> {
        read_value(&mut self.0).map(Reply::from)
    }
}

/// Sends one command on a new connection.
pub(crate) fn ask(addr: SocketAddr, line: &str) -> Reply {
    Connection::open(addr).unwrap().ask(line)
}
