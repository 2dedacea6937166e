//! `EBACKUP`: the requests that `sierradb backup` sends.

use uuid::Uuid;

use crate::args::{Args, parse_number};
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, HELP, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;

const ADMIN: Spec = Spec { flags: &[Flag::Admin, Flag::Repeatable], since: "0.5.0", ..BASE };

pub(super) const SPEC: Spec = Spec {
    name: "EBACKUP",
    arity: -2,
    summary: "Provides the data that `sierradb backup` copies, and tracks the last backup.",
    examples: &["EBACKUP HELP"],
    subcommands: &[
        Spec {
            name: "DONE",
            arity: -4,
            since: "0.8.0",
            summary: "Reports that a backup durably holds all events up to a time.",
            arguments: &[
                Argument::new("database_id", Kind::String),
                Argument::new("time_ms", Kind::UnixTime),
                Argument::token("FOLLOW", "follow").optional(),
            ],
            parse: EBackup::parse_done,
            ..ADMIN
        },
        Spec {
            name: "FORGET",
            arity: 2,
            since: "0.8.0",
            summary: "Clears the times of the last backups, so that no further backup is expected.",
            parse: |_| Ok(Command::EBackup(EBackup::Forget)),
            ..ADMIN
        },
        Spec { since: ADMIN.since, parse: |_| Ok(Command::EBackup(EBackup::Help)), ..HELP },
        Spec {
            name: "MOMENT",
            arity: -2,
            summary: "Takes a consistent snapshot of the number of events in each bucket.",
            arguments: &[Argument::token("NOPAUSE", "nopause").optional()],
            parse: EBackup::parse_moment,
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
    /// Reports that a backup durably holds all events up to a time.
    Done {
        /// The id of the database that was backed up. The server refuses any id but its own.
        database: Uuid,
        /// The `time` of a reply to `EBACKUP MOMENT`, in milliseconds since the Unix epoch.
        time_ms: u64,
        /// Whether the backup is continuous, so that its next report is due within a minute.
        is_following: bool,
    },
    /// Clears the times of the last backups until the next `DONE`.
    Forget,
    /// Lists the subcommands.
    Help,
    /// Takes a consistent snapshot of the number of events in each bucket.
    Moment {
        /// Whether the server closes an append time instead of pausing appends. Only the events up to the closed time are
        /// then a consistent snapshot.
        no_pause: bool,
    },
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
    fn parse_done(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let database = args.uuid("DONE", "database id")?;
        let time_ms = parse_number(&args.word()?).ok_or(ParseError::NotInteger)?;
        let is_following = parse_last_keyword(args, "FOLLOW")?;
        Ok(Command::EBackup(Self::Done { database, time_ms, is_following }))
    }

    fn parse_moment(args: &mut Args<'_>) -> Result<Command, ParseError> {
        Ok(Command::EBackup(Self::Moment { no_pause: parse_last_keyword(args, "NOPAUSE")? }))
    }

    fn parse_read(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let mut number = || parse_number(&args.word()?).ok_or(ParseError::NotInteger);
        let bucket = u16::try_from(number()?).map_err(|_range| ParseError::NotInteger)?;
        let (segment, offset, index) = (number()?, number()?, number()?);
        Ok(Command::EBackup(Self::Read { bucket, segment, offset, index }))
    }

    pub(crate) fn encode(self, words: &mut Words) {
        match self {
            Self::Done { database, time_ms, is_following } => {
                words.option("DONE", Some(database));
                words.text(time_ms);
                words.flag("FOLLOW", is_following);
            }
            Self::Forget => words.keyword("FORGET"),
            Self::Help => words.keyword("HELP"),
            Self::Moment { no_pause } => {
                words.keyword("MOMENT");
                words.flag("NOPAUSE", no_pause);
            }
            Self::Read { bucket, segment, offset, index } => {
                words.keyword("READ");
                [bucket.into(), segment, offset, index].into_iter().for_each(|it| words.text(it));
            }
        }
    }
}

/// Returns whether `keyword` follows, and refuses all other arguments.
fn parse_last_keyword(args: &mut Args<'_>, keyword: &str) -> Result<bool, ParseError> {
    let is_present = args.peek().is_some_and(|word| word.eq_ignore_ascii_case(keyword.as_bytes()));
    if is_present {
        args.next_word();
    }
    args.finish().map(|()| is_present)
}
