//! The `ETENANT` command, which lists, closes and erases tenants.

use crate::args::{Args, Upper, set_once};
use crate::command::arguments::{COUNT, parse_bounded};
use crate::command::eerase::parse_reason;
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, HELP, Spec};
use crate::command::suggest::unknown_option;
use crate::command::table::Command;
use crate::command::words::Words;
use crate::limits::LISTED_TENANTS_MAX;
use crate::parse_error::ParseError;
use crate::tenant::Tenant;

const TENANT: Argument = Argument::new("tenant", Kind::String);

const ADMIN: Spec =
    Spec { flags: &[Flag::Admin, Flag::Repeatable], group: "event", since: "0.9.0", ..BASE };

const OF_TENANT: Spec = Spec { arity: 3, arguments: &[TENANT], ..ADMIN };

pub(super) const SPEC: Spec = Spec {
    name: "ETENANT",
    arity: -2,
    summary: "Lists, closes and erases tenants.",
    examples: &["ETENANT LIST"],
    subcommands: &[
        Spec {
            name: "CLOSE",
            summary: "Refuses further writes to the streams of a tenant.",
            parse: |args| parse_tenant(args, ETenant::Close),
            ..OF_TENANT
        },
        Spec {
            name: "ERASE",
            arity: -3,
            summary: "Closes a tenant, and permanently erases the payload, metadata and tags of all of its events.",
            arguments: &[TENANT, Argument::option("REASON", "reason", Kind::String)],
            parse: ETenant::parse_erase,
            ..ADMIN
        },
        Spec { since: ADMIN.since, parse: |_| Ok(ETenant::Help.into()), ..HELP },
        Spec {
            name: "INFO",
            summary: "Counts the events and bytes of a tenant.",
            parse: |args| parse_tenant(args, ETenant::Info),
            ..OF_TENANT
        },
        Spec {
            name: "LIST",
            arity: -2,
            summary: "Lists the tenants with their events and bytes. It reads all of their events.",
            arguments: &[Argument::option("AFTER", "tenant", Kind::String), COUNT],
            parse: ETenant::parse_list,
            ..ADMIN
        },
        Spec {
            name: "OPEN",
            summary: "Accepts writes to a closed tenant again.",
            parse: |args| parse_tenant(args, ETenant::Open),
            ..OF_TENANT
        },
    ],
    ..ADMIN
};

/// A subcommand of `ETENANT`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ETenant {
    /// Lists the subcommands.
    Help,
    /// Lists tenants by name.
    List {
        /// The name after which the list begins.
        after: Option<Tenant>,
        /// The most tenants to list, by default the server's maximum.
        count: Option<u64>,
    },
    /// Describes one tenant.
    Info(Tenant),
    /// Refuses further writes.
    Close(Tenant),
    /// Accepts writes again.
    Open(Tenant),
    /// Closes the tenant and erases its events. The reason is stored permanently.
    Erase(Tenant, Option<String>),
}

impl From<ETenant> for Command {
    fn from(command: ETenant) -> Self {
        Self::ETenant(command)
    }
}

fn parse_tenant(args: &mut Args<'_>, wrap: fn(Tenant) -> ETenant) -> Result<Command, ParseError> {
    Ok(wrap(Tenant::new(args.word()?.as_bytes())?).into())
}

impl ETenant {
    fn parse_erase(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let (tenant, mut reason) = (Tenant::new(args.word()?.as_bytes())?, None);
        while let Some(word) = args.next_word() {
            match Upper::of(&word).as_bytes() {
                b"REASON" => set_once(&mut reason, "REASON", parse_reason(args)?)?,
                _ => return Err(unknown_option(SPEC.name, &["REASON"], &word)),
            }
        }
        Ok(Self::Erase(tenant, reason).into())
    }

    fn parse_list(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let (mut after, mut count) = (None, None);
        while let Some(word) = args.next_word() {
            match Upper::of(&word).as_bytes() {
                b"AFTER" => {
                    set_once(&mut after, "AFTER", Tenant::new(args.value("AFTER")?.as_bytes())?)?;
                }
                b"COUNT" => {
                    let value = parse_bounded(args, "COUNT", 1, LISTED_TENANTS_MAX)?;
                    set_once(&mut count, "COUNT", value)?;
                }
                _ => return Err(unknown_option(SPEC.name, &["AFTER", "COUNT"], &word)),
            }
        }
        Ok(Self::List { after, count }.into())
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        match self {
            Self::Help => words.keyword("HELP"),
            Self::List { after, count } => {
                words.keyword("LIST");
                words.option("AFTER", after.as_ref());
                words.option("COUNT", *count);
            }
            Self::Info(tenant) => words.option("INFO", Some(tenant)),
            Self::Close(tenant) => words.option("CLOSE", Some(tenant)),
            Self::Open(tenant) => words.option("OPEN", Some(tenant)),
            Self::Erase(tenant, reason) => {
                words.option("ERASE", Some(tenant));
                words.option("REASON", reason.as_ref());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::command::test_support::{parsed, refused, words};

    #[test]
    fn etenant_round_trips_and_takes_the_bare_name() {
        for line in ["ETENANT LIST AFTER a COUNT 5", "ETENANT ERASE a REASON r", "ETENANT OPEN a"] {
            assert_eq!(parsed(line).to_args(), words(line));
        }
        assert!(refused("ETENANT CLOSE @acme/").contains("without '@' and '/'"));
    }
}
