//! Starts a local etcd cluster with default settings, and generates puts for its gRPC API.

use super::grpc::Method;
use super::node::Node;
use super::protobuf::field;
use super::request::{PAYLOAD_BYTES, Template};
use super::rows::FEW_STREAMS;
use super::server::free_addresses;
use super::streams::{Order, Requests};
use crate::error::Failure;
use std::path::Path;
use std::process::Command;

const PUT: Method = Method { path: "/etcdserverpb.KV/Put", payloads: None };

/// Starts `count` nodes with their data in `dir`, and waits until each of them accepts a put.
pub(super) fn start(binary: &Path, dir: &Path, count: u16) -> Result<Vec<Node>, Failure> {
    std::fs::create_dir_all(dir).map_err(Failure::file(dir))?;
    let addresses = free_addresses(2 * count)?;
    let (clients, peers) = addresses.split_at(count.into());
    let members = peers.iter().enumerate().map(|(nth, peer)| format!("n{nth}=http://{peer}"));
    let members = Vec::from_iter(members).join(",");
    let log = |nth| dir.join(format!("n{nth}.log"));
    let mut nodes = Vec::new();
    for (nth, (client, peer)) in clients.iter().zip(peers).enumerate() {
        let mut command = Command::new(binary);
        command.env_clear().current_dir(dir).args([
            format!("--name=n{nth}"),
            format!("--data-dir=n{nth}"),
            format!("--listen-client-urls=http://{client}"),
            format!("--advertise-client-urls=http://{client}"),
            format!("--listen-peer-urls=http://{peer}"),
            format!("--initial-advertise-peer-urls=http://{peer}"),
            format!("--initial-cluster={members}"),
        ]);
        // Otherwise etcd would spend time on a warning for each slow request.
        command.args(["--logger=zap", "--log-level=error"]);
        nodes.push(Node::spawn(&mut command, *client, &log(nth))?);
    }
    for (nth, node) in nodes.iter_mut().enumerate() {
        node.wait("etcd", puts(Order::InTurn), &log(nth))?;
    }
    Ok(nodes)
}

/// Generates puts with a stream's name as the key. Like an append, a put keeps the earlier values.
pub(super) fn puts(order: Order) -> Requests {
    let put = Template::new(|key| [field(1, key), field(2, [b'x'; PAYLOAD_BYTES])].concat());
    Requests::from_template(put, FEW_STREAMS, order).with_grpc_method(PUT)
}
