//! Links keep their contract on real sockets, whatever carries them.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sierradb_io::sim::{SimConfig, converse, run_with};
use sierradb_io::{Class, ClusterLink, Fut, Io, LinkEvent, NodeId, TaskName, os};
use tokio::sync::oneshot;

use super::wires::{Arriving, NoWire, Sockets, Wire, Wires};
use super::{LinkOptions, Links};

const NODES: u32 = 3;

/// Addresses of this machine that were free a moment ago: one per node, and one for the second life of the last.
async fn addresses(io: &Io, last_byte: u8) -> Vec<SocketAddr> {
    let mut held = Vec::new();
    for _ in 0..=NODES {
        held.push(io.net().bind(SocketAddr::from(([127, 0, 0, last_byte], 0))).await.unwrap());
    }
    held.iter().map(|listener| listener.local_addr()).collect()
}

/// Lets nodes talk to each other whose links `begin` makes, at addresses with this last byte.
fn let_talk(last_byte: u8, begin: fn(Io, LinkOptions) -> Fut<'static, Links>) {
    let io = Io::os();
    let results = os::wait(async {
        let addresses = addresses(&io, last_byte).await;
        let seeds: Vec<String> =
            addresses.iter().map(|it| format!("/ip4/{}/tcp/{}", it.ip(), it.port())).collect();
        let mut parts = Vec::new();
        for node in 1..=NODES {
            let (tell, told) = oneshot::channel();
            let (world, addresses, seeds) = (io.clone(), addresses.clone(), seeds.clone());
            let body = async move {
                let links = |life: u32| {
                    let place = usize::try_from(node + life - 2).unwrap();
                    let (node, seeds) = (NodeId(node), seeds.clone());
                    let options = LinkOptions { node, cluster: 7, listen: addresses[place], seeds };
                    let links = begin(world.clone(), options);
                    let links: Fut<'static, Arc<dyn ClusterLink>> =
                        Box::pin(async { Arc::new(links.await) as Arc<dyn ClusterLink> });
                    links
                };
                tell.send(converse(&world, NODES, links).await).unwrap();
            };
            io.spawner().spawn(TaskName { role: "node", key: node.into() }, Box::pin(body));
            parts.push(told);
        }
        let mut results = Vec::new();
        for told in parts {
            results.push(told.await.unwrap());
        }
        results
    });
    assert_eq!(results, vec![Ok(()); 3]);
}

#[test]
fn links_over_tcp_keep_their_contract() {
    let_talk(1, |io, options| Box::pin(async { Links::over_tcp(io, options).await.unwrap() }));
}

#[cfg(feature = "libp2p")]
fn by_libp2p(io: Io, options: LinkOptions) -> Fut<'static, Links> {
    use super::{Finding, P2pOptions};

    let node = u8::try_from(options.node.0).unwrap();
    let p2p = P2pOptions { secret: [node; 32], password: None, finding: Finding::Off };
    Box::pin(async { Links::over_libp2p(io, options, p2p).unwrap() })
}

#[cfg(feature = "libp2p")]
#[test]
fn links_over_libp2p_keep_their_contract() {
    let_talk(1, by_libp2p);
}

/// Whoever connects from 127.0.0.1 to another address sees two of them.
#[cfg(feature = "libp2p")]
#[test]
fn encrypted_links_keep_their_contract() {
    let_talk(2, by_libp2p);
}

/// Node 1 with its port, and node 2 that has called it.
async fn linked(io: &Io) -> (Links, Links, u16) {
    let addresses = addresses(io, 1).await;
    let begin = async |node: u32| {
        let listen = addresses[usize::try_from(node).unwrap()];
        let options = LinkOptions { node: NodeId(node), cluster: 7, listen, seeds: Vec::new() };
        Links::over_tcp(io.clone(), options).await.unwrap()
    };
    let (callee, caller) = (begin(1).await, begin(2).await);
    let port = addresses[1].port();
    caller.set_peers(&[(NodeId(1), format!("/ip4/127.0.0.1/tcp/{port}"))]);
    for links in [&callee, &caller] {
        assert!(matches!(links.recv().await, LinkEvent::Up { .. }));
    }
    (callee, caller, port)
}

#[test]
fn a_call_to_a_node_that_has_a_link_disturbs_nothing() {
    let io = Io::os();
    os::wait(async {
        let (callee, caller, port) = linked(&io).await;
        // Another name of the same node, which is not known as such.
        caller.set_peers(&[(NodeId(3), format!("/dns4/localhost/tcp/{port}"))]);
        let quiet = Duration::from_millis(700);
        for links in [&callee, &caller] {
            assert_eq!(io.timeout(quiet, links.recv()).await, None, "the link stays");
        }
    });
}

#[test]
fn a_small_frame_keeps_no_large_one_in_memory() {
    let io = Io::os();
    os::wait(async {
        let (hearer, teller, _) = linked(&io).await;
        let mut heard = Vec::new();
        for len in [200_000, 100, 200_000, 100] {
            teller.try_send(NodeId(1), Class::Raft, vec![7; len].into()).unwrap();
        }
        while heard.len() < 4 {
            if let LinkEvent::Frame { body, .. } = hearer.recv().await {
                heard.push(body);
            }
        }
        for small in heard.iter().filter(|body| body.len() == 100) {
            assert!(small.is_unique(), "it lies among others");
        }
    });
}

/// All nodes know the same seed; one of them moves later.
fn find_each_other(seed: fn(u16) -> String, begin: fn(Io, LinkOptions) -> Fut<'static, Links>) {
    let io = Io::os();
    os::wait(async {
        let (tell, told) = oneshot::channel();
        let world = io.clone();
        let body = async move {
            let addresses = addresses(&world, 1).await;
            let seeds = vec![seed(addresses[1].port())];
            let begin = |node: u32, listen: SocketAddr| {
                let seeds = seeds.clone();
                begin(world.clone(), LinkOptions { node: NodeId(node), cluster: 7, listen, seeds })
            };
            let (first, second) = (begin(1, addresses[1]).await, begin(2, addresses[2]).await);
            let third = begin(3, addresses[3]).await;
            meet(&first, [2, 3]).await;
            meet(&second, [1, 3]).await;
            meet(&third, [1, 2]).await;
            // One of them comes back elsewhere, while the first one is still there to tell of it.
            drop(third);
            let third = begin(3, addresses[0]).await;
            meet(&third, [1, 2]).await;
            tell.send(()).unwrap();
        };
        io.spawner().spawn(TaskName { role: "test", key: 0 }, Box::pin(body));
        told.await.unwrap();
    });
}

/// Waits for links with two peers.
async fn meet(links: &Links, peers: [u32; 2]) {
    let mut up = BTreeSet::new();
    while up.len() < 2 {
        match links.recv().await {
            LinkEvent::Up { peer, .. } => drop(up.insert(peer.0)),
            LinkEvent::Down { peer, .. } => drop(up.remove(&peer.0)),
            LinkEvent::Frame { .. } => {}
        }
    }
    assert_eq!(up, BTreeSet::from(peers));
}

#[test]
fn nodes_that_know_one_address_find_each_other() {
    let by_tcp =
        |io, options| Box::pin(async { Links::over_tcp(io, options).await.unwrap() }) as Fut<'_, _>;
    find_each_other(|port| format!("/ip4/127.0.0.1/tcp/{port}"), by_tcp);
}

/// Where `localhost` has an address of IPv6 as well, nobody listens there.
#[cfg(feature = "libp2p")]
#[test]
fn nodes_that_know_one_name_find_each_other() {
    find_each_other(|port| format!("/dns/localhost/tcp/{port}"), by_libp2p);
}

/// Sockets that see another node show itself, once.
struct SeesOnce {
    sockets: Sockets,
    shown: Mutex<Option<String>>,
}

impl Wires for SeesOnce {
    fn connect<'a>(&'a self, address: &'a str) -> Fut<'a, Result<Wire, NoWire>> {
        self.sockets.connect(address)
    }

    fn accept(&self) -> Fut<'_, Result<(Arriving, Option<IpAddr>), String>> {
        self.sockets.accept()
    }

    fn listens(&self) -> SocketAddr {
        self.sockets.listens()
    }

    fn found(&self) -> Fut<'_, String> {
        match self.shown.lock().unwrap().take() {
            Some(address) => Box::pin(std::future::ready(address)),
            None => Box::pin(std::future::pending()),
        }
    }
}

#[test]
fn a_node_that_was_found_is_looked_after_however_long_it_is_away() {
    run_with(1, SimConfig::default(), |world| async move {
        let io = world.boot();
        let options = |node: u32| {
            let listen = SocketAddr::from(([127, 0, 0, 1], 9_190 + u16::try_from(node).unwrap()));
            LinkOptions { node: NodeId(node), cluster: 7, listen, seeds: Vec::new() }
        };
        let shown = Mutex::new(Some("/ip4/127.0.0.1/tcp/9191".to_owned()));
        let sockets = Sockets::bind(io.clone(), options(2).listen).await.unwrap();
        let found = Links::over_tcp(io.clone(), options(1)).await.unwrap();
        let finder = Links::start(io.clone(), options(2), Arc::new(SeesOnce { sockets, shown }));
        assert!(matches!(finder.recv().await, LinkEvent::Up { .. }));
        drop(found);
        assert!(matches!(finder.recv().await, LinkEvent::Down { .. }));
        io.sleep(Duration::from_secs(60)).await;
        let _back = Links::over_tcp(io.clone(), options(1)).await.unwrap();
        let up = io.timeout(Duration::from_secs(10), finder.recv()).await;
        assert!(matches!(up, Some(LinkEvent::Up { .. })), "{up:?}");
    });
}
