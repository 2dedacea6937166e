//! Opens the connections of the S3 client, with our sockets and TLS.

use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use object_store::client::HttpError;
use sierradb_io::{Fut, Io, Stream};
use sierradb_net::{TlsConnector, TlsFiles};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::errors::{permanent_error, silence_error, transient_error};

/// An attempt fails if the server is silent for this long.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Where Linux distributions and macOS keep the public CAs.
const CA_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

#[derive(Clone)]
pub(super) struct Connector {
    pub(super) io: Io,
    pub(super) ca_bundle: Option<PathBuf>,
}

/// A stream with the trait [`Connection`], which the pool requires.
pub(super) struct Socket(Box<dyn Stream>);

impl Connector {
    async fn connect(&self, uri: &Uri) -> Result<Socket, HttpError> {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let is_plain = uri.scheme_str() == Some("http");
        let port = uri.port_u16().unwrap_or(if is_plain { 80 } else { 443 });
        let stream = self.io.net().connect(host, port).await.map_err(transient_error)?;
        stream.set_nodelay(true);
        if is_plain {
            return Ok(Socket(stream));
        }
        let secured = self.tls_connector().await?.connect(host, stream).await;
        secured.map(Socket).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => permanent_error(error),
            _ => transient_error(error),
        })
    }

    async fn tls_connector(&self) -> Result<TlsConnector, HttpError> {
        let mut failure = String::new();
        let configured = self.ca_bundle.clone();
        for path in configured.map_or_else(|| CA_BUNDLES.map(Into::into).to_vec(), |it| vec![it]) {
            match (TlsFiles { authorities: Some(path), ..TlsFiles::default() }).read(&self.io).await
            {
                Ok(pems) => return TlsConnector::new(&pems).map_err(permanent_error),
                Err(error) => failure = error.to_string(),
            }
        }
        Err(permanent_error(format_args!("found no CA certificates ({failure})")))
    }
}

impl tower_service::Service<Uri> for Connector {
    type Response = TokioIo<Socket>;
    type Error = HttpError;
    type Future = Fut<'static, Result<Self::Response, HttpError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), HttpError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            let connected = this.io.timeout(STALL_TIMEOUT, this.connect(&uri)).await;
            connected.ok_or_else(|| silence_error(&uri))?.map(TokioIo::new)
        })
    }
}

impl Connection for Socket {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
