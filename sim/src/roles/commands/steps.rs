//! The steps of the `commands` role: pipelines of random requests, and scenarios that need several requests.

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::command::{
    AnyCommand, AppendEvent, Auth, CheckedHello, Command, EAck, EGroup, ERetain, EWrite,
    LayoutHello,
};
use sierradb_protocol::{Refusal, Value};
use uuid::Uuid;

use super::appends::{Append, events_of, key_of};
use super::client::Client;
use super::log::{self, MS};
use super::replies::{Dialect, Reply};
use super::{Kind, encoding, narrow, pick};
use crate::oracle::conditions;
use crate::roles::table::{self, Entry};
use crate::roles::words;
use crate::violation::Checked;

/// Requests that this role leaves to other roles, because they change state that all clients share.
const SHARED: [&str; 20] = [
    "ACL DELUSER",
    "ACL LOAD",
    "ACL LOG RESET",
    "ACL SAVE",
    "ACL SETUSER",
    "CLIENT KILL",
    "CONFIG RESETSTAT",
    "CONFIG SET",
    "EBACKUP MOMENT",
    "ECLUSTER DRAIN",
    "ECLUSTER JOIN",
    "ECLUSTER KEEP",
    "ECLUSTER MOVES PAUSE",
    "ECLUSTER MOVES RESUME",
    "ECLUSTER REMOVE",
    "ECLUSTER REPLACE",
    "ECLUSTER SCRUB NOW",
    "ECLUSTER TRANSFER",
    "LATENCY RESET",
    "SLOWLOG RESET",
];

/// Above this many subscriptions, the client resets or closes its connection.
const MOST_SUBSCRIPTIONS: usize = 8;

/// The default of `network.max_request_bytes`.
pub(super) const REQUEST_BYTES: u64 = 64 << 20;

fn is_shared(request: &[Bytes]) -> bool {
    SHARED.iter().any(|line| {
        let mut arguments = request.iter();
        line.split(' ')
            .all(|word| arguments.next().is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes())))
    })
}

/// Picks a random command table entry that `is_wanted` accepts.
fn entry(draw: &mut Prng, is_wanted: impl Fn(&Entry) -> bool) -> Entry {
    pick(draw, &table::entries().filter(is_wanted).collect::<Vec<_>>())
}

fn is_append(entry: &Entry) -> bool {
    matches!(entry.command.name, "EAPPEND" | "EMAPPEND")
}

impl Client<'_> {
    pub(super) async fn step(&mut self, kind: Kind, draw: &mut Prng) -> Checked {
        let is_stuck = self.session.is_subscriber()
            && !matches!(kind, Kind::Subscriptions | Kind::CatchUp)
            && draw.chance(2, 3);
        if is_stuck || self.session.subscriptions.len() > MOST_SUBSCRIPTIONS {
            self.catch_up(draw).await?;
            if draw.chance(1, 2) && self.session.user.is_none() {
                self.submit(draw, words("RESET")).await?
            } else {
                self.hang_up()?
            }
        }
        self.connect(draw).await?;
        let is_event = |it: &Entry| it.command.group == "event";
        match kind {
            Kind::Any => self.pipeline(draw, |_| true).await?,
            Kind::Events => self.pipeline(draw, is_event).await?,
            Kind::Subscriptions => {
                self.pipeline(draw, |it| {
                    let is_related = matches!(
                        it.names(),
                        ("HELLO" | "PING" | "EAPPEND", _) | ("CLIENT", "INFO" | "SETINFO")
                    );
                    is_related || matches!(it.command.group, "subscription" | "pubsub")
                })
                .await?;
            }
            Kind::Transaction => self.transaction(draw).await?,
            Kind::Duplicate => self.duplicate(draw).await?,
            Kind::Muted => self.muted(draw).await?,
            Kind::Wake => self.wake(draw).await?,
            Kind::CatchUp => self.catch_up(draw).await?,
            Kind::Large => self.large(draw).await?,
            Kind::Garbage => self.garbage(draw).await?,
            Kind::Reconnect => {
                self.pipeline(draw, is_event).await?;
                self.send().await;
                self.hang_up()?;
            }
            Kind::Settings | Kind::Uploads => {}
        }
        self.flush().await
    }

    /// Generates a random request for `entry`, which is sometimes deliberately malformed.
    fn drawn(&mut self, draw: &mut Prng, entry: Entry) -> Vec<Bytes> {
        let subscriptions = &self.session.subscriptions;
        self.samples.subscriptions =
            subscriptions.iter().filter_map(|it| Some((it.id?, it.received))).collect();
        self.samples.channels = subscriptions.iter().filter_map(|it| it.name().cloned()).collect();
        let mut request = self.samples.request(draw, entry);
        let mut garbled = request.clone();
        encoding::garble(draw, &mut garbled);
        if draw.chance(1, 10) && AnyCommand::from_args(&garbled).is_err() {
            return garbled;
        }
        if draw.chance(1, 8) {
            request.iter_mut().take(1).for_each(|name| *name = name.to_ascii_lowercase().into());
        }
        request
    }

    async fn pipeline(&mut self, draw: &mut Prng, is_wanted: impl Fn(&Entry) -> bool) -> Checked {
        for _ in 0..pick(draw, &[1, 3, 6, 12]) {
            let entry = entry(draw, &is_wanted);
            match entry.names() {
                ("MULTI", _) => self.transaction(draw).await?,
                ("CLIENT", "REPLY") => self.muted(draw).await?,
                _ => {
                    let request = self.drawn(draw, entry);
                    self.submit(draw, request).await?;
                }
            }
        }
        Ok(())
    }

    /// Adds a request outside a transaction to the pipeline, unless it would disturb other clients.
    pub(super) async fn submit(&mut self, draw: &mut Prng, request: Vec<Bytes>) -> Checked {
        let login = self.seat.stage.login.clone();
        let is_valid = |auth: &Auth| login.is_none() || auth.user.is_some();
        match AnyCommand::from_args(&request) {
            Ok(_) if is_shared(&request) => {}
            // Skip commands that could switch users, because the permissions model must know each request's user when
            // it is sent.
            Ok(it)
                if self.session.user.is_some()
                    && matches!(it.spec().name, "AUTH" | "HELLO" | "RESET") => {}
            // This role expects linearizable reads. The role `service` checks the others.
            Ok(AnyCommand::Base(Command::ReadOnly)) if self.session.user.is_some() => {}
            Ok(AnyCommand::Base(Command::ReadOnly)) => {
                self.push(draw, request);
                self.push(draw, vec!["READWRITE".into()]);
            }
            Ok(AnyCommand::Base(Command::Auth(auth))) if !is_valid(&auth) => {}
            Ok(AnyCommand::Base(Command::Reset)) => {
                self.push(draw, request);
                if let Some((user, password)) = login {
                    self.push(draw, vec!["AUTH".into(), user.into(), password.into()]);
                }
                self.flush().await?;
            }
            Ok(AnyCommand::Base(Command::Quit)) => self.close_with(draw, request).await?,
            Ok(
                AnyCommand::CheckedHello(CheckedHello { database_id: id, .. })
                | AnyCommand::LayoutHello(LayoutHello { database_id: Some(id), .. }),
            ) if Some(id) != self.samples.database_id => {
                self.close_with(draw, request).await?;
            }
            Ok(AnyCommand::Base(command)) if events_of(&command).is_some() => {
                self.append(draw, request, &command)
            }
            // Only the `forget` role may set retention rules, because it keeps the model of them.
            Ok(AnyCommand::ERetain(ERetain::Set(_))) => {}
            Ok(AnyCommand::EWrite(write)) => self.write(draw, request, &write),
            Ok(AnyCommand::EGroup(EGroup::Create(_))) if !self.seat.spec().has_groups() => {}
            // Skip `ACL SHARE` if the `users` role is active, because it could replace the users that the role models.
            Ok(AnyCommand::AclShare(_)) if self.seat.spec().has_users() => {}
            // Skip `EGROUP` for users with restricted permissions. Their access depends on the group's filter, which
            // the permissions model does not track.
            Ok(AnyCommand::EGroup(_))
                if self.session.user.is_some() && self.seat.spec().has_groups() => {}
            _ => drop(self.push(draw, request)),
        }
        Ok(())
    }

    fn append(&mut self, draw: &mut Prng, request: Vec<Bytes>, command: &Command) {
        let Some((key, events)) = events_of(command) else { return };
        if self.link.is_none() || !self.is_harmless(key, events) {
            return;
        }
        let append = Append::begin(self.world, key, events.to_vec());
        self.push_append(draw, request, &append);
    }

    fn write(&mut self, draw: &mut Prng, request: Vec<Bytes>, write: &EWrite) {
        let Ok(key) = key_of(write) else {
            self.push(draw, request);
            return;
        };
        let events: Vec<_> = write.events.iter().map(|it| it.event.clone()).collect();
        if self.link.is_some() && self.is_harmless(key, &events) {
            let tagged = conditions::events_of(write, key);
            let append = Append::begin_write(self.world, key, tagged, write.conditions.clone());
            self.push_append(draw, request, &append);
        }
    }

    fn push_append(&mut self, draw: &mut Prng, request: Vec<Bytes>, append: &Append) {
        if append.is_safe_to_retry() && request.len() < 100 {
            self.retries.push((request.clone(), append.clone()));
        }
        self.push(draw, request).into_iter().for_each(|it| it.append = Some(append.clone()));
    }

    /// Adds an append to the output without recording it in the ledger of submitted appends, so that the simulation
    /// fails if the server stores it.
    fn add_forbidden_append(&mut self) {
        let request = format!("EAPPEND {}0 AfterTheEnd", self.samples.own_prefix());
        encoding::write_array(&words(&request), &mut self.output);
    }

    /// Sends a request that closes the connection, followed by an append that the server must not run.
    async fn close_with(&mut self, draw: &mut Prng, request: Vec<Bytes>) -> Checked {
        self.flush().await?;
        if self.push(draw, request).is_some() && !self.session.is_subscriber() {
            self.add_forbidden_append();
        }
        self.flush().await
    }

    async fn garbage(&mut self, draw: &mut Prng) -> Checked {
        let (bytes, reply) = encoding::garbage(
            draw,
            self.setting("network.max_request_bytes").unwrap_or(REQUEST_BYTES),
        );
        if self.link.is_none() || self.session.user.is_some() {
            return Ok(());
        }
        self.push(draw, words("PING"));
        self.output.extend(bytes);
        if self.output.ends_with(b"\n") {
            self.add_forbidden_append();
        }
        self.flush().await?;
        self.expect_close(reply).await
    }

    async fn transaction(&mut self, draw: &mut Prng) -> Checked {
        self.push(draw, words("MULTI"));
        self.flush().await?;
        if self.session.transaction.is_none() {
            return Ok(());
        }
        let (mut key, mut events) = (None, Vec::new());
        for request in self.queued_requests(draw) {
            let command = Command::from_args(&request);
            if let Some((own_key, own)) = command.as_ref().ok().and_then(events_of) {
                if !self.is_harmless(own_key, own) {
                    continue;
                }
                key.get_or_insert(own_key);
                events.extend_from_slice(own);
            }
            self.push(draw, request);
        }
        if self.is_reliable() && draw.chance(1, 4) {
            self.flush().await?;
            self.listen(draw.below(400)).await?;
            if draw.chance(1, 4) {
                return self.hang_up();
            }
        }
        match pick(draw, &["DISCARD", "DISCARD now", "EXEC now", "RESET", "QUIT"]) {
            "RESET" | "QUIT" if self.session.user.is_some() => {
                self.push(draw, words("DISCARD"));
            }
            "QUIT" if draw.chance(1, 3) => drop(self.push(draw, words("QUIT"))),
            end if end != "QUIT" && draw.chance(1, 3) => self.submit(draw, words(end)).await?,
            _ => {
                let world = self.world;
                if let Some(pending) = self.push(draw, words("EXEC")) {
                    pending.append = key.map(|key| Append::begin(world, key, events));
                }
            }
        }
        self.flush().await
    }

    /// Generates requests to send after `MULTI`. Most of them can be queued, and none ends the transaction.
    fn queued_requests(&mut self, draw: &mut Prng) -> Vec<Vec<Bytes>> {
        let key = self.samples.choose_key(draw);
        let mut requests = Vec::new();
        for _ in 0..draw.below(6) {
            self.samples.keeps_key = draw.chance(29, 30);
            let entry = match draw.below(20) {
                0 => entry(draw, |it| {
                    !matches!(it.command.name, "EXEC" | "DISCARD" | "RESET" | "QUIT")
                }),
                1 => entry(draw, |it| matches!(it.command.name, "MULTI" | "WATCH")),
                2..7 => entry(draw, |it| it.command.waits_in_transaction()),
                _ => entry(draw, is_append),
            };
            requests.push(self.drawn(draw, entry));
        }
        self.samples.keeps_key = false;
        if draw.chance(1, 40) {
            requests.push(self.many_events(draw, key));
        }
        requests
    }

    /// Retries an append, or reuses the id of a stored event.
    async fn duplicate(&mut self, draw: &mut Prng) -> Checked {
        if let Some((request, append)) =
            draw.pick(&self.retries).cloned().filter(|_| draw.chance(1, 2))
        {
            let world = self.world;
            self.push(draw, request)
                .into_iter()
                .for_each(|it| it.append = Some(append.retry(world)));
            return Ok(());
        }
        // Do not pick an event that may get erased, because the server cannot compare a duplicate's content with an
        // erased event.
        let Some(seen) = self.samples.stored(draw).filter(|it| !it.is_removable()) else {
            return Ok(());
        };
        let is_whole = self
            .world
            .ledger
            .borrow()
            .submissions_of(seen.id)
            .iter()
            .any(|(op, _)| self.world.ledger.borrow().op(*op).submission.events.len() == 1);
        let changes = (draw.below(32) & draw.below(32)).max(is_whole.into());
        let changed = |bit: u64, bytes: &Bytes| {
            Bytes::from([bytes.to_vec(), b"+".repeat(narrow(changes >> bit & 1))].concat())
        };
        let text = |value: &dyn ToString| Bytes::from(value.to_string());
        let key = Uuid::from_u128(seen.partition_key ^ u128::from(changes >> 3 & 1));
        let ms = (seen.timestamp_ns / MS) ^ (changes >> 4 & 1);
        let event = [
            seen.stream.clone(),
            changed(1, &seen.name),
            "EVENT_ID".into(),
            text(&Uuid::from_u128(seen.id)),
            "PAYLOAD".into(),
            changed(0, &seen.payload),
            "METADATA".into(),
            changed(2, &seen.metadata),
            "TIMESTAMP".into(),
            text(&ms),
        ];
        let mut request = vec!["EMAPPEND".into(), text(&key)];
        (0..pick(draw, &[1, 1, 1, 1, 2])).for_each(|_| request.extend(event.clone()));
        self.submit(draw, request).await
    }

    async fn muted(&mut self, draw: &mut Prng) -> Checked {
        self.flush().await?;
        if self.session.user.is_some() || self.session.is_subscriber() {
            return Ok(());
        }
        let is_skip = draw.chance(1, 2);
        self.push(draw, words(if is_skip { "CLIENT REPLY SKIP" } else { "CLIENT REPLY OFF" }));
        for _ in 0..draw.below(4) {
            let entry = entry(draw, |it| {
                it.command.group == "event" && !matches!(it.command.name, "EREAD" | "EALL")
            });
            let request = self.drawn(draw, entry);
            self.submit(draw, request).await?;
        }
        if !is_skip && draw.chance(1, 2) {
            self.push(draw, words("CLIENT REPLY SKIP"));
            self.push(draw, words("PING"));
            self.push(draw, words("PING"));
        }
        self.pending
            .iter_mut()
            .take(if is_skip { 2 } else { usize::MAX })
            .for_each(|it| it.is_muted = true);
        if !is_skip && draw.chance(1, 2) {
            self.push(draw, words("PUNSUBSCRIBE none"));
        }
        self.push(draw, words("CLIENT REPLY ON"));
        self.flush().await
    }

    /// Checks that an append through any node wakes a blocking read that would otherwise wait for a minute or forever.
    async fn wake(&mut self, draw: &mut Prng) -> Checked {
        let [key, stream] = [0; 2].map(|_| u32::try_from(draw.below(16)).unwrap_or(0));
        let (place, home) =
            (self.world.places.stream_at(key, stream), self.world.places.home_at(key));
        let Some(mut other) = self.seat.connect_any(draw).await else {
            return Ok(());
        };
        self.flush().await?;
        let (version, sequence) = {
            let ledger = self.world.ledger.borrow();
            (ledger.version_floor(&place), ledger.sequence_floor(place.0))
        };
        let sources = match draw.below(4) {
            0 => format!("PARTITIONS {} FROM {sequence}", place.0),
            1 => format!("PARTITIONS * FROM MAP {}={sequence}", place.0),
            2 => format!("STREAMS {} PARTITION_KEY {} FROM {version}", place.1, home.key),
            _ => format!(
                "STREAMS none {0} PARTITION_KEY {1} FROM MAP {0}={version}",
                place.1, home.key
            ),
        };
        let block_ms = pick(draw, &[0, 60_000]);
        self.push(draw, words(&format!("EREAD {sources} BLOCK {block_ms}")));
        self.send().await;
        self.listen(draw.below(300)).await?;
        if self.pending.is_empty() {
            return Ok(());
        }
        match self.seat.append(&mut other, key, stream).await? {
            Some(Value::Map(_)) => Ok(()),
            _ => self.hang_up(),
        }
    }

    /// Waits until every subscription has delivered its outstanding events, and sends `EACK` whenever a window is full.
    async fn catch_up(&mut self, draw: &mut Prng) -> Checked {
        self.flush().await?;
        let (floors, mut acks) = (log::floors(self.world), 0);
        while let Some((at, behind)) = self
            .session
            .subscriptions
            .iter()
            .enumerate()
            .find(|(_, it)| it.is_behind(self.world, &floors))
        {
            let (true, Some(subscription_id)) = (behind.is_window_full(), behind.id) else {
                // Stop expecting the frame if its event is trimmed during the wait.
                self.receive_unless("frame", |it| {
                    it.session
                        .subscriptions
                        .get(at)
                        .is_some_and(|behind| !behind.is_behind(it.world, &floors))
                })
                .await?;
                continue;
            };
            let ack = EAck { subscription_id, cursor: behind.received.saturating_sub(1) };
            acks += 1;
            if acks > 6 {
                break;
            } else if draw.chance(1, 3) {
                self.acknowledge_elsewhere(ack, behind.is_channel()).await?;
            } else {
                self.push(draw, Command::EAck(ack).to_args());
                self.flush().await?;
            }
        }
        Ok(())
    }

    /// Sends `EACK` on a second connection to the same node. It must succeed for a channel, and fail for any other kind
    /// of subscription.
    async fn acknowledge_elsewhere(&mut self, ack: EAck, is_channel: bool) -> Checked {
        let Some(machine) = self.link.as_ref().map(|it| it.machine) else { return Ok(()) };
        let Some(mut other) = self.seat.connect(machine).await else { return Ok(()) };
        let Some(value) = other.ask(Command::EAck(ack).to_args()).await else {
            return self.hang_up();
        };
        let reply = Reply { value: &value, dialect: Dialect::Resp3 };
        match value {
            _ if !is_channel => reply.is_refusal(&Refusal::NoSuchSubscription),
            // The connection that owns the subscription may have been closed.
            Value::Error { .. } if self.may_be_killed() => self.hang_up(),
            _ => self.judge_ack(ack, ack.cursor + 1, reply),
        }
    }

    /// Builds an `EMAPPEND` with so many events that the server parses and stores it on another thread.
    fn many_events(&mut self, draw: &mut Prng, key: Uuid) -> Vec<Bytes> {
        let (stream, mut request) = (self.samples.stream(), words(&format!("EMAPPEND {key}")));
        let has_ids = draw.chance(1, 2);
        for nth in 0..draw.between(1_024, 1_026) {
            let option = match has_ids || nth == 1 {
                true => ["EVENT_ID".to_owned(), self.samples.new_event_id(draw).to_string()],
                false => ["METADATA".to_owned(), self.samples.tag()],
            };
            request.extend(
                [stream.clone(), "Many".to_owned()].into_iter().chain(option).map(Bytes::from),
            );
        }
        request
    }

    async fn large(&mut self, draw: &mut Prng) -> Checked {
        let (key, limit) = (self.samples.choose_key(draw), self.transaction_limit());
        let stream = self.samples.stream();
        let is_fast = self.seat.spec().machine.chunk_bytes == 0;
        match draw.below(12) {
            0 if !self.samples.is_crowded() => {
                let request = self.many_events(draw, key);
                self.submit(draw, request).await?;
            }
            1 if self.session.user.is_none() => {
                for _ in 0..1_100 {
                    self.push(draw, words("PING"));
                }
            }
            2 => {
                let mut request = words("SUBSCRIBE");
                request.extend((0..1_025).map(|it| Bytes::from(format!("es:stream:none-{it}"))));
                self.push(draw, request);
            }
            3 if is_fast => drop(self.push(draw, vec!["ECHO".into(), vec![7; 70_000].into()])),
            4..9 if is_fast && limit <= 256 << 10 => {
                let id = self.samples.new_event_id(draw);
                let mut request =
                    words(&format!("EMAPPEND {key} {stream} Large EVENT_ID {id} PAYLOAD x"));
                let Ok(Command::EMAppend(small)) = Command::from_args(&request) else {
                    return Ok(());
                };
                let fitting = narrow(limit) + 1
                    - small.events.iter().map(AppendEvent::size_bytes).sum::<usize>();
                request.pop();
                request.push(
                    vec![
                        1;
                        pick(draw, &[fitting, fitting, fitting + 1, fitting + 1, (1 << 20) + 1])
                    ]
                    .into(),
                );
                self.submit(draw, request).await?;
            }
            _ => {}
        }
        self.submit(draw, words(&format!("ESCAN {stream} + - PARTITION_KEY {key} COUNT 20"))).await
    }
}
