//! The steps of the `commands` role: pipelines of random requests, and scenarios that need several requests.

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::command::{
    Acl, AppendEvent, Auth, ClientCommand, Command, EAck, EBackup, EGroup, ERetain, EWrite, Hello,
};
use sierradb_protocol::{Refusal, Value};
use uuid::Uuid;

use super::appends::{Append, events_of, key_of};
use super::client::Client;
use super::log::{self, NS_PER_MS};
use super::replies::{Dialect, Reply};
use super::session::MISTAKES;
use super::{StepKind, encoding, pick, to_usize};
use crate::oracle::conditions;
use crate::roles::command_table::{self, CommandEntry};
use crate::roles::{Role, split_args};
use crate::violation::CheckResult;

/// Requests that this role leaves to other roles, because they change state that all clients share.
const GLOBAL_COMMANDS: [&str; 20] = [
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
const MAX_SUBSCRIPTIONS: usize = 8;

/// The default of `network.max_request_bytes`.
pub(super) const REQUEST_BYTES: u64 = 64 << 20;

fn has_global_effect(request: &[Bytes]) -> bool {
    GLOBAL_COMMANDS.iter().any(|line| {
        let mut arguments = request.iter();
        line.split(' ')
            .all(|word| arguments.next().is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes())))
    })
}

fn random_command(rng: &mut Prng, is_wanted: impl Fn(&CommandEntry) -> bool) -> CommandEntry {
    pick(rng, &command_table::entries().filter(is_wanted).collect::<Vec<_>>())
}

fn is_append(entry: &CommandEntry) -> bool {
    matches!(entry.command.name, "EAPPEND" | "EMAPPEND")
}

impl Client<'_> {
    pub(super) async fn step(&mut self, kind: StepKind, rng: &mut Prng) -> CheckResult {
        let is_stuck = self.session.is_subscriber()
            && !matches!(kind, StepKind::Subscriptions | StepKind::CatchUp)
            && rng.chance(2, 3);
        if is_stuck || self.session.subscriptions.len() > MAX_SUBSCRIPTIONS {
            self.catch_up(rng).await?;
            if rng.chance(1, 2) && self.session.user.is_none() {
                self.submit(rng, split_args("RESET")).await?
            } else {
                self.disconnect()?
            }
        }
        self.connect(rng).await?;
        let is_event = |it: &CommandEntry| it.command.group == "event";
        match kind {
            StepKind::Any => self.send_random_pipeline(rng, |_| true).await?,
            StepKind::Events => self.send_random_pipeline(rng, is_event).await?,
            StepKind::Subscriptions => {
                self.send_random_pipeline(rng, |it| {
                    let is_related = matches!(
                        it.names(),
                        ("HELLO" | "PING" | "EAPPEND", _) | ("CLIENT", "INFO" | "SETINFO")
                    );
                    is_related || matches!(it.command.group, "subscription" | "pubsub")
                })
                .await?;
            }
            StepKind::Transaction => self.test_transaction(rng).await?,
            StepKind::Duplicate => self.test_duplicate(rng).await?,
            StepKind::Muted => self.test_replies_off(rng).await?,
            StepKind::Wake => self.test_blocking_read(rng).await?,
            StepKind::CatchUp => self.catch_up(rng).await?,
            StepKind::Large => self.test_large_requests(rng).await?,
            StepKind::Garbage => self.test_malformed_input(rng).await?,
            StepKind::Reconnect => {
                self.send_random_pipeline(rng, is_event).await?;
                self.send().await;
                self.disconnect()?;
            }
            StepKind::Settings | StepKind::Uploads | StepKind::Repeats => {}
        }
        self.flush().await
    }

    /// Generates a random request for `entry`, which is sometimes deliberately malformed.
    fn random_request(&mut self, rng: &mut Prng, entry: CommandEntry) -> Vec<Bytes> {
        let subscriptions = &self.session.subscriptions;
        self.args.subscriptions =
            subscriptions.iter().filter_map(|it| Some((it.id?, it.received))).collect();
        self.args.channels = subscriptions.iter().filter_map(|it| it.name().cloned()).collect();
        let mut request = self.args.random_request(rng, entry);
        let mut garbled = request.clone();
        encoding::mutate_request(rng, &mut garbled);
        if rng.chance(1, 10) && Command::from_args(&garbled).is_err() {
            return garbled;
        }
        if rng.chance(1, 8) {
            request.iter_mut().take(1).for_each(|name| *name = name.to_ascii_lowercase().into());
        }
        request
    }

    async fn send_random_pipeline(
        &mut self,
        rng: &mut Prng,
        is_wanted: impl Fn(&CommandEntry) -> bool,
    ) -> CheckResult {
        for _ in 0..pick(rng, &[1, 3, 6, 12]) {
            let entry = random_command(rng, &is_wanted);
            match entry.names() {
                ("MULTI", _) => self.test_transaction(rng).await?,
                ("CLIENT", "REPLY") => self.test_replies_off(rng).await?,
                _ if rng.chance(1, 30) => {
                    let request = split_args(pick(rng, &MISTAKES));
                    self.queue_request(rng, request);
                }
                _ => {
                    let request = self.random_request(rng, entry);
                    self.submit(rng, request).await?;
                }
            }
        }
        Ok(())
    }

    /// Adds a request outside a transaction to the pipeline, unless it would disturb other clients.
    pub(super) async fn submit(&mut self, rng: &mut Prng, request: Vec<Bytes>) -> CheckResult {
        let login = self.env.ctx.login.clone();
        let is_valid = |auth: &Auth| login.is_none() || auth.user.is_some();
        match Command::from_args(&request) {
            // Unlike a plain `EBACKUP MOMENT`, this form pauses no appends.
            Ok(Command::EBackup(EBackup::Moment { no_pause: true })) => {
                self.queue_request(rng, request);
            }
            Ok(_) if has_global_effect(&request) => {}
            // Skip commands that could switch users, because the permissions model must know each request's user when
            // it is sent.
            Ok(it)
                if self.session.user.is_some()
                    && matches!(it.spec().name, "AUTH" | "HELLO" | "RESET") => {}
            // This role expects linearizable reads. The role `service` checks the others.
            Ok(Command::ReadOnly) if self.session.user.is_some() => {}
            Ok(Command::ReadOnly) => {
                self.queue_request(rng, request);
                self.queue_request(rng, vec!["READWRITE".into()]);
            }
            // The role `dump` appends in this mode. A limited user could lose the permission to leave it.
            Ok(Command::Client(ClientCommand::Ordered(_))) if self.session.user.is_some() => {}
            Ok(Command::Client(ClientCommand::Ordered(_))) => {
                self.queue_request(rng, request);
                self.queue_request(rng, vec!["CLIENT".into(), "ORDERED".into(), "OFF".into()]);
            }
            Ok(Command::Auth(auth)) if !is_valid(&auth) => {}
            Ok(Command::Reset) => {
                self.queue_request(rng, request);
                if let Some((user, password)) = login {
                    self.queue_request(rng, vec!["AUTH".into(), user.into(), password.into()]);
                }
                self.flush().await?;
            }
            Ok(Command::Quit) => self.close_with(rng, request).await?,
            Ok(Command::Hello(Hello { database_id: Some(id), .. }))
                if Some(id) != self.args.database_id =>
            {
                self.close_with(rng, request).await?;
            }
            Ok(command) if events_of(&command).is_some() => {
                self.submit_append(rng, request, &command)
            }
            // Only the `forget` role may set retention rules, because it keeps the model of them.
            Ok(Command::ERetain(ERetain::Set(_))) => {}
            Ok(Command::EWrite(write)) => self.submit_write(rng, request, &write),
            Ok(Command::EGroup(EGroup::Create(_))) if !self.env.spec().has_groups() => {}
            // Skip `ACL SHARE` if the `users` role is active, because it could replace the users that the role models.
            Ok(Command::Acl(Acl::Share)) if self.env.spec().has_users() => {}
            // Leave the times of the last backups to the `backup` role if it is active.
            Ok(Command::EBackup(EBackup::Done { .. } | EBackup::Forget))
                if self.env.spec().roles.iter().any(|it| matches!(it, Role::Backup(_))) => {}
            // Skip `EGROUP` for users with restricted permissions. Their access depends on the group's filter, which
            // the permissions model does not track.
            Ok(Command::EGroup(_))
                if self.session.user.is_some() && self.env.spec().has_groups() => {}
            _ => drop(self.queue_request(rng, request)),
        }
        Ok(())
    }

    fn submit_append(&mut self, rng: &mut Prng, request: Vec<Bytes>, command: &Command) {
        let Some((key, events)) = events_of(command) else { return };
        if self.link.is_none() || !self.is_safe_append(key, events) {
            return;
        }
        let append = Append::begin(self.world, key, events.to_vec());
        self.push_append(rng, request, &append);
    }

    fn submit_write(&mut self, rng: &mut Prng, request: Vec<Bytes>, write: &EWrite) {
        let Ok(key) = key_of(write) else {
            self.queue_request(rng, request);
            return;
        };
        let events: Vec<_> = write.events.iter().map(|it| it.event.clone()).collect();
        if self.link.is_some() && self.is_safe_append(key, &events) {
            let tagged = conditions::expected_events(write, key);
            let append = Append::begin_write(self.world, key, tagged, write.conditions.clone());
            self.push_append(rng, request, &append);
        }
    }

    fn push_append(&mut self, rng: &mut Prng, request: Vec<Bytes>, append: &Append) {
        if append.is_safe_to_retry() && request.len() < 100 {
            self.retries.push((request.clone(), append.clone()));
        }
        if let Some(pending) = self.queue_request(rng, request) {
            pending.append = Some(append.clone());
        }
    }

    /// Adds an append to the output without recording it in the ledger of submitted appends, so that the simulation
    /// fails if the server stores it.
    fn add_forbidden_append(&mut self) {
        let request = format!("EAPPEND {}0 AfterTheEnd", self.args.own_prefix());
        encoding::write_array(&split_args(&request), &mut self.output);
    }

    /// Sends a request that closes the connection, followed by an append that the server must not run.
    async fn close_with(&mut self, rng: &mut Prng, request: Vec<Bytes>) -> CheckResult {
        self.flush().await?;
        if self.queue_request(rng, request).is_some() && !self.session.is_subscriber() {
            self.add_forbidden_append();
        }
        self.flush().await
    }

    async fn test_malformed_input(&mut self, rng: &mut Prng) -> CheckResult {
        let limit = self.setting("network.max_request_bytes").unwrap_or(REQUEST_BYTES);
        let (bytes, reply) = encoding::malformed_input(rng, limit);
        if self.link.is_none() || self.session.user.is_some() {
            return Ok(());
        }
        self.queue_request(rng, split_args("PING"));
        self.output.extend(bytes);
        if self.output.ends_with(b"\n") {
            self.add_forbidden_append();
        }
        self.flush().await?;
        self.expect_close(reply).await
    }

    async fn test_transaction(&mut self, rng: &mut Prng) -> CheckResult {
        let multi = if rng.chance(1, 12) { "MULTI now" } else { "MULTI" };
        self.queue_request(rng, split_args(multi));
        self.flush().await?;
        if self.session.transaction.is_none() {
            return self.end_refused_transaction(rng).await;
        }
        let (mut key, mut events) = (None, Vec::new());
        for request in self.queued_requests(rng) {
            let command = Command::from_args(&request);
            if let Some((own_key, own)) = command.as_ref().ok().and_then(events_of) {
                if !self.is_safe_append(own_key, own) {
                    continue;
                }
                key.get_or_insert(own_key);
                events.extend_from_slice(own);
            }
            self.queue_request(rng, request);
        }
        if self.is_close_detectable() && rng.chance(1, 4) {
            self.flush().await?;
            self.receive_frames(rng.below(400)).await?;
            if rng.chance(1, 4) {
                return self.disconnect();
            }
        }
        match pick(rng, &["DISCARD", "DISCARD now", "EXEC now", "RESET", "QUIT"]) {
            "RESET" | "QUIT" if self.session.user.is_some() => {
                self.queue_request(rng, split_args("DISCARD"));
            }
            "QUIT" if rng.chance(1, 3) => drop(self.queue_request(rng, split_args("QUIT"))),
            end if end != "QUIT" && rng.chance(1, 3) => self.submit(rng, split_args(end)).await?,
            _ => {
                let world = self.world;
                if let Some(pending) = self.queue_request(rng, split_args("EXEC")) {
                    pending.append = key.map(|key| Append::begin(world, key, events));
                }
            }
        }
        self.flush().await
    }

    /// Sends the rest of a transaction whose `MULTI` was refused. None of its appends may be stored.
    async fn end_refused_transaction(&mut self, rng: &mut Prng) -> CheckResult {
        if self.session.is_multi_refused {
            let append = format!("EAPPEND {}0 AfterRefusedMulti", self.args.own_prefix());
            for line in [&*append, pick(rng, &["EXEC", "DISCARD"])] {
                self.queue_request(rng, split_args(line));
            }
        }
        self.flush().await
    }

    /// Generates requests to send after `MULTI`. Most of them can be queued, and none ends the transaction.
    fn queued_requests(&mut self, rng: &mut Prng) -> Vec<Vec<Bytes>> {
        let key = self.args.choose_key(rng);
        let mut requests = Vec::new();
        for _ in 0..rng.below(6) {
            self.args.keeps_key = rng.chance(29, 30);
            let entry = match rng.below(20) {
                0 => random_command(rng, |it| {
                    !matches!(it.command.name, "EXEC" | "DISCARD" | "RESET" | "QUIT")
                }),
                1 => random_command(rng, |it| matches!(it.command.name, "MULTI" | "WATCH")),
                2..7 => random_command(rng, |it| it.command.waits_in_transaction()),
                _ => random_command(rng, is_append),
            };
            requests.push(self.random_request(rng, entry));
        }
        self.args.keeps_key = false;
        if rng.chance(1, 40) {
            requests.push(self.huge_append(rng, key));
        }
        requests
    }

    /// Retries an append, or reuses the id of a stored event.
    async fn test_duplicate(&mut self, rng: &mut Prng) -> CheckResult {
        let retry = rng.pick(&self.retries).cloned().filter(|_| rng.chance(1, 2));
        if let Some((request, append)) = retry {
            let world = self.world;
            self.queue_request(rng, request)
                .into_iter()
                .for_each(|it| it.append = Some(append.retry(world)));
            return Ok(());
        }
        // Do not pick an event that may get erased, because the server cannot compare a duplicate's content with an
        // erased event.
        let seen = self.args.random_stored_event(rng);
        let Some(seen) = seen.filter(|it| !it.is_removable()) else { return Ok(()) };
        let is_whole = {
            let ledger = self.world.ledger.borrow();
            let ops = ledger.submissions_of(seen.id);
            ops.iter().any(|(op, _)| ledger.op(*op).submission.events.len() == 1)
        };
        let changes = (rng.below(32) & rng.below(32)).max(is_whole.into());
        let changed = |bit: u64, bytes: &Bytes| {
            Bytes::from([bytes.to_vec(), b"+".repeat(to_usize(changes >> bit & 1))].concat())
        };
        let text = |value: &dyn ToString| Bytes::from(value.to_string());
        let key = Uuid::from_u128(seen.partition_key ^ u128::from(changes >> 3 & 1));
        let ms = (seen.timestamp_ns / NS_PER_MS) ^ (changes >> 4 & 1);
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
        (0..pick(rng, &[1, 1, 1, 1, 2])).for_each(|_| request.extend(event.clone()));
        self.submit(rng, request).await
    }

    async fn test_replies_off(&mut self, rng: &mut Prng) -> CheckResult {
        self.flush().await?;
        if self.session.user.is_some() || self.session.is_subscriber() {
            return Ok(());
        }
        let is_skip = rng.chance(1, 2);
        let line = if is_skip { "CLIENT REPLY SKIP" } else { "CLIENT REPLY OFF" };
        self.queue_request(rng, split_args(line));
        for _ in 0..rng.below(4) {
            let entry = random_command(rng, |it| {
                it.command.group == "event" && !matches!(it.command.name, "EREAD" | "EALL")
            });
            let request = self.random_request(rng, entry);
            self.submit(rng, request).await?;
        }
        if !is_skip && rng.chance(1, 2) {
            self.queue_request(rng, split_args("CLIENT REPLY SKIP"));
            self.queue_request(rng, split_args("PING"));
            self.queue_request(rng, split_args("PING"));
        }
        let muted = if is_skip { 2 } else { usize::MAX };
        self.pending.iter_mut().take(muted).for_each(|it| it.is_muted = true);
        if !is_skip && rng.chance(1, 2) {
            self.queue_request(rng, split_args("PUNSUBSCRIBE none"));
        }
        self.queue_request(rng, split_args("CLIENT REPLY ON"));
        self.flush().await
    }

    /// Checks that an append through any node wakes a blocking read that would otherwise wait for a minute or forever.
    async fn test_blocking_read(&mut self, rng: &mut Prng) -> CheckResult {
        let [key, stream] = [0; 2].map(|_| u32::try_from(rng.below(16)).unwrap_or(0));
        let (place, home) =
            (self.world.keyspace.stream_at(key, stream), self.world.keyspace.key_at(key));
        let Some(mut other) = self.env.connect_any(rng).await else { return Ok(()) };
        self.flush().await?;
        let (version, sequence) = {
            let ledger = self.world.ledger.borrow();
            (ledger.version_floor(&place), ledger.sequence_floor(place.0))
        };
        let sources = match rng.below(4) {
            0 => format!("PARTITIONS {} FROM {sequence}", place.0),
            1 => format!("PARTITIONS * FROM MAP {}={sequence}", place.0),
            2 => format!("STREAMS {} PARTITION_KEY {} FROM {version}", place.1, home.key),
            _ => format!(
                "STREAMS none {0} PARTITION_KEY {1} FROM MAP {0}={version}",
                place.1, home.key
            ),
        };
        let block_ms = pick(rng, &[0, 60_000]);
        self.queue_request(rng, split_args(&format!("EREAD {sources} BLOCK {block_ms}")));
        self.send().await;
        self.receive_frames(rng.below(300)).await?;
        if self.pending.is_empty() {
            return Ok(());
        }
        match self.env.append(&mut other, key, stream).await? {
            Some(Value::Map(_)) => Ok(()),
            _ => self.disconnect(),
        }
    }

    /// Waits until every subscription has delivered its outstanding events, and sends `EACK` whenever a window is full.
    async fn catch_up(&mut self, rng: &mut Prng) -> CheckResult {
        self.flush().await?;
        let (floors, mut acks) = (log::observed_ends(self.world), 0);
        loop {
            let mut all = self.session.subscriptions.iter().enumerate();
            let Some((at, behind)) = all.find(|it| it.1.is_behind(self.world, &floors)) else {
                break;
            };
            let (true, Some(subscription_id)) = (behind.is_window_full(), behind.id) else {
                // Stop expecting the frame if its event is trimmed during the wait.
                self.receive_next("frame", |it| {
                    let behind = it.session.subscriptions.get(at);
                    behind.is_some_and(|behind| !behind.is_behind(it.world, &floors))
                })
                .await?;
                continue;
            };
            let ack = EAck { subscription_id, cursor: behind.received.saturating_sub(1) };
            acks += 1;
            if acks > 6 {
                break;
            } else if rng.chance(1, 3) {
                self.ack_on_new_connection(ack, behind.is_channel()).await?;
            } else {
                self.queue_request(rng, Command::EAck(ack).to_args());
                self.flush().await?;
            }
        }
        Ok(())
    }

    /// Sends `EACK` on a second connection to the same node. It must succeed for a channel, and fail for any other kind
    /// of subscription.
    async fn ack_on_new_connection(&mut self, ack: EAck, is_channel: bool) -> CheckResult {
        let Some(machine) = self.link.as_ref().map(|it| it.machine) else { return Ok(()) };
        let Some(mut other) = self.env.connect(machine).await else { return Ok(()) };
        let Some(value) = other.request(Command::EAck(ack).to_args()).await else {
            return self.disconnect();
        };
        let reply = Reply { value: &value, dialect: Dialect::Resp3 };
        match value {
            _ if !is_channel => reply.require_refusal(&Refusal::NoSuchSubscription),
            // The connection that owns the subscription may have been closed.
            Value::Error { .. } if self.may_be_killed() => self.disconnect(),
            _ => self.check_ack(ack, ack.cursor + 1, reply),
        }
    }

    /// Builds an `EMAPPEND` with so many events that the server parses and stores it on another thread.
    fn huge_append(&mut self, rng: &mut Prng, key: Uuid) -> Vec<Bytes> {
        let (stream, mut request) =
            (self.args.current_stream(), split_args(&format!("EMAPPEND {key}")));
        let has_ids = rng.chance(1, 2);
        for nth in 0..rng.between(1_024, 1_026) {
            let option = match has_ids || nth == 1 {
                true => ["EVENT_ID".to_owned(), self.args.new_event_id(rng).to_string()],
                false => ["METADATA".to_owned(), self.args.unique_string()],
            };
            let event = [stream.clone(), "Many".to_owned()].into_iter().chain(option);
            request.extend(event.map(Bytes::from));
        }
        request
    }

    async fn test_large_requests(&mut self, rng: &mut Prng) -> CheckResult {
        let (key, limit) = (self.args.choose_key(rng), self.transaction_limit());
        let stream = self.args.current_stream();
        let is_fast = self.env.spec().machine.chunk_bytes == 0;
        match rng.below(12) {
            0 if !self.args.has_many_events() => {
                let request = self.huge_append(rng, key);
                self.submit(rng, request).await?;
            }
            1 if self.session.user.is_none() => {
                for _ in 0..1_100 {
                    self.queue_request(rng, split_args("PING"));
                }
            }
            2 => {
                let mut request = split_args("SUBSCRIBE");
                request.extend((0..1_025).map(|it| Bytes::from(format!("es:stream:none-{it}"))));
                self.queue_request(rng, request);
            }
            3 if is_fast => {
                self.queue_request(rng, vec!["ECHO".into(), vec![7; 70_000].into()]);
            }
            4..9 if is_fast && limit <= 256 << 10 => {
                let id = self.args.new_event_id(rng);
                let mut request =
                    split_args(&format!("EMAPPEND {key} {stream} Large EVENT_ID {id} PAYLOAD x"));
                let Ok(Command::EMAppend(small)) = Command::from_args(&request) else {
                    return Ok(());
                };
                let fitting = to_usize(limit) + 1
                    - small.events.iter().map(AppendEvent::size_bytes).sum::<usize>();
                request.pop();
                let len = pick(rng, &[fitting, fitting, fitting + 1, fitting + 1, (1 << 20) + 1]);
                request.push(vec![1; len].into());
                self.submit(rng, request).await?;
            }
            _ => {}
        }
        self.submit(rng, split_args(&format!("ESCAN {stream} + - PARTITION_KEY {key} COUNT 20")))
            .await
    }
}
