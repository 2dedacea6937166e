//! Lets the cluster port of a machine move to another IP address, although turmoil's hosts cannot.
//!
//! A node that has moved announces its new address, and connections are routed to the machine that has the dialed
//! address now. Host names follow their machines, as DNS records would.
//!
//! Only cluster addresses change, and a node that moves gets the others as its seeds. An empty first node starts only
//! when it can reach a member, because it would otherwise create a second database.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The port on which nodes listen for each other.
pub const CLUSTER_PORT: u16 = 9191;

/// The addresses that were involved in a move, each with the name of the host that has it now.
#[derive(Debug, Default)]
pub struct ClusterAddresses(Mutex<Vec<(IpAddr, Option<String>)>>);

impl ClusterAddresses {
    /// Returns whether the address of `host` was ever changed.
    pub fn has_moved(&self, host: &str) -> bool {
        self.assigned(host).is_some()
    }

    /// Returns the address of `host` for a configuration file. Outside the simulation, the host must have moved.
    pub fn toml_value(&self, host: &str) -> String {
        format!("'/ip4/{}/tcp/{CLUSTER_PORT}'", self.ip_of(host))
    }

    /// Gives `host` an address that was never used, and leaves its old one vacant.
    pub fn renew(&self, host: &str) {
        self.assign(self.ip_of(host), None);
        let [low, high, ..] = self.owners().len().to_le_bytes();
        self.assign(Ipv4Addr::new(10, 0, high, low).into(), Some(host));
    }

    /// Exchanges the addresses of two hosts.
    pub fn swap(&self, one: &str, other: &str) {
        let (ones, others) = (self.ip_of(one), self.ip_of(other));
        self.assign(ones, Some(other));
        self.assign(others, Some(one));
    }

    /// Returns the host that a connection to `target` reaches, or `None` if that address is vacant.
    pub fn route(&self, target: &str, port: u16) -> Option<String> {
        let ip = target.parse::<IpAddr>().ok().filter(|_| port == CLUSTER_PORT);
        let owners = self.owners();
        let entry = owners.iter().find(|it| Some(it.0) == ip);
        entry.map_or_else(|| Some(target.to_owned()), |it| it.1.clone())
    }

    fn ip_of(&self, host: &str) -> IpAddr {
        self.assigned(host).unwrap_or_else(|| turmoil::lookup(host))
    }

    fn assigned(&self, host: &str) -> Option<IpAddr> {
        self.owners().iter().find(|it| it.1.as_deref() == Some(host)).map(|it| it.0)
    }

    fn assign(&self, ip: IpAddr, host: Option<&str>) {
        let mut owners = self.owners();
        owners.retain(|it| it.0 != ip);
        owners.push((ip, host.map(str::to_owned)));
    }

    fn owners(&self) -> MutexGuard<'_, Vec<(IpAddr, Option<String>)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
