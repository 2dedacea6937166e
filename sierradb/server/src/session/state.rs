//! The state of a connection: protocol version, user, reply mode and open transaction.

use std::sync::Arc;

use sierradb_net::Dialect;

use crate::session::multi::Multi;
use crate::shared::Shared;
use crate::subscription::registry::Subscriptions;
use crate::users::User;

/// Whether replies are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    /// All.
    On,
    /// None, until switched on.
    Off,
    /// All but the one to the next request.
    SkipNext,
}

/// The agreements of one connection.
pub(crate) struct State {
    /// How replies and frames are written.
    pub(crate) dialect: Dialect,
    /// Who it is; `None` until it has logged in, if it must.
    pub(crate) user: Option<Arc<User>>,
    /// The [generation](crate::users::Users::generation) of users that this one is from, or an earlier one.
    pub(crate) generation: u64,
    /// Whether replies are sent.
    pub(crate) replies: ReplyMode,
    /// What waits for EXEC.
    pub(crate) multi: Option<Box<Multi>>,
}

impl State {
    /// As after connecting.
    pub(crate) fn new(shared: &Shared) -> Self {
        let is_resp3 = shared.config.network.default_resp3;
        Self {
            dialect: if is_resp3 { Dialect::Resp3 } else { Dialect::Resp2Unasked },
            generation: shared.users.generation(),
            user: shared.users.without_login(),
            replies: ReplyMode::On,
            multi: None,
        }
    }

    /// Called once per request: whether its reply is sent.
    pub(crate) fn next_is_muted(&mut self) -> bool {
        match self.replies {
            ReplyMode::On => false,
            ReplyMode::Off => true,
            ReplyMode::SkipNext => {
                self.replies = ReplyMode::On;
                true
            }
        }
    }

    /// The RESP2 mode in which a connection with subscriptions runs only what belongs to them.
    pub(crate) fn is_subscriber(&self, subscriptions: &mut Subscriptions) -> bool {
        match self.dialect {
            Dialect::Resp2 => subscriptions.count() > 0,
            Dialect::Resp2Unasked => subscriptions.counts().pub_sub() > 0,
            Dialect::Resp3 => false,
        }
    }
}
