//! Runs the contract test for cluster links over simulated sockets.

use std::sync::Arc;
use std::time::Duration;

use sierradb_io::sim::{SimConfig, SimHost, TaskCleanup, check_link_conformance};
use sierradb_io::{ClusterLink, Fut, NodeId};
use sierradb_net::{Admission, LinkOptions, LinkPort, Links};
use sim::net::TurmoilNet;

const NODES: u32 = 3;
/// The base port. Each restart of a node listens one port higher.
const PORT: u16 = 9_190;

#[test]
fn cluster_links_pass_the_conformance_suite_over_simulated_tcp() {
    for seed in 0..3 {
        let mut world = turmoil::Builder::new()
            .rng_seed(seed)
            .tick_duration(Duration::from_millis(1))
            .simulation_duration(Duration::from_secs(60))
            .tcp_capacity(65_536)
            .enable_random_order()
            .build();
        for node in 1..=NODES {
            let config = SimConfig {
                host: node.into(),
                dead_tasks: TaskCleanup::Hold,
                ..SimConfig::default()
            };
            let host = SimHost::new(seed, config);
            world.client(format!("n{node}"), async move {
                let io = host.boot();
                let net = TurmoilNet::new(seed ^ u64::from(node), 0);
                let io = io.with_net(Arc::new(net));
                let links = |life: u32| {
                    let port = PORT + u16::try_from(life).unwrap();
                    let seeds = (1..=NODES).map(|peer| format!("/dns4/n{peer}/tcp/{}", PORT + 1));
                    let options = LinkOptions {
                        node: NodeId(node),
                        cluster: 7,
                        seeds: seeds.collect(),
                        admission: Admission::open(),
                    };
                    let io = io.clone();
                    let links: Fut<'static, Arc<dyn ClusterLink>> = Box::pin(async move {
                        let port = LinkPort::bind(io.clone(), ([0, 0, 0, 0], port).into()).await;
                        let links = Links::over_tcp(io, port.unwrap(), options);
                        Arc::new(links) as Arc<dyn ClusterLink>
                    });
                    links
                };
                check_link_conformance(&io, NODES, links).await?;
                Ok(())
            });
        }
        let ended = world.run();
        assert!(ended.is_ok(), "seed {seed}: {ended:?}");
    }
}
