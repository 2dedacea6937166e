//! The server and connection state that a handler may use.

use std::sync::Arc;

use sierradb::internal::Arrival;
use sierradb_io::Mono;

use crate::base::clients::Client;
use crate::base::ids::IdGenerator;
use crate::read::plan::ReadContext;
use crate::serve::session::state::SessionState;
use crate::serve::shared::Shared;
use crate::serve::subscription::registry::Subscriptions;
use crate::services::users::Access;

/// The connection that sent a command, borrowed while the command is being started.
pub(crate) struct Caller<'a> {
    pub(crate) shared: &'a Arc<Shared>,
    pub(crate) client: &'a Arc<Client>,
    pub(crate) state: &'a mut SessionState,
    pub(crate) ids: &'a mut IdGenerator,
    pub(crate) subscriptions: &'a mut Subscriptions,
    pub(crate) now: Mono,
    /// The cached result of the last call to `Caller::arrival`.
    pub(crate) arrival: &'a mut Option<Arrival>,
    /// Set by a command after which the connection is closed.
    pub(crate) must_close: bool,
}

impl Caller<'_> {
    /// Returns the reader for the commands to which `READONLY` applies.
    pub(crate) fn reader(&self) -> &Arc<ReadContext> {
        self.state.local_reader.as_ref().unwrap_or(&self.shared.reader)
    }

    /// Whether the connection's user may read a stream, and therefore may see its id.
    pub(crate) fn may_read(&self, stream_id: &[u8]) -> bool {
        self.state.user.as_ref().is_some_and(|user| user.may_access(Access::Read, stream_id))
    }

    /// Returns the command's arrival time. The wall clock is read once for all commands that arrived together.
    pub(crate) fn arrival(&mut self) -> Arrival {
        let now = self.now;
        match *self.arrival {
            Some(arrival) if arrival.now == now => arrival,
            _ => {
                let wall_ns = self.shared.io.clock().wall_ns();
                *self.arrival.insert(Arrival { now, wall_ns })
            }
        }
    }
}
