//! Sends requests without a login to every machine that is up.
//!
//! A joining node binds its client port long before it serves. A request sent early is queued, so it tests the node's
//! access rules right at the end of startup.

use std::collections::BTreeMap;

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::command::AnyCommand;
use sierradb_protocol::{ErrorCode, Value};

use super::{PROBE_MS, pick, requests};
use crate::oracle::rights::Watch;
use crate::oracle::rights::categories::ALWAYS_ALLOWED;
use crate::oracle::rights::file::Anonymous;
use crate::oracle::rights::needs::name_of;
use crate::roles::reply::text;
use crate::roles::{Link, Seat, words};
use crate::violation::{Checked, require};
use crate::workload::stage::{now_ms, sleep_ms};

/// How long a probe waits for its reply.
const GIVE_UP_MS: u64 = 5_000;

/// How long probing continues after the script has ended, while nodes may still be joining.
const OVERTIME_MS: u64 = 20_000;

/// The maximum number of arguments in a request before login. `MAX_ARGUMENT_BYTES` limits the length of each.
const MAX_ARGUMENTS: usize = 10;
const MAX_ARGUMENT_BYTES: usize = 16 << 10;

/// The actor that never logs in.
#[derive(Debug)]
pub(super) struct Stranger<'a> {
    seat: &'a Seat,
    /// The probes that wait for a reply, by machine.
    probes: BTreeMap<usize, Probe>,
    has_probed: bool,
}

#[derive(Debug)]
struct Probe {
    link: Link,
    watch: Watch,
    request: Vec<Bytes>,
}

impl<'a> Stranger<'a> {
    pub(super) fn new(seat: &'a Seat) -> Self {
        Self { seat, probes: BTreeMap::new(), has_probed: false }
    }

    /// Checks the replies that have arrived, and sends a new request to each machine that has no request outstanding.
    pub(super) async fn probe(&mut self, draw: &mut Prng) -> Checked {
        let stage = &self.seat.stage;
        self.has_probed = true;
        for (number, machine) in stage.fleet.machines.iter().enumerate() {
            if let Some(mut probe) = self.probes.remove(&number) {
                if let Some(reply) = probe.link.next(0).await {
                    self.judge(&probe, reply)?;
                } else if probe.link.is_open() && now_ms() < probe.link.since_ms + GIVE_UP_MS {
                    self.probes.insert(number, probe);
                    continue;
                }
            }
            if !machine.host.is_up() {
                continue;
            }
            let (watch, request) =
                (stage.rights.watch(stage, number), self.draw_request(draw, number));
            if let Some(mut link) = self.seat.dial(number).await {
                let is_same_boot = stage.rights.candidates(stage, watch).is_some();
                if is_same_boot || requests::is_harmless(&request) {
                    link.send(std::slice::from_ref(&request)).await;
                    self.probes.insert(number, Probe { link, watch, request });
                }
            }
        }
        Ok(())
    }

    /// Keeps probing for as long as the membership changes.
    pub(super) async fn finish(&mut self) -> Checked {
        let (mut draw, until_ms) = (Prng::new(self.seat.spec().seed), now_ms() + OVERTIME_MS);
        while self.has_probed && self.seat.fleet().is_changing() && now_ms() < until_ms {
            sleep_ms(PROBE_MS).await;
            self.probe(&mut draw).await?;
        }
        Ok(())
    }

    /// Generates a random request. It may have side effects only if the machine is known to reject clients without a
    /// login.
    fn draw_request(&self, draw: &mut Prng, machine: usize) -> Vec<Bytes> {
        let stage = &self.seat.stage;
        let is_closed = stage
            .rights
            .users(stage, machine)
            .is_some_and(|it| Anonymous::of(&it) == Anonymous::Refused);
        let extra = pick(draw, &[0, 1]);
        match draw.below(24) {
            0 => words(&format!("PUBSUB NUMSUB{}", " x".repeat(MAX_ARGUMENTS - 2 + extra))),
            1 if draw.chance(1, 4) => {
                words(&format!("ECHO {}", "x".repeat(MAX_ARGUMENT_BYTES + extra)))
            }
            2 => words(pick(draw, &["HELLO", "HELLO 3"])),
            // Before login, the server must reply `NOAUTH` even if an argument is invalid.
            3 => words("ESCAN k0-s0 first last"),
            _ => {
                let request = requests::draw(draw);
                let needs_login =
                    name_of(&request).is_some_and(|it| !ALWAYS_ALLOWED.contains(&it.as_str()));
                let may_send = (is_closed && needs_login) || requests::is_harmless(&request);
                if may_send && AnyCommand::from_args(&request).is_ok() {
                    request
                } else {
                    words("PING")
                }
            }
        }
    }

    fn judge(&self, Probe { watch, request, .. }: &Probe, mut reply: Value) -> Checked {
        let is_too_large =
            request.len() > MAX_ARGUMENTS || request.iter().any(|it| it.len() > MAX_ARGUMENT_BYTES);
        let is_cut_off = text(&reply).starts_with("Protocol error: unauthenticated");
        let needs_login = matches!(reply, Value::Error { code: ErrorCode::NoAuth, .. });
        let is_expected = if is_too_large { !needs_login } else { !is_cut_off };
        require(is_expected, "rights", "size-before-login", || {
            format!("a request with {} arguments got {reply:?}", request.len())
        })?;
        if is_cut_off {
            reply = Value::Error { code: ErrorCode::NoAuth, text: text(&reply) };
        }
        let stage = &self.seat.stage;
        stage.rights.replied_without_login(stage, *watch, request, &reply)
    }
}
