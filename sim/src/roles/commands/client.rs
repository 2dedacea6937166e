//! The client connection of the `commands` role. It pipelines requests, and matches replies and subscription frames to
//! them.
//!
//! Every request must get exactly one reply, in order. While the cluster is free of faults, a reply must arrive in
//! time, and the connection must stay open unless a request closes it.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::command::Command;
use sierradb_protocol::{ParseError, Value};
use sierradb_server::limits::DRAIN_TIMEOUT;

use super::appends::Append;
use super::encoding;
use super::log::{self, LogBounds, PartitionEnds};
use super::replies::{Dialect, Reply, ensure, short_debug};
use super::session::Session;
use super::values::ArgGenerator;
use crate::config::FaultClass;
use crate::oracle::acl::PendingAclCheck;
use crate::oracle::removals::RemovalCounts;
use crate::roles::actor_env::SETTLE_MS;
use crate::roles::{ActorEnv, Link, Role, command_table, split_args};
use crate::violation::{CheckResult, Violation};
use crate::workload::checks::Oracle;
use crate::workload::context::{now_ms, sleep_ms};

/// The reply timeouts during faults and in a fault-free cluster, respectively.
const TIMEOUT_MS: (u64, u64) = (3_000, 15_000);

/// A request whose reply has not been checked yet.
#[derive(Debug)]
pub(super) struct PendingRequest {
    pub(super) request: Vec<Bytes>,
    pub(super) command: Result<Command, ParseError>,
    pub(super) sent_ms: u64,
    pub(super) floors: PartitionEnds,
    /// For each bucket, the number of erasure and trim records that the reply must reflect.
    pub(super) removals: RemovalCounts,
    pub(super) append: Option<Append>,
    /// The data for checking the reply against the user's ACL rules, if a user with restricted permissions sent the
    /// request.
    pub(super) acl_check: Option<PendingAclCheck>,
    /// For `EACK`, the number of events that the subscription had delivered when the request was sent.
    pub(super) received: u64,
    pub(super) is_muted: bool,
    /// The per-channel subscribe or unsubscribe confirmations received so far for this request.
    pub(super) confirmations: Vec<Value>,
}

/// The simulated client that tests every command. It has at most one connection at a time.
pub(super) struct Client<'a> {
    pub(super) env: &'a ActorEnv,
    pub(super) world: &'a Oracle,
    pub(super) args: ArgGenerator<'a>,
    pub(super) link: Option<Link>,
    pub(super) session: Session,
    pub(super) pending: VecDeque<PendingRequest>,
    /// Requests that are not sent yet.
    pub(super) output: Vec<u8>,
    /// Earlier appends that are safe to retry.
    pub(super) retries: Vec<(Vec<Bytes>, Append)>,
    /// The number of connections opened so far. `first_subscriber` maps each channel to the number of the first connection
    /// that subscribed to it.
    pub(super) connections: u64,
    pub(super) first_subscriber: BTreeMap<Bytes, u64>,
    /// If set, new connections go to this machine instead of a random member.
    pub(super) machine: Option<usize>,
    /// The settings of the connected server.
    settings: BTreeMap<String, String>,
    era: usize,
    /// The time until which a server may still run appends that were sent on a dropped connection.
    drained_ms: u64,
}

impl<'a> Client<'a> {
    pub(super) fn new(env: &'a ActorEnv) -> Self {
        Self {
            env,
            world: &env.ctx.world,
            args: ArgGenerator::new(env),
            link: None,
            session: Session::default(),
            pending: VecDeque::new(),
            output: Vec::new(),
            retries: Vec::new(),
            connections: 0,
            first_subscriber: BTreeMap::new(),
            machine: None,
            settings: BTreeMap::new(),
            era: 0,
            drained_ms: 0,
        }
    }

    /// Connects and logs in, unless the client is already connected.
    pub(super) async fn connect(&mut self, rng: &mut Prng) -> CheckResult {
        if self.link.as_ref().is_some_and(Link::is_open) {
            return Ok(());
        }
        self.disconnect()?;
        let (ctx, fleet) = (&self.env.ctx, self.env.fleet());
        let machine = self.machine.unwrap_or_else(|| fleet.member(rng.next_u64()));
        let Some(mut link) = self.env.dial(machine).await else { return Ok(()) };
        if std::mem::replace(&mut self.era, ctx.era()) != ctx.era() {
            (self.args.database_id, self.args.cursors) = (None, Vec::new());
            self.retries.clear();
        }
        self.settings = self.env.spec().server_settings();
        self.settings.extend(fleet.machine(machine).own_settings.borrow().clone());
        self.session = Session { dialect: self.default_dialect(), ..Session::default() };
        self.connections += 1;
        let limited = rng.pick(&ctx.acl.logins(machine)).cloned();
        let limited = limited.filter(|_| rng.chance(1, 3));
        // Send `AUTH`, or `PING` if no login is needed, and give up on any error, such as the server's client limit.
        // Login failures are checked in `roles::users`, not here.
        let first = match limited.clone().or_else(|| ctx.login.clone()) {
            Some((user, password)) => vec!["AUTH".into(), user.into(), password.into()],
            None => split_args("PING"),
        };
        if !matches!(link.request(first).await, Some(Value::Simple(_))) {
            return Ok(());
        }
        (self.link, self.session.user) = (Some(link), limited.map(|(user, _)| user));
        let hello = super::pick(rng, &["HELLO", "HELLO 2", "HELLO 3", "HELLO 3", "HELLO 3"]);
        self.queue_request(rng, split_args(hello));
        self.flush().await
    }

    pub(super) fn setting(&self, key: &str) -> Option<u64> {
        self.settings.get(key)?.parse().ok()
    }

    pub(super) fn is_setting_on(&self, key: &str) -> bool {
        self.settings.get(key).is_some_and(|it| it == "true")
    }

    pub(super) fn default_dialect(&self) -> Dialect {
        match self.setting("network.default_protocol") {
            Some(3) => Dialect::Resp3,
            _ => Dialect::Implicit,
        }
    }

    /// Adds a request to the pipeline. For an append, the caller must set `append` on the returned entry.
    pub(super) fn queue_request(
        &mut self,
        rng: &mut Prng,
        request: Vec<Bytes>,
    ) -> Option<&mut PendingRequest> {
        let (ctx, machine) = (&self.env.ctx, self.link.as_ref()?.machine);
        command_table::record_coverage(&mut ctx.sent.borrow_mut(), &request);
        ctx.count("drawn-requests");
        encoding::write(rng, &request, &mut self.output);
        let command = Command::from_args(&request);
        let user = self.session.user.as_ref().filter(|_| command.is_ok());
        let pending = PendingRequest {
            acl_check: user.map(|user| ctx.acl.begin_request(ctx, machine, user, &request)),
            received: command.as_ref().map_or(0, |it| self.track_request(it)),
            request,
            command,
            sent_ms: now_ms(),
            floors: log::observed_ends(self.world),
            removals: self.world.acknowledged_removals(),
            append: None,
            is_muted: false,
            confirmations: Vec::new(),
        };
        self.pending.push_back(pending);
        self.pending.back_mut()
    }

    /// Sends the pipeline without waiting for replies.
    pub(super) async fn send(&mut self) {
        let output = std::mem::take(&mut self.output);
        let can_split = self.is_close_detectable() && output.len().is_multiple_of(8);
        let Some(link) = self.link.as_mut().filter(|_| !output.is_empty()) else { return };
        let (first, second) = output.split_at(if can_split { output.len() / 2 } else { 0 });
        if !first.is_empty() {
            link.send_bytes(first).await;
            sleep_ms(1).await;
        }
        link.send_bytes(second).await;
    }

    pub(super) async fn flush(&mut self) -> CheckResult {
        self.send().await;
        loop {
            while let Some(muted) = self.pending.pop_front_if(|it| it.is_muted) {
                self.record_unknown(muted.append)?;
            }
            if self.session.is_closing {
                return self.expect_close(None).await;
            }
            if self.pending.is_empty() || !self.receive_next("reply", |_| false).await? {
                return Ok(());
            }
        }
    }

    /// Receives and checks the next reply or frame. A timeout is tolerated if `is_void` reports that the value is no
    /// longer expected. Returns false if the connection was dropped.
    pub(super) async fn receive_next(
        &mut self,
        what: &str,
        is_void: impl Fn(&Self) -> bool,
    ) -> CheckResult<bool> {
        let patience_ms = self.timeout_ms();
        let Some(link) = &mut self.link else { return Ok(false) };
        if let Some(value) = link.next(patience_ms).await {
            self.handle_value(&value)?;
            return Ok(self.link.is_some());
        }
        let is_open = link.is_open();
        self.world.read_disks()?;
        let is_excused = patience_ms < TIMEOUT_MS.1
            || (is_open && self.world.has_removals && is_void(self))
            || !self.is_fault_free()
            || (!is_open && self.may_be_killed());
        ensure(is_excused, if is_open { "silent" } else { "closed" }, || {
            let request = short_debug(&self.pending.front().map(|it| &it.request));
            let subscriptions = short_debug(&self.session.subscriptions);
            format!("no {what} from a healthy server: {request} {subscriptions}")
        })?;
        self.disconnect().map(|()| false)
    }

    pub(super) async fn receive_frames(&mut self, ms: u64) -> CheckResult {
        let until = now_ms() + ms;
        while now_ms() < until {
            match self.link.as_mut().filter(|it| it.is_open()) {
                Some(link) => {
                    if let Some(value) = link.next(until - now_ms()).await {
                        self.handle_value(&value)?;
                    }
                }
                None => sleep_ms(until - now_ms()).await,
            }
        }
        Ok(())
    }

    /// Checks that the server closes the connection, and sends no reply other than `last` before closing.
    pub(super) async fn expect_close(&mut self, mut last: Option<Value>) -> CheckResult {
        let patience_ms = self.timeout_ms();
        while let Some(link) = &mut self.link {
            let Some(value) = link.next(patience_ms).await else {
                let is_done = !link.is_open() && (last.is_none() || self.may_be_killed());
                ensure(is_done || !self.is_fault_free(), "not-closed", || {
                    format!("the server has not closed the connection, or not sent {last:?}")
                })?;
                break;
            };
            if !self.handle_frame(&value)? {
                let expected = last.take();
                ensure(expected.as_ref() == Some(&value), "after-close", || {
                    let got = short_debug(&value);
                    format!("expected {expected:?} and the end of the connection, got {got}")
                })?;
            }
        }
        self.disconnect()
    }

    fn handle_value(&mut self, value: &Value) -> CheckResult {
        if self.handle_frame(value)? {
            return Ok(());
        }
        let unasked = || Violation::new("commands", "unasked", short_debug(value));
        let mut pending = self.pending.pop_front().ok_or_else(unasked)?;
        let reply = Reply { value, dialect: self.session.dialect };
        let judged = self.check_next_reply(&mut pending, reply);
        let is_done = judged.map_err(|it| it.with_context(short_debug(&pending.request)))?;
        if !is_done {
            self.pending.push_front(pending);
        }
        Ok(())
    }

    /// Drops the connection. The outcome of its appends in flight is unknown.
    pub(super) fn disconnect(&mut self) -> CheckResult {
        (self.link, self.output) = (None, Vec::new());
        self.session = Session::default();
        let pending = std::mem::take(&mut self.pending);
        if pending.iter().any(|it| it.append.is_some()) {
            self.drained_ms = now_ms() + DRAIN_TIMEOUT.as_secs() * 1_000;
        }
        pending.into_iter().try_for_each(|it| self.record_unknown(it.append))
    }

    /// Disconnects, and waits until no append can be stored any more, because the audit expects an unchanging log.
    pub(super) async fn finish(mut self) -> CheckResult {
        self.disconnect()?;
        if self.drained_ms > now_ms() {
            sleep_ms(self.drained_ms - now_ms()).await;
        }
        Ok(())
    }

    fn timeout_ms(&self) -> u64 {
        if self.is_fault_free() { TIMEOUT_MS.1 } else { TIMEOUT_MS.0 }
    }

    /// Returns whether the cluster has been free of faults since the connection was opened.
    pub(super) fn is_fault_free(&self) -> bool {
        self.link.as_ref().is_some_and(|link| self.is_healthy_since(link.since_ms))
    }

    /// Returns whether the fault phase had ended and the cluster had recovered by time `ms`, and the cluster has been
    /// healthy ever since.
    pub(super) fn is_healthy_since(&self, ms: u64) -> bool {
        let since = self.env.fleet().stable_since_ms();
        ms >= self.env.spec().settings.faults_ms
            && !self.env.may_lack_majority()
            && self.era == self.env.ctx.era()
            && self.env.is_stable()
            && since.is_some_and(|since| since + SETTLE_MS <= ms)
    }

    /// Returns whether this connection may be closed by a fault, by `CLIENT KILL` or by a change of its user.
    pub(super) fn may_be_killed(&self) -> bool {
        let may_kill = |role: &Role| matches!(role, Role::Monitor(_) | Role::Users(_));
        !self.is_fault_free() || self.env.spec().roles.iter().any(may_kill)
    }

    /// Returns whether the server is sure to notice when this connection closes. Otherwise the server could keep a
    /// partial request or an open transaction forever, because the simulated network has no keep-alive.
    pub(super) fn is_close_detectable(&self) -> bool {
        let spec = self.env.spec();
        let actors = spec.clients.len() + spec.roles.len();
        let mut victims = spec.nemesis.iter().filter_map(|it| it.act.client());
        self.is_fault_free() || !victims.any(|it| usize::from(it) % actors == self.env.number)
    }

    pub(super) fn is_single_server(&self) -> bool {
        self.link.as_ref().is_some_and(|link| self.env.is_standalone(link.machine))
    }

    /// Returns the oldest and newest log states that the reply to `pending` may reflect.
    pub(super) fn log_bounds(&self, pending: &PendingRequest) -> CheckResult<LogBounds> {
        self.world.read_disks()?;
        let mut ceilings = log::durable_ends(self.world);
        let later =
            self.pending.iter().filter_map(|it| it.append.as_ref()?.first_stored(self.world));
        for seen in later {
            ceilings.entry(seen.partition).and_modify(|it| *it = seen.sequence.min(*it));
        }
        let is_complete = match self.world.trouble {
            FaultClass::Rot => false,
            FaultClass::Crashes if self.is_single_server() => true,
            _ => self.is_healthy_since(pending.sent_ms),
        };
        let (floors, removals) = (pending.floors.clone(), pending.removals.clone());
        Ok(LogBounds { floors, removals, ceilings, is_complete })
    }
}
