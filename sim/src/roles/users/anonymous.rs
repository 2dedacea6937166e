//! Sends requests without a login to every machine that is up.
//!
//! A joining node binds its client port long before it serves. A request sent early is queued, so it tests the node's
//! access rules right at the end of startup.

use std::collections::BTreeMap;

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::command::Command;
use sierradb_protocol::{ErrorCode, Value};

use super::{PROBE_MS, pick, requests};
use crate::oracle::acl::HistoryCursor;
use crate::oracle::acl::categories::ALWAYS_ALLOWED;
use crate::oracle::acl::permissions::command_name;
use crate::oracle::acl::users_file::AnonymousAccess;
use crate::roles::reply::text;
use crate::roles::{ActorEnv, Link, split_args};
use crate::violation::{CheckResult, require};
use crate::workload::context::{now_ms, sleep_ms};

const TIMEOUT_MS: u64 = 5_000;

/// How long probing continues after the script has ended, while nodes may still be joining.
const OVERTIME_MS: u64 = 20_000;

/// The maximum number of arguments in a request before login. `MAX_ARGUMENT_BYTES` limits the length of each.
const MAX_ARGUMENTS: usize = 10;
const MAX_ARGUMENT_BYTES: usize = 16 << 10;

#[derive(Debug)]
pub(super) struct AnonymousClient<'a> {
    env: &'a ActorEnv,
    /// The probes that wait for a reply, by machine.
    probes: BTreeMap<usize, Probe>,
    has_probed: bool,
}

#[derive(Debug)]
struct Probe {
    link: Link,
    acl_cursor: HistoryCursor,
    request: Vec<Bytes>,
}

impl<'a> AnonymousClient<'a> {
    pub(super) fn new(env: &'a ActorEnv) -> Self {
        Self { env, probes: BTreeMap::new(), has_probed: false }
    }

    /// Checks the replies that have arrived, and sends a new request to each machine that has no request outstanding.
    pub(super) async fn probe(&mut self, rng: &mut Prng) -> CheckResult {
        let ctx = &self.env.ctx;
        self.has_probed = true;
        for (number, machine) in ctx.fleet.machines.iter().enumerate() {
            if let Some(mut probe) = self.probes.remove(&number) {
                if let Some(reply) = probe.link.next(0).await {
                    self.check_reply(&probe, reply)?;
                } else if probe.link.is_open() && now_ms() < probe.link.since_ms + TIMEOUT_MS {
                    self.probes.insert(number, probe);
                    continue;
                }
            }
            if !machine.host.is_up() {
                continue;
            }
            let (acl_cursor, request) =
                (ctx.acl.cursor(ctx, number), self.random_request(rng, number));
            if let Some(mut link) = self.env.dial(number).await {
                let is_same_boot = ctx.acl.possible_tables(ctx, acl_cursor).is_some();
                if is_same_boot || requests::is_harmless(&request) {
                    link.send(std::slice::from_ref(&request)).await;
                    self.probes.insert(number, Probe { link, acl_cursor, request });
                }
            }
        }
        Ok(())
    }

    /// Keeps probing for as long as the membership changes.
    pub(super) async fn finish(&mut self) -> CheckResult {
        let (mut rng, until_ms) = (Prng::new(self.env.spec().seed), now_ms() + OVERTIME_MS);
        while self.has_probed && self.env.fleet().is_changing() && now_ms() < until_ms {
            sleep_ms(PROBE_MS).await;
            self.probe(&mut rng).await?;
        }
        Ok(())
    }

    /// Generates a random request. It may have side effects only if the machine is known to reject clients without a
    /// login.
    fn random_request(&self, rng: &mut Prng, machine: usize) -> Vec<Bytes> {
        let ctx = &self.env.ctx;
        let users = ctx.acl.users(ctx, machine);
        let is_closed =
            users.is_some_and(|it| AnonymousAccess::from_users(&it) == AnonymousAccess::Refused);
        let extra = pick(rng, &[0, 1]);
        match rng.below(24) {
            0 => split_args(&format!("PUBSUB NUMSUB{}", " x".repeat(MAX_ARGUMENTS - 2 + extra))),
            1 if rng.chance(1, 4) => {
                split_args(&format!("ECHO {}", "x".repeat(MAX_ARGUMENT_BYTES + extra)))
            }
            2 => split_args(pick(rng, &["HELLO", "HELLO 3"])),
            // Before login, the server must reply `NOAUTH` even if an argument is invalid.
            3 => split_args("ESCAN k0-s0 first last"),
            _ => {
                let request = requests::generate(rng);
                let needs_login =
                    command_name(&request).is_some_and(|it| !ALWAYS_ALLOWED.contains(&it.as_str()));
                let may_send = (is_closed && needs_login) || requests::is_harmless(&request);
                let is_usable = may_send && Command::from_args(&request).is_ok();
                if is_usable { request } else { split_args("PING") }
            }
        }
    }

    fn check_reply(
        &self,
        Probe { acl_cursor, request, .. }: &Probe,
        mut reply: Value,
    ) -> CheckResult {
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
        let ctx = &self.env.ctx;
        ctx.acl.check_anonymous_reply(ctx, *acl_cursor, request, &reply)
    }
}
