//! Generates random requests from the command table, for testing permission checks.

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::command::{AnyCommand, Argument, ArgumentKind};

use super::pick;
use crate::oracle::rights::Access;
use crate::oracle::rights::categories::contains;
use crate::oracle::rights::needs::name_of;
use crate::oracle::rights::user::User;
use crate::roles::table::{self, Entry, Values};
use crate::roles::words;

/// Stream names that the workload uses, and similar names that test pattern matching.
pub(super) const STREAMS: [&str; 11] = [
    "k0-s0", "k0-s1", "k1-s0", "k2-s1", "k3-s2", "k5-s0", "shared", "rare-1", "K0-s0", "k0-s0x",
    "other",
];

pub(super) const PREFIXES: [&str; 7] = ["k", "k0", "k0-", "k0-s0", "k1-s", "rare-", "sh"];

/// The commands whose permissions depend on stream names. Commands with several streams or two forms are listed twice,
/// so that they are picked more often.
const STREAM_COMMANDS: &str = "EALL EALL EAPPEND EBACKUP EGROUP EMAPPEND EMAPPEND EPSCAN EPSUB EREAD EREAD ESCAN ESCAN ESEEK ESINFO ESTREAMS \
                               ESUB ESUB ESVER EWRITE MEMORY PSUBSCRIBE PSUBSCRIBE PUBSUB SUBSCRIBE SUBSCRIBE EERASE EERASURE ERETAIN ETRIM";

/// Commands outside the `read` ACL category that have no side effects on the server or the connection.
const HARMLESS: &str = "acl|cat acl|users acl|whoami client|id client|info command|count config|get echo ecluster|status \
                        memory|usage ping pubsub|channels pubsub|numpat pubsub|numsub role select slowlog|get time";

/// A position that no partition or stream reaches.
const FAR: &str = "1000000000";

struct Arguments;

impl Values for Arguments {
    fn value(&mut self, draw: &mut Prng, _entry: Entry, argument: &Argument) -> Bytes {
        let (stream, prefix) = (pick(draw, &STREAMS), pick(draw, &PREFIXES));
        let text = match (argument.name, argument.kind) {
            ("stream_id" | "name", _) => stream,
            ("prefix" | "text", _) => prefix,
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
            ("version", ArgumentKind::String) => "exists",
            ("position", ArgumentKind::String) => "000000000000000000000000000000000000",
            ("protover", _) => "3",
            ("node" | "client_id", _) => "60000",
            (_, ArgumentKind::UnixTime) => "1729247400000",
            (_, ArgumentKind::Integer) => "1",
            _ => "x",
        };
        Bytes::from_static(text.as_bytes())
    }

    fn includes(&mut self, draw: &mut Prng, entry: Entry, argument: &Argument) -> bool {
        match argument.name {
            _ if entry.is_about_order(argument) => false,
            "count" => true, // it keeps replies small
            "prefix" | "text" => draw.chance(3, 4),
            "fields" | "filter" | "condition" => draw.chance(1, 2),
            _ => draw.chance(1, 4),
        }
    }
}

/// Generates a random request, which is usually valid.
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

/// Generates a request whose permissions depend on its filter, condition or stream. Prefers stream prefixes that `user`
/// may read.
pub(super) fn draw_filtered(draw: &mut Prng, user: &User) -> Vec<Bytes> {
    let readable: Vec<&str> =
        PREFIXES.into_iter().filter(|it| user.may_read_all_from(it.as_bytes())).collect();
    let mut prefix = || {
        let any = pick(draw, &PREFIXES);
        draw.pick(&readable).copied().filter(|_| draw.chance(2, 3)).unwrap_or(any)
    };
    let (first, second, other) = (prefix(), prefix(), pick(draw, &STREAMS));
    let own =
        STREAMS.into_iter().find(|it| user.may(Access::Append, it.as_bytes())).unwrap_or(other);
    let lines = [
        format!("EALL 0 PREFIX {first} PREFIX {second} COUNT 2"),
        format!("EALL 0 PREFIX {first} OR NAME Event0 COUNT 2"),
        format!("EREAD KEY {other} PREFIX {first} OR PREFIX {second} COUNT 2"),
        format!("EREAD PARTITIONS * FROM 0 PREFIX {first} PREFIX {second} COUNT 2"),
        format!("EPSUB * PREFIX {first} PREFIX {second}"),
        format!("EERASE STREAM {own}"),
        // The conditions refer to the unreachable position `FAR`, so these writes store nothing even if they are
        // permitted.
        format!(
            "EWRITE * KEY {own} CHECK PREFIX {first} PREFIX {second} FROM {FAR} EVENT {own} Denied"
        ),
        format!("EWRITE * KEY {own} CHECK STREAM {other} {FAR} EVENT {own} Denied"),
        format!("EWRITE * KEY {own} CHECK TAG a FROM {FAR} EVENT {own} Denied"),
    ];
    words(draw.pick(&lines).map_or("PING", String::as_str))
}

/// Returns whether a request has no side effects, so that it is safe to send even if it is permitted.
pub(super) fn is_harmless(request: &[Bytes]) -> bool {
    name_of(request).is_some_and(|name| {
        let is_read =
            contains("read", &name) && !contains("pubsub", &name) && !contains("admin", &name);
        is_read
            || request.iter().any(|it| it == FAR)
            || name.ends_with("|help")
            || HARMLESS.split(' ').any(|it| it == name)
    })
}

#[cfg(test)]
mod tests {
    use sierradb_protocol::command::{Needs, Profile};

    use super::*;
    use crate::oracle::rights::needs::needs;

    #[test]
    fn every_command_with_stream_permissions_is_modelled_and_drawn_often() {
        let draw = &mut Prng::new(0);
        for entry in table::entries().flat_map(|entry| [entry; 20]) {
            let request = entry.draw(draw, &mut Arguments);
            let Ok(command) = AnyCommand::from_args(&request) else { continue };
            if !matches!(Profile::of(&command).needs, Needs::Nothing) {
                let name = entry.command.name;
                assert!(needs(&request).unwrap().len() > 1, "add {request:?} to `stream_needs`");
                assert!(
                    STREAM_COMMANDS.split(' ').any(|it| it == name),
                    "add {name} to `STREAM_COMMANDS`"
                );
            }
        }
    }
}
