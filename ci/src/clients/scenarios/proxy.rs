//! A proxy between one driver and the nodes, which records requests and injects faults.
//!
//! It does not parse replies, so a fault assumes that its connection has no earlier request in flight.

use crate::clients::host::send_command;
use crate::error::Failure;
use serde_json::Value;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

/// A single server also gets this many addresses, so that scenarios can test failover with it.
const ADDRESSES: usize = 3;
/// A scenario fails if its driver sends more requests, which indicates a busy loop.
const REQUESTS_MAX: usize = 20_000;
const READ_BYTES: usize = 64 * 1024;

pub(super) struct Proxy {
    pub(super) addresses: Vec<SocketAddr>,
    traffic: Arc<Mutex<Traffic>>,
}

#[derive(Default)]
struct Traffic {
    rules: Vec<Rule>,
    requests: Vec<String>,
    failure: Option<Failure>,
    is_closed: bool,
}

/// A fault, and the requests to which it applies.
struct Rule {
    action: Action,
    words: String,
    node: Option<u64>,
    skip: u64,
    times: u64,
    has_occurred: bool,
}

#[derive(Debug, Clone)]
enum Action {
    DropRequest,
    IgnoreRequest,
    DropReply,
    OldVersion,
    Reply(String),
    Interleave(String),
}

impl Proxy {
    pub(super) fn start(ports: &[u16]) -> io::Result<Self> {
        let mut proxy = Self { addresses: Vec::new(), traffic: Arc::default() };
        for (node, &port) in (0..).zip(ports.iter().cycle().take(ADDRESSES)) {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
            proxy.addresses.push(listener.local_addr()?);
            let traffic = Arc::clone(&proxy.traffic);
            thread::spawn(move || {
                let clients = listener.incoming().map_while(Result::ok);
                for client in clients.take_while(|_| !lock(&traffic).is_closed) {
                    let traffic = Arc::clone(&traffic);
                    thread::spawn(move || relay(&client, node, port, &traffic));
                }
            });
        }
        Ok(proxy)
    }

    /// Applies a step of the kind `fault`.
    pub(super) fn inject(&self, step: &Value) -> Result<(), Failure> {
        let text = |name: &str| step[name].as_str().unwrap_or_default().to_owned();
        let action = match text("fault").as_str() {
            "heal" => return self.clear_faults(),
            "drop_request" => Action::DropRequest,
            "ignore_request" => Action::IgnoreRequest,
            "drop_reply" => Action::DropReply,
            "old_version" => Action::OldVersion,
            "reply" => Action::Reply(format!("-{}", text("text"))),
            "raw_reply" => Action::Reply(text("text")),
            "interleave" => Action::Interleave(text("text")),
            _ => return Err(Failure::Scenario(format!("unknown step {step}"))),
        };
        lock(&self.traffic).rules.push(Rule {
            action,
            words: text("request"),
            node: step["node"].as_u64(),
            skip: step["skip"].as_u64().unwrap_or(0),
            times: if text("times") == "always" {
                u64::MAX
            } else {
                step["times"].as_u64().unwrap_or(1)
            },
            has_occurred: false,
        });
        Ok(())
    }

    /// Removes all faults, and fails if one of them has not occurred.
    pub(super) fn clear_faults(&self) -> Result<(), Failure> {
        let mut traffic = lock(&self.traffic);
        let unused = traffic.rules.drain(..).find(|it| !it.has_occurred);
        let unused = unused
            .map(|it| format!("the fault {:?} found no request with `{}`", it.action, it.words));
        traffic.failure.take().or(unused.map(Failure::Scenario)).map_or(Ok(()), Err)
    }

    pub(super) fn forget_requests(&self) {
        lock(&self.traffic).requests.clear();
    }

    pub(super) fn count(&self, words: &str) -> usize {
        lock(&self.traffic).requests.iter().filter(|it| contains_all(it, words)).count()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        lock(&self.traffic).is_closed = true;
        for address in &self.addresses {
            // This wakes the listener. It fails if the listener has already ended.
            TcpStream::connect(address).ok();
        }
    }
}

impl Traffic {
    /// Records a request, and returns the fault that applies to it.
    fn observe(&mut self, node: u64, request: &str) -> Option<Action> {
        if self.requests.len() < REQUESTS_MAX {
            self.requests.push(request.to_owned());
        } else {
            self.failure =
                Some(Failure::Scenario(format!("too many requests, such as {request:?}")));
        }
        let rule = self.rules.iter_mut().find(|it| {
            it.times > 0 && it.node.is_none_or(|it| it == node) && contains_all(request, &it.words)
        })?;
        if rule.skip > 0 {
            rule.skip -= 1;
            return None;
        }
        rule.times -= 1;
        rule.has_occurred = true;
        Some(rule.action.clone())
    }
}

/// Serves one connection until either side closes it.
fn relay(client: &TcpStream, node: u64, port: u16, traffic: &Mutex<Traffic>) -> io::Result<()> {
    let server = &TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let reply_fault = Mutex::new(None);
    // Broken connections are expected here, and the driver notices them.
    let close = |_: io::Result<()>| [client, server].map(|it| it.shutdown(Shutdown::Both).ok());
    thread::scope(|scope| {
        scope.spawn(|| close(relay_replies(server, client, &reply_fault)));
        close(relay_requests(client, server, node, traffic, &reply_fault));
    });
    Ok(())
}

fn relay_requests(
    mut client: &TcpStream,
    mut server: &TcpStream,
    node: u64,
    traffic: &Mutex<Traffic>,
    reply_fault: &Mutex<Option<Action>>,
) -> io::Result<()> {
    let mut input = BufReader::new(client);
    loop {
        let mut request = Vec::new();
        for _ in 0..read_len(&mut input, &mut request)? {
            let len = read_len(&mut input, &mut request)?;
            input.by_ref().take(len + 2).read_to_end(&mut request)?;
        }
        let action = lock(traffic).observe(node, &String::from_utf8_lossy(&request));
        match action {
            Some(Action::DropRequest) => return Ok(()),
            Some(Action::IgnoreRequest) => return io::copy(&mut input, &mut io::sink()).map(drop),
            Some(Action::Reply(text)) => {
                client.write_all(format!("{text}\r\n").as_bytes())?;
                continue;
            }
            Some(Action::Interleave(text)) => {
                let words: Vec<_> = text.split(' ').collect();
                if let Err(failure) =
                    send_command(Path::new("."), server.peer_addr()?.port(), &words)
                {
                    lock(traffic).failure = Some(failure);
                }
            }
            Some(Action::DropReply | Action::OldVersion) => *lock(reply_fault) = action,
            None => {}
        }
        server.write_all(&request)?;
    }
}

fn relay_replies(
    mut server: &TcpStream,
    mut client: &TcpStream,
    fault: &Mutex<Option<Action>>,
) -> io::Result<()> {
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let len = server.read(&mut buffer)?;
        let (bytes, _) = buffer.split_at(len);
        let fault = lock(fault).clone();
        match fault {
            _ if len == 0 => return Ok(()),
            Some(Action::DropReply) => return Ok(()),
            Some(Action::OldVersion) => {
                let [new, old] = [env!("CARGO_PKG_VERSION"), "0.6.0"]
                    .map(|it| format!("${}\r\n{it}\r\n", it.len()));
                client.write_all(String::from_utf8_lossy(bytes).replace(&new, &old).as_bytes())?;
            }
            _ => client.write_all(bytes)?,
        }
    }
}

/// Copies the header of an array or a bulk string to `request`, and returns the length in it.
fn read_len(input: &mut impl BufRead, request: &mut Vec<u8>) -> io::Result<u64> {
    let mut line = String::new();
    input.read_line(&mut line)?;
    request.extend_from_slice(line.as_bytes());
    line.trim_start_matches(['*', '$']).trim_end().parse().map_err(io::Error::other)
}

fn contains_all(request: &str, words: &str) -> bool {
    words.split(' ').all(|word| request.contains(word))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
