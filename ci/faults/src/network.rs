//! A network namespace for each node, with this program's namespace as the router between them.
//!
//! The router drops packets silently, so TCP retransmits as in a real partition. The clients run on the router and
//! reach every node, including an isolated leader. No namespace has a link to the host.

use crate::node::NODE_COUNT;
use crate::shell;
use anyhow::{Context, Result};

pub(crate) fn address(node: usize) -> String {
    format!("10.0.{node}.2")
}

pub(crate) fn namespace(node: usize) -> String {
    format!("node-{node}")
}

pub(crate) fn create() -> Result<()> {
    std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").context("failed to enable routing")?;
    for node in 0..NODE_COUNT {
        let (name, address, router) = (namespace(node), address(node), format!("10.0.{node}.1"));
        let script = format!(
            "ip netns add {name}
             ip link add name {name} up type veth peer name eth0 netns {name}
             ip address add {router}/24 dev {name}
             ip -n {name} address add {address}/24 dev eth0
             ip -n {name} link set lo up
             ip -n {name} link set eth0 up
             ip -n {name} route add default via {router}"
        );
        script.lines().try_for_each(shell::run)?;
    }
    Ok(())
}

/// One direction of the path between two nodes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Route {
    pub(crate) from: usize,
    pub(crate) to: usize,
}

impl Route {
    pub(crate) fn block(&self) -> Result<()> {
        self.change_rule("add")
    }

    pub(crate) fn unblock(&self) -> Result<()> {
        self.change_rule("delete")
    }

    fn change_rule(&self, verb: &str) -> Result<()> {
        let (from, to) = (address(self.from), address(self.to));
        shell::run(&format!("ip rule {verb} from {from} to {to} blackhole"))
    }
}
