//! Chooses the node of each attempt while routing is on. The manual's page on client packages explains the design.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sierradb_protocol::reply::{Fields, ReplyError};
use sierradb_protocol::{KeyRule, PartitionId, Value};

use super::convert::words;
use super::limits::{
    LAYOUT_CHECK_INTERVAL, LAYOUT_INTERVAL, LAYOUT_OVERDUE, LAYOUT_WAIT, LAYOUT_WAIT_STEP,
};
use super::pool::Pool;
use crate::base::error::BoxError;
use crate::base::sync::lock;
use crate::base::system::{self, Stopwatch, Task, with_timeout};

#[derive(Clone, Copy, Default)]
pub(crate) enum Target<'a> {
    #[default]
    Database,
    /// A key, or a stream with its default key.
    Name(&'a str),
    Partition(PartitionId),
}

/// Maps names and partitions to buckets, as the server does.
pub(crate) struct Layout {
    pub(crate) key_rule: KeyRule,
    partition_count: NonZeroU16,
    bucket_count: NonZeroU16,
}

impl Layout {
    pub(crate) fn read(hello: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(hello)?;
        let count = |name| {
            let value = fields.get(name)?;
            NonZeroU16::new(value.number()?).ok_or_else(|| value.unexpected("a positive count"))
        };
        Ok(Self {
            // A rule of a later release only causes forwarding.
            key_rule: KeyRule::named(fields.get("key_rule")?.text()?).unwrap_or_default(),
            partition_count: count("num_partitions")?,
            bucket_count: count("num_buckets")?,
        })
    }

    fn bucket(&self, target: Target<'_>) -> Option<u16> {
        let of_name = |name: &str| {
            PartitionId::of_key(self.key_rule.key_of(name.as_bytes()), self.partition_count.get())
        };
        let partition = match target {
            Target::Name(name) => of_name(name),
            Target::Partition(partition) => partition,
            Target::Database if self.key_rule == KeyRule::Single => of_name(""),
            Target::Database => return None,
        };
        Some(partition.get() % self.bucket_count)
    }
}

pub(crate) struct Router {
    pool: Arc<Pool>,
    layout: Layout,
    reply_timeout: Duration,
    table: Arc<Mutex<LeaderTable>>,
}

impl Router {
    pub(crate) fn new(pool: Arc<Pool>, layout: Layout, reply_timeout: Duration) -> Self {
        let nodes = (0..pool.node_count()).map(|_| Node::default()).collect();
        let table = Arc::new(Mutex::new(LeaderTable { nodes, ..LeaderTable::default() }));
        Self { pool, layout, reply_timeout, table }
    }

    pub(crate) fn close(&self) {
        lock(&self.table).nodes.clear();
    }

    /// Returns the node for a first attempt, unless the leader is unknown or has recently failed.
    pub(crate) async fn leader(&self, target: Target<'_>) -> Option<usize> {
        let bucket = self.layout.bucket(target)?;
        loop {
            {
                let mut table = lock(&self.table);
                self.refresh(&mut table);
                if let Some(leader) = table.leader(bucket) {
                    let failed = table.nodes.get(leader)?.failed;
                    return (age(failed) >= LAYOUT_INTERVAL).then_some(leader);
                }
                if age(table.woke) > LAYOUT_WAIT || !table.nodes.iter().any(Node::is_polling) {
                    return None;
                }
            }
            system::sleep(LAYOUT_WAIT_STEP).await;
        }
    }

    /// Returns the node for any other attempt.
    pub(crate) fn fallback_node(&self) -> usize {
        let mut table = lock(&self.table);
        self.refresh(&mut table);
        for _ in &table.nodes {
            let current = self.pool.current_node();
            if table.nodes.get(current).is_some_and(|it| it.is_down) {
                self.pool.fail_over(current);
            }
        }
        self.pool.current_node()
    }

    /// Records a failed attempt, with its node if it was routed.
    pub(crate) fn record_failure(&self, leader: Option<usize>) {
        let mut table = lock(&self.table);
        table.had_error = true;
        if let Some(node) = leader.and_then(|it| table.nodes.get_mut(it)) {
            node.failed = Some(Stopwatch::start());
        }
    }

    /// Gives up a node that fails the handshake, until it answers a poll.
    pub(crate) fn skip_node(&self, node: usize) {
        lock(&self.table).record(node, None);
    }

    /// Starts the polls that are due.
    fn refresh(&self, table: &mut LeaderTable) {
        let elapsed = age(table.checked);
        if elapsed < LAYOUT_CHECK_INTERVAL {
            return;
        }
        let now = Some(Stopwatch::start());
        if elapsed > LAYOUT_INTERVAL {
            table.claims.clear();
            table.woke = now;
        }
        for index in 0..table.nodes.len() {
            let node = table.nodes.get_mut(index).expect("the index is below the length");
            if node.is_polling() {
                if age(node.last_poll) > LAYOUT_OVERDUE {
                    table.record(index, None);
                }
            } else if table.had_error || age(node.last_poll) >= LAYOUT_INTERVAL {
                (node.last_poll, node.poll) = (now, Some(self.poll(index)));
            }
        }
        (table.checked, table.had_error) = (now, false);
    }

    fn poll(&self, node: usize) -> Task<()> {
        let table = Arc::clone(&self.table);
        let leads = fetch_led_buckets(Arc::clone(&self.pool), node, self.reply_timeout);
        system::spawn(async move {
            let leads = leads.await.inspect_err(|error| {
                tracing::debug!(node, %error, "failed to ask a node for its buckets");
            });
            lock(&table).record(node, leads.ok());
        })
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        self.close();
    }
}

#[derive(Default)]
struct LeaderTable {
    /// It is empty once the client is closed.
    nodes: Vec<Node>,
    /// The nodes that claim to lead each bucket, with the newest claim last.
    claims: BTreeMap<u16, Vec<usize>>,
    checked: Option<Stopwatch>,
    /// It starts with the first request after an idle period.
    woke: Option<Stopwatch>,
    had_error: bool,
}

impl LeaderTable {
    fn leader(&self, bucket: u16) -> Option<usize> {
        self.claims.get(&bucket)?.last().copied()
    }

    fn record(&mut self, index: usize, leads: Option<BTreeSet<u16>>) {
        let Some(node) = self.nodes.get_mut(index) else { return };
        node.is_down = leads.is_none();
        let leads = leads.unwrap_or_default();
        for (bucket, claims) in &mut self.claims {
            claims.retain(|it| *it != index || leads.contains(bucket));
        }
        for bucket in leads {
            let claims = self.claims.entry(bucket).or_default();
            if !claims.contains(&index) {
                claims.push(index);
            }
        }
    }
}

#[derive(Default)]
struct Node {
    last_poll: Option<Stopwatch>,
    failed: Option<Stopwatch>,
    poll: Option<Task<()>>,
    is_down: bool,
}

impl Node {
    fn is_polling(&self) -> bool {
        self.poll.as_ref().is_some_and(|it| !it.is_finished())
    }
}

/// Returns the buckets that a node leads. On the shared connection, a slow write would delay the reply.
async fn fetch_led_buckets(
    pool: Arc<Pool>,
    node: usize,
    timeout: Duration,
) -> Result<BTreeSet<u16>, BoxError> {
    let link = pool.dedicated(node, timeout).await.map_err(|it| it.error)?;
    let hello = with_timeout(timeout, link.send(&words!["HELLO", "3", "LAYOUT"])).await;
    match hello {
        Ok(Ok(_)) => pool.release(link),
        // A firewall may have dropped them too.
        _ => pool.close_idle(|it| it.node == node),
    }
    let hello = hello??;
    let leads = Fields::of(&hello)?.get("leads")?.items()?;
    Ok(leads.iter().map(Value::number).collect::<Result<_, _>>()?)
}

fn age(since: Option<Stopwatch>) -> Duration {
    since.map_or(Duration::MAX, |it| it.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deposed_leader_does_not_win_by_repeating_its_claim() {
        let mut table =
            LeaderTable { nodes: vec![Node::default(), Node::default()], ..LeaderTable::default() };
        for node in [0, 1, 0] {
            table.record(node, Some([7].into()));
        }
        assert_eq!(table.leader(7), Some(1));
        table.record(1, None);
        assert_eq!(table.leader(7), Some(0));
        table.record(0, Some([].into()));
        assert_eq!(table.leader(7), None);
    }
}
