//! Starts a local etcd cluster with default settings, and sends puts to it.

use crate::grpc::Client;
use crate::load::{self, Load, Sample, Until};
use crate::node::{Node, Side, free_addresses};
use crate::request::PAYLOAD;
use crate::streams::Streams;
use anyhow::Result;
use prost::bytes::Bytes;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

#[derive(prost::Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// Starts `count` nodes with their data in `dir`, and waits until each of them accepts a put.
pub(crate) fn start(side: &Side, dir: &Path, count: u16) -> Result<Vec<Node>> {
    std::fs::create_dir_all(dir)?;
    let addresses = free_addresses(2 * count)?;
    let (clients, peers) = addresses.split_at(count.into());
    let members = peers.iter().enumerate().map(|(nth, peer)| format!("n{nth}=http://{peer}"));
    let members = Vec::from_iter(members).join(",");
    let log = |nth| dir.join(format!("n{nth}.log"));
    let mut nodes = Vec::new();
    for (nth, (client, peer)) in clients.iter().zip(peers).enumerate() {
        let mut command = Command::new(&side.binary);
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
        nodes.push(side.spawn(&mut command, *client, &log(nth))?);
    }
    let once = Load::serial(Until::Requests(1));
    for (nth, node) in nodes.iter_mut().enumerate() {
        node.wait(&log(nth), |address| put(&[address], once, Streams::in_turn(1)))?;
    }
    Ok(nodes)
}

/// Sends puts with a stream's name as the key. Like an append, a put keeps the earlier values.
pub(crate) fn put(addresses: &[SocketAddr], load: Load, streams: Streams) -> Result<Sample> {
    assert_eq!(load.pipeline, 1, "a client has one call in flight");
    load::run(addresses, load, Client::connect, async |client, sent| {
        let request = PutRequest { key: streams.name(sent.start).to_vec(), value: PAYLOAD.into() };
        client.call("/etcdserverpb.KV/Put", request).await
    })
}
