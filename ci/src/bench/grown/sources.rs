//! Request generators for `--grown`. There are too many streams to encode all requests in advance, so the stream name
//! is patched into a template.

use super::plan::{Plan, RareAttribute, StreamSet};
use crate::bench::load::Source;
use crate::bench::request::{
    APPEND, EVENT_NAME, Kind, Operation, PAYLOAD_BYTES, Template, command, encode,
};
use crate::bench::streams::mix;

/// The request that reads a whole stream. It asks for more events than any stream should have, so that unexpected extra
/// events are detected.
const LOAD: Operation = Operation::Scan { count: 1_000 };
/// The bytes that precede the event id in an append reply.
const BEFORE_ID: &[u8] = b"+event_id\r\n+";
/// One in every `ID_STEP` event ids is kept for the lookup benchmark. The sample covers every page of the log, and uses
/// 140 MB with `Scale::Full`.
const ID_STEP: u64 = 5;
pub(super) const RARE_NAME: &str = "Refunded";
pub(super) const RARE_TAG: &str = "customer:7";

pub(super) type EventId = [u8; 36];

/// Generates the appends that fill a database according to a `Plan`.
pub(super) struct FillRequests {
    template: Template<12>,
    /// Request templates for events with the rare name and the rare tag. `None` for Redis, which gets only ordinary
    /// events.
    rare: Option<[Template<12>; 2]>,
    plan: Plan,
    ids_seen: u64,
    /// A sample of the event ids. They are server-generated, as in a typical application. Empty for Redis.
    pub(super) ids: Vec<EventId>,
}

impl FillRequests {
    pub(super) fn new(kind: Kind, plan: Plan) -> Self {
        let template = Template::new(|name| encode(kind, APPEND, name));
        let payload = "x".repeat(PAYLOAD_BYTES);
        let named =
            Template::new(|name| command(&["EAPPEND", name, RARE_NAME, "PAYLOAD", &payload]));
        let tagged = Template::new(|name| {
            command(&[
                "EWRITE", "*", "EVENT", name, EVENT_NAME, "TAG", RARE_TAG, "PAYLOAD", &payload,
            ])
        });
        let rare = (kind == Kind::SierraDb).then_some([named, tagged]);
        Self { template, rare, plan, ids_seen: 0, ids: Vec::new() }
    }
}

impl Source for FillRequests {
    fn request(&mut self, sent: u64, _: usize) -> &[u8] {
        let template = match (self.plan.rare(sent), &mut self.rare) {
            (Some(RareAttribute::Name), Some([named, _])) => named,
            (Some(RareAttribute::Tag), Some([_, tagged])) => tagged,
            _ => &mut self.template,
        };
        template.with(&self.plan.stream(sent).name())
    }

    /// Samples event ids from the replies. Skipping an id that is split across two reads is harmless.
    fn observe_bytes(&mut self, bytes: &[u8]) {
        let windows = bytes.windows(BEFORE_ID.len() + size_of::<EventId>());
        for id in windows.filter_map(|window| window.strip_prefix(BEFORE_ID)?.first_chunk()) {
            if self.ids_seen.is_multiple_of(ID_STEP) {
                self.ids.push(*id);
            }
            self.ids_seen += 1;
        }
    }
}

/// Generates appends or reads for randomly chosen streams of one `StreamSet`.
pub(super) struct StreamRequests {
    template: Template<12>,
    plan: Plan,
    set: StreamSet,
    seed: u64,
}

impl StreamRequests {
    pub(super) fn appends(kind: Kind, plan: Plan, seed: u64) -> Self {
        let template = Template::new(|name| encode(kind, APPEND, name));
        Self { template, plan, set: StreamSet::Random, seed }
    }

    pub(super) fn loads(kind: Kind, plan: Plan, set: StreamSet, seed: u64) -> Self {
        Self { template: Template::new(|name| encode(kind, LOAD, name)), plan, set, seed }
    }
}

impl Source for StreamRequests {
    fn request(&mut self, sent: u64, _: usize) -> &[u8] {
        self.template.with(&self.plan.random_stream(self.set, mix(self.seed) ^ sent).name())
    }

    fn events_per_reply(&self) -> Option<usize> {
        self.set.events()
    }
}

/// Generates `EGET` requests for event ids chosen at random from `ids`.
pub(super) struct LookUps<'a> {
    template: Template<36>,
    ids: &'a [EventId],
    seed: u64,
}

impl<'a> LookUps<'a> {
    pub(super) fn new(ids: &'a [EventId], seed: u64) -> Self {
        Self { template: Template::new(|id| command(&["EGET", id])), ids, seed }
    }
}

impl Source for LookUps<'_> {
    fn request(&mut self, sent: u64, _: usize) -> &[u8] {
        let index = mix(mix(self.seed) ^ sent).checked_rem(self.ids.len() as u64);
        match index.and_then(|index| self.ids.get(usize::try_from(index).ok()?)) {
            Some(id) => self.template.with(id),
            None => &self.template.bytes, // no ids: the server rejects the placeholder, failing the run
        }
    }

    fn events_per_reply(&self) -> Option<usize> {
        Some(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_fill_request_uses_its_own_stream_name() {
        for kind in [Kind::SierraDb, Kind::Redis] {
            let mut fill = FillRequests::new(kind, Plan::new(10_000, 1));
            assert_eq!(fill.request(48 * 102 + 1, 0), encode(kind, APPEND, "adja-0000102"));
            assert_eq!(fill.request(47, 0), encode(kind, APPEND, "rand-0000000"));
        }
    }

    #[test]
    fn event_id_sampling_skips_ids_split_across_socket_reads() {
        let id = "01929f2d-5040-71a2-bb95-4a1b2c3d4e5f";
        let reply = format!("*2\r\n+event_id\r\n+{id}\r\n");
        let mut fill = FillRequests::new(Kind::SierraDb, Plan::new(1, 1));
        reply.as_bytes().chunks(30).for_each(|bytes| fill.observe_bytes(bytes));
        assert!(fill.ids.is_empty());
        fill.observe_bytes(reply.repeat(10).as_bytes());
        assert_eq!(fill.ids.len(), 2);
        assert_eq!(LookUps::new(&fill.ids, 1).request(0, 0), command(&["EGET", id]));
    }

    #[test]
    fn append_generators_with_different_seeds_choose_different_streams() {
        let [first, second] = [1, 2].map(|seed| {
            let mut appends =
                StreamRequests::appends(Kind::SierraDb, Plan::new(1, 1_000_000), seed);
            Vec::from_iter((0..100).map(|sent| appends.request(sent, 0).to_vec()))
        });
        assert!(first.iter().all(|request| !second.contains(request)));
    }
}
