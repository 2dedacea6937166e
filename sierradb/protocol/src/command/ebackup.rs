//! `EBACKUP`: the requests that `sierradb backup` sends.

use crate::args::{Args, parse_number};
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, HELP, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;

const ADMIN: Spec = Spec { flags: &[Flag::Admin, Flag::Repeatable], since: "0.5.0", ..BASE };

pub(super) const SPEC: Spec = Spec {
    name: "EBACKUP",
    arity: -2,
    summary: "Provides the data that `sierradb backup` copies.",
    examples: &["EBACKUP HELP"],
    subcommands: &[
        Spec { since: ADMIN.since, parse: |_| Ok(Command::EBackup(EBackup::Help)), ..HELP },
        Spec {
            name: "MOMENT",
            arity: 2,
            summary: "Takes a consistent snapshot of the number of events in each bucket.",
            parse: |_| Ok(Command::EBackup(EBackup::Moment)),
            ..ADMIN
        },
        Spec {
            name: "READ",
            arity: 6,
            also_in: &["read"],
            summary: "Returns committed entries of a bucket's log in their on-disk format.",
            arguments: &[
                Argument::new("bucket", Kind::Integer),
                Argument::new("segment", Kind::Integer),
                Argument::new("offset", Kind::Integer),
                Argument::new("log_index", Kind::Integer),
            ],
            parse: EBackup::parse_read,
            ..ADMIN
        },
    ],
    ..ADMIN
};

/// The subcommands of `EBACKUP`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EBackup {
    /// Lists the subcommands.
    Help,
    /// Takes a consistent snapshot of the number of events in each bucket.
    Moment,
    /// Reads committed log entries, starting at a given position.
    Read {
        /// The bucket whose log is read.
        bucket: u16,
        /// The segment that contains the log entry before `index`.
        segment: u64,
        /// The offset in `segment` at which the log entry before `index` ends.
        offset: u64,
        /// The log index of the first entry to read.
        index: u64,
    },
}

impl EBackup {
    fn parse_read(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let mut number = || parse_number(&args.word()?).ok_or(ParseError::NotInteger);
        let bucket = u16::try_from(number()?).map_err(|_range| ParseError::NotInteger)?;
        let (segment, offset, index) = (number()?, number()?, number()?);
        Ok(Command::EBackup(Self::Read { bucket, segment, offset, index }))
    }

    pub(crate) fn encode(self, words: &mut Words) {
        match self {
            Self::Help => words.keyword("HELP"),
            Self::Moment => words.keyword("MOMENT"),
            Self::Read { bucket, segment, offset, index } => {
                words.keyword("READ");
                [bucket.into(), segment, offset, index].into_iter().for_each(|it| words.text(it));
            }
        }
    }
}
