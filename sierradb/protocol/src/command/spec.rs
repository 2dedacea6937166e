//! The table entry of a command: its arity, flags, documentation and parser.

use crate::args::Args;
use crate::command::table::Command;
use crate::parse_error::ParseError;

/// The definition of a command or subcommand: its name, arity, flags, documentation and parser.
#[derive(Debug, Clone, Copy)]
pub struct Spec {
    /// The name in upper case. A subcommand's name does not include its parent's.
    pub name: &'static str,
    /// The number of arguments, including the command and subcommand names. A negative value `-n` means at least `n`.
    pub arity: i64,
    /// The command's properties, such as whether it writes data.
    pub flags: &'static [Flag],
    /// The command group, such as `event` or `connection`.
    pub group: &'static str,
    /// The release that introduced the command.
    pub since: &'static str,
    /// A one-sentence description.
    pub summary: &'static str,
    /// Example command lines for the documentation.
    pub examples: &'static [&'static str],
    /// The arguments, in syntax order.
    pub arguments: &'static [Argument],
    /// The subcommands, sorted by name.
    pub subcommands: &'static [Spec],
    /// Extra ACL categories, in addition to those derived from `flags` and `group`.
    pub(crate) also_in: &'static [&'static str],
    /// The parser for the arguments after the name.
    pub(crate) parse: fn(&mut Args<'_>) -> Result<Command, ParseError>,
}

/// The default `Spec` field values, which command table entries inherit with `..BASE`. It is not a command itself.
pub(crate) const BASE: Spec = Spec {
    name: "",
    arity: 1,
    flags: &[Flag::Fast],
    group: "server",
    since: "0.4.0",
    summary: "",
    examples: &[],
    arguments: &[],
    subcommands: &[],
    also_in: &[],
    parse: |args| Err(args.wrong_arity()),
};

pub(crate) const HELP: Spec =
    Spec { name: "HELP", arity: 2, summary: "Lists the subcommands.", ..BASE };

/// A property of a command that determines how clients and sessions handle it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flag {
    /// The command modifies stored data.
    Write,
    /// The command only reads stored data.
    ReadOnly,
    /// Manages subscriptions, and is allowed in RESP2 subscriber mode.
    PubSub,
    /// The command is allowed before authentication.
    NoAuth,
    /// Runs in constant time, regardless of how much data is stored.
    Fast,
    /// The command is administrative.
    Admin,
    /// The command is allowed in RESP2 subscriber mode, although it does not manage subscriptions.
    InSubscriberMode,
    /// The command is idempotent, so it is safe to retry. `ReadOnly` implies this flag.
    Repeatable,
    /// Can be queued between `MULTI` and `EXEC`, although it is not an append.
    InTransaction,
}

/// The description of a command argument, used in documentation and syntax hints.
#[derive(Debug, Clone, Copy)]
pub struct Argument {
    /// The name shown in syntax lines.
    pub name: &'static str,
    /// The type of the value.
    pub kind: ArgumentKind,
    /// The keyword that precedes the value, if any.
    pub token: Option<&'static str>,
    /// Whether the argument may be omitted.
    pub optional: bool,
    /// Whether the argument may be repeated.
    pub multiple: bool,
}

/// The type of an argument.
#[derive(Debug, Clone, Copy)]
pub enum ArgumentKind {
    /// Text or bytes.
    String,
    /// A number.
    Integer,
    /// Milliseconds since 1970.
    UnixTime,
    /// A glob.
    Pattern,
    /// A keyword without a value.
    PureToken,
    /// Exactly one of the listed arguments.
    OneOf(&'static [Argument]),
    /// All of the listed arguments, in order.
    Block(&'static [Argument]),
}

impl Spec {
    /// Returns true if the command is allowed on an unauthenticated connection.
    pub fn runs_before_login(&self) -> bool {
        self.flags.contains(&Flag::NoAuth)
    }

    /// True if the command runs on a RESP2 connection that is in subscriber mode.
    pub fn runs_in_subscriber_mode(&self) -> bool {
        self.flags.contains(&Flag::PubSub) || self.flags.contains(&Flag::InSubscriberMode)
    }

    /// Returns true if a client may retry the command when its outcome is unknown. An append is safe to retry only if
    /// it also has event ids or a write id.
    pub fn may_be_repeated(&self) -> bool {
        self.flags.contains(&Flag::Repeatable) || self.flags.contains(&Flag::ReadOnly)
    }

    /// Returns true if the command is not an append but can be queued between `MULTI` and `EXEC`.
    pub fn waits_in_transaction(&self) -> bool {
        self.flags.contains(&Flag::InTransaction)
    }

    /// Looks up a subcommand by its upper-case name.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Spec> {
        find_spec(self.subcommands, name)
    }

    /// Returns whether `word` is a keyword of the command or subcommand itself.
    pub(crate) fn has_keyword(&self, word: &str) -> bool {
        self.arguments.iter().any(|it| it.has_keyword(word))
    }

    pub(crate) fn parse_args(&self, args: &mut Args<'_>) -> Result<Command, ParseError> {
        let command = (self.parse)(args);
        // No command ignores further arguments.
        if args.is_empty() || command.is_err() { command } else { Err(args.wrong_arity()) }
    }

    /// Returns true if the arity allows `words` arguments, counting the command and subcommand names.
    pub(crate) fn accepts_arity(&self, words: usize) -> bool {
        let bound = usize::try_from(self.arity.unsigned_abs()).unwrap_or(usize::MAX);
        if self.arity < 0 { words >= bound } else { words == bound }
    }
}

/// Finds the spec with the upper-case `name` by binary search. `specs` must be sorted by name.
pub(crate) fn find_spec(specs: &'static [Spec], name: &[u8]) -> Option<&'static Spec> {
    let at = specs.binary_search_by(|spec| spec.name.as_bytes().cmp(name)).ok()?;
    specs.get(at)
}

impl Flag {
    /// Returns the flag's name in `COMMAND INFO`, or `None` for an internal flag.
    pub const fn as_str(self) -> Option<&'static str> {
        match self {
            Self::Write => Some("write"),
            Self::ReadOnly => Some("readonly"),
            Self::PubSub => Some("pubsub"),
            Self::NoAuth => Some("no_auth"),
            Self::Fast => Some("fast"),
            Self::Admin => Some("admin"),
            Self::InSubscriberMode | Self::Repeatable | Self::InTransaction => None,
        }
    }
}

impl Argument {
    /// Creates a required argument.
    pub(crate) const fn new(name: &'static str, kind: ArgumentKind) -> Self {
        Self { name, kind, token: None, optional: false, multiple: false }
    }

    /// Creates an optional argument that consists of a keyword and one value.
    pub(crate) const fn option(
        token: &'static str,
        name: &'static str,
        kind: ArgumentKind,
    ) -> Self {
        Self { name, kind, token: Some(token), optional: true, multiple: false }
    }

    /// Creates a keyword argument without a value.
    pub(crate) const fn token(token: &'static str, name: &'static str) -> Self {
        let token = Some(token);
        Self { name, kind: ArgumentKind::PureToken, token, optional: false, multiple: false }
    }

    pub(crate) const fn optional(self) -> Self {
        Self { optional: true, ..self }
    }

    pub(crate) const fn multiple(self) -> Self {
        Self { multiple: true, ..self }
    }

    pub(crate) const fn with_token(self, token: &'static str) -> Self {
        Self { token: Some(token), ..self }
    }

    fn has_keyword(&self, word: &str) -> bool {
        self.token == Some(word)
            || matches!(self.kind, ArgumentKind::OneOf(parts) | ArgumentKind::Block(parts)
                if parts.iter().any(|it| it.has_keyword(word)))
    }
}
