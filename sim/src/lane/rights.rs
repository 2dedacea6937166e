//! The permissions lane (6): one server whose users are created, changed and deleted while connected, between power losses.
//!
//! A model says what each user may do. Every request must be refused if and only if the model says so, a refused append
//! leaves no event, no subscription outlives its right, and a change that was answered outlives the power.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use bytes::Bytes;
use sierradb_io::sim::{CrashKind, CrashPoint, SectorWrites, SimConfig, SimHost, run_with};
use sierradb_io::{Io, Prng, Stream};
use sierradb_protocol::reply::read_event;
use sierradb_protocol::{Command, ErrorCode, Value};
use sierradb_server::Server;
use sierradb_server::config::{self, ConfigFile, Machine, Sources};
use uuid::Uuid;

use crate::campaign::{Outcome, Tally, panic_text};
use crate::violation::{Checked, Violation, require};
use crate::workload::wire::Wire;

const PORT: u16 = 9090;
const SETTINGS: &str = "dir = '/data'\nnetwork.client_address = '127.0.0.1:9090'\nbucket.count = 1\npartition.count = 2\n\
                        segment.size_bytes = 131072\nstorage.min_free_bytes = 0";
const BOOTS: u32 = 4;
const STEPS: u32 = 60;
const USERS: [&str; 2] = ["ann", "bob"];
const STREAMS: [&str; 3] = ["order-1", "order-2", "salary-1"];
const PREFIXES: [&str; 4] = ["", "order-", "order-1", "salary-"];
const CATEGORIES: [&str; 3] = ["read", "write", "pubsub"];

/// Longer than an event takes to reach a subscriber.
const PUSH_TIME: Duration = Duration::from_secs(1);

type Connection = Wire<Box<dyn Stream>>;

/// What a user may do.
#[derive(Debug, Clone)]
struct Rights {
    categories: Vec<&'static str>,
    reads: Vec<&'static str>,
    writes: Vec<&'static str>,
}

/// What outlives the server.
struct Model {
    draw: Prng,
    users: BTreeMap<&'static str, Rights>,
    /// A user whose change was not answered.
    in_doubt: Option<&'static str>,
    /// Events whose appends were refused.
    refused: Vec<Uuid>,
    last_id: u64,
    counts: BTreeMap<&'static str, u64>,
}

/// One life of the server.
struct Life<'a> {
    io: Io,
    model: &'a mut Model,
    owner: Connection,
    connections: BTreeMap<&'static str, Connection>,
    /// By user and stream.
    subscriptions: BTreeMap<(&'static str, &'static str), Connection>,
}

/// Runs the seed once.
pub fn run(seed: u64, mutants: &BTreeSet<String>) -> Outcome {
    let config = SimConfig {
        mutants: mutants.clone(),
        sectors: SectorWrites::Atomic,
        ..SimConfig::swarm(seed)
    };
    let body = |host: SimHost| async move {
        let (users, refused, counts) = Default::default();
        let mut model =
            Model { draw: Prng::new(seed), users, in_doubt: None, refused, last_id: 0, counts };
        let mut result = Ok(());
        for _ in 0..BOOTS {
            let io = host.boot();
            if model.draw.chance(1, 2) {
                host.crash_at(CrashPoint::Completion(model.draw.between(1, 300)), CrashKind::Power);
            }
            result = result.and(host.until_crash(live(io, &mut model)).await.unwrap_or(Ok(())));
            host.power_loss();
            host.heal();
        }
        let result = result.map(|()| Tally { counts: model.counts, marks: host.marks() });
        Outcome { result, trace_hash: host.trace_hash(), trace: Vec::new() }
    };
    catch_unwind(AssertUnwindSafe(|| run_with(seed, config, body))).unwrap_or_else(|payload| {
        let violation = Violation::new("panic", "server", panic_text(payload.as_ref()));
        Outcome { result: Err(violation), trace_hash: 0, trace: Vec::new() }
    })
}

async fn live(io: Io, model: &mut Model) -> Checked {
    let file = Some(ConfigFile { name: "sim.toml".to_owned(), text: SETTINGS.to_owned() });
    let machine = Machine { cores: 2, process_id: 1, ..Machine::default() };
    let config = config::load(&Sources { file, ..Sources::default() })
        .and_then(|it| config::check(it, &machine));
    let no_start = |cause: String| Violation::new("recovery", "no-start", cause);
    let config = config.map_err(|error| no_start(error.to_string()))?;
    let _server =
        Server::start(io.clone(), config).await.map_err(|error| no_start(error.to_string()))?;
    let (owner, connections, subscriptions) =
        (connect(&io).await?, BTreeMap::new(), BTreeMap::new());
    let mut life = Life { io, model, owner, connections, subscriptions };
    if let Some(user) = life.model.in_doubt {
        life.change(user).await?;
    }
    for _ in 0..STEPS {
        let user = life.model.pick(&USERS);
        match life.model.draw.below(8) {
            0 => life.change(user).await?,
            1 => life.subscribe(user).await?,
            _ => life.request(user).await?,
        }
    }
    for event_id in life.model.refused.clone() {
        let found = call(&mut life.owner, &format!("EGET {event_id}")).await?;
        require(found == Value::Null, "rights", "refused-and-stored", || format!("{found:?}"))?;
    }
    let user = life.model.pick(&USERS);
    life.change(user).await // the power goes right behind its answer
}

impl Life<'_> {
    /// Gives a user other rights, or removes it.
    async fn change(&mut self, user: &'static str) -> Checked {
        let model = &mut *self.model;
        let rights = Rights {
            categories: model.some(&CATEGORIES, 3),
            reads: model.some(&PREFIXES, 1),
            writes: model.some(&PREFIXES, 1),
        };
        let rights = model.draw.chance(5, 6).then_some(rights);
        let line = rights.as_ref().map_or(format!("ACL DELUSER {user}"), |it| {
            format!("ACL SETUSER {user} {}", it.rules())
        });
        model.in_doubt = Some(user);
        let reply = call(&mut self.owner, &line).await?;
        require(!matches!(reply, Value::Error { .. }), "rights", "unchanged", || {
            format!("{line}: {reply:?}")
        })?;
        model.in_doubt = None;
        model.count("changes");
        match rights {
            Some(rights) => drop(model.users.insert(user, rights)),
            None => drop((model.users.remove(user), self.connections.remove(user))),
        }
        let is_over =
            |(user, stream): &(&str, &str), _: &mut Connection| !model.may(user, "pubsub", stream);
        let over: Vec<_> = self.subscriptions.extract_if(.., is_over).collect();
        for ((user, stream), mut connection) in over {
            let event_id = self.model.event_id();
            call(&mut self.owner, &format!("EAPPEND {stream} Late EVENT_ID {event_id}")).await?;
            while let Some(Ok(push)) = self.io.timeout(PUSH_TIME, connection.next()).await {
                let is_late = format!("{push:?}").contains(&event_id.to_string());
                require(!is_late, "rights", "pushed", || format!("{user} still gets {stream}"))?;
            }
            self.model.count("subscriptions ended");
        }
        Ok(())
    }

    async fn subscribe(&mut self, user: &'static str) -> Checked {
        let Some(mut connection) = self.log_in(user).await? else { return Ok(()) };
        let stream = self.model.pick(&STREAMS);
        let lines = [
            format!("ESUB {stream}"),
            format!("SUBSCRIBE es:stream:{stream}"),
            format!("PSUBSCRIBE es:stream:{stream}*"),
        ];
        let line = self.model.pick(&lines);
        let is_allowed = self.model.may(user, "pubsub", stream);
        self.model.judge(user, &line, is_allowed, &call(&mut connection, &line).await?)?;
        if is_allowed {
            self.subscriptions.insert((user, stream), connection);
        }
        Ok(())
    }

    async fn request(&mut self, user: &'static str) -> Checked {
        let connection = match self.connections.remove(user) {
            Some(connection) => Some(connection),
            None => self.log_in(user).await?,
        };
        let Some(mut connection) = connection else { return Ok(()) };
        let model = &mut *self.model;
        let (stream, other, event_id) =
            (model.pick(&STREAMS), model.pick(&STREAMS), model.event_id());
        let (reads, writes) = (|it| model.may(user, "read", it), |it| model.may(user, "write", it));
        let requests = [
            (format!("EAPPEND {stream} Own EVENT_ID {event_id}"), writes(stream)),
            (
                format!("EMAPPEND {} {stream}m Own EVENT_ID {event_id} {other}m Own", Uuid::nil()),
                writes(stream) && writes(other),
            ),
            (format!("EGET {event_id}"), model.has(user, "read")),
            (format!("ESCAN {stream} - +"), reads(stream)),
            (format!("ESVER {stream}"), reads(stream)),
            (format!("ESINFO {stream}"), reads(stream)),
            (format!("ESEEK {stream} TIME 1729247400000"), reads(stream)),
            (format!("EREAD STREAMS {stream} {other} FROM 0"), reads(stream) && reads(other)),
            (format!("ESTREAMS 0 PREFIX {stream}"), reads(stream)),
            ("ESTREAMS 0".to_owned(), reads("")),
            ("EPSCAN 0 - +".to_owned(), reads("")),
            ("EALL 0".to_owned(), reads("")),
            (format!("ACL SETUSER {user} +@all ~*"), false),
            ("EBACKUP READ 0 1 4096 2".to_owned(), false),
        ];
        let (line, is_allowed) = model.pick(&requests);
        // Streams whose event has the id, and which the user may read.
        let mut readable = Vec::new();
        if line.starts_with("EGET") {
            for stream in [stream, other] {
                let append = format!("EAPPEND {stream} Secret EVENT_ID {event_id}");
                let is_stored =
                    !matches!(call(&mut self.owner, &append).await?, Value::Error { .. });
                readable.extend((is_stored && model.may(user, "read", stream)).then_some(stream));
            }
        } else if line.contains("EVENT_ID") && !is_allowed {
            model.refused.push(event_id);
        }
        let reply = call(&mut connection, &line).await?;
        model.judge(user, &line, is_allowed, &reply)?;
        if line.starts_with("EGET") && is_allowed {
            let is_right = read_event(&reply).is_ok_and(|found| match found {
                Some(event) => readable.iter().any(|stream| event.stream_id == *stream),
                None => readable.is_empty(),
            });
            require(is_right, "rights", "found", || {
                format!("{user} may read {readable:?}, but {line} returned {reply:?}")
            })?;
        }
        self.connections.insert(user, connection);
        Ok(())
    }

    /// A new connection of a user, if there is one of that name.
    async fn log_in(&self, user: &str) -> Result<Option<Connection>, Violation> {
        let mut connection = connect(&self.io).await?;
        let reply = call(&mut connection, &format!("HELLO 3 AUTH {user} any")).await?;
        let is_in = !matches!(reply, Value::Error { .. });
        require(is_in == self.model.users.contains_key(user), "rights", "login", || {
            format!("{user}: {reply:?}")
        })?;
        Ok(is_in.then_some(connection))
    }
}

impl Rights {
    fn rules(&self) -> String {
        let categories = self.categories.iter().map(|it| format!(" +@{it}"));
        let reads = self.reads.iter().map(|it| format!(" %R~{it}*"));
        let writes = self.writes.iter().map(|it| format!(" %W~{it}*"));
        categories
            .chain(reads)
            .chain(writes)
            .fold("reset on nopass".to_owned(), |all, rule| all + &rule)
    }
}

impl Model {
    fn has(&self, user: &str, category: &str) -> bool {
        self.users.get(user).is_some_and(|rights| rights.categories.contains(&category))
    }

    /// Whether a user may use commands of a category on all streams that begin with `stream`.
    fn may(&self, user: &str, category: &str, stream: &str) -> bool {
        self.users.get(user).is_some_and(|rights| {
            let prefixes = if category == "write" { &rights.writes } else { &rights.reads };
            rights.categories.contains(&category)
                && prefixes.iter().any(|it| stream.starts_with(it))
        })
    }

    fn judge(&mut self, user: &str, line: &str, is_allowed: bool, reply: &Value) -> Checked {
        let is_refused = matches!(reply, Value::Error { code: ErrorCode::NoPerm, .. });
        self.count(if is_allowed { "allowed" } else { "denied" });
        require(
            is_refused != is_allowed,
            "rights",
            if is_allowed { "denied" } else { "allowed" },
            || format!("{user} has {:?}, but {line} returned {reply:?}", self.users.get(user)),
        )
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        self.draw.pick(all).expect("there are some").clone()
    }

    /// Each with a chance of so many quarters.
    fn some(&mut self, all: &[&'static str], quarters: u64) -> Vec<&'static str> {
        all.iter().copied().filter(|_| self.draw.chance(quarters, 4)).collect()
    }

    fn event_id(&mut self) -> Uuid {
        self.last_id += 1;
        Uuid::from_u64_pair(1, self.last_id)
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }
}

async fn connect(io: &Io) -> Result<Connection, Violation> {
    let stream = io.net().connect("127.0.0.1", PORT).await;
    stream
        .map(Wire::new)
        .map_err(|error| Violation::new("liveness", "no-connection", error.to_string()))
}

async fn call(connection: &mut Connection, line: &str) -> Result<Value, Violation> {
    let words: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
    let command = Command::from_args(&words)
        .map_err(|error| Violation::new("workload", "request", format!("{line}: {error}")))?;
    let broken = |error| Violation::new("wire", "closed", format!("{line}: {error}"));
    connection.send(&[command]).await.map_err(broken)?;
    connection.next().await.map_err(broken)
}
