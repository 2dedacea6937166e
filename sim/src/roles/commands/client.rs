//! The client connection of the `commands` role. It pipelines requests, and matches replies and subscription frames to
//! them.
//!
//! Every request must get exactly one reply, in order. While the cluster is free of faults, a reply must arrive in
//! time, and the connection must stay open unless a request closes it.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::command::AnyCommand;
use sierradb_protocol::{ParseError, Value};

use super::appends::Append;
use super::encoding;
use super::log::{self, Bounds, Ends};
use super::replies::{Dialect, Reply, ensure, shown};
use super::session::Session;
use super::values::Samples;
use crate::config::Trouble;
use crate::oracle::removals::Floors;
use crate::oracle::rights::Ticket;
use crate::roles::seat::SETTLE_MS;
use crate::roles::{Link, Role, Seat, table, words};
use crate::violation::{Checked, Violation};
use crate::workload::judge::World;
use crate::workload::stage::{now_ms, sleep_ms};

/// The reply timeouts during faults and in a fault-free cluster, respectively.
const PATIENCE_MS: (u64, u64) = (3_000, 15_000);

/// A request whose reply has not been checked yet.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) request: Vec<Bytes>,
    pub(super) command: Result<AnyCommand, ParseError>,
    pub(super) sent_ms: u64,
    pub(super) floors: Ends,
    /// For each bucket, the number of erasure and trim records that the reply must reflect.
    pub(super) removals: Floors,
    /// The append that the request performs, if any.
    pub(super) append: Option<Append>,
    /// The data for checking the reply against the user's ACL rules, if a user with restricted permissions sent the
    /// request.
    pub(super) ticket: Option<Ticket>,
    /// For `EACK`, the number of events that the subscription had delivered when the request was sent.
    pub(super) received: u64,
    pub(super) is_muted: bool,
    /// The per-channel subscribe or unsubscribe confirmations received so far for this request.
    pub(super) confirmations: Vec<Value>,
}

/// The simulated client that tests every command. It has at most one connection at a time.
pub(super) struct Client<'a> {
    pub(super) seat: &'a Seat,
    pub(super) world: &'a World,
    pub(super) samples: Samples<'a>,
    pub(super) link: Option<Link>,
    pub(super) session: Session,
    pub(super) pending: VecDeque<Pending>,
    /// Requests that are not sent yet.
    pub(super) output: Vec<u8>,
    /// Earlier appends that are safe to retry.
    pub(super) retries: Vec<(Vec<Bytes>, Append)>,
    /// The number of connections opened so far. `first_named` maps each channel to the number of the first connection
    /// that subscribed to it.
    pub(super) connections: u64,
    pub(super) first_named: BTreeMap<Bytes, u64>,
    /// If set, new connections go to this machine instead of a random member.
    pub(super) machine: Option<usize>,
    /// The settings of the connected server.
    settings: BTreeMap<String, String>,
    era: usize,
}

impl<'a> Client<'a> {
    pub(super) fn new(seat: &'a Seat) -> Self {
        Self {
            seat,
            world: &seat.stage.world,
            samples: Samples::new(seat),
            link: None,
            session: Session::default(),
            pending: VecDeque::new(),
            output: Vec::new(),
            retries: Vec::new(),
            connections: 0,
            first_named: BTreeMap::new(),
            machine: None,
            settings: BTreeMap::new(),
            era: 0,
        }
    }

    /// Connects and logs in, unless the client is already connected.
    pub(super) async fn connect(&mut self, draw: &mut Prng) -> Checked {
        if self.link.as_ref().is_some_and(Link::is_open) {
            return Ok(());
        }
        self.hang_up()?;
        let (stage, fleet) = (&self.seat.stage, self.seat.fleet());
        let machine = self.machine.unwrap_or_else(|| fleet.member(draw.next_u64()));
        let Some(mut link) = self.seat.dial(machine).await else { return Ok(()) };
        if std::mem::replace(&mut self.era, stage.era()) != stage.era() {
            (self.samples.database_id, self.samples.cursors) = (None, Vec::new());
            self.retries.clear();
        }
        self.settings = self.seat.spec().server_settings();
        self.settings.extend(fleet.machine(machine).own_settings.borrow().clone());
        self.session = Session { dialect: self.default_dialect(), ..Session::default() };
        self.connections += 1;
        let limited = draw.pick(&stage.rights.logins(machine)).cloned();
        let limited = limited.filter(|_| draw.chance(1, 3));
        // Send `AUTH`, or `PING` if no login is needed, and give up on any error, such as the server's client limit.
        // Login failures are checked in `roles::users`, not here.
        let first = match limited.clone().or_else(|| stage.login.clone()) {
            Some((user, password)) => vec!["AUTH".into(), user.into(), password.into()],
            None => words("PING"),
        };
        if !matches!(link.ask(first).await, Some(Value::Simple(_))) {
            return Ok(());
        }
        (self.link, self.session.user) = (Some(link), limited.map(|(user, _)| user));
        let hello = super::pick(draw, &["HELLO", "HELLO 2", "HELLO 3", "HELLO 3", "HELLO 3"]);
        self.push(draw, words(hello));
        self.flush().await
    }

    /// Returns the connected server's setting `key` as a number.
    pub(super) fn setting(&self, key: &str) -> Option<u64> {
        self.settings.get(key)?.parse().ok()
    }

    pub(super) fn is_on(&self, key: &str) -> bool {
        self.settings.get(key).is_some_and(|it| it == "true")
    }

    pub(super) fn default_dialect(&self) -> Dialect {
        match self.setting("network.default_protocol") {
            Some(3) => Dialect::Resp3,
            _ => Dialect::Unasked,
        }
    }

    /// Adds a request to the pipeline. For an append, the caller must set `append` on the returned entry.
    pub(super) fn push(&mut self, draw: &mut Prng, request: Vec<Bytes>) -> Option<&mut Pending> {
        let (stage, machine) = (&self.seat.stage, self.link.as_ref()?.machine);
        table::record(&mut stage.sent.borrow_mut(), &request);
        stage.count("drawn-requests");
        encoding::write(draw, &request, &mut self.output);
        let command = AnyCommand::from_args(&request);
        let user = self.session.user.as_ref().filter(|_| command.is_ok());
        let pending = Pending {
            ticket: user.map(|user| stage.rights.sent(stage, machine, user, &request)),
            received: command.as_ref().map_or(0, |it| self.before_sending(it)),
            request,
            command,
            sent_ms: now_ms(),
            floors: log::floors(self.world),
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
        let can_split = self.is_reliable() && output.len().is_multiple_of(8);
        let Some(link) = self.link.as_mut().filter(|_| !output.is_empty()) else { return };
        let (first, second) = output.split_at(if can_split { output.len() / 2 } else { 0 });
        if !first.is_empty() {
            link.send_bytes(first).await;
            sleep_ms(1).await;
        }
        link.send_bytes(second).await;
    }

    /// Sends the pipelined requests and checks all their replies.
    pub(super) async fn flush(&mut self) -> Checked {
        self.send().await;
        loop {
            while let Some(muted) = self.pending.pop_front_if(|it| it.is_muted) {
                self.abandon(muted.append)?;
            }
            if self.session.is_closing {
                return self.expect_close(None).await;
            }
            if self.pending.is_empty() || !self.receive_unless("reply", |_| false).await? {
                return Ok(());
            }
        }
    }

    /// Receives and checks the next reply or frame. A timeout is tolerated if `is_void` reports that the value is no
    /// longer expected. Returns false if the connection was dropped.
    pub(super) async fn receive_unless(
        &mut self,
        what: &str,
        is_void: impl Fn(&Self) -> bool,
    ) -> Checked<bool> {
        let patience_ms = self.patience_ms();
        let Some(link) = &mut self.link else { return Ok(false) };
        if let Some(value) = link.next(patience_ms).await {
            self.take(&value)?;
            return Ok(self.link.is_some());
        }
        let is_open = link.is_open();
        self.world.advance()?;
        let is_excused = patience_ms < PATIENCE_MS.1
            || (is_open && self.world.has_removals && is_void(self))
            || !self.is_undisturbed()
            || (!is_open && self.may_be_killed());
        ensure(is_excused, if is_open { "silent" } else { "closed" }, || {
            let request = self.pending.front().map(|it| &it.request);
            format!(
                "no {what} from a healthy server: {} {}",
                shown(&request),
                shown(&self.session.subscriptions)
            )
        })?;
        self.hang_up().map(|()| false)
    }

    /// Receives and checks subscription frames for `ms` milliseconds.
    pub(super) async fn listen(&mut self, ms: u64) -> Checked {
        let until = now_ms() + ms;
        while now_ms() < until {
            match self.link.as_mut().filter(|it| it.is_open()) {
                Some(link) => {
                    if let Some(value) = link.next(until - now_ms()).await {
                        self.take(&value)?;
                    }
                }
                None => sleep_ms(until - now_ms()).await,
            }
        }
        Ok(())
    }

    /// Checks that the server closes the connection, and sends no reply other than `last` before closing.
    pub(super) async fn expect_close(&mut self, mut last: Option<Value>) -> Checked {
        let patience_ms = self.patience_ms();
        while let Some(link) = &mut self.link {
            let Some(value) = link.next(patience_ms).await else {
                let is_done = !link.is_open() && (last.is_none() || self.may_be_killed());
                ensure(is_done || !self.is_undisturbed(), "not-closed", || {
                    format!("the server has not closed the connection, or not sent {last:?}")
                })?;
                break;
            };
            if !self.take_frame(&value)? {
                let expected = last.take();
                ensure(expected.as_ref() == Some(&value), "after-close", || {
                    format!(
                        "expected {expected:?} and the end of the connection, got {}",
                        shown(&value)
                    )
                })?;
            }
        }
        self.hang_up()
    }

    fn take(&mut self, value: &Value) -> Checked {
        if self.take_frame(value)? {
            return Ok(());
        }
        let unasked = || Violation::new("commands", "unasked", shown(value));
        let mut pending = self.pending.pop_front().ok_or_else(unasked)?;
        let reply = Reply { value, dialect: self.session.dialect };
        let judged = self.judge(&mut pending, reply);
        let is_done = judged.map_err(|it| it.during(shown(&pending.request)))?;
        if !is_done {
            self.pending.push_front(pending);
        }
        Ok(())
    }

    /// Drops the connection. The outcome of its appends in flight is unknown.
    pub(super) fn hang_up(&mut self) -> Checked {
        (self.link, self.output) = (None, Vec::new());
        self.session = Session::default();
        std::mem::take(&mut self.pending).into_iter().try_for_each(|it| self.abandon(it.append))
    }

    fn patience_ms(&self) -> u64 {
        if self.is_undisturbed() { PATIENCE_MS.1 } else { PATIENCE_MS.0 }
    }

    /// Returns whether the cluster has been free of faults since the connection was opened.
    pub(super) fn is_undisturbed(&self) -> bool {
        self.link.as_ref().is_some_and(|link| self.is_calm_since(link.since_ms))
    }

    /// Returns whether the fault phase had ended and the cluster had recovered by time `ms`, and the cluster has been
    /// healthy ever since.
    pub(super) fn is_calm_since(&self, ms: u64) -> bool {
        let since = self.seat.fleet().calm_since_ms();
        ms >= self.seat.spec().settings.faults_ms
            && !self.seat.may_lack_majority()
            && self.era == self.seat.stage.era()
            && self.seat.is_calm()
            && since.is_some_and(|since| since + SETTLE_MS <= ms)
    }

    /// Returns whether this connection may be closed by a fault, by `CLIENT KILL` or by a change of its user.
    pub(super) fn may_be_killed(&self) -> bool {
        let may_kill = |role: &Role| matches!(role, Role::Monitor(_) | Role::Users(_));
        !self.is_undisturbed() || self.seat.spec().roles.iter().any(may_kill)
    }

    /// Returns whether the server is sure to notice when this connection closes. Otherwise the server could keep a
    /// partial request or an open transaction forever, because the simulated network has no keep-alive.
    pub(super) fn is_reliable(&self) -> bool {
        let spec = self.seat.spec();
        let actors = spec.clients.len() + spec.roles.len();
        let mut victims = spec.nemesis.iter().filter_map(|it| it.act.client());
        self.is_undisturbed() || !victims.any(|it| usize::from(it) % actors == self.seat.number)
    }

    pub(super) fn is_single_server(&self) -> bool {
        self.link.as_ref().is_some_and(|link| self.seat.is_single(link.machine))
    }

    /// Returns the oldest and newest log states that the reply to `pending` may reflect.
    pub(super) fn bounds(&self, pending: &Pending) -> Checked<Bounds> {
        self.world.advance()?;
        let mut ceilings = log::ceilings(self.world);
        let later =
            self.pending.iter().filter_map(|it| it.append.as_ref()?.first_stored(self.world));
        for seen in later {
            ceilings.entry(seen.partition).and_modify(|it| *it = seen.sequence.min(*it));
        }
        let is_complete = match self.world.trouble {
            Trouble::Rot => false,
            Trouble::Crashes if self.is_single_server() => true,
            _ => self.is_calm_since(pending.sent_ms),
        };
        Ok(Bounds {
            floors: pending.floors.clone(),
            removals: pending.removals.clone(),
            ceilings,
            is_complete,
        })
    }
}
