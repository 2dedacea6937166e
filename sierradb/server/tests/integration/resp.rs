//! The RESP client of the integration tests.
//!
//! It encodes and parses the protocol itself, so that a bug in the server's codec cannot hide from the tests. [`Client`] panics
//! on any failure. Tests that expect broken connections use [`connect`], [`request`] and [`read_value`], which it is built on.

use std::assert_matches;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use sierradb_protocol::{ErrorCode, Value};

/// The default socket timeout, which turns a hang into a test failure.
const PATIENCE: Duration = Duration::from_secs(20);

/// Opens a socket on which each read and write fails after `timeout`.
pub(crate) fn connect(
    addr: SocketAddr,
    timeout: Duration,
) -> std::io::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect(addr)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(BufReader::new(stream))
}

/// An event of a subscription.
pub(crate) struct Frame {
    pub(crate) cursor: i64,
    pub(crate) event: Value,
}

/// A blocking RESP connection that panics on I/O errors.
pub(crate) struct Client {
    reader: BufReader<TcpStream>,
    timeout: Duration,
}

impl Client {
    pub(crate) fn connect(addr: SocketAddr) -> Self {
        Self::with_timeout(addr, PATIENCE)
    }

    pub(crate) fn with_timeout(addr: SocketAddr, timeout: Duration) -> Self {
        Self { reader: connect(addr, timeout).unwrap(), timeout }
    }

    /// Sends a command and returns the reply. Arguments are split at whitespace, except within single quotes.
    pub(crate) fn call(&mut self, line: &str) -> Value {
        self.send(line);
        self.reply()
    }

    /// Switches the connection to RESP3.
    pub(crate) fn resp3(mut self) -> Self {
        self.store("HELLO 3");
        self
    }

    /// Sends a command whose reply must be `OK`.
    #[track_caller]
    pub(crate) fn ok(&mut self, line: &str) {
        assert_eq!(self.call(line), ok(), "{line}");
    }

    /// Sends a command, typically an append, and asserts that the reply is a RESP3 map.
    #[track_caller]
    pub(crate) fn store(&mut self, line: &str) -> Value {
        let reply = self.call(line);
        assert_matches!(reply, Value::Map(_), "{line}: {reply:?}");
        reply
    }

    /// Repeats an append `count` times, and waits for each reply.
    pub(crate) fn store_many(&mut self, count: usize, line: &str) {
        (0..count).for_each(|_| drop(self.store(line)));
    }

    /// Sends a command that must fail with an error that starts with `prefix`.
    #[track_caller]
    pub(crate) fn fails(&mut self, line: &str, prefix: &str) {
        let error = self.refused(line);
        assert!(error.starts_with(prefix), "{line}: {error}");
    }

    /// Returns a field of a section of `INFO`.
    pub(crate) fn info(&mut self, section: &str, name: &str) -> String {
        info_field(&text(&self.call(&format!("INFO {section}"))), name)
    }

    /// Returns a numeric field of a section of `INFO`.
    pub(crate) fn counter(&mut self, section: &str, name: &str) -> u64 {
        self.info(section, name).parse().unwrap()
    }

    /// Sends a command with binary arguments and returns the reply.
    pub(crate) fn call_words(&mut self, words: &[&[u8]]) -> Value {
        self.raw(&request(words));
        self.reply()
    }

    pub(crate) fn send(&mut self, line: &str) {
        let words = split(line);
        let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
        self.raw(&request(&words));
    }

    /// Sends bytes as they are.
    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        self.reader.get_mut().write_all(bytes).unwrap();
    }

    /// Sends bytes, and tolerates that the server closes the connection meanwhile.
    pub(crate) fn raw_until_closed(&mut self, bytes: &[u8]) {
        if let Err(error) = self.reader.get_mut().write_all(bytes) {
            assert_matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset);
        }
    }

    /// Reads the next reply or push frame.
    pub(crate) fn reply(&mut self) -> Value {
        let value = read_value(&mut self.reader);
        value.unwrap_or_else(|error| panic!("no reply: {error}"))
    }

    /// Sends a command that must fail, and returns the error code and message.
    pub(crate) fn refused(&mut self, line: &str) -> String {
        match self.call(line) {
            Value::Error { code, text } => format!("{code} {text}"),
            other => panic!("{line} was answered with {other:?}"),
        }
    }

    /// Asserts that the next bytes from the server equal `expected`.
    pub(crate) fn expect_bytes(&mut self, expected: &[u8]) {
        let mut bytes = vec![0; expected.len()];
        self.reader.read_exact(&mut bytes).unwrap();
        let shown = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        assert_eq!(shown(&bytes), shown(expected));
    }

    /// Reads exactly `count` bytes.
    pub(crate) fn first_bytes(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.reader.read_exact(&mut bytes).unwrap();
        bytes
    }

    /// Reads until the server closes the connection.
    pub(crate) fn rest(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        match self.reader.read_to_end(&mut bytes) {
            Ok(_) => bytes,
            Err(error) if error.kind() == ErrorKind::ConnectionReset => bytes,
            Err(error) => panic!("the server did not close: {error}"),
        }
    }

    /// Returns whether the server sends nothing for the given time.
    pub(crate) fn is_silent(&mut self, during: Duration) -> bool {
        self.reader.get_ref().set_read_timeout(Some(during)).unwrap();
        let silent = match self.reader.fill_buf() {
            Ok(_) => false,
            Err(error) => matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut),
        };
        self.reader.get_ref().set_read_timeout(Some(self.timeout)).unwrap();
        silent
    }

    /// Shuts down the write half of the socket.
    pub(crate) fn end_sending(&mut self) {
        self.reader.get_ref().shutdown(Shutdown::Write).unwrap();
    }

    pub(crate) fn local_addr(&self) -> SocketAddr {
        self.reader.get_ref().local_addr().unwrap()
    }

    /// Reads the next push frame, which must be an event.
    pub(crate) fn frame(&mut self) -> Frame {
        let frame = self.reply();
        let Value::Push(parts) = frame else { panic!("{frame:?} is no frame") };
        assert_eq!(text(&parts[0]), "message");
        Frame { cursor: integer(&parts[2]), event: parts[3].clone() }
    }

    /// Waits for input without consuming it.
    pub(crate) fn wait_for_bytes(&mut self) {
        assert!(!self.reader.fill_buf().unwrap().is_empty());
    }

    /// Sets the write timeout.
    pub(crate) fn limit_writes(&mut self, during: Duration) {
        self.reader.get_ref().set_write_timeout(Some(during)).unwrap();
    }

    /// Sends bytes, and returns whether all were written before the timeout.
    pub(crate) fn try_raw(&mut self, bytes: &[u8]) -> bool {
        self.reader.get_mut().write_all(bytes).is_ok()
    }
}

/// Encodes a request as an array of bulk strings.
pub(crate) fn request(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

fn split(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    for (at, part) in line.split('\'').enumerate() {
        if at % 2 == 1 {
            words.push(part.to_owned());
        } else {
            words.extend(part.split_whitespace().map(str::to_owned));
        }
    }
    words
}

/// Reads one reply or push frame. A connection that ends in the middle of it is an error; invalid RESP is a panic.
pub(crate) fn read_value(reader: &mut impl BufRead) -> std::io::Result<Value> {
    read_with(reader, &mut Vec::new())
}

/// Tests are not optimised and read millions of values, so this reuses `line` and matches on bytes.
fn read_with(reader: &mut impl BufRead, line: &mut Vec<u8>) -> std::io::Result<Value> {
    line.clear();
    reader.read_until(b'\n', line)?;
    let (kind, rest) = match line.as_slice() {
        [kind, rest @ .., b'\r', b'\n'] => (*kind, str::from_utf8(rest).expect("a line is UTF-8")),
        [.., b'\n'] => panic!("a line must end with CR LF: {}", line.escape_ascii()),
        _ => return Err(ErrorKind::UnexpectedEof.into()),
    };
    let len = || rest.parse::<usize>().expect("a length");
    Ok(match kind {
        b'+' => Value::Simple(rest.to_owned()),
        b'-' => {
            let (code, text) = rest.split_once(' ').expect("an error has a code and a text");
            let code = ErrorCode::from_word(code).expect("a code of the list");
            Value::Error { code, text: text.to_owned() }
        }
        b':' => Value::Integer(rest.parse().expect("a number")),
        b'#' => Value::Boolean(rest == "t"),
        b'_' => Value::Null,
        b'$' if matches!(rest.as_bytes(), b"-1") => Value::Null,
        b'$' => {
            let mut framed = vec![0; len() + 2];
            reader.read_exact(&mut framed)?;
            let [bytes @ .., b'\r', b'\n'] = framed.as_slice() else {
                panic!("a string lacks CR LF")
            };
            Value::Bulk(bytes::Bytes::copy_from_slice(bytes))
        }
        b'*' | b'>' => {
            let mut items = Vec::new();
            for _ in 0..len() {
                items.push(read_with(reader, line)?);
            }
            if kind == b'*' { Value::Array(items) } else { Value::Push(items) }
        }
        b'%' => {
            let mut entries = Vec::new();
            for _ in 0..len() {
                entries.push((read_with(reader, line)?, read_with(reader, line)?));
            }
            Value::Map(entries)
        }
        _ => panic!("unknown type in {}", line.escape_ascii()),
    })
}

/// Returns the value of `key` in a RESP3 map or in a flat RESP2 array of keys and values.
pub(crate) fn get(value: &Value, key: &str) -> Value {
    let found = match value {
        Value::Map(entries) => entries.iter().find(|it| text(&it.0) == key).map(|it| &it.1),
        Value::Array(items) => items.chunks(2).find(|it| text(&it[0]) == key).map(|it| &it[1]),
        _ => None,
    };
    found.unwrap_or_else(|| panic!("no {key} in {value:?}")).clone()
}

pub(crate) fn integer(value: &Value) -> i64 {
    match value {
        Value::Integer(number) => *number,
        other => panic!("{other:?} is no number"),
    }
}

pub(crate) fn text(value: &Value) -> String {
    match value {
        Value::Simple(text) => text.clone(),
        Value::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        other => panic!("{other:?} is no text"),
    }
}

pub(crate) fn items(value: &Value) -> Vec<Value> {
    match value {
        Value::Array(items) | Value::Push(items) => items.clone(),
        other => panic!("{other:?} is no array"),
    }
}

pub(crate) fn ok() -> Value {
    Value::Simple("OK".to_owned())
}

/// Typed access to the fields of a map reply. Each method panics if the field is missing or has another type.
pub(crate) trait Fields {
    fn int(&self, key: &str) -> i64;
    fn string(&self, key: &str) -> String;
    fn list(&self, key: &str) -> Vec<Value>;
}

impl Fields for Value {
    fn int(&self, key: &str) -> i64 {
        integer(&get(self, key))
    }

    fn string(&self, key: &str) -> String {
        text(&get(self, key))
    }

    fn list(&self, key: &str) -> Vec<Value> {
        items(&get(self, key))
    }
}

/// Returns the value of the line `name` in the text of an `INFO` reply.
pub(crate) fn info_field(info: &str, name: &str) -> String {
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("no {name} in {info}")).to_owned()
}
