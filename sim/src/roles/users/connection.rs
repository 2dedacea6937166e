//! A server connection that is logged in as the administrator or as a user with restricted permissions.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use sierradb_protocol::Value;

use crate::roles::reply::number;
use crate::roles::{ActorEnv, Link, split_args};
use crate::violation::Violation;

/// The reply timeout. It must be longer than the maximum time by which the server delays its reply to a wrong password.
pub(super) const TIMEOUT_MS: u64 = 2_800;

/// Why a step has ended early.
#[derive(Debug)]
pub(super) enum StepError {
    /// An injected fault interrupted the step, or the step's preconditions were not met.
    Interrupted,
    /// The server violated one of its guarantees.
    Violated(Violation),
}

impl From<Violation> for StepError {
    fn from(violation: Violation) -> Self {
        Self::Violated(violation)
    }
}

pub(super) type StepResult<T = ()> = Result<T, StepError>;

/// Identifies a connection uniquely across all servers and their restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ClientId {
    pub(super) machine: usize,
    pub(super) boot: u64,
    pub(super) id: usize,
}

/// Connections that were dropped with requests in flight. A server may still receive those requests.
pub(super) type AbandonedClients = Rc<RefCell<Vec<ClientId>>>;

/// A RESP3 connection that has logged in.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) link: Link,
    pub(super) client: ClientId,
    pub(super) user: String,
    unanswered: usize,
    abandoned: AbandonedClients,
}

impl Connection {
    /// Connects, and logs in unless `login` is `None`. Checks the login's result against the model.
    pub(super) async fn open(
        env: &ActorEnv,
        machine: usize,
        login: Option<(&str, &str)>,
        abandoned: &AbandonedClients,
    ) -> StepResult<Self> {
        let (ctx, host) = (&env.ctx, &env.fleet().machine(machine).host);
        let (boot, watch) = (host.boot_count(), ctx.acl.cursor(ctx, machine));
        let mut link = env.dial(machine).await.ok_or(StepError::Interrupted)?;
        let auth = login.map(|(user, password)| format!(" AUTH {user} {password}"));
        let hello = format!("HELLO 3{}", auth.unwrap_or_default());
        let reply = link.request_within(&hello, TIMEOUT_MS).await.ok_or(StepError::Interrupted)?;
        if let Some((user, password)) = login {
            ctx.acl.check_login(ctx, watch, Some(user), password, &reply)?;
        }
        let id = number(&reply, "id").filter(|_| host.boot_count() == boot);
        let id = id.ok_or(StepError::Interrupted)?;
        let client = ClientId { machine, boot, id };
        let user = login.map_or("default", |(user, _)| user).to_owned();
        Ok(Self { link, client, user, unanswered: 0, abandoned: Rc::clone(abandoned) })
    }

    pub(super) async fn send(&mut self, requests: &[Vec<Bytes>]) {
        self.unanswered += requests.len();
        self.link.send(requests).await;
    }

    /// Returns the next reply, skipping push messages.
    pub(super) async fn reply(&mut self) -> StepResult<Value> {
        loop {
            let value = self.link.next(TIMEOUT_MS).await.ok_or(StepError::Interrupted)?;
            if !matches!(value, Value::Push(_)) {
                self.unanswered = self.unanswered.saturating_sub(1);
                return Ok(value);
            }
        }
    }

    pub(super) async fn request(&mut self, line: &str) -> StepResult<Value> {
        self.send(&[split_args(line)]).await;
        self.reply().await
    }

    /// Sends requests as one pipeline and returns their replies.
    pub(super) async fn request_all<const N: usize>(
        &mut self,
        lines: [&str; N],
    ) -> StepResult<[Value; N]> {
        self.send(&lines.map(split_args)).await;
        let mut replies = [const { Value::Null }; N];
        for reply in &mut replies {
            *reply = self.reply().await?;
        }
        Ok(replies)
    }

    pub(super) fn is_fault_free(&self, env: &ActorEnv) -> bool {
        is_fault_free(env, self.client.machine, self.link.since_ms)
            && env.fleet().machine(self.client.machine).host.boot_count() == self.client.boot
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.unanswered > 0 {
            self.abandoned.borrow_mut().push(self.client);
        }
    }
}

pub(super) fn is_fault_free(env: &ActorEnv, machine: usize, since_ms: u64) -> bool {
    let calm_ms = env.fleet().machine(machine).stable_since_ms();
    calm_ms.is_some_and(|it| it.max(env.fleet().client_cut_until_ms(env.number)) < since_ms)
}
