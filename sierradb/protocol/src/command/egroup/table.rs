//! The entries of `EGROUP` and its subcommands in the command table.

use super::{EGroup, GroupCreate, GroupRead, group};
use crate::command::arguments::{BLOCK, COUNT, FROM, STREAM_ID};
use crate::command::escan::FIELDS;
use crate::command::filter_options::FILTER;
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, HELP, Spec};

const GROUP: Argument = Argument::new("group", Kind::String);
const PARTITION: Argument = Argument::new("partition", Kind::Integer);
const DELIVERY: Argument = Argument::new("delivery", Kind::Integer);
const SEQUENCE: Argument = Argument::new("sequence", Kind::Integer);
const NEXT: Argument = Argument::new("next", Kind::Integer);

const READS: Spec =
    Spec { flags: &[Flag::ReadOnly], group: "subscription", since: "0.6.0", arity: 3, ..BASE };
const WRITES: Spec = Spec { flags: &[Flag::Write, Flag::Repeatable], ..READS };

pub(in crate::command) const SPEC: Spec = Spec {
    name: "EGROUP",
    arity: -2,
    flags: &[Flag::Repeatable],
    summary: "Manages consumer groups, which deliver each event at least once to one of several workers.",
    examples: &[
        "EGROUP CREATE mailer FROM 0 PREFIX order- NAME OrderPlaced",
        "EGROUP READ mailer worker-1 COUNT 10",
        "EGROUP LIST",
    ],
    subcommands: &[
        Spec {
            name: "ACK",
            arity: 6,
            summary: "Marks the events of a batch before a sequence as done, and renews the lease if some are left.",
            arguments: &[GROUP, PARTITION, DELIVERY, NEXT],
            parse_any: Some(EGroup::parse_ack),
            ..WRITES
        },
        Spec {
            name: "CREATE",
            arity: -3,
            summary: "Creates a group, unless it exists with the same arguments.",
            arguments: &[
                GROUP,
                Argument { optional: false, ..FROM },
                Argument::option("LEASE", "milliseconds", Kind::Integer),
                Argument::option("TRIES", "tries", Kind::Integer),
                FILTER,
            ],
            parse_any: Some(GroupCreate::parse),
            ..WRITES
        },
        Spec {
            name: "DELETE",
            summary: "Deletes a group with its positions and parked streams.",
            arguments: &[GROUP],
            parse_any: Some(|args| Ok(EGroup::Delete(group(args)?).into())),
            ..WRITES
        },
        Spec { since: READS.since, parse_any: Some(|_| Ok(EGroup::Help.into())), ..HELP },
        Spec {
            name: "INFO",
            summary: "Describes a group and its progress in each partition.",
            arguments: &[GROUP],
            parse_any: Some(|args| Ok(EGroup::Info(group(args)?).into())),
            ..READS
        },
        Spec {
            name: "LIST",
            arity: 2,
            summary: "Lists the groups whose events the user may read.",
            parse_any: Some(|_| Ok(EGroup::List.into())),
            ..READS
        },
        Spec {
            name: "PARK",
            arity: 7,
            summary: "Ends a delivery at an event that failed, and holds back its stream until RETRY.",
            arguments: &[
                GROUP,
                PARTITION,
                DELIVERY,
                SEQUENCE,
                Argument::new("reason", Kind::String),
            ],
            parse_any: Some(EGroup::parse_park),
            ..WRITES
        },
        Spec {
            name: "PARKED",
            summary: "Lists the parked streams of a group.",
            arguments: &[GROUP],
            parse_any: Some(|args| Ok(EGroup::Parked(group(args)?).into())),
            ..READS
        },
        Spec {
            name: "READ",
            arity: -4,
            also_in: &["read", "blocking"],
            summary: "Takes the next batch of events of one partition, under a lease.",
            arguments: &[GROUP, Argument::new("consumer", Kind::String), COUNT, BLOCK, FIELDS],
            parse_any: Some(GroupRead::parse),
            ..WRITES
        },
        Spec {
            name: "RELEASE",
            arity: 6,
            summary: "Marks the events of a batch before a sequence as done, and gives the others back.",
            arguments: &[GROUP, PARTITION, DELIVERY, NEXT],
            parse_any: Some(EGroup::parse_release),
            ..WRITES
        },
        Spec {
            name: "RETRY",
            arity: -3,
            summary: "Delivers the waiting events of all parked streams, or of one.",
            arguments: &[
                GROUP,
                Argument::new(
                    "stream",
                    Kind::Block(&[
                        PARTITION,
                        STREAM_ID,
                        Argument::option("FROM", "version", Kind::Integer),
                    ]),
                )
                .optional(),
            ],
            parse_any: Some(EGroup::parse_retry),
            ..WRITES
        },
        Spec {
            name: "WAIT",
            arity: 6,
            also_in: &["blocking"],
            summary: "Waits until a group has finished an event.",
            arguments: &[GROUP, PARTITION, SEQUENCE, Argument::new("milliseconds", Kind::Integer)],
            parse_any: Some(EGroup::parse_wait),
            ..READS
        },
    ],
    ..READS
};
