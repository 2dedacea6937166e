//! The state of a connection: protocol version, user, reply mode and open transaction.

use std::sync::Arc;

use sierradb_net::Dialect;

use crate::base::clients::Client;
use crate::read::plan::ReadContext;
use crate::serve::session::multi::Multi;
use crate::serve::shared::Shared;
use crate::serve::subscription::registry::Subscriptions;
use crate::services::users::{Standing, User};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplyMode {
    On,
    /// No replies are sent until `CLIENT REPLY ON`.
    Off,
    /// Only the reply to the next request is suppressed.
    SkipNext,
}

/// The mode that `CLIENT ORDERED` sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AppendOrder {
    Off,
    /// An append starts only once each earlier request is answered, or is an append that has its position.
    On,
    /// A request has failed in the mode `On`, so appends are refused.
    Stopped,
}

pub(crate) struct SessionState {
    /// The RESP dialect of replies and push frames.
    pub(crate) dialect: Dialect,
    /// The authenticated user, or `None` if a login is still required.
    pub(crate) user: Option<Arc<User>>,
    pub(crate) standing: Standing,
    /// The [generation](crate::services::users::Users::generation) of the user table just before `user` was looked up.
    /// If the table's generation differs, `user` may be outdated.
    pub(crate) generation: u64,
    pub(crate) replies: ReplyMode,
    pub(crate) append_order: AppendOrder,
    pub(crate) multi: Option<Box<Multi>>,
    /// Whether the client has sent a `MULTI` that was refused, and has not ended that transaction. A pipeline sends its
    /// commands before it sees the refusal, and they must not run one by one.
    pub(crate) is_multi_refused: bool,
    /// The reader for this connection after `READONLY` in a cluster.
    pub(crate) local_reader: Option<Arc<ReadContext>>,
}

impl SessionState {
    pub(crate) fn new(shared: &Shared, client: &Client) -> Self {
        let standing = Standing::of_connection(&shared.config, client);
        let is_resp3 = shared.config.network.default_resp3;
        Self {
            dialect: if is_resp3 { Dialect::Resp3 } else { Dialect::Resp2Unasked },
            generation: shared.users.generation(),
            user: shared.users.anonymous_user().filter(|_| standing.is_served_by(&shared.users)),
            standing,
            replies: ReplyMode::On,
            append_order: AppendOrder::Off,
            multi: None,
            is_multi_refused: false,
            local_reader: None,
        }
    }

    /// Returns whether the next reply is suppressed, and consumes `SkipNext`. Call it once per request.
    pub(crate) fn take_muted(&mut self) -> bool {
        match self.replies {
            ReplyMode::On => false,
            ReplyMode::Off => true,
            ReplyMode::SkipNext => {
                self.replies = ReplyMode::On;
                true
            }
        }
    }

    /// Whether the connection is in RESP2 subscriber mode, which allows only subscription commands.
    pub(crate) fn is_subscriber(&self, subscriptions: &mut Subscriptions) -> bool {
        match self.dialect {
            Dialect::Resp2 => subscriptions.count() > 0,
            Dialect::Resp2Unasked => subscriptions.counts_by_kind().pubsub_count() > 0,
            Dialect::Resp3 => false,
        }
    }
}
