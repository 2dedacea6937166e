//! `ECLUSTER`: what operators ask of a cluster, from any of its nodes.

use crate::args::{Args, parse_number};
use crate::command::arguments::partition;
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, HELP, Spec};
use crate::command::suggest::{Place, unknown_option};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;
use crate::partition::PartitionSelector;

/// What the subcommands have in common.
const ONE: Spec = Spec { arity: 2, flags: &[Flag::Admin], group: "cluster", ..BASE };

pub(super) const SPEC: Spec = Spec {
    name: "ECLUSTER",
    flags: &[Flag::Admin, Flag::Repeatable],
    arity: -2,
    summary: "Shows the cluster, and moves the lead of a bucket.",
    examples: &["ECLUSTER STATUS", "ECLUSTER WHERE 21", "ECLUSTER TRANSFER 0 2"],
    subcommands: &[
        Spec { parse: |_| Ok(Command::ECluster(ECluster::Help)), ..HELP },
        Spec {
            name: "LEADERS",
            summary: "Returns which node leads each bucket.",
            parse: |_| Ok(Command::ECluster(ECluster::Leaders)),
            ..ONE
        },
        Spec {
            name: "NODES",
            summary: "Returns the nodes, and whether they can be reached.",
            parse: |_| Ok(Command::ECluster(ECluster::Nodes)),
            ..ONE
        },
        Spec {
            name: "PARTITIONS",
            arity: -2,
            summary: "Returns the buckets with their partitions and replicas.",
            arguments: &[Argument::new("partition", Kind::String).optional()],
            parse: ECluster::partitions,
            ..ONE
        },
        Spec {
            name: "SCRUB",
            arity: -2,
            summary: "Returns how far this node has read its data for damage; NOW begins a pass.",
            arguments: &[Argument::token("NOW", "now").optional()],
            parse: ECluster::scrub,
            ..ONE
        },
        Spec {
            name: "STATUS",
            summary: "Returns whether the cluster is in good health.",
            parse: |_| Ok(Command::ECluster(ECluster::Status)),
            ..ONE
        },
        Spec {
            name: "TRANSFER",
            arity: 4,
            summary: "Lets another node lead a bucket.",
            arguments: &[
                Argument::new("bucket", Kind::Integer),
                Argument::new("node", Kind::Integer),
            ],
            parse: ECluster::transfer,
            ..ONE
        },
        Spec {
            name: "WHERE",
            arity: 3,
            summary: "Returns which bucket and nodes have a partition.",
            arguments: &[Argument::new("partition", Kind::String)],
            parse: ECluster::place,
            ..ONE
        },
    ],
    ..ONE
};

/// `ECLUSTER …`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ECluster {
    /// The cluster as a whole.
    Status,
    /// Its nodes.
    Nodes,
    /// Its buckets with their replicas; all, or that of one partition.
    Partitions(Option<PartitionSelector>),
    /// Who leads each bucket.
    Leaders,
    /// Where a partition is.
    Where(PartitionSelector),
    /// Another node shall lead a bucket.
    Transfer {
        /// The bucket, from 0.
        bucket: u16,
        /// The node, from 0.
        node: u16,
    },
    /// What else ECLUSTER can do.
    Help,
    /// How far the scrub of this node has come, and what is damaged.
    Scrub,
    /// A pass of it shall begin.
    ScrubNow,
}

impl ECluster {
    pub(crate) fn partitions(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let selected = if args.is_empty() { None } else { Some(partition(args)?) };
        Ok(Command::ECluster(Self::Partitions(selected)))
    }

    pub(crate) fn place(args: &mut Args<'_>) -> Result<Command, ParseError> {
        Ok(Command::ECluster(Self::Where(partition(args)?)))
    }

    pub(crate) fn scrub(args: &mut Args<'_>) -> Result<Command, ParseError> {
        match args.next_word() {
            None => Ok(Command::ECluster(Self::Scrub)),
            Some(_) if !args.is_empty() => Err(args.wrong_arity()),
            Some(word) if word.eq_ignore_ascii_case(b"NOW") => {
                Ok(Command::ECluster(Self::ScrubNow))
            }
            Some(word) => Err(unknown_option(args.command(), &["NOW"], &word, Place::Elsewhere)),
        }
    }

    pub(crate) fn transfer(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let mut number = || -> Result<u16, ParseError> {
            let number = parse_number(&args.word()?).and_then(|number| number.try_into().ok());
            number.ok_or(ParseError::NotInteger)
        };
        let (bucket, node) = (number()?, number()?);
        Ok(Command::ECluster(Self::Transfer { bucket, node }))
    }

    pub(crate) fn encode(self, words: &mut Words) {
        match self {
            Self::Status => words.keyword("STATUS"),
            Self::Nodes => words.keyword("NODES"),
            Self::Partitions(selected) => {
                words.keyword("PARTITIONS");
                selected.into_iter().for_each(|it| words.text(it));
            }
            Self::Leaders => words.keyword("LEADERS"),
            Self::Where(selected) => {
                words.keyword("WHERE");
                words.text(selected);
            }
            Self::Transfer { bucket, node } => {
                words.keyword("TRANSFER");
                words.text(bucket);
                words.text(node);
            }
            Self::Help => words.keyword("HELP"),
            Self::Scrub => words.keyword("SCRUB"),
            Self::ScrubNow => ["SCRUB", "NOW"].into_iter().for_each(|word| words.keyword(word)),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn parsed(text: &str) -> Result<Command, ParseError> {
        let words: Vec<Bytes> = text.split(' ').map(|it| Bytes::from(it.to_owned())).collect();
        Command::from_args(&words)
    }

    #[test]
    fn what_is_asked_is_understood_and_written_the_same_way() {
        let asked = [
            ("ECLUSTER STATUS", ECluster::Status),
            ("ecluster nodes", ECluster::Nodes),
            ("ECLUSTER PARTITIONS", ECluster::Partitions(None)),
            ("ECLUSTER PARTITIONS 7", ECluster::Partitions(Some(7.into()))),
            ("ECLUSTER LEADERS", ECluster::Leaders),
            ("ECLUSTER WHERE 7", ECluster::Where(7.into())),
            ("ECLUSTER TRANSFER 1 2", ECluster::Transfer { bucket: 1, node: 2 }),
            ("ECLUSTER SCRUB", ECluster::Scrub),
            ("ECLUSTER SCRUB now", ECluster::ScrubNow),
            ("ECLUSTER HELP", ECluster::Help),
        ];
        for (text, expected) in asked {
            let command = Command::ECluster(expected);
            assert_eq!(parsed(text), Ok(command.clone()), "{text}");
            assert_eq!(Command::from_args(&command.to_args()), Ok(command), "{text}");
        }
        for text in ["ECLUSTER TRANSFER 1", "ECLUSTER TRANSFER 1 x", "ECLUSTER WHERE", "ECLUSTER X"]
        {
            assert!(parsed(text).is_err(), "{text}");
        }
        assert!(parsed("ECLUSTER SCRUB SOON").is_err() && parsed("ECLUSTER SCRUB NOW 1").is_err());
    }
}
