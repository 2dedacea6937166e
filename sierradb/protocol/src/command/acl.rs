//! `ACL`: users and their permissions.

use bytes::Bytes;

use crate::args::{Args, Upper, parse_number};
use crate::command::arguments::{parse_integer, take_remaining};
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, HELP, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::limits::{PASSWORD_DEFAULT_BITS, PASSWORD_MAX_BITS};
use crate::parse_error::ParseError;

const COMMON: Spec = Spec { since: "0.5.0", ..BASE };

const ADMIN: Spec = Spec { arity: 2, flags: &[Flag::Admin], ..COMMON };

const USER: Argument = Argument::new("username", Kind::String);

pub(super) const SPEC: Spec = Spec {
    name: "ACL",
    arity: -2,
    flags: &[],
    summary: "Manages users and their permissions.",
    examples: &["ACL WHOAMI", "ACL CAT read"],
    subcommands: &[
        Spec {
            name: "CAT",
            arity: -2,
            summary: "Lists the command categories, or the commands in one category.",
            arguments: &[Argument::new("category", Kind::String).optional()],
            parse: Acl::parse_cat,
            ..COMMON
        },
        Spec {
            name: "DELUSER",
            arity: -3,
            summary: "Deletes users and closes their connections.",
            arguments: &[USER.multiple()],
            parse: |args| Ok(Command::Acl(Acl::DelUser(take_remaining(args)))),
            ..ADMIN
        },
        Spec {
            name: "DRYRUN",
            arity: -4,
            since: "0.6.0",
            summary: "Checks whether a user may send a request, without running it.",
            arguments: &[
                USER,
                Argument::new("command", Kind::String),
                Argument::new("arg", Kind::String).optional().multiple(),
            ],
            parse: |args| {
                let user = args.word()?.to_bytes();
                Ok(Command::Acl(Acl::DryRun { user, request: SecretArgs(take_remaining(args)) }))
            },
            ..ADMIN
        },
        Spec {
            name: "GENPASS",
            arity: -2,
            flags: &[],
            since: "0.6.0",
            summary: "Generates a random hexadecimal password, of 256 bits by default.",
            arguments: &[Argument::new("bits", Kind::Integer).optional()],
            parse: Acl::parse_genpass,
            ..COMMON
        },
        Spec {
            name: "GETUSER",
            arity: 3,
            summary: "Returns the rules of a user.",
            arguments: &[USER],
            parse: |args| Ok(Command::Acl(Acl::GetUser(args.word()?.to_bytes()))),
            ..ADMIN
        },
        Spec { since: COMMON.since, parse: |_| Ok(Command::Acl(Acl::Help)), ..HELP },
        Spec {
            name: "LIST",
            summary: "Lists all users with their rules, in the format of the users file.",
            parse: |_| Ok(Command::Acl(Acl::List)),
            ..ADMIN
        },
        Spec {
            name: "LOAD",
            summary: "Reloads the users file.",
            parse: |_| Ok(Command::Acl(Acl::Load)),
            ..ADMIN
        },
        Spec {
            name: "LOG",
            arity: -2,
            summary: "Lists recently denied logins and requests, or clears that log.",
            arguments: &[Argument::new(
                "operation",
                Kind::OneOf(&[
                    Argument::new("count", Kind::Integer),
                    Argument::token("RESET", "reset"),
                ]),
            )
            .optional()],
            parse: Acl::parse_log,
            ..ADMIN
        },
        Spec {
            name: "SAVE",
            summary: "Writes the users file, even if it was deleted. Every change to a user also writes it.",
            parse: |_| Ok(Command::Acl(Acl::Save)),
            ..ADMIN
        },
        Spec {
            name: "SETUSER",
            arity: -3,
            summary: "Creates or modifies a user. If one rule is invalid, none is applied.",
            arguments: &[USER, Argument::new("rule", Kind::String).optional().multiple()],
            parse: |args| {
                let name = args.word()?.to_bytes();
                Ok(Command::Acl(Acl::SetUser { name, rules: SecretArgs(take_remaining(args)) }))
            },
            ..ADMIN
        },
        Spec {
            name: "SHARE",
            since: "0.6.0",
            summary: "Makes the stored users of this node the users of all nodes, and includes them in backups.",
            parse: |_| Ok(Command::Acl(Acl::Share)),
            ..ADMIN
        },
        Spec {
            name: "USERS",
            summary: "Lists the names of all users.",
            parse: |_| Ok(Command::Acl(Acl::Users)),
            ..ADMIN
        },
        Spec {
            name: "WHOAMI",
            arity: 2,
            group: "connection",
            summary: "Returns the user name of this connection.",
            parse: |_| Ok(Command::Acl(Acl::WhoAmI)),
            ..COMMON
        },
    ],
    ..COMMON
};

const LOG_DEFAULT_COUNT: u64 = 10;

/// The subcommands of `ACL`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Acl {
    /// Lists the command categories, or the commands in the given category.
    Cat(Option<Bytes>),
    /// Deletes the given users.
    DelUser(Vec<Bytes>),
    /// Checks whether a user may send a request, without running it.
    DryRun {
        /// The user whose permissions are checked.
        user: Bytes,
        /// The request to check, command name first.
        request: SecretArgs,
    },
    /// Generates a random password.
    GenPass {
        /// The number of random bits, from 1 to [`PASSWORD_MAX_BITS`]. The server rounds it up to whole hex digits.
        bits: u16,
    },
    /// Returns the rules of the given user.
    GetUser(Bytes),
    /// Lists the subcommands.
    Help,
    /// Lists all users with their rules.
    List,
    /// Reloads the users file.
    Load,
    /// Returns up to this many of the most recently denied logins and requests.
    Log(u64),
    /// Clears the log of denied logins and requests.
    LogReset,
    /// Writes the users file.
    Save,
    /// Creates or modifies a user.
    SetUser {
        /// The user name.
        name: Bytes,
        /// The rules to apply, in order.
        rules: SecretArgs,
    },
    /// Replicates this node's stored users to all nodes, and includes them in backups.
    Share,
    /// Lists all user names.
    Users,
    /// Returns the user name of this connection.
    WhoAmI,
}

/// Unparsed arguments that may contain passwords, so `Debug` prints only their count.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretArgs(pub Vec<Bytes>);

impl std::fmt::Debug for SecretArgs {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} arguments", self.0.len())
    }
}

impl Acl {
    fn parse_cat(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let category = args.next_word().map(|word| word.to_bytes());
        args.finish()?;
        Ok(Command::Acl(Self::Cat(category)))
    }

    fn parse_genpass(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let Some(word) = args.next_word() else {
            return Ok(Command::Acl(Self::GenPass { bits: PASSWORD_DEFAULT_BITS }));
        };
        args.finish()?;
        let bits = u16::try_from(parse_integer(&word).ok_or(ParseError::NotInteger)?).ok();
        let bits = bits.filter(|bits| (1..=PASSWORD_MAX_BITS).contains(bits));
        Ok(Command::Acl(Self::GenPass { bits: bits.ok_or(ParseError::PasswordBits)? }))
    }

    fn parse_log(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let log = match args.next_word() {
            None => Self::Log(LOG_DEFAULT_COUNT),
            Some(word) if Upper::of(&word).as_bytes() == b"RESET" => Self::LogReset,
            Some(word) => {
                // As in Redis, a negative count shows nothing.
                let negative = || parse_integer(&word).filter(|count| *count < 0).map(|_| 0);
                Self::Log(parse_number(&word).or_else(negative).ok_or(ParseError::NotInteger)?)
            }
        };
        if args.is_empty() { Ok(Command::Acl(log)) } else { Err(args.wrong_arity()) }
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        words.keyword(match self {
            Self::Cat(_) => "CAT",
            Self::DelUser(_) => "DELUSER",
            Self::DryRun { .. } => "DRYRUN",
            Self::GenPass { .. } => "GENPASS",
            Self::GetUser(_) => "GETUSER",
            Self::Help => "HELP",
            Self::List => "LIST",
            Self::Load => "LOAD",
            Self::Log(_) | Self::LogReset => "LOG",
            Self::Save => "SAVE",
            Self::SetUser { .. } => "SETUSER",
            Self::Share => "SHARE",
            Self::Users => "USERS",
            Self::WhoAmI => "WHOAMI",
        });
        match self {
            Self::Cat(Some(word)) | Self::GetUser(word) => words.bytes(word.clone()),
            Self::DelUser(names) => words.extend(names),
            Self::GenPass { bits } => words.text(bits),
            Self::Log(count) => words.text(count),
            Self::LogReset => words.keyword("RESET"),
            Self::SetUser { name: user, rules: rest } | Self::DryRun { user, request: rest } => {
                words.bytes(user.clone());
                words.extend(&rest.0);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::command::Command;
    use crate::command::test_support::parsed;

    #[test]
    fn every_acl_subcommand_round_trips() {
        let lines = "CAT,CAT read,DELUSER a b,GETUSER a,HELP,LIST,LOAD,LOG 3,LOG RESET,SAVE,SETUSER a,SETUSER a on >x,USERS,WHOAMI";
        for line in lines.split(',') {
            let command = parsed(&format!("ACL {line}"));
            assert_eq!(command.to_args().join(&b' '), format!("ACL {line}").as_bytes());
            assert_eq!(Command::from_args(&command.to_args()), Ok(command));
        }
    }

    #[test]
    fn debug_output_of_acl_setuser_omits_the_password() {
        assert!(!format!("{:?}", parsed("ACL SETUSER a >hush")).contains("hush"));
    }
}
