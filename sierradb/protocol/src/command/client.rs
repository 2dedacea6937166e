//! `CLIENT`: connections, their names and properties.

use crate::command::spec::{BASE, HELP};
use bytes::Bytes;

use crate::args::{Args, Upper, parse_number};
use crate::command::arguments::take_remaining;
use crate::command::spec::{Argument, ArgumentKind as Kind, Flag, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::limits::CLIENT_NAME_MAX_BYTES;
use crate::parse_error::ParseError;
use crate::quote::Quoted;

const COMMON: Spec = Spec { group: "connection", ..BASE };

pub(super) const SPEC: Spec = Spec {
    name: "CLIENT",
    arity: -2,
    flags: &[],
    summary: "Inspects and manages client connections.",
    subcommands: &[
        GETNAME,
        HELP_CLIENT,
        ID,
        INFO,
        KILL,
        LIST,
        NO_EVICT,
        NO_TOUCH,
        ORDERED,
        REPLY,
        SETINFO,
        SETNAME,
    ],
    ..COMMON
};

const SWITCH: Argument = Argument::new(
    "enabled",
    Kind::OneOf(&[Argument::token("ON", "on"), Argument::token("OFF", "off")]),
);

const KIND: Argument = Argument::option("TYPE", "type", Kind::String);

const HELP_CLIENT: Spec = Spec { parse: |_| Ok(Command::Client(ClientCommand::Help)), ..HELP };

const GETNAME: Spec = Spec {
    name: "GETNAME",
    arity: 2,
    summary: "Returns the name of this connection.",
    parse: |_| Ok(Command::Client(ClientCommand::GetName)),
    ..COMMON
};

const ID: Spec = Spec {
    name: "ID",
    arity: 2,
    summary: "Returns the id of this connection.",
    parse: |_| Ok(Command::Client(ClientCommand::Id)),
    ..COMMON
};

const INFO: Spec = Spec {
    name: "INFO",
    arity: 2,
    summary: "Describes this connection.",
    parse: |_| Ok(Command::Client(ClientCommand::Info)),
    ..COMMON
};

const KILL: Spec = Spec {
    name: "KILL",
    arity: -3,
    flags: &[Flag::Admin],
    summary: "Closes the connections that match an address or filters.",
    arguments: &[
        Argument::new("addr", Kind::String).optional(),
        Argument::option("ID", "client_id", Kind::Integer),
        Argument::option("ADDR", "addr", Kind::String),
        Argument::option("LADDR", "laddr", Kind::String),
        KIND,
        Argument::option("USER", "user", Kind::String),
        Argument::option(
            "SKIPME",
            "skipme",
            Kind::OneOf(&[Argument::token("YES", "yes"), Argument::token("NO", "no")]),
        ),
    ],
    parse: ClientCommand::parse_kill,
    ..COMMON
};

const LIST: Spec = Spec {
    name: "LIST",
    arity: -2,
    flags: &[Flag::Admin],
    summary: "Describes all connections.",
    arguments: &[KIND, Argument::option("ID", "client_id", Kind::Integer).multiple()],
    parse: ClientCommand::parse_list,
    ..COMMON
};

const NO_EVICT: Spec = Spec {
    name: "NO-EVICT",
    arity: 3,
    flags: &[Flag::Admin],
    summary: "Has no effect. When output memory is full, the server disconnects any client that has stopped reading.",
    arguments: &[SWITCH],
    parse: |args| Ok(Command::Client(ClientCommand::NoEvict(Switch::parse(args)?))),
    ..COMMON
};

const NO_TOUCH: Spec = Spec {
    name: "NO-TOUCH",
    arity: 3,
    summary: "Has no effect, because the server does not track access times.",
    arguments: &[SWITCH],
    parse: |args| Ok(Command::Client(ClientCommand::NoTouch(Switch::parse(args)?))),
    ..COMMON
};

const ORDERED: Spec = Spec {
    name: "ORDERED",
    arity: 3,
    since: "0.8.0",
    summary: "Gives the pipelined appends of this connection rising positions, and refuses those after an error.",
    arguments: &[SWITCH],
    parse: |args| Ok(Command::Client(ClientCommand::Ordered(Switch::parse(args)?))),
    ..COMMON
};

const REPLY: Spec = Spec {
    name: "REPLY",
    arity: 3,
    summary: "Turns replies on or off, or skips the next reply.",
    arguments: &[Argument::new(
        "action",
        Kind::OneOf(&[
            Argument::token("ON", "on"),
            Argument::token("OFF", "off"),
            Argument::token("SKIP", "skip"),
        ]),
    )],
    parse: ClientCommand::parse_reply,
    ..COMMON
};

const SETINFO: Spec = Spec {
    name: "SETINFO",
    arity: 4,
    summary: "Sets the name or version of the client library for this connection.",
    arguments: &[Argument::new(
        "attr",
        Kind::OneOf(&[
            Argument::new("libname", Kind::String).with_token("LIB-NAME"),
            Argument::new("libver", Kind::String).with_token("LIB-VER"),
        ]),
    )],
    parse: ClientCommand::parse_set_info,
    ..COMMON
};

const SETNAME: Spec = Spec {
    name: "SETNAME",
    arity: 3,
    summary: "Sets the name of this connection.",
    arguments: &[Argument::new("connection_name", Kind::String)],
    parse: ClientCommand::parse_set_name,
    ..COMMON
};

/// The subcommands of `CLIENT`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientCommand {
    /// Returns the id of this connection.
    Id,
    /// Returns the name of this connection.
    GetName,
    /// Sets the name of this connection. An empty name clears it.
    SetName(Bytes),
    /// Sets the name or version of the client library.
    SetInfo {
        /// The attribute to set.
        attribute: LibraryAttribute,
        /// The new value: printable ASCII without spaces.
        value: Bytes,
    },
    /// Describes this connection, in the format of [`ClientCommand::List`].
    Info,
    /// Lists connections, one per line.
    List(ClientList),
    /// Closes the connection with this remote address.
    KillAddress(Bytes),
    /// Closes the connections that match the filter.
    Kill(ClientFilter),
    /// Accepted for Redis compatibility, but has no effect.
    NoEvict(Switch),
    /// Has no effect, because the server does not track access times.
    NoTouch(Switch),
    /// Switches whether the appends of this connection get positions in the order of their requests.
    Ordered(Switch),
    /// Turns replies on or off, or skips the next one.
    Reply(ReplyMode),
    /// Lists the subcommands.
    Help,
}

/// The attribute that `CLIENT SETINFO` sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum LibraryAttribute {
    /// `LIB-NAME`
    Name,
    /// `LIB-VER`
    Version,
}

/// The filters of `CLIENT LIST`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClientList {
    /// Lists only connections of this type.
    pub kind: Option<ClientKind>,
    /// Lists only connections with these ids, or all if it is empty.
    pub ids: Vec<u64>,
}

/// The filters of `CLIENT KILL`. A connection is closed if it matches every filter that is set.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClientFilter {
    /// The connection id, which is at least 1.
    pub id: Option<u64>,
    /// The client's address.
    pub address: Option<Bytes>,
    /// The server address that the client connected to.
    pub local_address: Option<Bytes>,
    /// The connection type.
    pub kind: Option<ClientKind>,
    /// The user that the connection is authenticated as.
    pub user: Option<Bytes>,
    /// Whether to exclude the calling connection. By default it is excluded.
    pub skip_me: Option<SkipMe>,
}

/// A connection type, for the `TYPE` filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ClientKind {
    /// An ordinary connection without subscriptions.
    Normal,
    /// A Redis replication link to a master. SierraDB has none.
    Master,
    /// A Redis replication link to a replica. SierraDB has none.
    Replica,
    /// A connection with subscriptions.
    PubSub,
}

/// The value of the `SKIPME` option of `CLIENT KILL`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SkipMe {
    /// Keeps the calling connection open.
    Yes,
    /// Also closes the calling connection if it matches.
    No,
}

/// An argument that is either `on` or `off`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Switch {
    /// `on`
    On,
    /// `off`
    Off,
}

/// The argument of `CLIENT REPLY`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ReplyMode {
    /// Replies to every request.
    On,
    /// Suppresses all replies.
    Off,
    /// Suppresses the replies to this request and the next one.
    Skip,
}

impl ClientCommand {
    pub(crate) fn parse_set_name(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let name = args.word()?.to_bytes();
        check_name(&name, "Client names")?;
        Ok(Command::Client(Self::SetName(name)))
    }

    pub(crate) fn parse_set_info(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let (word, value) = (args.word()?, args.word()?);
        let (attribute, what) = match Upper::of(&word).as_bytes() {
            b"LIB-NAME" => (LibraryAttribute::Name, "lib-name"),
            b"LIB-VER" => (LibraryAttribute::Version, "lib-ver"),
            _ => return Err(ParseError::SetInfoOption { word: Quoted::new(&word) }),
        };
        check_name(&value, what)?;
        Ok(Command::Client(Self::SetInfo { attribute, value: value.to_bytes() }))
    }

    pub(crate) fn parse_list(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let mut list = ClientList::default();
        while let Some(word) = args.next_word() {
            match Upper::of(&word).as_bytes() {
                b"TYPE" => {
                    list.kind = Some(parse_kind(&args.next_word().ok_or(ParseError::Syntax)?)?)
                }
                b"ID" if !args.is_empty() => {
                    let id = |word: Bytes| parse_number(&word).filter(|id| *id > 0);
                    let ids = take_remaining(args).into_iter().map(id).collect::<Option<Vec<_>>>();
                    list.ids = ids.ok_or(ParseError::InvalidClientId)?;
                }
                _ => return Err(ParseError::Syntax),
            }
        }
        Ok(Command::Client(Self::List(list)))
    }

    pub(crate) fn parse_kill(args: &mut Args<'_>) -> Result<Command, ParseError> {
        if args.len() == 1 {
            return Ok(Command::Client(Self::KillAddress(args.word()?.to_bytes())));
        }
        let mut filter = ClientFilter::default();
        while let Some(word) = args.next_word() {
            let value = args.next_word().ok_or(ParseError::Syntax)?;
            match Upper::of(&word).as_bytes() {
                b"ID" => {
                    let id = parse_number(&value).filter(|id| *id > 0);
                    filter.id = Some(id.ok_or(ParseError::ClientId)?);
                }
                b"ADDR" => filter.address = Some(value.to_bytes()),
                b"LADDR" => filter.local_address = Some(value.to_bytes()),
                b"TYPE" => filter.kind = Some(parse_kind(&value)?),
                b"USER" => filter.user = Some(value.to_bytes()),
                b"SKIPME" => {
                    filter.skip_me = Some(match Upper::of(&value).as_bytes() {
                        b"YES" => SkipMe::Yes,
                        b"NO" => SkipMe::No,
                        _ => return Err(ParseError::Syntax),
                    });
                }
                _ => return Err(ParseError::Syntax),
            }
        }
        Ok(Command::Client(Self::Kill(filter)))
    }

    pub(crate) fn parse_reply(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let mode = match Upper::of(&args.word()?).as_bytes() {
            b"ON" => ReplyMode::On,
            b"OFF" => ReplyMode::Off,
            b"SKIP" => ReplyMode::Skip,
            _ => return Err(ParseError::Syntax),
        };
        Ok(Command::Client(Self::Reply(mode)))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        match self {
            Self::Id => words.keyword("ID"),
            Self::GetName => words.keyword("GETNAME"),
            Self::SetName(name) => words.option_bytes("SETNAME", Some(name)),
            Self::SetInfo { attribute, value } => {
                words.keyword("SETINFO");
                let name = match attribute {
                    LibraryAttribute::Name => "LIB-NAME",
                    LibraryAttribute::Version => "LIB-VER",
                };
                words.option_bytes(name, Some(value));
            }
            Self::Info => words.keyword("INFO"),
            Self::List(list) => list.encode(words),
            Self::KillAddress(address) => words.option_bytes("KILL", Some(address)),
            Self::Kill(filter) => filter.encode(words),
            Self::NoEvict(switch) => words.option("NO-EVICT", Some(switch.as_str())),
            Self::NoTouch(switch) => words.option("NO-TOUCH", Some(switch.as_str())),
            Self::Ordered(switch) => words.option("ORDERED", Some(switch.as_str())),
            Self::Reply(mode) => words.option("REPLY", Some(mode.as_str())),
            Self::Help => words.keyword("HELP"),
        }
    }
}

impl ClientList {
    fn encode(&self, words: &mut Words) {
        words.keyword("LIST");
        words.option("TYPE", self.kind.map(ClientKind::as_str));
        if !self.ids.is_empty() {
            words.keyword("ID");
            self.ids.iter().for_each(|id| words.text(id));
        }
    }
}

impl ClientFilter {
    fn encode(&self, words: &mut Words) {
        words.keyword("KILL");
        words.option("ID", self.id);
        words.option_bytes("ADDR", self.address.as_ref());
        words.option_bytes("LADDR", self.local_address.as_ref());
        words.option("TYPE", self.kind.map(ClientKind::as_str));
        words.option_bytes("USER", self.user.as_ref());
        words.option("SKIPME", self.skip_me.map(SkipMe::as_str));
    }
}

impl ClientKind {
    /// Returns the protocol keyword.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Normal => "normal",
            Self::Master => "master",
            Self::Replica => "replica",
            Self::PubSub => "pubsub",
        }
    }
}

impl SkipMe {
    /// Returns the protocol keyword.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Yes => "yes",
            Self::No => "no",
        }
    }
}

impl Switch {
    /// Returns the protocol keyword.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::On => "on",
            Self::Off => "off",
        }
    }

    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Self, ParseError> {
        match Upper::of(&args.word()?).as_bytes() {
            b"ON" => Ok(Self::On),
            b"OFF" => Ok(Self::Off),
            _ => Err(ParseError::Syntax),
        }
    }
}

impl ReplyMode {
    /// Returns the protocol keyword.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::On => "ON",
            Self::Off => "OFF",
            Self::Skip => "SKIP",
        }
    }
}

/// Validates a client or library name. It must be printable ASCII without spaces, because `CLIENT LIST` separates its
/// fields with spaces.
pub(crate) fn check_name(name: &[u8], what: &'static str) -> Result<(), ParseError> {
    if name.len() > CLIENT_NAME_MAX_BYTES {
        Err(ParseError::LongClientName { what, bytes: name.len() })
    } else if name.iter().all(u8::is_ascii_graphic) {
        Ok(())
    } else {
        Err(ParseError::ClientName { what })
    }
}

fn parse_kind(word: &[u8]) -> Result<ClientKind, ParseError> {
    match Upper::of(word).as_bytes() {
        b"NORMAL" => Ok(ClientKind::Normal),
        b"MASTER" => Ok(ClientKind::Master),
        b"REPLICA" | b"SLAVE" => Ok(ClientKind::Replica),
        b"PUBSUB" => Ok(ClientKind::PubSub),
        _ => Err(ParseError::ClientType { word: Quoted::new(word) }),
    }
}
