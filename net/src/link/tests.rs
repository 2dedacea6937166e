//! Tests the link contract on real sockets, for each transport.

use std::assert_matches;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sierradb_io::sim::{SimConfig, check_link_conformance, run_with};
use sierradb_io::{Class, ClusterLink, Fut, Io, LinkEvent, NodeId, TaskName, os};
use tokio::sync::oneshot;

use super::transport::{DialError, PeerStream, PendingHandshake, Transport};
use super::{Admission, ForeignDial, LinkOptions, LinkPort, Links};

const NODES: u32 = 3;

/// A constructor of `Links` for one transport, given the listen address.
type StartLinks = fn(Io, SocketAddr, LinkOptions) -> Fut<'static, Links>;

fn tcp_links(io: Io, listen: SocketAddr, options: LinkOptions) -> Fut<'static, Links> {
    Box::pin(async move {
        let port = LinkPort::bind(io.clone(), listen).await.unwrap();
        Links::over_tcp(io, port, options)
    })
}

/// Returns free local addresses: one per node, and one more for the restart of the last node.
async fn addresses(io: &Io, last_byte: u8) -> Vec<SocketAddr> {
    let mut held = Vec::new();
    for _ in 0..=NODES {
        held.push(io.net().bind(SocketAddr::from(([127, 0, 0, last_byte], 0))).await.unwrap());
    }
    held.iter().map(|listener| listener.local_addr()).collect()
}

/// Runs the `ClusterLink` conformance test on three nodes that `begin` creates at `127.0.0.{last_byte}`.
fn run_conformance(last_byte: u8, begin: StartLinks) {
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
                    let options = LinkOptions { node, seeds, ..options(0) };
                    let links = begin(world.clone(), addresses[place], options);
                    let links: Fut<'static, Arc<dyn ClusterLink>> =
                        Box::pin(async { Arc::new(links.await) as Arc<dyn ClusterLink> });
                    links
                };
                tell.send(check_link_conformance(&world, NODES, links).await).unwrap();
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
fn tcp_transport_passes_the_cluster_link_conformance_test() {
    run_conformance(1, tcp_links);
}

#[cfg(feature = "libp2p")]
fn libp2p_links(io: Io, listen: SocketAddr, options: LinkOptions) -> Fut<'static, Links> {
    Box::pin(with_secrets(io, listen, options, None, None))
}

#[cfg(feature = "libp2p")]
async fn with_secrets(
    io: Io,
    listen: SocketAddr,
    options: LinkOptions,
    password: Option<&str>,
    previous: Option<Option<&str>>,
) -> Links {
    let p2p = super::P2pOptions {
        secret: [u8::try_from(options.node.0).unwrap(); 32],
        password: password.map(str::to_owned),
        previous_password: previous.map(|it| it.map(str::to_owned)),
        mdns: super::MdnsMode::Off,
    };
    let port = LinkPort::bind(io.clone(), listen).await.unwrap();
    Links::over_libp2p(io, port, options, p2p).unwrap()
}

#[cfg(feature = "libp2p")]
#[test]
fn libp2p_transport_passes_the_cluster_link_conformance_test() {
    run_conformance(1, libp2p_links);
}

/// Uses 127.0.0.2 to force encryption, which is skipped if both ends of a connection have the same IP address.
#[cfg(feature = "libp2p")]
#[test]
fn encrypted_transport_passes_the_cluster_link_conformance_test() {
    run_conformance(2, libp2p_links);
}

/// Links two nodes. Returns node 1, node 2 (the dialer) and the port of node 1.
async fn linked_pair(io: &Io) -> (Links, Links, u16) {
    let addresses = addresses(io, 1).await;
    let begin = async |node: u32| {
        let listen = addresses[usize::try_from(node).unwrap()];
        let options = options(node);
        tcp_links(io.clone(), listen, options).await
    };
    let (callee, caller) = (begin(1).await, begin(2).await);
    let port = addresses[1].port();
    caller.set_peers(&[(NodeId(1), format!("/ip4/127.0.0.1/tcp/{port}"))]);
    for links in [&callee, &caller] {
        assert_matches!(links.recv().await, LinkEvent::Up { .. });
    }
    (callee, caller, port)
}

#[test]
fn dialing_an_already_linked_node_keeps_the_existing_link() {
    let io = Io::os();
    os::wait(async {
        let (callee, caller, port) = linked_pair(&io).await;
        // A second address of node 1, which the dialer believes to belong to node 3.
        caller.set_peers(&[(NodeId(3), format!("/dns4/localhost/tcp/{port}"))]);
        let quiet = Duration::from_millis(700);
        for links in [&callee, &caller] {
            assert_eq!(io.timeout(quiet, links.recv()).await, None, "the link stays");
        }
    });
}

#[test]
fn a_small_frame_does_not_keep_a_large_read_buffer_alive() {
    let io = Io::os();
    os::wait(async {
        let (hearer, teller, _) = linked_pair(&io).await;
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

/// Checks that nodes with one common seed all connect, also after one of them changes its address.
fn check_discovery(seed: fn(u16) -> String, begin: StartLinks) {
    let io = Io::os();
    os::wait(async {
        let (tell, told) = oneshot::channel();
        let world = io.clone();
        let body = async move {
            let addresses = addresses(&world, 1).await;
            let seeds = vec![seed(addresses[1].port())];
            let begin = |node: u32, listen: SocketAddr| {
                let seeds = seeds.clone();
                begin(world.clone(), listen, LinkOptions { seeds, ..options(node) })
            };
            let (first, second) = (begin(1, addresses[1]).await, begin(2, addresses[2]).await);
            let third = begin(3, addresses[3]).await;
            wait_for_peers(&first, [2, 3]).await;
            wait_for_peers(&second, [1, 3]).await;
            wait_for_peers(&third, [1, 2]).await;
            // Node 3 restarts at another address, which the seed node then announces to node 2.
            drop(third);
            let third = begin(3, addresses[0]).await;
            wait_for_peers(&third, [1, 2]).await;
            tell.send(()).unwrap();
        };
        io.spawner().spawn(TaskName { role: "test", key: 0 }, Box::pin(body));
        told.await.unwrap();
    });
}

async fn wait_for_peers(links: &Links, peers: [u32; 2]) {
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
fn nodes_find_each_other_through_one_seed_address() {
    check_discovery(|port| format!("/ip4/127.0.0.1/tcp/{port}"), tcp_links);
}

/// Also covers names with an unreachable address: `localhost` may resolve to an IPv6 address, where no node listens.
#[cfg(feature = "libp2p")]
#[test]
fn nodes_find_each_other_through_one_dns_name() {
    check_discovery(|port| format!("/dns/localhost/tcp/{port}"), libp2p_links);
}

/// A transport that reports one discovered address, once.
struct DiscoverOnce {
    sockets: LinkPort,
    shown: Mutex<Option<String>>,
}

impl Transport for DiscoverOnce {
    fn connect<'a>(&'a self, address: &'a str) -> Fut<'a, Result<PeerStream, DialError>> {
        self.sockets.connect(address)
    }

    fn accept(&self) -> Fut<'_, Result<(PendingHandshake, Option<IpAddr>), String>> {
        self.sockets.accept()
    }

    fn listen_addr(&self) -> SocketAddr {
        self.sockets.listen_addr()
    }

    fn next_discovered(&self) -> Fut<'_, String> {
        match self.shown.lock().unwrap().take() {
            Some(address) => Box::pin(std::future::ready(address)),
            None => Box::pin(std::future::pending()),
        }
    }
}

#[test]
fn a_discovered_node_is_redialed_after_a_long_outage() {
    run_with(1, SimConfig::default(), |world| async move {
        let io = world.boot();
        let shown = Mutex::new(Some("/ip4/127.0.0.1/tcp/9191".to_owned()));
        let sockets = LinkPort::bind(io.clone(), test_address(2)).await.unwrap();
        let found = tcp_links(io.clone(), test_address(1), options(1)).await;
        let finder =
            Links::start(io.clone(), options(2), Arc::new(DiscoverOnce { sockets, shown }));
        assert_matches!(finder.recv().await, LinkEvent::Up { .. });
        drop(found);
        assert_matches!(finder.recv().await, LinkEvent::Down { .. });
        io.sleep(Duration::from_secs(60)).await;
        let _back = tcp_links(io.clone(), test_address(1), options(1)).await;
        let up = io.timeout(Duration::from_secs(10), finder.recv()).await;
        assert_matches!(up, Some(LinkEvent::Up { .. }));
    });
}

#[test]
fn a_node_on_loopback_dials_discovered_nodes_on_loopback() {
    run_with(1, SimConfig::default(), |world| async move {
        let io = world.boot();
        let shown = Mutex::new(Some("/ip4/10.0.0.7/tcp/9191".to_owned()));
        let sockets = LinkPort::bind(io.clone(), ([127, 0, 0, 1], 9192).into()).await.unwrap();
        let _found = tcp_links(io.clone(), test_address(1), options(1)).await;
        let finder = Links::start(io, options(2), Arc::new(DiscoverOnce { sockets, shown }));
        assert_matches!(finder.recv().await, LinkEvent::Up { .. });
        assert_eq!(finder.address_of(NodeId(1)).unwrap(), "/ip4/127.0.0.1/tcp/9191");
    });
}

fn test_address(place: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 9_190 + place))
}

fn options(node: u32) -> LinkOptions {
    LinkOptions {
        node: NodeId(node),
        cluster: 7,
        seeds: Vec::new(),
        admission: Admission::default(),
    }
}

/// Starts a distinct process that claims to be node 2, listens on `at(place)` and dials node 1.
async fn process_of_node_2(io: &Io, place: u16) -> Links {
    let port = LinkPort::bind(io.clone(), test_address(place)).await.unwrap();
    let links = Links::start_with_boot_id(io.clone(), options(2), Arc::new(port), place.into());
    links.set_peers(&[(NodeId(1), super::multiaddr(test_address(1)))]);
    links
}

async fn frames_until_down(links: &Links) -> Vec<bytes::Bytes> {
    let mut frames = Vec::new();
    loop {
        match links.recv().await {
            LinkEvent::Frame { body, .. } => frames.push(body),
            LinkEvent::Down { .. } => return frames,
            LinkEvent::Up { .. } => {}
        }
    }
}

#[test]
fn a_duplicate_node_id_is_refused_until_the_first_process_exits() {
    run_with(1, SimConfig::default(), |world| async move {
        let io = world.boot();
        let judge = tcp_links(io.clone(), test_address(1), options(1)).await;
        let original = process_of_node_2(&io, 2).await;
        let LinkEvent::Up { peer, epoch } = judge.recv().await else { panic!() };
        judge.accept_peer(peer, epoch, vec!["taken".into()]);
        let copy = process_of_node_2(&io, 3).await;
        assert_eq!(frames_until_down(&copy).await, ["taken"]);
        assert_eq!(io.timeout(Duration::from_secs(20), judge.recv()).await, None, "the link stays");
        drop(original);
        assert_matches!(judge.recv().await, LinkEvent::Down { .. });
        assert_matches!(judge.recv().await, LinkEvent::Up { .. });
        assert_eq!(judge.address_of(peer), Some(super::multiaddr(test_address(3))));
    });
}

#[test]
fn restarted_node_is_not_reported_as_a_duplicate_while_its_old_connection_has_data() {
    run_with(1, SimConfig::default(), |world| async move {
        let io = world.boot();
        let judge = tcp_links(io.clone(), test_address(1), options(1)).await;
        // The dead process's connection still delivers data, but its address no longer answers.
        let port = LinkPort::bind(io.clone(), test_address(2)).await.unwrap();
        let dead =
            Links::start_with_boot_id(io.clone(), options(2), Arc::new(DialOnlyTransport(port)), 2);
        dead.set_peers(&[(NodeId(1), super::multiaddr(test_address(1)))]);
        let LinkEvent::Up { peer, epoch } = judge.recv().await else { panic!() };
        judge.accept_peer(peer, epoch, vec!["taken".into()]);
        let successor = process_of_node_2(&io, 3).await;
        assert!(frames_until_down(&successor).await.is_empty());
        drop(dead);
        assert_matches!(judge.recv().await, LinkEvent::Down { .. });
        assert_matches!(judge.recv().await, LinkEvent::Up { .. });
    });
}

struct DialOnlyTransport(LinkPort);

impl Transport for DialOnlyTransport {
    fn connect<'a>(&'a self, address: &'a str) -> Fut<'a, Result<PeerStream, DialError>> {
        self.0.connect(address)
    }

    fn accept(&self) -> Fut<'_, Result<(PendingHandshake, Option<IpAddr>), String>> {
        Box::pin(std::future::pending())
    }

    fn listen_addr(&self) -> SocketAddr {
        test_address(9)
    }
}

#[test]
fn node_at_its_known_address_is_preferred_to_a_duplicate_that_connects_first() {
    run_with(1, SimConfig::default(), |world| async move {
        let io = world.boot();
        let judge = tcp_links(io.clone(), test_address(1), options(1)).await;
        // Node 1 knows the address of node 2, but has not dialed it yet.
        judge.shared.lock().set_members(&[(NodeId(2), super::multiaddr(test_address(2)))]);
        let original = tcp_links(io.clone(), test_address(2), options(2)).await;
        let _copy = process_of_node_2(&io, 3).await;
        assert_eq!(io.timeout(Duration::from_secs(1), judge.recv()).await, None);
        original.set_peers(&[(NodeId(1), super::multiaddr(test_address(1)))]);
        assert_matches!(judge.recv().await, LinkEvent::Up { .. });
        assert_eq!(judge.address_of(NodeId(2)), Some(super::multiaddr(test_address(2))));
    });
}

#[test]
fn unresponsive_old_address_of_a_moved_node_is_probed_only_on_its_first_connection() {
    run_with(1, SimConfig::default(), |world| async move {
        let io = world.boot();
        let judge = tcp_links(io.clone(), test_address(1), options(1)).await;
        judge.shared.lock().set_members(&[(NodeId(2), super::multiaddr(test_address(2)))]);
        let _silent = LinkPort::bind(io.clone(), test_address(2)).await.unwrap();
        let second = Duration::from_secs(1);
        let moved = process_of_node_2(&io, 3).await;
        assert_eq!(io.timeout(second, judge.recv()).await, None);
        assert_matches!(judge.recv().await, LinkEvent::Up { .. });
        drop(moved);
        assert_matches!(judge.recv().await, LinkEvent::Down { .. });
        let _same_life = process_of_node_2(&io, 3).await;
        assert_matches!(io.timeout(second, judge.recv()).await, Some(LinkEvent::Up { .. }));
    });
}

/// A transport on which every address leads to node 1, after the same delay.
struct AliasTransport(Io, LinkPort);

impl Transport for AliasTransport {
    fn connect<'a>(&'a self, _: &'a str) -> Fut<'a, Result<PeerStream, DialError>> {
        Box::pin(async {
            self.0.sleep(Duration::from_millis(10)).await;
            self.1.connect(&super::multiaddr(test_address(1))).await
        })
    }

    fn accept(&self) -> Fut<'_, Result<(PendingHandshake, Option<IpAddr>), String>> {
        self.1.accept()
    }

    fn listen_addr(&self) -> SocketAddr {
        self.1.listen_addr()
    }
}

#[test]
fn dialing_a_node_at_two_addresses_at_once_creates_one_link() {
    for seed in 0..8 {
        run_with(seed, SimConfig::default(), |world| async move {
            let io = world.boot();
            let callee = tcp_links(io.clone(), test_address(1), options(1)).await;
            let port = LinkPort::bind(io.clone(), test_address(2)).await.unwrap();
            let seeded =
                LinkOptions { seeds: vec![super::multiaddr(test_address(5))], ..options(2) };
            let caller =
                Links::start(io.clone(), seeded, Arc::new(AliasTransport(io.clone(), port)));
            caller.set_peers(&[(NodeId(1), super::multiaddr(test_address(1)))]);
            for links in [&callee, &caller] {
                assert_matches!(links.recv().await, LinkEvent::Up { .. });
                assert_eq!(io.timeout(Duration::from_secs(5), links.recv()).await, None);
            }
        });
    }
}

#[test]
fn a_node_answers_simultaneous_visits_to_two_of_its_addresses() {
    run_with(1, SimConfig::default(), |world| async move {
        let io = world.boot();
        let host = tcp_links(io.clone(), test_address(1), options(1)).await;
        let port = LinkPort::bind(io.clone(), test_address(2)).await.unwrap();
        let unassigned = LinkOptions { node: Links::UNASSIGNED, cluster: 0, ..options(0) };
        let visitor =
            Links::start(io.clone(), unassigned, Arc::new(AliasTransport(io.clone(), port)));
        let greet = async {
            io.sleep(Duration::from_millis(500)).await;
            while let Some(event) = io.timeout(Duration::from_secs(1), host.recv()).await {
                if let LinkEvent::Up { peer, .. } = event {
                    host.try_send(peer, Class::Rpc, "hello".into()).unwrap();
                }
            }
        };
        let (one, other, ()) = tokio::join!(visitor.visit("one"), visitor.visit("other"), greet);
        assert!(one.is_ok() && other.is_ok(), "{one:?} {other:?}");
    });
}

#[test]
fn unassigned_node_learns_its_expected_node_id_from_a_member_that_dials_it() {
    run_with(1, SimConfig::default(), |world| async move {
        let io = world.boot();
        let unassigned = LinkOptions { node: Links::UNASSIGNED, cluster: 0, ..options(0) };
        let empty = tcp_links(io.clone(), test_address(1), unassigned).await;
        let _member = process_of_node_2(&io, 2).await;
        let from = super::multiaddr(test_address(2));
        let expected = ForeignDial { cluster: 7, node: Some(NodeId(1)), from };
        assert_eq!(empty.wait_foreign_dial(|_| true).await, expected);
    });
}

#[test]
fn unassigned_node_dialed_as_a_seed_learns_the_cluster_id_but_no_node_id() {
    run_with(1, SimConfig::default(), |world| async move {
        let io = world.boot();
        let unassigned = LinkOptions { node: Links::UNASSIGNED, cluster: 0, ..options(0) };
        let empty = tcp_links(io.clone(), test_address(1), unassigned).await;
        let seeded = LinkOptions { seeds: vec![super::multiaddr(test_address(1))], ..options(2) };
        let _member = tcp_links(io.clone(), test_address(2), seeded).await;
        let from = super::multiaddr(test_address(2));
        let expected = ForeignDial { cluster: 7, node: None, from };
        assert_eq!(empty.wait_foreign_dial(|_| true).await, expected);
    });
}

#[cfg(feature = "libp2p")]
#[test]
fn handshake_succeeds_with_the_current_or_previous_secret_whichever_node_dials() {
    let io = Io::os();
    os::wait(async {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let node = |number, password, previous| {
            with_secrets(io.clone(), any, options(number), password, previous)
        };
        let both = node(1, Some("new"), Some(None)).await;
        let address = |links: &Links| super::multiaddr(links.listens().unwrap());
        for (secret, meets) in [(Some("new"), true), (None, true), (Some("other"), false)] {
            let other = node(2, secret, None).await;
            assert_eq!(both.probe(&address(&other), 7).await.is_ok(), meets, "{secret:?}");
            assert_eq!(other.probe(&address(&both), 7).await.is_ok(), meets, "{secret:?}");
        }
    });
}
