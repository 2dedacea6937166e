//! The connection of a worker or of the operator. It reconnects as needed, and tolerates only errors that a fault can
//! explain.

use sierradb_io::Prng;
use sierradb_protocol::{ErrorCode, Value};

use super::group::Group;
use crate::oracle::group::Batch;
use crate::roles::{ActorEnv, Link, Role};
use crate::violation::{CheckResult, require};
use crate::workload::context::now_ms;

/// A reply, or `None` if the outcome of the request is unknown.
pub(super) type RequestResult = CheckResult<Option<Value>>;

pub(super) struct Client<'a> {
    pub(super) env: &'a ActorEnv,
    pub(super) group: &'a Group<'a>,
    pub(super) link: Option<Link>,
    pub(super) consumer: String,
    /// The `COUNT` of this client's `EGROUP READ` requests. It never changes, because the server ignores `COUNT` when
    /// it redelivers a batch.
    pub(super) count: usize,
    /// A batch that the worker has neither acknowledged nor released.
    pub(super) held_batch: Option<Batch>,
    /// The last error that was tolerated as the result of an injected fault.
    pub(super) last_error: String,
    /// The era (number of restores and recoveries so far) when the current step began. The step stops sending requests
    /// if the era changes.
    era: usize,
}

impl<'a> Client<'a> {
    pub(super) fn new(group: &'a Group<'a>, count: usize) -> Self {
        let (env, consumer) = (group.env, group.new_consumer());
        let last_error = String::new();
        Self { env, group, link: None, consumer, count, held_batch: None, last_error, era: 0 }
    }

    /// Begins a step: connects, and creates the group if necessary. Returns whether the group exists.
    pub(super) async fn ensure_group(&mut self, rng: &mut Prng) -> CheckResult<bool> {
        let era = self.group.sync_era();
        if std::mem::replace(&mut self.era, era) != era {
            self.held_batch = None;
        }
        if rng.chance(1, 5) {
            self.link = None;
        }
        self.connect(rng).await;
        if !self.is_connected() || self.group.exists.get() {
            return Ok(self.is_connected());
        }
        let (name, arguments) = (self.group.name.borrow().clone(), self.group.create_args(rng));
        match self.request("CREATE", &arguments).await? {
            _ if name != *self.group.name.borrow() => {}
            Some(Value::Simple(_)) => {
                self.env.ctx.world.read_disks()?;
                self.group.record_created();
            }
            // After a restore, the group's start position may lie beyond the end of the log.
            Some(Value::Error { code: ErrorCode::InvalidArg, .. })
                if era > 0 && arguments.contains("MAP") =>
            {
                self.group.switch_to_new_name();
            }
            Some(reply) => unexpected_reply("CREATE", &reply)?,
            None => {}
        }
        Ok(self.group.exists.get())
    }

    /// Connects to a random member, unless the client is already connected.
    pub(super) async fn connect(&mut self, rng: &mut Prng) {
        if !self.is_connected() {
            self.link = self.env.connect_any(rng).await;
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        self.era == self.env.ctx.era() && self.link.as_ref().is_some_and(Link::is_open)
    }

    /// Returns whether `machine` has certainly reached no majority of any bucket since `since_ms`.
    fn lacks_majority(&self, machine: usize, since_ms: u64) -> bool {
        let spec = self.env.spec();
        // A restore or a membership change can leave a bucket with one voter, which is a majority on its own.
        spec.settings.factor.min(spec.settings.nodes) > 1
            && self.era == 0
            && !spec.roles.iter().any(|role| matches!(role, Role::Members(_)))
            && self.env.fleet().is_isolated(machine, since_ms)
    }

    pub(super) async fn request(&mut self, subcommand: &str, arguments: &str) -> RequestResult {
        let line = format!("EGROUP {subcommand} {} {arguments}", self.group.name.borrow());
        let is_moving = || self.group.seek.borrow().is_some() && subcommand != "SEEK";
        let is_connected = self.is_connected() && (subcommand == "READ" || !is_moving());
        let Some(link) = self.link.as_mut().filter(|_| is_connected) else { return Ok(None) };
        let (machine, sent_ms) = (link.machine, now_ms());
        let reply = link.request_line(line.trim_end()).await;
        if matches!(subcommand, "READ" | "ACK" | "RELEASE" | "PARK" | "FAIL")
            && matches!(reply, Some(Value::Map(_) | Value::Simple(_)))
        {
            require(!self.lacks_majority(machine, sent_ms), "group", "unconfirmed", || {
                format!("{line} succeeded on a node that could reach no other node")
            })?;
        }
        if is_moving() {
            let is_missing =
                matches!(&reply, Some(Value::Error { text, .. }) if text.contains("no group"));
            return require(!is_missing, "group", "lost-by-seek", || line).map(|()| None);
        }
        let Some(Value::Error { code, text }) = &reply else { return Ok(reply) };
        match code {
            ErrorCode::ReadErr => self.env.ctx.world.check_read_error(None, text)?,
            // Tolerate these errors here. The `post_fault` module checks that they stop once fault injection ends.
            ErrorCode::TryAgain
            | ErrorCode::ClusterDown
            | ErrorCode::Timeout
            | ErrorCode::MisConf
            | ErrorCode::WriteErr => {}
            _ => return Ok(reply),
        }
        self.last_error = format!("{line}: {code} {text}");
        Ok(None)
    }
}

pub(super) fn unexpected_reply(subcommand: &str, reply: &Value) -> CheckResult {
    require(false, "group", "reply", || format!("{subcommand} got {:.300}", format!("{reply:?}")))
}
