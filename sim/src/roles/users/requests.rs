//! Draws requests from the command table for permission checks.

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::command::{AnyCommand, Argument, ArgumentKind};

use super::pick;
use crate::oracle::rights::categories::contains;
use crate::oracle::rights::needs::name_of;
use crate::roles::table::{self, Entry, Values};

/// Streams of a run, and others with similar names.
pub(super) const STREAMS: [&str; 11] = [
    "k0-s0", "k0-s1", "k1-s0", "k2-s1", "k3-s2", "k5-s0", "shared", "rare-1", "K0-s0", "k0-s0x",
    "other",
];

const PREFIXES: [&str; 7] = ["k", "k0", "k0-", "k0-s0", "k1-s", "rare-", "sh"];

/// The commands whose permissions depend on their streams. Those with several streams or two forms come twice.
const STREAM_COMMANDS: &str = "EALL EAPPEND EBACKUP EMAPPEND EMAPPEND EPSCAN EPSUB EREAD EREAD ESCAN ESCAN ESEEK ESINFO ESTREAMS \
                               ESUB ESUB ESVER MEMORY PSUBSCRIBE PSUBSCRIBE PUBSUB SUBSCRIBE SUBSCRIBE";

/// Commands besides reads that change neither a server nor the connection.
const HARMLESS: &str = "acl|cat acl|users acl|whoami client|id client|info command|count config|get echo ecluster|status \
                        memory|usage ping pubsub|channels pubsub|numpat pubsub|numsub role select slowlog|get time";

struct Arguments;

impl Values for Arguments {
    fn value(&mut self, draw: &mut Prng, _entry: Entry, argument: &Argument) -> Bytes {
        let (stream, prefix) = (pick(draw, &STREAMS), pick(draw, &PREFIXES));
        let text = match (argument.name, argument.kind) {
            ("stream_id", _) => stream,
            ("prefix", _) => prefix,
            ("channel", _) if draw.chance(3, 4) => return format!("es:stream:{stream}").into(),
            ("channel", _) => pick(draw, &["es:all", "es:partition:0"]),
            ("pattern", _) if draw.chance(3, 4) => {
                return format!("es:stream:{prefix}{}", pick(draw, &["*", "?*", "[a-z]*", ""]))
                    .into();
            }
            ("pattern", _) => pick(draw, &["es:*", "es:stream:*", "es:partition:*", "*"]),
            (
                "partition_key" | "event_id" | "subscription_id" | "database_id" | "directory_id",
                _,
            ) => "00000000-0000-4000-8000-00000000acca",
            ("cursor" | "partition" | "partitions" | "index" | "bucket", _) => "0",
            ("start_version" | "start_sequence", _) => "-",
            ("end_version" | "end_sequence", _) => "+",
            ("version", _) => "any",
            ("protover", _) => "3",
            ("node" | "client_id", _) => "60000",
            (_, ArgumentKind::UnixTime) => "1729247400000",
            (_, ArgumentKind::Integer) => "1",
            _ => "x",
        };
        Bytes::from_static(text.as_bytes())
    }

    fn includes(&mut self, draw: &mut Prng, _entry: Entry, argument: &Argument) -> bool {
        match argument.name {
            "count" => true, // it keeps replies small
            "prefix" => draw.chance(3, 4),
            "fields" => draw.chance(1, 2),
            _ => draw.chance(1, 4),
        }
    }
}

/// A request, which is most likely valid.
pub(super) fn draw(draw: &mut Prng) -> Vec<Bytes> {
    let commands: Vec<&str> = STREAM_COMMANDS.split(' ').collect();
    let command = draw.chance(3, 5).then(|| pick(draw, &commands));
    let is_wanted = |entry: &Entry| command.is_none_or(|name| name == entry.command.name);
    let entry = pick(draw, &table::entries().filter(is_wanted).collect::<Vec<_>>());
    let mut request = entry.draw(draw, &mut Arguments);
    if AnyCommand::from_args(&request).is_err() {
        request = entry.draw(draw, &mut Arguments);
    }
    request
}

/// Whether a request may be sent when it could be allowed.
pub(super) fn is_harmless(request: &[Bytes]) -> bool {
    name_of(request).is_some_and(|name| {
        let is_read =
            contains("read", &name) && !contains("pubsub", &name) && !contains("admin", &name);
        is_read || name.ends_with("|help") || HARMLESS.split(' ').any(|it| it == name)
    })
}
