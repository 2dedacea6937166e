//! The client for the peers that speak gRPC.
//!
//! Their own client crates need `protoc` to build, so `etcd` and `umadb` declare the few fields that they use. Decoding
//! skips all other fields, which keeps the client light.

use anyhow::Result;
use prost::Message;
use std::net::SocketAddr;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;

/// The receive window, which is large enough that the server never waits for it.
const WINDOW_BYTES: u32 = 64 << 20;
const FRAME_BYTES_MAX: u32 = 1 << 20;

/// One connection.
pub(crate) struct Client(Grpc<Channel>);

impl Client {
    pub(crate) async fn connect(address: SocketAddr) -> Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .initial_connection_window_size(WINDOW_BYTES)
            .initial_stream_window_size(WINDOW_BYTES)
            .max_frame_size(FRAME_BYTES_MAX);
        Ok(Self(Grpc::new(endpoint.connect().await?).max_decoding_message_size(usize::MAX)))
    }

    /// Calls a method, and ignores the fields of its response.
    pub(crate) async fn call(&mut self, path: &str, request: impl Message + 'static) -> Result<()> {
        self.0.ready().await?;
        let codec = ProstCodec::<_, ()>::default();
        self.0.unary(Request::new(request), path.parse()?, codec).await?;
        Ok(())
    }

    /// Calls a method that streams its responses.
    pub(crate) async fn stream<R: Message + Default + 'static>(
        &mut self,
        path: &str,
        request: impl Message + 'static,
    ) -> Result<Streaming<R>> {
        self.0.ready().await?;
        let codec = ProstCodec::default();
        Ok(self.0.server_streaming(Request::new(request), path.parse()?, codec).await?.into_inner())
    }
}
