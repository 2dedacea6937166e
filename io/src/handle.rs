//! [`Io`], a cheaply cloned handle to the disk, network, clock, entropy and task spawner.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use crate::{Clock, Disk, Entropy, Net, Probe, Site, Spawner};

/// A boxed future that may be sent between threads.
pub type Fut<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A cheaply cloned handle to everything outside the process. Constructors in other crates take it as their first
/// argument.
#[derive(Clone)]
pub struct Io {
    disk: Arc<dyn Disk>,
    net: Arc<dyn Net>,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    spawner: Arc<dyn Spawner>,
    probe: Option<Arc<dyn Probe>>,
}

impl Io {
    /// Creates a handle from the given implementations, without a probe, as in production.
    pub fn new(
        disk: Arc<dyn Disk>,
        net: Arc<dyn Net>,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        spawner: Arc<dyn Spawner>,
    ) -> Self {
        Self { disk, net, clock, entropy, spawner, probe: None }
    }

    /// Attaches `probe`, through which the simulator observes and perturbs the code.
    #[must_use]
    pub fn with_probe(mut self, probe: Arc<dyn Probe>) -> Self {
        self.probe = Some(probe);
        self
    }

    /// Replaces the disk, for example with a wrapper that counts or delays operations.
    #[must_use]
    pub fn with_disk(mut self, disk: Arc<dyn Disk>) -> Self {
        self.disk = disk;
        self
    }

    /// Replaces the network, for example with one that connects several simulated machines.
    #[must_use]
    pub fn with_net(mut self, net: Arc<dyn Net>) -> Self {
        self.net = net;
        self
    }

    /// Replaces the clock.
    #[must_use]
    pub fn with_clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self
    }

    pub(crate) fn with_spawner(mut self, spawner: Arc<dyn Spawner>) -> Self {
        self.spawner = spawner;
        self
    }

    /// Returns the file system.
    pub fn disk(&self) -> &dyn Disk {
        self.disk.as_ref()
    }

    /// Returns the network.
    pub fn net(&self) -> &dyn Net {
        self.net.as_ref()
    }

    /// Returns the monotonic and wall clocks.
    pub fn clock(&self) -> &dyn Clock {
        self.clock.as_ref()
    }

    /// Returns the source of randomness.
    pub fn entropy(&self) -> &dyn Entropy {
        self.entropy.as_ref()
    }

    /// Returns the spawner of tasks and dedicated threads.
    pub fn spawner(&self) -> &dyn Spawner {
        self.spawner.as_ref()
    }

    /// Sleeps for `duration` on the monotonic clock.
    pub async fn sleep(&self, duration: Duration) {
        self.clock.sleep_until(self.clock.now() + duration).await;
    }

    /// Runs `f` for at most `limit`. On timeout, returns `None` and drops `f`, whose effect is then unknown. A ready
    /// result takes precedence over an expired deadline.
    pub async fn timeout<T>(&self, limit: Duration, f: impl Future<Output = T>) -> Option<T> {
        let deadline = self.clock.now() + limit;
        tokio::select! {
            biased; // prefer a ready result to an expired deadline
            done = f => Some(done),
            () = self.clock.sleep_until(deadline) => None,
        }
    }

    /// Reports to the simulator that the rarely executed branch `site` was reached. Does nothing in production.
    pub fn mark(&self, site: Site) {
        if let Some(probe) = &self.probe {
            probe.mark(site);
        }
    }

    /// Marks a race-prone point, where the simulator may yield or sleep. At a site whose name begins with `step.`, it
    /// does so only during a fault, so that frequent steps do not slow a healthy server down.
    pub async fn chaos(&self, site: Site) {
        if let Some(probe) = &self.probe {
            probe.chaos(site).await;
        }
    }

    /// Returns a size or timeout. It is `usual` in production, while the simulator may choose an unusual value of at
    /// least `min`.
    pub fn knob(&self, site: Site, usual: u64, min: u64) -> u64 {
        match &self.probe {
            Some(probe) => probe.knob(site, usual, min).max(min),
            None => usual,
        }
    }

    /// Returns whether a deliberate bug is enabled. Prefer [`mutant!`](crate::mutant), which is a constant `false` in
    /// production builds.
    #[cfg(feature = "mutants")]
    pub fn mutant(&self, name: &'static str) -> bool {
        self.probe.as_ref().is_some_and(|probe| probe.mutant(name))
    }

    /// Runs `check` if a simulation asks for it, and never in production. The check recomputes a cached or
    /// incrementally maintained value, and panics if the two differ. It must change nothing, so that the run stays the
    /// same. Checks belong in files named `recompute.rs`, behind their crate's feature `recompute`.
    #[inline]
    pub fn recompute(&self, check: impl FnOnce(&dyn Probe)) {
        if let Some(probe) = self.probe.as_deref().filter(|it| it.recomputes()) {
            check(probe);
        }
    }

    /// Records an event for the simulator's trace and checkers.
    pub fn event(&self, kind: &'static str, fields: &[(&'static str, u64)]) {
        if let Some(probe) = &self.probe {
            probe.event(kind, fields);
        }
    }
}

impl fmt::Debug for Io {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Io").field("probed", &self.probe.is_some()).finish_non_exhaustive()
    }
}
