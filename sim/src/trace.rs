//! The trace of a run: a hash of all events and, on request, the events themselves.

use serde::Serialize;
use sierradb_io::sim::{SimConfig, TraceLevel, TraceLine};
use xxhash_rust::xxh3::Xxh3;

use crate::nemesis::act::Act;

/// Maximum number of trace lines kept per host. Older lines are dropped.
const HOST_LINES: usize = 1_000_000;

/// The source of a trace event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Actor {
    /// The fault injector or the harness.
    World,
    /// A server, numbered from 0.
    Node(u8),
    /// A client, numbered from 0.
    Client(u8),
}

/// The number of the client that runs the final audit.
pub const AUDIT: u8 = 250;

impl Actor {
    /// Returns the name used in reports: `n1` for node 0, `c1` for client 0.
    pub fn name(self) -> String {
        match self {
            Self::World => "world".to_owned(),
            Self::Node(number) => format!("n{}", u32::from(number) + 1),
            Self::Client(AUDIT) => "audit".to_owned(),
            Self::Client(number) => format!("c{}", u32::from(number) + 1),
        }
    }
}

/// A trace event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Event {
    /// The event's number in the run, starting at 1.
    pub id: u64,
    /// Microseconds since the run began.
    pub t_us: u64,
    /// The actor's name, such as `n1`, `c1` or `world`.
    pub who: String,
    /// The event type, such as `op.ack`.
    pub kind: String,
    /// The event's fields, such as `p=11 seq=212`. Free text may follow after ` | `.
    pub fields: String,
}

impl Event {
    /// Returns the free text after the fields.
    pub fn text(&self) -> Option<&str> {
        self.fields.split_once(" | ").map(|(_, text)| text)
    }

    /// Returns whether the kind starts with one of `prefixes`.
    pub fn is_any(&self, prefixes: &[&str]) -> bool {
        prefixes.iter().any(|prefix| self.kind.starts_with(prefix))
    }

    /// Returns whether this is a disk operation, or a message or mark that an idle cluster has too.
    pub fn is_routine(&self) -> bool {
        let periodic =
            ["MsgHeartbeat", "Report", "Greeting", "WhoLeads", "Leads", "Watch", "Watermarks"];
        match self.kind.split('.').next() {
            // A heartbeat with this flag announces a new commit index.
            Some("net") if self.fields.ends_with("reject=1") => false,
            Some("net") => {
                self.text().is_none_or(|it| periodic.iter().any(|name| it.starts_with(name)))
            }
            Some("mark") => ["call.received", "greeting.heard"].contains(&self.fields.as_str()),
            other => other == Some("disk"),
        }
    }
}

impl std::fmt::Display for Event {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { id, t_us, who, kind, fields } = self;
        let (seconds, rest) = (t_us / 1_000_000, t_us % 1_000_000);
        write!(f, "{id:>6} {seconds:>3}.{rest:06}s {who:<5} {kind} {fields}")
    }
}

/// Whether a trace stores its events in addition to their hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TraceMode {
    /// Only the hash.
    Hash,
    /// Every event.
    Events,
}

/// The events of a run so far.
pub struct Trace {
    hash: Xxh3,
    count: u64,
    keep: TraceMode,
    events: Vec<Event>,
}

impl std::fmt::Debug for Trace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Trace").field("count", &self.count).finish_non_exhaustive()
    }
}

impl Trace {
    /// Creates an empty trace.
    pub fn new(keep: TraceMode) -> Self {
        Self { hash: Xxh3::new(), count: 0, keep, events: Vec::new() }
    }

    /// Adds an event.
    pub fn record(&mut self, t_us: u64, who: Actor, kind: &str, fields: &[(&str, u64)]) {
        self.count += 1;
        self.hash.update(&t_us.to_le_bytes());
        self.hash.update(who.name().as_bytes());
        self.hash.update(kind.as_bytes());
        for (name, value) in fields {
            self.hash.update(name.as_bytes());
            self.hash.update(&value.to_le_bytes());
        }
        if self.keep == TraceMode::Events {
            let fields: Vec<String> =
                fields.iter().map(|(name, value)| format!("{name}={value}")).collect();
            let (who, kind, fields) = (who.name(), kind.to_owned(), fields.join(" "));
            self.events.push(Event { id: self.count, t_us, who, kind, fields });
        }
    }

    /// Adds text that is not hashed to the last event, if events are kept.
    pub fn annotate(&mut self, text: impl FnOnce() -> String) {
        if let Some(event) = self.events.last_mut() {
            event.fields += &text();
        }
    }

    /// Records a fault on the node with index `at`. `resolve` maps the act's other node numbers to indexes.
    pub fn record_act(&mut self, t_us: u64, act: &Act, at: usize, resolve: impl Fn(u8) -> usize) {
        let mut fields = vec![("n", at as u64 + 1), ("ms", act.duration_ms())];
        fields.extend(act.client().map(|client| ("c", u64::from(client) + 1)));
        fields.extend(act.clock_jump());
        if let Act::Part { peer, .. } = act {
            fields.push(("peer", resolve(*peer) as u64 + 1));
        }
        self.record(t_us, Actor::World, &format!("fault.{}", act.name()), &fields);
        self.annotate(|| {
            let json = serde_json::to_value(act).unwrap_or_default();
            let recorded = ["do", "node", "peer", "client", "for_ms", "down_ms"];
            let rest = json.as_object().into_iter().flatten();
            let rest = rest.filter(|(name, _)| !recorded.contains(&name.as_str()));
            let text: String = rest.map(|(name, value)| format!(" {name}={value}")).collect();
            if text.is_empty() { text } else { format!(" |{}", text.replace('"', "")) }
        });
    }

    /// Records a network message that was in flight from `sent_us` to `t_us`. Messages are recorded only on request,
    /// and are not hashed.
    pub fn record_message(&mut self, sent_us: u64, t_us: u64, from: Actor, to: Actor, bytes: u64) {
        let fields = format!("to={} sent_us={sent_us} bytes={bytes}", to.name());
        let (who, kind) = (from.name(), "net.message".to_owned());
        self.events.push(Event { id: 0, t_us, who, kind, fields });
    }

    /// Returns the number of events recorded so far.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the xxh3-128 hash of all trace events recorded so far.
    pub fn hash(&self) -> u128 {
        self.hash.digest128()
    }

    /// Returns the stored events merged with the hosts' traces, sorted by time and renumbered. A host's line
    /// that starts with a field such as `by=c1` belongs to that actor.
    pub fn merge_host_traces(&self, hosts: &[Vec<TraceLine>]) -> Vec<Event> {
        let mut events = self.events.clone();
        for (lines, number) in hosts.iter().zip(0..) {
            let who = Actor::Node(number).name();
            events.extend(lines.iter().map(|line| {
                let other = line.fields.strip_prefix("by=").and_then(|it| it.split_once(' '));
                let (who, fields) = other.unwrap_or((&who, &line.fields));
                let [who, kind, fields] = [who, line.kind, fields].map(str::to_owned);
                Event { id: 0, t_us: line.time_us, who, kind, fields }
            }));
        }
        events.sort_by_key(|event| event.t_us);
        for (event, id) in events.iter_mut().zip(1..) {
            event.id = id;
        }
        events
    }
}

/// Makes a host keep its trace lines, including those of disk operations.
pub fn keep_lines(config: &mut SimConfig) {
    (config.trace, config.trace_lines) = (TraceLevel::Disk, HOST_LINES);
}
