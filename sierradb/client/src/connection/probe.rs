//! Waits for a reply, and tells a frozen node from a slow one.
//!
//! While a request is silent, every address is sent `HELLO` on another connection. A slow node answers that, and keeps its
//! request. A node that does not answer while another one does is given up. A fast request needs only its one timer.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redis::Cmd;
use sierradb_protocol::Value;

use super::convert::words;
use super::failover::{Cause, Failure};
use super::limits::{PROBE_AFTER, PROBE_AFTER_MAX, PROBE_CHECK_INTERVAL, PROBE_INTERVAL};
use super::pool::{Link, Peer, Pool};
use crate::base::error::ClientError;
use crate::base::sync::lock;
use crate::base::system::{self, Stopwatch, Task, with_timeout};

/// How long one attempt of a request may be silent.
#[derive(Clone, Copy)]
pub(super) struct Patience {
    /// The time for which the server may block the request.
    pub(super) block: Duration,
    /// After this much further silence, the attempt fails in any case.
    pub(super) limit: Duration,
    /// The time that the node has to answer a probe, or `None` if the attempt starts no probes.
    pub(super) probe: Option<Duration>,
    /// Whether the request cannot be sent again. It is then not given up while its address answers, because a load
    /// balancer may send every probe past a node that is only slow.
    pub(super) is_once: bool,
    /// Tells whether a reply counts as [`Cause::Busy`].
    pub(super) is_temporary: fn(&ClientError) -> bool,
}

pub(super) struct Prober {
    pool: Arc<Pool>,
    /// One for each address. It is empty once the client is closed.
    probes: Arc<Mutex<Vec<Probe>>>,
}

#[derive(Default)]
struct Probe {
    began: Option<Stopwatch>,
    task: Option<Task<()>>,
    /// The outcome of the last probe that has ended.
    answer: Option<Answer>,
}

struct Answer {
    peer: Arc<Peer>,
    arrived: Stopwatch,
}

impl Prober {
    pub(super) fn new(pool: Arc<Pool>) -> Self {
        let probes = (0..pool.node_count()).map(|_| Probe::default()).collect();
        Self { pool, probes: Arc::new(Mutex::new(probes)) }
    }

    pub(super) fn close(&self) {
        lock(&self.probes).clear();
    }

    /// Sends a request once, and waits for as long as bytes move or the patience lasts.
    pub(super) async fn exchange(
        &self,
        link: &Link,
        words: &Cmd,
        patience: Patience,
    ) -> Result<Value, Failure> {
        let limit = patience.limit.saturating_add(patience.block);
        let probe_after = match patience.probe {
            Some(_) => PROBE_AFTER.saturating_add(patience.block).min(PROBE_AFTER_MAX),
            None => Duration::MAX,
        };
        let (sent, mut reply) = (Stopwatch::start(), pin!(link.send(words)));
        // Earlier requests count, so that callers who cancel them early do not keep the client on a frozen node.
        let (mut silence, mut waited) = (Duration::ZERO, link.traffic.unanswered());
        loop {
            let pause = probe_after.saturating_sub(waited).max(PROBE_CHECK_INTERVAL);
            if let Ok(reply) = with_timeout(pause.min(limit - silence), &mut reply).await {
                return reply.map_err(|error| Failure::of_request(error, patience.is_temporary));
            }
            silence = sent.elapsed().min(link.traffic.silence());
            waited = silence.max(link.traffic.unanswered());
            if silence >= limit {
                return Err(Failure::no_reply(Cause::Silent, silence));
            }
            if waited.min(link.peer.silence()) >= probe_after
                && let Some(answering) = self.find_replacement(link, waited, patience)
            {
                return Err(Failure::no_reply(Cause::Frozen { answering }, waited));
            }
        }
    }

    /// Starts the probes that are due. Returns an address that answers, once the node of `link` counts as frozen.
    fn find_replacement(&self, link: &Link, waited: Duration, patience: Patience) -> Option<usize> {
        let mut probes = lock(&self.probes);
        for (node, probe) in probes.iter_mut().enumerate() {
            if probe.task.as_ref().is_none_or(Task::is_finished)
                && probe.began.is_none_or(|it| it.elapsed() >= PROBE_INTERVAL)
            {
                (probe.began, probe.task) = (Some(Stopwatch::start()), Some(self.start(node)));
            }
        }
        let (own, quiet) = (probes.get(link.node)?, link.peer.silence());
        let mut suspected = lock(&link.suspected);
        suspected.take_if(|it| it.elapsed() > quiet.min(waited));
        if own.began?.elapsed() < quiet {
            suspected.get_or_insert_with(Stopwatch::start);
        }
        let since = suspected.as_ref()?.elapsed();
        if since < patience.probe? || (patience.is_once && own.answer.is_some()) {
            return None;
        }
        let is_other =
            |it: &Answer| !Arc::ptr_eq(&it.peer, &link.peer) && it.arrived.elapsed() <= since;
        probes.iter().position(|it| it.answer.as_ref().is_some_and(is_other))
    }

    fn start(&self, node: usize) -> Task<()> {
        let (pool, probes) = (Arc::clone(&self.pool), Arc::downgrade(&self.probes));
        system::spawn(async move {
            let peer = with_timeout(PROBE_INTERVAL, ask(&pool, node)).await.ok().flatten();
            if let Some(probes) = probes.upgrade()
                && let Some(probe) = lock(&probes).get_mut(node)
            {
                probe.answer = peer.map(|peer| Answer { peer, arrived: Stopwatch::start() });
            }
        })
    }
}

/// Returns the server that answers at an address. One connection to it stays open for the retry of the silent request.
async fn ask(pool: &Pool, node: usize) -> Option<Arc<Peer>> {
    // A single address may be a load balancer, which chooses another node only for a new connection.
    let link = match (pool.node_count() > 1).then(|| pool.take_idle(node)).flatten() {
        Some(link) => link.send(&words!["HELLO", "3"]).await.ok().map(|_| link)?,
        None => pool.open(node, PROBE_INTERVAL).await.ok()?,
    };
    let peer = Arc::clone(&link.peer);
    if !pool.has_idle(node, &peer) {
        pool.release(link);
    }
    Some(peer)
}
