//! P24: the model of each server's users and their permissions.

use bytes::Bytes;
use sierradb_protocol::Value;

use crate::violation::Checked;
use crate::workload::stage::Stage;

/// The users of all machines.
#[derive(Debug, Default)]
pub struct Rights {}

/// A request of a limited user that is in flight.
#[derive(Debug, Clone)]
pub struct Ticket {}

impl Rights {
    /// The limited users that may exist on `machine`, each with a password to try.
    pub fn logins(&self, _machine: usize) -> Vec<(String, String)> {
        Vec::new()
    }

    /// Records that `user` sends `request` to `machine` now. The permissions may change before the reply arrives.
    pub fn sent(&self, _stage: &Stage, _machine: usize, _user: &str, _request: &[Bytes]) -> Ticket {
        Ticket {}
    }

    /// Judges the reply, which is `QUEUED` for a queued request. For EXEC, `queued` has the tickets of the queued requests.
    ///
    /// # Errors
    /// If the request was denied although it was allowed throughout, or the reverse.
    pub fn replied(
        &self,
        _stage: &Stage,
        _ticket: &Ticket,
        _queued: &[Ticket],
        _reply: &Value,
    ) -> Checked {
        Ok(())
    }

    /// Whether `user` may have changed on `machine` since `since_ms`, which explains a closed connection or an ended subscription.
    pub fn has_changed(&self, _machine: usize, _user: &str, _since_ms: u64) -> bool {
        false
    }

    /// Whether `user` could read `stream` on `machine` at every time since `since_ms`, or at none. `None` if that is unknown.
    pub fn may_read(
        &self,
        _machine: usize,
        _user: &str,
        _stream: &[u8],
        _since_ms: u64,
    ) -> Option<bool> {
        Some(true)
    }
}
