//! TCP sockets, driven by the shared runtime wherever their futures are polled.

use std::fmt;
use std::fs::File;
use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Handle;

use super::task::SharedRuntime;
use crate::{Fut, Listener, Net, NetError, NetErrorKind, NetFut, Stream, connect_to_any, limits};

/// The machine's sockets. Streams start with `TCP_NODELAY` and keep-alive probes.
#[derive(Debug)]
pub struct OsNet {
    runtime: Arc<SharedRuntime>,
}

impl OsNet {
    pub(super) fn new(runtime: Arc<SharedRuntime>) -> Self {
        Self { runtime }
    }

    fn bind_listener(&self, addr: SocketAddr, is_ipv6_only: bool) -> NetFut<'_, Box<dyn Listener>> {
        self.in_shared_runtime(async move {
            let (listener, local) =
                listen(addr, is_ipv6_only).map_err(|e| net_error("bind", &addr, &e))?;
            let runtime = self.runtime.handle().clone();
            let listener: Box<dyn Listener> =
                Box::new(OsListener { listener, local, runtime, spare: Mutex::new(reserve_fd()) });
            Ok(listener)
        })
    }

    /// Polls `future` in the context of the shared runtime, so that its sockets register with that reactor.
    fn in_shared_runtime<'a, T: 'a>(
        &self,
        future: impl Future<Output = T> + Send + 'a,
    ) -> Fut<'a, T> {
        in_runtime(self.runtime.handle(), future)
    }
}

impl Net for OsNet {
    fn bind(&self, addr: SocketAddr) -> NetFut<'_, Box<dyn Listener>> {
        self.bind_listener(addr, false)
    }

    fn bind_one_family(&self, addr: SocketAddr) -> NetFut<'_, Box<dyn Listener>> {
        self.bind_listener(addr, addr.is_ipv6())
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> NetFut<'a, Box<dyn Stream>> {
        self.in_shared_runtime(async move {
            let connect = |addr| async move { OsStream::new(TcpStream::connect(addr).await?) };
            let stream = connect_to_any(resolve(host, port).await?, connect, tokio::time::sleep)
                .await
                .expect("`resolve` returns at least one address")
                .map_err(|error| net_error("connect", &format_args!("{host}:{port}"), &error))?;
            let stream: Box<dyn Stream> = Box::new(stream);
            Ok(stream)
        })
    }

    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> NetFut<'a, Vec<SocketAddr>> {
        self.in_shared_runtime(resolve(host, port))
    }
}

async fn resolve(host: &str, port: u16) -> Result<Vec<SocketAddr>, NetError> {
    let unknown = |errno| NetError {
        op: "resolve",
        addr: host.to_owned(),
        kind: NetErrorKind::UnknownHost,
        errno,
    };
    let found = tokio::net::lookup_host((host, port)).await;
    let found: Vec<_> = found.map_err(|error| unknown(error.raw_os_error()))?.collect();
    if found.is_empty() { Err(unknown(None)) } else { Ok(found) }
}

/// Binds with `SO_REUSEADDR`, so that a restarted server gets its port while old connections are still closing.
fn listen(addr: SocketAddr, is_ipv6_only: bool) -> io::Result<(TcpListener, SocketAddr)> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    if is_ipv6_only {
        sockopt::set_ipv6_v6only(&socket, true)?;
    }
    socket.bind(addr)?;
    let listener = socket.listen(limits::LISTEN_BACKLOG)?;
    let local = listener.local_addr()?;
    Ok((listener, local))
}

struct OsListener {
    listener: TcpListener,
    local: SocketAddr,
    runtime: Handle,
    /// A reserved file descriptor, which `turn_away` closes temporarily so that it can accept a connection.
    spare: Mutex<Option<File>>,
}

fn reserve_fd() -> Option<File> {
    File::open("/dev/null").ok()
}

impl Listener for OsListener {
    fn accept(&self) -> NetFut<'_, (Box<dyn Stream>, SocketAddr)> {
        in_runtime(&self.runtime, async move {
            loop {
                let accepted = self.listener.accept().await;
                match accepted.and_then(|(stream, peer)| Ok((OsStream::new(stream)?, peer))) {
                    Ok((stream, peer)) => {
                        let stream: Box<dyn Stream> = Box::new(stream);
                        return Ok((stream, peer));
                    }
                    // The client reset the connection before it was accepted.
                    Err(error) if is_reset(&error) => {}
                    Err(error) => return Err(net_error("accept", &self.local, &error)),
                }
            }
        })
    }

    fn turn_away(&self, why: &'static [u8]) -> Fut<'_, bool> {
        in_runtime(&self.runtime, async move {
            let lock = || self.spare.lock().unwrap_or_else(PoisonError::into_inner);
            let had_spare = lock().take().is_some();
            // Poll only once: if the client has already left, there is no connection to reject.
            let accepted =
                std::future::poll_fn(|context| match self.listener.poll_accept(context) {
                    Poll::Ready(accepted) => Poll::Ready(accepted.ok()),
                    Poll::Pending => Poll::Ready(None),
                });
            let is_told = accepted.await.is_some_and(|(stream, _)| stream.try_write(why).is_ok());
            *lock() = reserve_fd();
            had_spare && is_told
        })
    }

    fn local_addr(&self) -> SocketAddr {
        self.local
    }
}

struct OsStream {
    stream: TcpStream,
    peer: SocketAddr,
    local: SocketAddr,
}

impl OsStream {
    fn new(stream: TcpStream) -> io::Result<Self> {
        let (peer, local) = (stream.peer_addr()?, stream.local_addr()?);
        let stream = Self { stream, peer, local };
        stream.set_nodelay(true);
        stream.set_keepalive_secs(limits::KEEPALIVE_SECS);
        Ok(stream)
    }
}

impl Stream for OsStream {
    fn peer_addr(&self) -> SocketAddr {
        self.peer
    }

    fn local_addr(&self) -> SocketAddr {
        self.local
    }

    fn set_nodelay(&self, on: bool) {
        self.stream.set_nodelay(on).unwrap_or(()); // best effort: a failure only adds latency
    }

    fn set_keepalive_secs(&self, secs: u32) {
        let idle = Duration::from_secs(u64::from(secs));
        sockopt::set_socket_keepalive(&self.stream, true).unwrap_or(());
        sockopt::set_tcp_keepidle(&self.stream, idle).unwrap_or(());
    }

    #[cfg(target_os = "linux")]
    fn set_max_unsent_bytes(&self, bytes: u32) {
        socket2::SockRef::from(&self.stream).set_tcp_notsent_lowat(bytes).unwrap_or(());
    }

    #[cfg(target_os = "linux")]
    fn is_peer_closed(&self) -> bool {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        // A reset connection is reported too, whatever the flags.
        let mut sockets = [PollFd::new(&self.stream, PollFlags::RDHUP)];
        poll(&mut sockets, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }
}

impl AsyncRead for OsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buf)
    }
}

impl AsyncWrite for OsStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

fn in_runtime<'a, T: 'a>(home: &Handle, future: impl Future<Output = T> + Send + 'a) -> Fut<'a, T> {
    Box::pin(RuntimeFuture { runtime: home.clone(), future: Box::pin(future) })
}

struct RuntimeFuture<'a, T> {
    runtime: Handle,
    future: Fut<'a, T>,
}

impl<T> Future for RuntimeFuture<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let home = self.runtime.clone();
        let _inside = home.enter();
        self.future.as_mut().poll(context)
    }
}

fn net_error(op: &'static str, addr: &dyn fmt::Display, cause: &io::Error) -> NetError {
    NetError { op, addr: addr.to_string(), kind: error_kind(cause), errno: cause.raw_os_error() }
}

fn is_reset(error: &io::Error) -> bool {
    matches!(error_kind(error), NetErrorKind::Reset)
}

fn error_kind(error: &io::Error) -> NetErrorKind {
    use rustix::io::Errno;
    if let Some(number) = error.raw_os_error()
        && matches!(
            Errno::from_raw_os_error(number),
            Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::NOBUFS
        )
    {
        return NetErrorKind::Exhausted;
    }
    match error.kind() {
        ErrorKind::AddrInUse => NetErrorKind::AddressInUse,
        ErrorKind::AddrNotAvailable | ErrorKind::PermissionDenied => {
            NetErrorKind::AddressUnavailable
        }
        ErrorKind::ConnectionRefused => NetErrorKind::Refused,
        ErrorKind::ConnectionReset
        | ErrorKind::ConnectionAborted
        | ErrorKind::BrokenPipe
        | ErrorKind::NotConnected => NetErrorKind::Reset,
        ErrorKind::TimedOut => NetErrorKind::TimedOut,
        _ => NetErrorKind::Other(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn net() -> OsNet {
        OsNet::new(Arc::default())
    }

    #[test]
    fn sockets_work_without_a_caller_provided_runtime() {
        let net = net();
        super::super::wait(async {
            let listener = net.bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
            let local = listener.local_addr();
            assert_ne!(local.port(), 0, "the real port is told");
            let mut client = net.connect("localhost", local.port()).await.unwrap();
            let (mut served, peer) = listener.accept().await.unwrap();
            assert_eq!(peer, client.local_addr());
            assert_eq!(served.peer_addr(), peer);
            assert_eq!(client.peer_addr(), local);
            client.write_all(b"ping").await.unwrap();
            let mut got = [0; 4];
            served.read_exact(&mut got).await.unwrap();
            assert_eq!(&got, b"ping");
            drop(client);
            assert_eq!(served.read(&mut got).await.unwrap(), 0);
        });
    }

    #[test]
    fn errors_include_the_operation_and_the_address() {
        let net = net();
        super::super::wait(async {
            let listener = net.bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
            let addr = listener.local_addr();
            let taken = net.bind(addr).await.err().unwrap();
            assert_eq!(taken.kind, NetErrorKind::AddressInUse);
            assert_eq!(taken.to_string(), format!("bind {addr}: Address already in use"));
            drop(listener);
            let refused = net.connect("127.0.0.1", addr.port()).await.err().unwrap();
            assert_eq!(refused.kind, NetErrorKind::Refused);
            assert!(refused.errno.is_some());
            let unknown = net.resolve("no-such-host.invalid", 1).await.err().unwrap();
            assert_eq!(unknown.kind, NetErrorKind::UnknownHost);
        });
    }

    #[test]
    fn new_streams_enable_nodelay_and_keepalive() {
        let net = net();
        super::super::wait(async {
            let listener = net.bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
            let addr = listener.local_addr();
            let stream = net.in_shared_runtime(TcpStream::connect(addr)).await.unwrap();
            let stream = OsStream::new(stream).unwrap();
            assert!(stream.stream.nodelay().unwrap());
            assert!(sockopt::socket_keepalive(&stream.stream).unwrap());
            let idle = sockopt::tcp_keepidle(&stream.stream).unwrap();
            assert_eq!(idle, Duration::from_secs(u64::from(limits::KEEPALIVE_SECS)));
        });
    }
}
