//! The `ERETAIN` command, which manages retention rules.

use std::time::Duration;

use crate::args::{Args, Upper, set_once};
use crate::command::arguments::{BYTES, COUNT, parse_bounded};
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, HELP, Spec};
use crate::command::suggest::unknown_option;
use crate::command::table::Command;
use crate::command::words::Words;
use crate::limits::{POSITION_MAX, TIMESTAMP_MAX_MS};
use crate::parse_error::ParseError;
use crate::quote::Quoted;
use crate::stream_id::StreamId;

const PREFIX: Argument = Argument::new("prefix", Kind::String);

const ADMIN: Spec =
    Spec { flags: &[Flag::Admin, Flag::Repeatable], group: "event", since: "0.6.0", ..BASE };

pub(super) const SPEC: Spec = Spec {
    name: "ERETAIN",
    arity: -2,
    summary: "Manages retention rules, which trim streams by age, length or size.",
    examples: &[
        "ERETAIN SET sensor- AGE 2592000000 DRYRUN",
        "ERETAIN SET sensor- AGE 2592000000",
        "ERETAIN LIST",
        "ERETAIN DELETE sensor- UNDO",
    ],
    subcommands: &[
        Spec {
            name: "DELETE",
            arity: -3,
            summary: "Deletes a rule. UNDO also restores the trimmed events of its streams whose grace period has not ended.",
            arguments: &[PREFIX, Argument::token("UNDO", "undo").optional()],
            parse: ERetain::parse_delete,
            ..ADMIN
        },
        Spec { since: ADMIN.since, parse: |_| Ok(ERetain::Help.into()), ..HELP },
        Spec {
            name: "LIST",
            arity: 2,
            summary: "Lists the rules, and the consumer groups that hold them back.",
            parse: |_| Ok(ERetain::List.into()),
            ..ADMIN
        },
        Spec {
            name: "SET",
            arity: -3,
            summary: "Creates or replaces the rule for the streams with a prefix. DRYRUN only counts the events that exceed it.",
            arguments: &[
                PREFIX,
                Argument::option("AGE", "milliseconds", Kind::Integer),
                COUNT,
                BYTES,
                Argument::token("DRYRUN", "dryrun").optional(),
            ],
            parse: ERetain::parse_set,
            ..ADMIN
        },
    ],
    ..ADMIN
};

/// A subcommand of `ERETAIN`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ERetain {
    /// Lists the subcommands.
    Help,
    /// Lists the retention rules.
    List,
    /// Creates or replaces the retention rule for a stream prefix.
    Set(RetentionRule),
    /// `SET … DRYRUN`: counts the events that a retention rule would trim, without saving the rule.
    DryRun(RetentionRule),
    /// Deletes the retention rule for this stream prefix.
    Delete(String),
    /// `DELETE … UNDO`: deletes the retention rule for this stream prefix, and restores the matching streams' trimmed
    /// events whose grace period has not ended.
    Undo(String),
}

/// Retention limits for all streams whose id starts with a prefix. An event is trimmed if it exceeds any limit. The
/// server rejects a rule that has no limit or has a limit of 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetentionRule {
    /// The stream id prefix that the rule applies to. It has no wildcards and must not be empty.
    pub prefix: String,
    /// The maximum age of an event, measured from when the server appended it.
    pub age_ms: Option<u64>,
    /// The maximum number of events per stream.
    pub count: Option<u64>,
    /// The maximum total content size of the matching streams, in bytes per partition.
    pub bytes: Option<u64>,
}

impl RetentionRule {
    /// Creates a rule without limits.
    pub fn new(prefix: impl Into<String>) -> Self {
        Self { prefix: prefix.into(), age_ms: None, count: None, bytes: None }
    }

    /// Limits the age of events.
    #[must_use]
    pub fn age(self, age: Duration) -> Self {
        Self { age_ms: Some(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)), ..self }
    }

    /// Limits the number of events in each stream.
    #[must_use]
    pub fn count(self, events: u64) -> Self {
        Self { count: Some(events), ..self }
    }

    /// Limits the total content size of the matching streams in each partition.
    #[must_use]
    pub fn bytes(self, bytes: u64) -> Self {
        Self { bytes: Some(bytes), ..self }
    }
}

impl From<ERetain> for Command {
    fn from(command: ERetain) -> Self {
        Self::ERetain(command)
    }
}

impl ERetain {
    /// Returns the stream prefix that the subcommand applies to, if any.
    pub fn prefix(&self) -> Option<&str> {
        match self {
            Self::Help | Self::List => None,
            Self::Set(rule) | Self::DryRun(rule) => Some(&rule.prefix),
            Self::Delete(prefix) | Self::Undo(prefix) => Some(prefix),
        }
    }

    fn parse_set(args: &mut Args<'_>) -> Result<Command, ParseError> {
        const OPTIONS: &[&str] = &["AGE", "COUNT", "BYTES", "DRYRUN"];
        let (mut rule, mut dry_run) = (RetentionRule::new(parse_prefix(args)?), None);
        // Prefixes are literal, so a trailing `*` would silently miss the events that the operator wants to expire.
        if rule.prefix.ends_with('*') {
            return Err(ParseError::WildcardRulePrefix {
                word: Quoted::new(rule.prefix.as_bytes()),
            });
        }
        while let Some(word) = args.next_word() {
            let (limit, option, max) = match Upper::of(&word).as_bytes() {
                b"AGE" => (&mut rule.age_ms, "AGE", TIMESTAMP_MAX_MS),
                b"COUNT" => (&mut rule.count, "COUNT", POSITION_MAX),
                b"BYTES" => (&mut rule.bytes, "BYTES", POSITION_MAX),
                b"DRYRUN" => {
                    set_once(&mut dry_run, "DRYRUN", ())?;
                    continue;
                }
                _ => return Err(unknown_option("ERETAIN SET", OPTIONS, &word)),
            };
            let mut value = parse_bounded(args, option, 1, max);
            if let Err(ParseError::OutOfRange { what: what @ "AGE", .. }) = &mut value {
                *what = "AGE in milliseconds";
            }
            set_once(limit, option, value?)?;
        }
        rule.age_ms.or(rule.count).or(rule.bytes).ok_or(ParseError::RuleWithoutLimit)?;
        Ok(if dry_run.is_some() { Self::DryRun(rule) } else { Self::Set(rule) }.into())
    }

    fn parse_delete(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let (prefix, mut undo) = (parse_prefix(args)?, None);
        while let Some(word) = args.next_word() {
            if !word.eq_ignore_ascii_case(b"UNDO") {
                return Err(unknown_option("ERETAIN DELETE", &["UNDO"], &word));
            }
            set_once(&mut undo, "UNDO", ())?;
        }
        Ok(if undo.is_some() { Self::Undo(prefix) } else { Self::Delete(prefix) }.into())
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        let (name, last) = match self {
            Self::Help => ("HELP", None),
            Self::List => ("LIST", None),
            Self::Set(_) => ("SET", None),
            Self::DryRun(_) => ("SET", Some("DRYRUN")),
            Self::Delete(_) => ("DELETE", None),
            Self::Undo(_) => ("DELETE", Some("UNDO")),
        };
        words.keyword(name);
        self.prefix().iter().for_each(|prefix| words.text(prefix));
        if let Self::Set(rule) | Self::DryRun(rule) = self {
            words.option("AGE", rule.age_ms);
            words.option("COUNT", rule.count);
            words.option("BYTES", rule.bytes);
        }
        last.into_iter().for_each(|word| words.keyword(word));
    }
}

fn parse_prefix(args: &mut Args<'_>) -> Result<String, ParseError> {
    let word = args.word()?;
    let prefix = StreamId::from_bytes(word.to_bytes()).map(|it| it.as_str().to_owned());
    prefix.map_err(|_invalid| ParseError::InvalidRulePrefix { word: Quoted::new(&word) })
}

#[cfg(test)]
mod tests {
    use crate::command::test_support::{parsed, refused, words};

    #[test]
    fn every_eretain_subcommand_round_trips() {
        for line in [
            "ERETAIN HELP",
            "ERETAIN LIST",
            "ERETAIN SET a- AGE 1 COUNT 2 BYTES 3",
            "ERETAIN SET a- COUNT 2 DRYRUN",
            "ERETAIN DELETE UNDO",
            "ERETAIN DELETE a- UNDO",
        ] {
            assert_eq!(parsed(line).to_args(), words(line));
        }
    }

    #[test]
    fn eretain_parse_errors_identify_the_invalid_argument() {
        for (line, error) in [
            ("ERETAIN SET a-", "needs a limit"),
            ("ERETAIN SET a- DRYRUN", "needs a limit"),
            ("ERETAIN SET '' AGE 1", "invalid prefix ''"),
            ("ERETAIN SET a- AGE 30d", "invalid AGE in milliseconds '30d'"),
            ("ERETAIN SET a-* COUNT 1", "has no wildcards"),
            ("ERETAIN SET a- COUNT 0", "invalid COUNT '0'"),
            ("ERETAIN SET a- BYTES 1 BYTES 2", "bytes already specified"),
            ("ERETAIN SET a- COUNT 1 DRY_RUN", "did you mean DRYRUN?"),
            ("ERETAIN DELETE a- b-", "unknown option 'b-'"),
        ] {
            assert!(refused(line).contains(error), "{line}: {}", refused(line));
        }
    }
}
