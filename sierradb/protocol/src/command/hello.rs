//! The `HELLO` command, which performs the connection handshake.

use crate::command::spec::BASE;
use bytes::Bytes;
use uuid::Uuid;

use crate::args::{Args, Upper, set_once};
use crate::command::arguments::{parse_integer, set_flag_once};
use crate::command::auth::Auth;
use crate::command::client::check_name;
use crate::command::spec::{Argument, ArgumentKind as Kind, Flag, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;
use crate::quote::Quoted;

pub(super) const SPEC: Spec = Spec {
    name: "HELLO",
    arity: -1,
    flags: &[Flag::NoAuth, Flag::Fast],
    group: "connection",
    since: "0.3.1",
    summary: "Selects the protocol version and describes the server.",
    examples: &["HELLO 3"],
    arguments: &[Argument::new(
        "arguments",
        Kind::Block(&[
            Argument::new("protover", Kind::Integer),
            Argument::new(
                "auth",
                Kind::Block(&[
                    Argument::new("username", Kind::String),
                    Argument::new("password", Kind::String),
                ]),
            )
            .with_token("AUTH")
            .optional(),
            Argument::option("SETNAME", "clientname", Kind::String),
            Argument::option("DATABASE_ID", "database_id", Kind::String),
            Argument::token("LAYOUT", "layout").optional(),
        ]),
    )
    .optional()],
    parse: Hello::parse,
    ..BASE
};

/// Version of the RESP protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum RespVersion {
    /// RESP2.
    #[default]
    V2,
    /// RESP3.
    V3,
}

/// `HELLO`: describes the server, and optionally selects the protocol, authenticates and names the connection.
///
/// If any clause fails, none takes effect.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Hello {
    /// The protocol version to switch to. With `None`, the protocol is unchanged and no other field is set.
    pub version: Option<RespVersion>,
    /// User and password.
    pub auth: Option<Auth>,
    /// The new name of the connection. An empty name clears it.
    pub name: Option<Bytes>,
    /// The database that the client expects. A server with another one rejects the request and closes the connection.
    pub database_id: Option<Uuid>,
    /// Whether the reply also has the key rule, the number of buckets, and the buckets that the node leads.
    pub with_layout: bool,
}

impl RespVersion {
    /// Returns the version number, 2 or 3.
    pub const fn number(self) -> u8 {
        match self {
            Self::V2 => 2,
            Self::V3 => 3,
        }
    }
}

impl Hello {
    fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let Some(word) = args.next_word() else {
            return Ok(Command::Hello(Self::default()));
        };
        let number = parse_integer(&word).ok_or(ParseError::HelloVersionNumber)?;
        let version = match number {
            2 => RespVersion::V2,
            3 => RespVersion::V3,
            _ => return Err(ParseError::HelloVersion),
        };
        let mut hello = Self { version: Some(version), ..Self::default() };
        while let Some(word) = args.next_word() {
            let fault = || ParseError::HelloOption { word: Quoted::new(&word) };
            match Upper::of(&word).as_bytes() {
                b"AUTH" => {
                    let user = Some(args.next_word().ok_or_else(fault)?.to_bytes());
                    let password = args.next_word().ok_or_else(fault)?.to_bytes();
                    hello.auth = Some(Auth { user, password });
                }
                b"SETNAME" => {
                    let name = args.next_word().ok_or_else(fault)?;
                    check_name(&name, "Client names")?;
                    hello.name = Some(name.to_bytes());
                }
                b"DATABASE_ID" if !args.is_empty() => {
                    let id = args.uuid("DATABASE_ID", "database id")?;
                    set_once(&mut hello.database_id, "DATABASE_ID", id)?;
                }
                b"LAYOUT" => set_flag_once(&mut hello.with_layout, "LAYOUT")?,
                _ => return Err(fault()),
            }
        }
        Ok(Command::Hello(hello))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        let Some(version) = self.version else { return };
        words.text(version.number());
        if let Some(Auth { user, password }) = &self.auth {
            words.keyword("AUTH");
            words.bytes(user.clone().unwrap_or(Bytes::from_static(b"default")));
            words.bytes(password.clone());
        }
        words.option_bytes("SETNAME", self.name.as_ref());
        words.option("DATABASE_ID", self.database_id);
        words.flag("LAYOUT", self.with_layout);
    }
}
