//! `ECLUSTER`: cluster status and administration, through any node.

use uuid::Uuid;

use crate::args::{Args, parse_number};
use crate::command::arguments::parse_partition;
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, HELP, Spec};
use crate::command::suggest::unknown_option;
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;
use crate::partition::PartitionSelector;

const COMMON: Spec = Spec { arity: 2, flags: &[Flag::Admin], group: "cluster", ..BASE };

const SINCE_0_5: Spec = Spec { since: "0.5.0", ..COMMON };

const WITH_NODE_ID: Spec =
    Spec { arity: 3, arguments: &[Argument::new("node", Kind::Integer)], ..SINCE_0_5 };

pub(super) const SPEC: Spec = Spec {
    name: "ECLUSTER",
    flags: &[Flag::Admin, Flag::Repeatable],
    arity: -2,
    summary: "Shows the state of the cluster and manages its nodes and leaders.",
    examples: &["ECLUSTER STATUS", "ECLUSTER WHERE 21", "ECLUSTER TRANSFER 0 2"],
    subcommands: &[
        Spec {
            name: "DRAIN",
            summary: "Moves all replicas away from a node.",
            parse: |args| Ok(Command::ECluster(ECluster::Drain(parse_id(args)?))),
            ..WITH_NODE_ID
        },
        Spec { parse: |_| Ok(Command::ECluster(ECluster::Help)), ..HELP },
        Spec {
            name: "JOIN",
            arity: -3,
            summary: "Adds a node to the cluster. A server started with --join sends this command.",
            arguments: &[
                Argument::new("directory_id", Kind::String),
                Argument::new("node", Kind::Integer).optional(),
            ],
            parse: ECluster::parse_join,
            ..SINCE_0_5
        },
        Spec {
            name: "KEEP",
            summary: "Undoes DRAIN, so that the node holds replicas again.",
            parse: |args| Ok(Command::ECluster(ECluster::Keep(parse_id(args)?))),
            ..WITH_NODE_ID
        },
        Spec {
            name: "LEADERS",
            summary: "Returns which node leads each bucket.",
            parse: |_| Ok(Command::ECluster(ECluster::Leaders)),
            ..COMMON
        },
        Spec {
            name: "MOVES",
            arity: -2,
            summary: "Lists the replica moves in progress, or pauses or resumes them.",
            arguments: &[Argument::new(
                "action",
                Kind::OneOf(&[
                    Argument::token("PAUSE", "pause"),
                    Argument::token("RESUME", "resume"),
                ]),
            )
            .optional()],
            parse: ECluster::parse_moves,
            ..SINCE_0_5
        },
        Spec {
            name: "NODES",
            summary: "Lists the nodes and whether they are reachable.",
            parse: |_| Ok(Command::ECluster(ECluster::Nodes)),
            ..COMMON
        },
        Spec {
            name: "PARTITIONS",
            arity: -2,
            summary: "Returns the buckets with their partitions and replicas.",
            arguments: &[Argument::new("partition", Kind::String).optional()],
            parse: ECluster::parse_partitions,
            ..COMMON
        },
        Spec {
            name: "REMOVE",
            summary: "Moves all replicas away from a node, then removes it from the cluster.",
            parse: |args| Ok(Command::ECluster(ECluster::Remove(parse_id(args)?))),
            ..WITH_NODE_ID
        },
        Spec {
            name: "REPLACE",
            summary: "Readmits a node that lost its disk and was restarted with an empty data directory.",
            parse: |args| Ok(Command::ECluster(ECluster::Replace(parse_id(args)?))),
            ..WITH_NODE_ID
        },
        Spec {
            name: "SCRUB",
            arity: -2,
            summary: "Returns the progress of this node's checksum scan. NOW starts a scan.",
            arguments: &[Argument::token("NOW", "now").optional()],
            parse: ECluster::parse_scrub,
            ..SINCE_0_5
        },
        Spec {
            name: "STATUS",
            summary: "Returns a summary of the cluster's health.",
            parse: |_| Ok(Command::ECluster(ECluster::Status)),
            ..COMMON
        },
        Spec {
            name: "TRANSFER",
            arity: 4,
            summary: "Transfers the leadership of a bucket to another node.",
            arguments: &[
                Argument::new("bucket", Kind::Integer),
                Argument::new("node", Kind::Integer),
            ],
            parse: ECluster::parse_transfer,
            ..COMMON
        },
        Spec {
            name: "WHERE",
            arity: 3,
            summary: "Returns the bucket and the nodes that hold a partition.",
            arguments: &[Argument::new("partition", Kind::String)],
            parse: ECluster::parse_where,
            ..COMMON
        },
    ],
    ..COMMON
};

/// The subcommands of `ECLUSTER`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ECluster {
    /// Returns a summary of the cluster's health.
    Status,
    /// Lists the nodes.
    Nodes,
    /// Lists all buckets with their replicas, or only the bucket of the given partition.
    Partitions(Option<PartitionSelector>),
    /// Returns the leader of each bucket.
    Leaders,
    /// Returns the bucket and the nodes that hold a partition.
    Where(PartitionSelector),
    /// Transfers the leadership of a bucket to another node.
    Transfer {
        /// The zero-based bucket id.
        bucket: u16,
        /// The zero-based id of the node that should become the bucket's leader.
        node: u16,
    },
    /// Lists the subcommands.
    Help,
    /// Returns the progress of this node's scrub (checksum scan), and any corruption that it found.
    Scrub,
    /// Starts a scrub (checksum scan) of this node's data immediately.
    ScrubNow,
    /// Asks to add a node with a new data directory to the cluster.
    Join {
        /// The id of the joining node's data directory.
        incarnation: Uuid,
        /// The zero-based id of an existing node that the joining node should replace, once an operator runs `ECLUSTER
        /// REPLACE`. With `None`, the joining node gets a new id.
        node: Option<u16>,
    },
    /// Lets a new data directory replace the old one of the node with the given id. The new directory must already have
    /// requested that id with `ECLUSTER JOIN`.
    Replace(u16),
    /// Moves all replicas away from the given node.
    Drain(u16),
    /// Undoes `DRAIN`, so that the given node holds replicas again.
    Keep(u16),
    /// Drains the given node, and then removes it from the cluster.
    Remove(u16),
    /// Lists the replica moves in progress.
    Moves,
    /// Pauses replica moves.
    MovesPause,
    /// Resumes replica moves.
    MovesResume,
}

/// Parses a bucket id or a node id.
fn parse_id(args: &mut Args<'_>) -> Result<u16, ParseError> {
    let number = parse_number(&args.word()?).and_then(|number| number.try_into().ok());
    number.ok_or(ParseError::NotInteger)
}

impl ECluster {
    pub(crate) fn parse_partitions(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let selected = if args.is_empty() { None } else { Some(parse_partition(args)?) };
        Ok(Command::ECluster(Self::Partitions(selected)))
    }

    pub(crate) fn parse_where(args: &mut Args<'_>) -> Result<Command, ParseError> {
        Ok(Command::ECluster(Self::Where(parse_partition(args)?)))
    }

    pub(crate) fn parse_scrub(args: &mut Args<'_>) -> Result<Command, ParseError> {
        match args.next_word() {
            None => Ok(Command::ECluster(Self::Scrub)),
            Some(_) if !args.is_empty() => Err(args.wrong_arity()),
            Some(word) if word.eq_ignore_ascii_case(b"NOW") => {
                Ok(Command::ECluster(Self::ScrubNow))
            }
            Some(word) => Err(unknown_option(args.command(), &["NOW"], &word)),
        }
    }

    pub(crate) fn parse_transfer(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let (bucket, node) = (parse_id(args)?, parse_id(args)?);
        Ok(Command::ECluster(Self::Transfer { bucket, node }))
    }

    pub(crate) fn parse_join(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let incarnation = args.uuid("JOIN", "directory id")?;
        let node = if args.is_empty() { None } else { Some(parse_id(args)?) };
        args.finish()?;
        Ok(Command::ECluster(Self::Join { incarnation, node }))
    }

    pub(crate) fn parse_moves(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let query = match args.next_word() {
            None => Self::Moves,
            Some(_) if !args.is_empty() => return Err(args.wrong_arity()),
            Some(word) if word.eq_ignore_ascii_case(b"PAUSE") => Self::MovesPause,
            Some(word) if word.eq_ignore_ascii_case(b"RESUME") => Self::MovesResume,
            Some(word) => {
                let known = &["PAUSE", "RESUME"];
                return Err(unknown_option(args.command(), known, &word));
            }
        };
        Ok(Command::ECluster(query))
    }

    pub(crate) fn encode(self, words: &mut Words) {
        let of_node = |words: &mut Words, name, node: u16| {
            words.keyword(name);
            words.text(node);
        };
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
            Self::Join { incarnation, node } => {
                words.keyword("JOIN");
                words.text(incarnation);
                node.into_iter().for_each(|it| words.text(it));
            }
            Self::Replace(node) => of_node(words, "REPLACE", node),
            Self::Drain(node) => of_node(words, "DRAIN", node),
            Self::Keep(node) => of_node(words, "KEEP", node),
            Self::Remove(node) => of_node(words, "REMOVE", node),
            Self::Moves => words.keyword("MOVES"),
            Self::MovesPause => ["MOVES", "PAUSE"].into_iter().for_each(|word| words.keyword(word)),
            Self::MovesResume => {
                ["MOVES", "RESUME"].into_iter().for_each(|word| words.keyword(word))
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
    fn subcommands_round_trip_and_invalid_ones_are_rejected() {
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
            (
                "ECLUSTER JOIN 00000000-0000-0000-0000-000000000007 2",
                ECluster::Join { incarnation: Uuid::from_u128(7), node: Some(2) },
            ),
            ("ECLUSTER REPLACE 1", ECluster::Replace(1)),
            ("ECLUSTER DRAIN 2", ECluster::Drain(2)),
            ("ECLUSTER KEEP 3", ECluster::Keep(3)),
            ("ECLUSTER REMOVE 4", ECluster::Remove(4)),
            ("ECLUSTER MOVES", ECluster::Moves),
            ("ECLUSTER MOVES pause", ECluster::MovesPause),
            ("ECLUSTER MOVES RESUME", ECluster::MovesResume),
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
        for text in ["ECLUSTER DRAIN", "ECLUSTER DRAIN -1", "ECLUSTER MOVES X", "ECLUSTER JOIN 7"] {
            assert!(parsed(text).is_err(), "{text}");
        }
        assert!(parsed("ECLUSTER SCRUB SOON").is_err() && parsed("ECLUSTER SCRUB NOW 1").is_err());
    }
}
