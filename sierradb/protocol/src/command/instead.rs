//! Hints for an unknown command: the command with a similar name, or the SierraDB equivalent of a Redis command.

use std::fmt;

use crate::command::suggest::nearest;
use crate::command::table::COMMANDS;

/// A hint that is appended to the error for an unknown command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandNote {
    /// No hint.
    None,
    /// Suggests a command with a similar name.
    DidYouMean(&'static str),
    /// Describes the SierraDB alternative to an unsupported Redis command.
    Instead(&'static str),
}

const WRITES: &str = "SierraDB stores events, not values: append one with EAPPEND <stream_id> <event_name> PAYLOAD <data>";
const READS: &str = "SierraDB stores events, not values: read a stream with ESCAN <stream_id>";
const DELETES: &str = "ETRIM removes the oldest events of a stream, ERETAIN does so by age or size, and EERASE erases personal data. To discard all data, restart the server with an empty data directory";
const LISTS: &str = "ESTREAMS 0 lists the streams";
const LENGTH: &str = "ESVER <stream_id> returns the version of the last event; versions start at 0";
const WAITS: &str = "to wait for events, use EREAD STREAMS <stream_id> FROM <version> BLOCK 4000";
const GROUPS: &str = "EGROUP HELP lists the commands for consumer groups";
const PUBLISHES: &str = "EAPPEND <stream_id> <event_name> PAYLOAD <data> stores an event and sends it to all subscribers";
const SCRIPTS: &str = "scripts are not supported: use EMAPPEND for atomic appends and EXPECTED_VERSION for conditions";
const STOPS: &str = "stop the server with Ctrl-C or SIGTERM; no acknowledged event is lost";
const SAVES: &str = "every acknowledged event is already on disk";

/// Common Redis commands that are not supported, grouped by their hint.
const INSTEAD: [(&[&str], &str); 11] = [
    (
        &[
            "APPEND", "DECR", "DECRBY", "GETSET", "HINCRBY", "HMSET", "HSET", "INCR", "INCRBY",
            "JSON.SET", "LPUSH", "MSET", "RPUSH", "SADD", "SET", "SETEX", "SETNX", "XADD", "ZADD",
        ],
        WRITES,
    ),
    (
        &[
            "GET",
            "GETRANGE",
            "HGET",
            "HGETALL",
            "HMGET",
            "JSON.GET",
            "LRANGE",
            "MGET",
            "SMEMBERS",
            "XRANGE",
            "XREVRANGE",
            "ZRANGE",
        ],
        READS,
    ),
    (
        &[
            "DEL", "EXPIRE", "FLUSHALL", "FLUSHDB", "GETDEL", "HDEL", "PEXPIRE", "UNLINK", "XDEL",
            "XTRIM",
        ],
        DELETES,
    ),
    (&["KEYS", "RANDOMKEY", "SCAN"], LISTS),
    (
        &["EXISTS", "HLEN", "LLEN", "SCARD", "STRLEN", "TTL", "TYPE", "XINFO", "XLEN", "ZCARD"],
        LENGTH,
    ),
    (&["BLPOP", "BRPOP", "LPOP", "MONITOR", "RPOP", "XREAD"], WAITS),
    (&["XACK", "XAUTOCLAIM", "XCLAIM", "XGROUP", "XPENDING", "XREADGROUP"], GROUPS),
    (&["PUBLISH", "SPUBLISH"], PUBLISHES),
    (&["EVAL", "EVALSHA", "FCALL", "FUNCTION", "SCRIPT"], SCRIPTS),
    (&["BGREWRITEAOF", "BGSAVE", "LASTSAVE", "SAVE", "WAIT", "WAITAOF"], SAVES),
    (&["SHUTDOWN"], STOPS),
];

impl CommandNote {
    /// Returns the hint for the unknown command `name`.
    pub(crate) fn of(name: &[u8]) -> Self {
        let is_it = |known: &&str| known.as_bytes().eq_ignore_ascii_case(name);
        let instead = INSTEAD.iter().find(|(names, _)| names.iter().any(is_it));
        match (instead, nearest(name, COMMANDS.iter().map(|spec| spec.name))) {
            (Some((_, text)), _) => Self::Instead(text),
            (None, Some(near)) => Self::DidYouMean(near),
            (None, None) => Self::None,
        }
    }
}

impl fmt::Display for CommandNote {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => Ok(()),
            Self::DidYouMean(command) => write!(formatter, "(did you mean {command}?)"),
            Self::Instead(text) => write!(formatter, "({text})"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::table::find;
    use crate::command::test_support::refused;

    #[test]
    fn a_typo_suggests_the_nearest_command() {
        for (word, command) in [
            ("EAPEND", "EAPPEND"),
            ("eappned", "EAPPEND"),
            ("E-APPEND", "EAPPEND"),
            ("ESCNA", "ESCAN"),
            ("SUBSCIRBE", "SUBSCRIBE"),
        ] {
            assert_eq!(
                CommandNote::of(word.as_bytes()),
                CommandNote::DidYouMean(command),
                "{word}"
            );
        }
        for word in ["", "FOO", "A  +PONG", "é", "HELP"] {
            assert_eq!(CommandNote::of(word.as_bytes()), CommandNote::None, "{word}");
        }
    }

    #[test]
    fn unsupported_redis_commands_suggest_an_alternative() {
        assert_eq!(
            refused("keys *"),
            "ERR unknown command 'keys', with args beginning with: '*' (ESTREAMS 0 lists the streams)"
        );
        for (names, text) in INSTEAD {
            assert!(names.is_sorted(), "{names:?}");
            for name in names {
                assert!(find(name.as_bytes()).is_none(), "{name} is a command");
            }
            let named = text.split(' ').filter(|word| {
                word.len() > 3
                    && word.starts_with('E')
                    && word.bytes().all(|byte| byte.is_ascii_uppercase())
            });
            for command in named {
                assert!(find(command.as_bytes()).is_some(), "{command} is no command");
            }
        }
    }
}
