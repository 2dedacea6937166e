//! Fills a server by a `Plan`, and sends it the requests of the rows.

use super::plan::{PIPELINE, Plan, RareAttribute, StreamSet};
use crate::context::Bench;
use crate::load::{self, LightClient, Load, Sample, Until};
use crate::node::{Node, Product};
use crate::request::{EVENT_NAME, Operation, PAYLOAD, Template};
use crate::streams::NAME_LEN;
use crate::usage::{memory, wait_until_idle};
use anyhow::{Result, ensure};
use ci::random::mix;
use std::cell::RefCell;
use std::time::Duration;

/// How long a server must be idle before the next one is measured.
pub(super) const QUIET_TIME: Duration = Duration::from_secs(1);
pub(super) const RARE_NAME: &str = "Refunded";
pub(super) const RARE_TAG: &str = "customer:7";
/// The request that reads a whole stream. It asks for more events than any stream should have, so that unexpected extra
/// events are detected.
const LOAD: Operation = Operation::Scan { count: 1_000 };
/// The bytes that precede the event id in an append reply.
const BEFORE_ID: &[u8] = b"+event_id\r\n+";
const ID_LEN: usize = 36;
/// One in every `ID_STEP` event ids is kept for the lookups. The sample covers every page of the log, and uses 140 MB
/// for 20 million events.
const ID_STEP: u64 = 5;

/// A running server that has been filled with events.
pub(super) struct Database {
    pub(super) node: Node,
    pub(super) plan: Plan,
    ids: Ids,
    /// The number of events appended since the server was filled.
    pub(super) gained: u64,
}

/// A sample of the event ids that a server has generated, as it does for a typical application. Empty for Redis.
#[derive(Default)]
struct Ids {
    seen: u64,
    kept: Vec<[u8; ID_LEN]>,
}

impl Database {
    pub(super) fn fill(bench: &Bench, node: Node, plan: Plan) -> Result<Self> {
        println!("filling {} with {} events", node.name, plan.events);
        let [usual, named, tagged] = [
            Template::<NAME_LEN>::new(|it| Operation::Append.line(node.product, it)),
            Template::new(|it| format!("EAPPEND {it} {RARE_NAME} PAYLOAD {PAYLOAD}")),
            Template::new(|it| {
                format!("EWRITE * EVENT {it} {EVENT_NAME} TAG {RARE_TAG} PAYLOAD {PAYLOAD}")
            }),
        ];
        let ids = RefCell::new(Ids::default());
        let load = Load { clients: 64, pipeline: PIPELINE, until: Until::Requests(plan.events) };
        load::run(&[node.address], load, LightClient::connect, async |client, numbers| {
            for sent in numbers.clone() {
                let template = match plan.rare(sent).filter(|_| node.product == Product::SierraDb) {
                    Some(RareAttribute::Name) => &named,
                    Some(RareAttribute::Tag) => &tagged,
                    None => &usual,
                };
                template.write(&plan.stream(sent).name(), &mut client.out);
            }
            let count = numbers.end - numbers.start;
            client.exchange(count, |bytes| ids.borrow_mut().observe(bytes)).await.map(drop)
        })?;
        wait_until_idle(&[&node.process], QUIET_TIME)?;
        let name = format!("memory of {} after {} events", node.name, plan.events);
        bench.figure(name, memory(&node.process, "VmRSS")?);
        Ok(Self { node, plan, ids: ids.into_inner(), gained: 0 })
    }

    /// Sends `EGET` for random event ids.
    pub(super) fn look_up(&self, load: Load, seed: u64) -> Result<Sample> {
        let (template, ids) = (Template::<ID_LEN>::new(|id| format!("EGET {id}")), &self.ids.kept);
        ensure!(!ids.is_empty(), "the replies to the appends had no event ids");
        load::resp(&[self.node.address], load, Some(1), |sent, out| {
            template.write(&ids[mix(mix(seed) ^ sent) as usize % ids.len()], out);
        })
    }
}

/// Loads random streams of `set`, or appends to them if it is `StreamSet::Random`.
pub(super) fn send(
    node: &Node,
    plan: Plan,
    set: StreamSet,
    load: Load,
    seed: u64,
) -> Result<Sample> {
    let operation = if set == StreamSet::Random { Operation::Append } else { LOAD };
    let template = Template::<NAME_LEN>::new(|name| operation.line(node.product, name));
    load::resp(&[node.address], load, set.events(), |sent, out| {
        template.write(&plan.random_stream(set, mix(seed) ^ sent).name(), out);
    })
}

impl Ids {
    /// Samples the ids in some bytes of replies. Skipping an id that is split across two reads is harmless.
    fn observe(&mut self, bytes: &[u8]) {
        let windows = bytes.windows(BEFORE_ID.len() + ID_LEN);
        for id in windows.filter_map(|window| window.strip_prefix(BEFORE_ID)?.first_chunk()) {
            if self.seen.is_multiple_of(ID_STEP) {
                self.kept.push(*id);
            }
            self.seen += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_id_sampling_skips_ids_split_across_socket_reads() {
        let id = b"01929f2d-5040-71a2-bb95-4a1b2c3d4e5f";
        let (reply, mut ids) = ([b"*2\r\n", BEFORE_ID, id, b"\r\n"].concat(), Ids::default());
        reply.chunks(30).for_each(|bytes| ids.observe(bytes));
        assert!(ids.kept.is_empty());
        ids.observe(&reply.repeat(10));
        assert_eq!(ids.kept, [*id; 2]);
    }
}
