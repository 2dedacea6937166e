//! Keeps administration from clients on other machines that have not proved who they are.
//!
//! Without a password, every client is the user `default`. The [`Standing`] of a connection says whether that also gives
//! it the commands of `@admin`. It belongs to the connection and not to the user, because a connection stays logged in as
//! `default` when that user gets a password or is disabled.
//!
//! Invariant: a password that the server has not checked, because the user is `nopass`, raises no standing of `default`.
//!
//! The exception is a joining node, which sends a hash of `cluster.secret` as its password, and may then send
//! `ECLUSTER STATUS`, `JOIN` and `REPLACE`.

use sierradb_net::is_same_machine;
use sierradb_protocol::command::{Acl, Command, Entry, Flag};
use sierradb_protocol::{DEFAULT_USER, Refusal};

use super::password::{Password, PasswordDigest};
use super::registry::Users;
use super::user::User;
use crate::base::clients::Client;
use crate::base::config::Config;
use crate::data::member::join::join_token;

/// The subcommands of `ECLUSTER` that a node sends in order to join or to replace a member.
const JOIN_SUBCOMMANDS: [&str; 3] = ["JOIN", "REPLACE", "STATUS"];

/// What the server knows about the origin of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// The client is on this machine, has a client certificate, or has logged in.
    Known,
    /// The client has sent the [`join_token`] of this cluster.
    Node,
    /// The client is on another machine, and could be anyone.
    Anonymous,
}

impl Standing {
    /// Returns the standing of a connection that has not logged in.
    pub(crate) fn of_connection(config: &Config, client: &Client) -> Self {
        match is_same_machine(client.laddr.ip(), client.addr.ip()) || config.requires_client_cert()
        {
            true => Self::Known,
            false => Self::Anonymous,
        }
    }

    /// Returns the standing after a login as `user`. `self` is that of a new connection.
    pub(crate) fn after_login(self, config: &Config, user: &User, password: &[u8]) -> Self {
        if self == Self::Known || user.name != DEFAULT_USER || !user.is_passwordless() {
            return Self::Known;
        }
        let Some(cluster) = &config.cluster else { return Self::Anonymous };
        // Everyone knows the token of no secret, so it counts only if the cluster admits everyone.
        let secrets = [&config.cluster_secret].into_iter().chain(&config.previous_cluster_secret);
        let secrets = secrets.filter(|it| it.is_some() || cluster.admission.is_open);
        let mut tokens = secrets.map(|it| Password::from_setting(&join_token(it.as_deref())));
        let guess = PasswordDigest::new(password);
        match tokens.any(|token| token.matches(&guess)) {
            true => Self::Node,
            false => Self::Anonymous,
        }
    }

    /// Whether a connection may use the server at all.
    pub(crate) fn is_served_by(self, users: &Users) -> bool {
        self == Self::Known || !users.is_local_only()
    }

    /// Checks that a connection may send `command`, which the rules of its `user` allow.
    #[inline]
    pub(crate) fn check(self, user: &User, command: &Command) -> Result<(), Refusal> {
        let spec = command.spec();
        if self == Self::Known || spec.subcommands.is_empty() && !spec.flags.contains(&Flag::Admin)
        {
            return Ok(());
        }
        match command {
            Command::Acl(Acl::DryRun { user: name, .. }) if name == user.name.as_bytes() => Ok(()),
            _ => self.check_command(user, Entry::of(command)),
        }
    }

    /// Like [`Self::check`], for a command without its arguments.
    pub(crate) fn check_command(self, user: &User, entry: Entry) -> Result<(), Refusal> {
        let is_join = entry.parent.is_some_and(|it| it.name == "ECLUSTER")
            && JOIN_SUBCOMMANDS.contains(&entry.spec.name);
        let is_allowed = self == Self::Known
            || !entry.spec.flags.contains(&Flag::Admin)
            || (self == Self::Node && is_join)
            || user.is_opened_for(entry);
        if is_allowed { Ok(()) } else { Err(Refusal::AdminNeedsLogin { command: entry.name() }) }
    }
}
