//! The entries of `ACL LOG`: denied logins and requests, with similar ones grouped.

use std::collections::VecDeque;
use std::sync::Mutex;

use sierradb_io::Io;
use sierradb_protocol::command::Spec;
use sierradb_protocol::{DEFAULT_USER, Quoted, Refusal};

use crate::base::clients::Client;
use crate::base::limits::{DENIALS_GROUPED_MS, MAX_DENIALS};
use crate::base::metrics::Counter;
use crate::base::mutex::lock;

/// The most recent denials, and counters of all denials.
#[derive(Debug, Default)]
pub(crate) struct DenialLog {
    /// Requests denied for a missing command permission since startup.
    pub(crate) commands: Counter,
    /// Requests denied for a missing stream permission since startup.
    pub(crate) streams: Counter,
    /// The id for the next `ACL LOG` entry, and the existing entries, newest first.
    log: Mutex<(u64, VecDeque<Denial>)>,
}

/// An `ACL LOG` entry, which groups similar denials.
#[derive(Debug, Clone)]
pub(crate) struct Denial {
    pub(crate) id: u64,
    pub(crate) count: u64,
    /// The kind of denial: `auth`, `command` or `key`.
    pub(crate) reason: &'static str,
    /// `multi` if the request was denied between `MULTI` and `EXEC`, and otherwise `toplevel`.
    pub(crate) context: &'static str,
    pub(crate) object: DeniedObject,
    pub(crate) user: String,
    /// The connection of the latest denial, as `CLIENT LIST` shows it.
    pub(crate) client: String,
    /// The times of the first and the latest denial, in milliseconds since the Unix epoch.
    pub(crate) times_ms: (u64, u64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DeniedObject {
    Command(String),
    Stream(String),
}

impl DenialLog {
    /// Records a failed attempt to log in as `user`. `command` is `AUTH` or `HELLO`.
    pub(crate) fn record_login(&self, io: &Io, client: &Client, command: &str, user: &[u8]) {
        let reason = "auth";
        let object = DeniedObject::Command(command.to_owned());
        self.record(io, client, reason, object, Quoted::new(user).as_str());
    }

    /// Records the refusal of `command` if it is due to a missing permission.
    pub(crate) fn record_request(
        &self,
        io: &Io,
        client: &Client,
        command: &Spec,
        refusal: &Refusal,
    ) {
        let (counter, reason, object, user) = match refusal {
            Refusal::CommandDenied { user, command } => {
                (&self.commands, "command", DeniedObject::Command(command.clone()), user.as_str())
            }
            Refusal::AdminNeedsLogin { command } => {
                (&self.commands, "command", DeniedObject::Command(command.clone()), DEFAULT_USER)
            }
            Refusal::StreamDenied { user, stream_id, .. } => (
                &self.streams,
                "key",
                DeniedObject::Stream(stream_id.as_str().to_owned()),
                user.as_str(),
            ),
            Refusal::StreamsDenied { user }
            | Refusal::OutsideTenant { user }
            | Refusal::IdsDenied { user }
            | Refusal::EventDenied { user }
            | Refusal::EraseDenied { user, .. }
            | Refusal::PrefixDenied { user, .. } => (
                &self.streams,
                "key",
                DeniedObject::Command(command.name.to_owned()),
                user.as_str(),
            ),
            _ => return,
        };
        counter.add(1);
        self.record(io, client, reason, object, user);
    }

    /// Returns up to `count` entries, newest first.
    pub(crate) fn newest(&self, count: usize) -> Vec<Denial> {
        lock(&self.log).1.iter().take(count).cloned().collect()
    }

    pub(crate) fn clear(&self) {
        lock(&self.log).1.clear();
    }

    fn record(
        &self,
        io: &Io,
        client: &Client,
        reason: &'static str,
        object: DeniedObject,
        user: &str,
    ) {
        let context = if client.is_in_transaction() { "multi" } else { "toplevel" };
        let (now_ms, client) =
            (io.clock().wall().0, client.info_line(io.clock().now()).trim_end().to_owned());
        let (next_id, entries) = &mut *lock(&self.log);
        let is_alike = |it: &Denial| {
            (it.reason, it.context, &it.object, it.user.as_str())
                == (reason, context, &object, user)
                && now_ms.saturating_sub(it.times_ms.1) < DENIALS_GROUPED_MS
        };
        let denial = match entries.iter().position(is_alike).and_then(|at| entries.remove(at)) {
            Some(it) => {
                Denial { count: it.count + 1, client, times_ms: (it.times_ms.0, now_ms), ..it }
            }
            None => {
                let (id, user) = (std::mem::replace(next_id, *next_id + 1), user.to_owned());
                let times_ms = (now_ms, now_ms);
                Denial { id, count: 1, reason, context, object, user, client, times_ms }
            }
        };
        entries.truncate(MAX_DENIALS - 1);
        entries.push_front(denial);
    }
}
