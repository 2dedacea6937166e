//! A proxy between one driver and the nodes, which records requests and injects faults.
//!
//! It does not parse replies, so a fault assumes that its connection has no earlier request in flight.

use crate::clients::host::{free_port, send_command};
use crate::error::Failure;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// A single server also gets this many addresses, so that scenarios can test failover with it.
const ADDRESSES: usize = 3;
/// A scenario fails if its driver sends more requests, which indicates a busy loop.
const REQUESTS_MAX: usize = 20_000;
const READ_BYTES: usize = 64 * 1024;
/// A slow fault lasts for this many steps. That is longer than a store waits for a node that answers nothing.
const SLOW_STEPS: usize = 25;
const SLOW_STEP: Duration = Duration::from_millis(100);
/// `slow_request` accepts this much of a large argument in each step. The kernel wakes a sender only once about a
/// megabyte of its buffer is free.
const SLOW_READ_BYTES: u64 = 300_000;
/// The first byte of a TLS connection. The proxy passes those on without looking at their requests.
const TLS_HANDSHAKE: u8 = 0x16;

pub(super) struct Proxy {
    pub(super) addresses: Vec<SocketAddr>,
    /// The listener of each address, or `None` while it refuses connections.
    listeners: Vec<Option<Listener>>,
    traffic: Arc<Mutex<Traffic>>,
}

#[derive(Default)]
struct Traffic {
    /// The port of the server behind each address.
    ports: Vec<u16>,
    /// While the proxy acts as a load balancer, the node that gets the next connection.
    turn: Option<usize>,
    /// The open connections, by the addresses of their client and their listener.
    connections: BTreeMap<(SocketAddr, SocketAddr), Connection>,
    rules: Vec<Rule>,
    requests: Vec<String>,
    /// The request that is being delayed or answered slowly.
    slow_request: Option<String>,
    failure: Option<Failure>,
}

struct Connection {
    client: TcpStream,
    node: usize,
    is_ignored: bool,
}

/// Accepts connections until it is dropped.
struct Listener {
    address: SocketAddr,
    is_closed: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

/// A fault, and the requests to which it applies.
struct Rule {
    action: Action,
    words: String,
    nodes: Vec<usize>,
    skip: u64,
    times: u64,
    has_occurred: bool,
}

#[derive(Debug, Clone)]
enum Action {
    DropRequest,
    IgnoreRequest,
    DropReply,
    EditReply { old: String, new: String },
    Reply(String),
    Interleave(String),
    Delay,
    SlowReply,
    SlowRequest,
    Full,
    Redirect(usize),
}

/// The moment at which a fault occurs.
#[derive(PartialEq, Eq)]
enum Moment {
    Connection,
    LargeArgument,
    Request,
}

impl Action {
    fn moment(&self) -> Moment {
        match self {
            Self::Full | Self::Redirect(_) => Moment::Connection,
            Self::SlowRequest => Moment::LargeArgument,
            _ => Moment::Request,
        }
    }
}

impl Proxy {
    pub(super) fn start(ports: &[u16]) -> Result<Self, Failure> {
        let ports = Vec::from_iter(ports.iter().copied().cycle().take(ADDRESSES));
        let traffic = Arc::new(Mutex::new(Traffic { ports, ..Traffic::default() }));
        let mut proxy = Self { addresses: Vec::new(), listeners: Vec::new(), traffic };
        for _ in 0..ADDRESSES {
            proxy.addresses.push((Ipv4Addr::LOCALHOST, free_port()?).into());
            proxy.listeners.push(None);
            proxy.listen()?;
        }
        Ok(proxy)
    }

    fn listen(&mut self) -> Result<(), Failure> {
        for (node, (listener, address)) in
            self.listeners.iter_mut().zip(&self.addresses).enumerate()
        {
            if listener.is_none() {
                let started = Listener::start(*address, node, Arc::clone(&self.traffic));
                let failure = |source| Failure::Start { command: "bind".to_owned(), source };
                *listener = Some(started.map_err(failure)?);
            }
        }
        Ok(())
    }

    /// Applies a step of the kind `fault`.
    pub(super) fn inject(&mut self, step: &Value) -> Result<(), Failure> {
        let text = |name: &str| step[name].as_str().unwrap_or_default().to_owned();
        let is_selected = |node: &usize| match &step["node"] {
            Value::Array(nodes) => nodes.iter().any(|it| it == node),
            one => one.is_null() || one == node,
        };
        let nodes = Vec::from_iter((0..ADDRESSES).filter(is_selected));
        let to = (0..ADDRESSES).find(|it| step["to"] == *it).unwrap_or(0);
        let action = match text("fault").as_str() {
            "heal" => return self.clear_faults(),
            "balance" => {
                lock(&self.traffic).turn = Some(to);
                return Ok(());
            }
            name @ ("cut" | "refuse") => {
                for (node, listener) in self.listeners.iter_mut().enumerate() {
                    listener.take_if(|_| name == "refuse" && nodes.contains(&node));
                }
                lock(&self.traffic).close(|it| nodes.contains(&it.node));
                return Ok(());
            }
            "full" => Action::Full,
            "redirect" => Action::Redirect(to),
            "delay" => Action::Delay,
            "slow_reply" => Action::SlowReply,
            "slow_request" => Action::SlowRequest,
            "drop_request" => Action::DropRequest,
            "ignore_request" => Action::IgnoreRequest,
            "drop_reply" => Action::DropReply,
            "old_version" => {
                let [old, new] =
                    [env!("CARGO_PKG_VERSION"), step["text"].as_str().unwrap_or("0.6.0")]
                        .map(|it| format!("${}\r\n{it}\r\n", it.len()));
                Action::EditReply { old, new }
            }
            "edit_reply" => Action::EditReply { old: text("old"), new: text("text") },
            "reply" => Action::Reply(format!("-{}", text("text"))),
            "raw_reply" => Action::Reply(text("text")),
            "interleave" => Action::Interleave(text("text")),
            _ => return Err(Failure::Scenario(format!("unknown step {step}"))),
        };
        lock(&self.traffic).rules.push(Rule {
            action,
            words: text("request"),
            nodes,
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
    fn clear_faults(&mut self) -> Result<(), Failure> {
        self.listen()?;
        let mut traffic = lock(&self.traffic);
        traffic.turn = None;
        traffic.close(|it| it.is_ignored);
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

impl Listener {
    fn start(address: SocketAddr, node: usize, traffic: Arc<Mutex<Traffic>>) -> io::Result<Self> {
        let (listener, is_closed) = (TcpListener::bind(address)?, Arc::<AtomicBool>::default());
        let ends = Arc::clone(&is_closed);
        let thread = thread::spawn(move || {
            let clients = listener.incoming().map_while(Result::ok);
            for client in clients.take_while(|_| !ends.load(Ordering::SeqCst)) {
                let traffic = Arc::clone(&traffic);
                thread::spawn(move || serve(&client, node, &traffic));
            }
            // A process that is just starting holds a copy of the listener, so closing ours would not free the port.
            // Only Linux can shut a listener down.
            socket2::SockRef::from(&listener).shutdown(Shutdown::Both).ok();
        });
        Ok(Self { address, is_closed, thread: Some(thread) })
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::SeqCst);
        // This wakes the thread. It fails if the thread has already ended.
        TcpStream::connect(self.address).ok();
        self.thread.take().map(JoinHandle::join);
    }
}

impl Traffic {
    /// Records a request, and returns the fault that applies to it.
    fn observe(&mut self, node: usize, request: &str) -> Option<Action> {
        if self.slow_request.as_deref() == Some(request) {
            self.failure = Some(Failure::Late(format!("a slow node got {request:.200?} twice")));
        }
        if self.requests.len() < REQUESTS_MAX {
            self.requests.push(request.to_owned());
        } else {
            self.failure =
                Some(Failure::Scenario(format!("too many requests, such as {request:?}")));
        }
        let action = self.fault(Moment::Request, node, request);
        if matches!(action, Some(Action::Delay | Action::SlowReply)) && !request.contains("HELLO") {
            self.slow_request = Some(request.to_owned());
        }
        action
    }

    fn fault(&mut self, moment: Moment, node: usize, request: &str) -> Option<Action> {
        let rule = self.rules.iter_mut().find(|it| {
            let applies = it.action.moment() == moment && it.nodes.contains(&node);
            applies && it.times > 0 && contains_all(request, &it.words)
        })?;
        if rule.skip > 0 {
            rule.skip -= 1;
            return None;
        }
        rule.times -= 1;
        rule.has_occurred = true;
        Some(rule.action.clone())
    }

    fn close(&self, is_selected: impl Fn(&Connection) -> bool) {
        for connection in self.connections.values().filter(|it| is_selected(it)) {
            // This fails if the client has just closed the connection.
            connection.client.shutdown(Shutdown::Both).ok();
        }
    }
}

/// Serves one connection to the address of `node` until either side closes it.
fn serve(mut client: &TcpStream, node: usize, traffic: &Mutex<Traffic>) -> io::Result<()> {
    let (peer, mut state) = (client.peer_addr()?, lock(traffic));
    let node = state.turn.unwrap_or(node);
    state.turn = state.turn.map(|it| (it + 1) % ADDRESSES);
    let server = match state.fault(Moment::Connection, node, "") {
        Some(Action::Full) => return client.write_all(b"-ERR max number of clients reached\r\n"),
        Some(Action::Redirect(other)) => other,
        _ => node,
    };
    let port = *state.ports.get(server).expect("each address has a port");
    let key = (peer, client.local_addr()?);
    state
        .connections
        .insert(key, Connection { client: client.try_clone()?, node, is_ignored: false });
    drop(state);
    let outcome = relay(client, node, port, traffic);
    lock(traffic).connections.remove(&key);
    outcome
}

fn relay(client: &TcpStream, node: usize, port: u16, traffic: &Mutex<Traffic>) -> io::Result<()> {
    let server = &TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let reply_fault = Mutex::new(None);
    // Broken connections are expected here, and the driver notices them.
    let close = |_: io::Result<()>| [client, server].map(|it| it.shutdown(Shutdown::Both).ok());
    thread::scope(|scope| {
        scope.spawn(|| close(relay_replies(server, client, traffic, &reply_fault)));
        close(relay_requests(client, server, node, traffic, &reply_fault));
    });
    Ok(())
}

fn relay_requests(
    mut client: &TcpStream,
    mut server: &TcpStream,
    node: usize,
    traffic: &Mutex<Traffic>,
    reply_fault: &Mutex<Option<Action>>,
) -> io::Result<()> {
    let mut input = BufReader::new(client);
    if input.fill_buf()?.first() == Some(&TLS_HANDSHAKE) {
        return io::copy(&mut input, &mut server).map(drop);
    }
    loop {
        let mut request = Vec::new();
        for _ in 0..read_len(&mut input, &mut request)? {
            let len = read_len(&mut input, &mut request)?;
            let mut argument = input.by_ref().take(len + 2);
            if len > SLOW_READ_BYTES
                && lock(traffic).fault(Moment::LargeArgument, node, "").is_some()
            {
                for _ in 0..SLOW_STEPS {
                    argument.by_ref().take(SLOW_READ_BYTES).read_to_end(&mut request)?;
                    thread::sleep(SLOW_STEP);
                }
            }
            argument.read_to_end(&mut request)?;
        }
        let action = lock(traffic).observe(node, &String::from_utf8_lossy(&request));
        match action {
            Some(Action::DropRequest) => return Ok(()),
            Some(Action::IgnoreRequest) => {
                let key = (client.peer_addr()?, client.local_addr()?);
                lock(traffic).connections.entry(key).and_modify(|it| it.is_ignored = true);
                return io::copy(&mut input, &mut io::sink()).map(drop);
            }
            Some(Action::Delay) => {
                (0..SLOW_STEPS).for_each(|_| thread::sleep(SLOW_STEP));
                lock(traffic).slow_request = None;
            }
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
            Some(Action::DropReply | Action::EditReply { .. } | Action::SlowReply) => {
                *lock(reply_fault) = action
            }
            Some(Action::SlowRequest | Action::Full | Action::Redirect(_)) | None => {}
        }
        server.write_all(&request)?;
    }
}

fn relay_replies(
    mut server: &TcpStream,
    mut client: &TcpStream,
    traffic: &Mutex<Traffic>,
    fault: &Mutex<Option<Action>>,
) -> io::Result<()> {
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let len = server.read(&mut buffer)?;
        let (bytes, _) = buffer.split_at(len);
        let slow = lock(fault).take_if(|it| matches!(it, Action::SlowReply));
        let fault = slow.or_else(|| lock(fault).clone());
        match fault {
            _ if len == 0 => return Ok(()),
            Some(Action::DropReply) => return Ok(()),
            Some(Action::EditReply { old, new }) => {
                client.write_all(String::from_utf8_lossy(bytes).replace(&old, &new).as_bytes())?;
            }
            Some(Action::SlowReply) => {
                let (first, last) = bytes.split_at(len - 1);
                let sent = first.chunks(len.div_ceil(SLOW_STEPS)).try_for_each(|piece| {
                    thread::sleep(SLOW_STEP);
                    client.write_all(piece)
                });
                // The last byte lets the client go on, and its next request may be the same.
                lock(traffic).slow_request = None;
                sent.and_then(|()| client.write_all(last))?;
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
