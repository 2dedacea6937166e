//! The `AUTH` command, which authenticates a connection.

use crate::command::spec::BASE;
use bytes::Bytes;

use crate::args::Args;
use crate::command::spec::{Argument, ArgumentKind as Kind, Flag, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;

pub(super) const SPEC: Spec = Spec {
    name: "AUTH",
    arity: -2,
    flags: &[Flag::NoAuth, Flag::Fast],
    group: "connection",
    summary: "Authenticates the connection.",
    examples: &["AUTH secret"],
    arguments: &[
        Argument::new("username", Kind::String).optional(),
        Argument::new("password", Kind::String),
    ],
    parse: Auth::parse,
    ..BASE
};

/// The user that a login without a user name authenticates as. If this user has no password, unauthenticated
/// connections also run as this user.
pub const DEFAULT_USER: &str = "default";

/// The credentials of an `AUTH` command, or of the `AUTH` clause of `HELLO`.
#[derive(Clone, PartialEq, Eq)]
pub struct Auth {
    /// The user name. `AUTH <password>` has none, which means the user `default`.
    pub user: Option<Bytes>,
    /// The plaintext password.
    pub password: Bytes,
}

impl std::fmt::Debug for Auth {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Omit the password, so that it cannot leak into a log.
        formatter.debug_struct("Auth").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Auth {
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let first = args.word()?.to_bytes();
        let auth = match args.next_word() {
            None => Self { user: None, password: first },
            Some(password) => Self { user: Some(first), password: password.to_bytes() },
        };
        if args.is_empty() { Ok(Command::Auth(auth)) } else { Err(ParseError::Syntax) }
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        self.user.iter().for_each(|user| words.bytes(user.clone()));
        words.bytes(self.password.clone());
    }
}
