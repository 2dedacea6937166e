//! `ACL DRYRUN`, `ACL GENPASS` and `ACL SHARE`, which help to set users up.

use bytes::Bytes;

use crate::args::Args;
use crate::command::arguments::{parse_integer, take_remaining};
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, Spec};
use crate::command::table::AnyCommand;
use crate::command::words::Words;
use crate::limits::PASSWORD_MAX_BITS;
use crate::parse_error::ParseError;

const DEFAULT_BITS: u16 = 256;

pub(super) const DRYRUN: Spec = Spec {
    name: "DRYRUN",
    arity: -4,
    flags: &[Flag::Admin],
    since: "0.6.0",
    summary: "Checks whether a user may send a request, without running it.",
    arguments: &[
        Argument::new("username", Kind::String),
        Argument::new("command", Kind::String),
        Argument::new("arg", Kind::String).optional().multiple(),
    ],
    parse_any: Some(AclDryRun::parse),
    ..BASE
};

pub(super) const GENPASS: Spec = Spec {
    name: "GENPASS",
    arity: -2,
    flags: &[],
    since: "0.6.0",
    summary: "Generates a random hexadecimal password, of 256 bits by default.",
    arguments: &[Argument::new("bits", Kind::Integer).optional()],
    parse_any: Some(AclGenPass::parse),
    ..BASE
};

pub(super) const SHARE: Spec = Spec {
    name: "SHARE",
    arity: 2,
    flags: &[Flag::Admin],
    since: "0.6.0",
    summary: "Makes the stored users of this node the users of all nodes, and includes them in backups.",
    parse_any: Some(|_| Ok(AnyCommand::AclShare(AclShare::default()))),
    ..BASE
};

/// `ACL SHARE`: replicates this node's stored users to all nodes, and includes them in backups.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AclShare {}

impl AclShare {
    #[expect(clippy::unused_self, reason = "the command table calls this method on every request")]
    pub(crate) fn encode(self, words: &mut Words) {
        words.keyword("SHARE");
    }
}

/// `ACL DRYRUN <username> <command> [<arg> …]`.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AclDryRun {
    /// The user whose permissions are checked.
    pub user: Bytes,
    /// The request to check, command name first.
    pub request: Vec<Bytes>,
}

/// `ACL GENPASS [<bits>]`: generates a random password, of 256 bits by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct AclGenPass {
    /// The number of random bits, from 1 to [`PASSWORD_MAX_BITS`]. The server rounds it up to whole hex digits.
    pub bits: u16,
}

impl AclDryRun {
    /// Creates a request that checks whether `user` has permission to run `request`.
    pub fn new(user: impl Into<Bytes>, request: &AnyCommand) -> Self {
        Self { user: user.into(), request: request.to_args() }
    }

    fn parse(args: &mut Args<'_>) -> Result<AnyCommand, ParseError> {
        let user = args.word()?.to_bytes();
        Ok(AnyCommand::AclDryRun(Self { user, request: take_remaining(args) }))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        words.option_bytes("DRYRUN", Some(&self.user));
        words.extend(&self.request);
    }
}

impl std::fmt::Debug for AclDryRun {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Omit the `request` field, because it may contain a password.
        formatter.debug_struct("AclDryRun").field("user", &self.user).finish_non_exhaustive()
    }
}

impl AclGenPass {
    /// Creates a request that generates a password of `bits` random bits.
    pub fn new(bits: u16) -> Self {
        Self { bits }
    }

    fn parse(args: &mut Args<'_>) -> Result<AnyCommand, ParseError> {
        let Some(word) = args.next_word() else {
            return Ok(AnyCommand::AclGenPass(Self::default()));
        };
        args.finish()?;
        let bits = u16::try_from(parse_integer(&word).ok_or(ParseError::NotInteger)?).ok();
        let bits = bits.filter(|bits| (1..=PASSWORD_MAX_BITS).contains(bits));
        Ok(AnyCommand::AclGenPass(Self::new(bits.ok_or(ParseError::PasswordBits)?)))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        words.option("GENPASS", Some(self.bits));
    }
}

impl Default for AclGenPass {
    fn default() -> Self {
        Self::new(DEFAULT_BITS)
    }
}
