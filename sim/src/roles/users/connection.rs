//! A server connection that is logged in as the administrator or as a user with restricted permissions.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use sierradb_protocol::Value;

use crate::roles::reply::number;
use crate::roles::{Link, Seat, words};
use crate::violation::Violation;

/// The reply timeout. It must be longer than the maximum time by which the server delays its reply to a wrong password.
pub(super) const PATIENCE_MS: u64 = 2_800;

/// Why a step has ended early.
#[derive(Debug)]
pub(super) enum Stop {
    /// An injected fault interrupted the step, or the step's preconditions were not met.
    Interrupted,
    /// The server violated one of its guarantees.
    Violated(Violation),
}

impl From<Violation> for Stop {
    fn from(violation: Violation) -> Self {
        Self::Violated(violation)
    }
}

/// The result of a step, or of a part of one.
pub(super) type Attempt<T = ()> = Result<T, Stop>;

/// Identifies a connection uniquely across all servers and their restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ClientId {
    pub(super) machine: usize,
    pub(super) boot: u64,
    pub(super) id: usize,
}

/// Connections that were dropped with requests in flight. A server may still receive those requests.
pub(super) type Abandoned = Rc<RefCell<Vec<ClientId>>>;

/// A RESP3 connection that has logged in.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) link: Link,
    pub(super) client: ClientId,
    pub(super) user: String,
    unanswered: usize,
    abandoned: Abandoned,
}

impl Connection {
    /// Connects, and logs in unless `login` is `None`. Checks the login's result against the model.
    pub(super) async fn open(
        seat: &Seat,
        machine: usize,
        login: Option<(&str, &str)>,
        abandoned: &Abandoned,
    ) -> Attempt<Self> {
        let (stage, host) = (&seat.stage, &seat.fleet().machine(machine).host);
        let (boot, watch) = (host.boots(), stage.rights.watch(stage, machine));
        let mut link = seat.dial(machine).await.ok_or(Stop::Interrupted)?;
        let auth = login.map(|(user, password)| format!(" AUTH {user} {password}"));
        let hello = format!("HELLO 3{}", auth.unwrap_or_default());
        let reply = link.ask_within(&hello, PATIENCE_MS).await.ok_or(Stop::Interrupted)?;
        if let Some((user, password)) = login {
            stage.rights.logged_in(stage, watch, Some(user), password, &reply)?;
        }
        let id = number(&reply, "id").filter(|_| host.boots() == boot).ok_or(Stop::Interrupted)?;
        Ok(Self {
            link,
            client: ClientId { machine, boot, id },
            user: login.map_or("default", |(user, _)| user).to_owned(),
            unanswered: 0,
            abandoned: Rc::clone(abandoned),
        })
    }

    pub(super) async fn send(&mut self, requests: &[Vec<Bytes>]) {
        self.unanswered += requests.len();
        self.link.send(requests).await;
    }

    /// Returns the next reply, skipping push messages.
    pub(super) async fn reply(&mut self) -> Attempt<Value> {
        loop {
            let value = self.link.next(PATIENCE_MS).await.ok_or(Stop::Interrupted)?;
            if !matches!(value, Value::Push(_)) {
                self.unanswered = self.unanswered.saturating_sub(1);
                return Ok(value);
            }
        }
    }

    pub(super) async fn ask(&mut self, line: &str) -> Attempt<Value> {
        self.send(&[words(line)]).await;
        self.reply().await
    }

    /// Sends requests as one pipeline and returns their replies.
    pub(super) async fn ask_all<const N: usize>(
        &mut self,
        lines: [&str; N],
    ) -> Attempt<[Value; N]> {
        self.send(&lines.map(words)).await;
        let mut replies = [const { Value::Null }; N];
        for reply in &mut replies {
            *reply = self.reply().await?;
        }
        Ok(replies)
    }

    /// Returns whether neither the server nor the network link has had a fault since this connection was opened.
    pub(super) fn is_undisturbed(&self, seat: &Seat) -> bool {
        is_undisturbed(seat, self.client.machine, self.link.since_ms)
            && seat.fleet().machine(self.client.machine).host.boots() == self.client.boot
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.unanswered > 0 {
            self.abandoned.borrow_mut().push(self.client);
        }
    }
}

/// Returns whether `machine` and this actor's network links have been free of faults since `since_ms`.
pub(super) fn is_undisturbed(seat: &Seat, machine: usize, since_ms: u64) -> bool {
    let calm_ms = seat.fleet().machine(machine).calm_since_ms();
    calm_ms.is_some_and(|it| it.max(seat.fleet().cut_until_ms(seat.number)) < since_ms)
}
