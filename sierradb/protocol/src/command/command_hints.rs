//! Hints for an unknown command: the command with a similar name, or the SierraDB equivalent of a Redis command.

use std::fmt;

use crate::command::suggest::nearest_keyword;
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

const WRITE_HINT: &str = "SierraDB stores events, not values: append one with EAPPEND <stream_id> <event_name> PAYLOAD <data>";
const READ_HINT: &str = "SierraDB stores events, not values: read a stream with ESCAN <stream_id>";
const DELETE_HINT: &str = "ETRIM removes the oldest events of a stream, ERETAIN does so by age or size, and EERASE erases personal data. To discard all data, restart the server with an empty data directory";
const LIST_HINT: &str = "ESTREAMS 0 lists the streams";
const LENGTH_HINT: &str =
    "ESVER <stream_id> returns the version of the last event; versions start at 0";
const WAIT_HINT: &str =
    "to wait for events, use EREAD STREAMS <stream_id> FROM <version> BLOCK 4000";
const GROUP_HINT: &str = "EGROUP HELP lists the commands for consumer groups";
const PUBLISH_HINT: &str = "EAPPEND <stream_id> <event_name> PAYLOAD <data> stores an event and sends it to all subscribers";
const SCRIPT_HINT: &str = "scripts are not supported: use EMAPPEND for atomic appends and EXPECTED_VERSION for conditions";
const SHUTDOWN_HINT: &str = "stop the server with Ctrl-C or SIGTERM; no acknowledged event is lost";
const SAVE_HINT: &str = "every acknowledged event is already on disk";

/// Common Redis commands that are not supported, grouped by their hint.
const HINTS: [(&[&str], &str); 11] = [
    (
        &[
            "APPEND", "DECR", "DECRBY", "GETSET", "HINCRBY", "HMSET", "HSET", "INCR", "INCRBY",
            "JSON.SET", "LPUSH", "MSET", "RPUSH", "SADD", "SET", "SETEX", "SETNX", "XADD", "ZADD",
        ],
        WRITE_HINT,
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
        READ_HINT,
    ),
    (
        &[
            "DEL", "EXPIRE", "FLUSHALL", "FLUSHDB", "GETDEL", "HDEL", "PEXPIRE", "UNLINK", "XDEL",
            "XTRIM",
        ],
        DELETE_HINT,
    ),
    (&["KEYS", "RANDOMKEY", "SCAN"], LIST_HINT),
    (
        &["EXISTS", "HLEN", "LLEN", "SCARD", "STRLEN", "TTL", "TYPE", "XINFO", "XLEN", "ZCARD"],
        LENGTH_HINT,
    ),
    (&["BLPOP", "BRPOP", "LPOP", "MONITOR", "RPOP", "XREAD"], WAIT_HINT),
    (&["XACK", "XAUTOCLAIM", "XCLAIM", "XGROUP", "XPENDING", "XREADGROUP"], GROUP_HINT),
    (&["PUBLISH", "SPUBLISH"], PUBLISH_HINT),
    (&["EVAL", "EVALSHA", "FCALL", "FUNCTION", "SCRIPT"], SCRIPT_HINT),
    (&["BGREWRITEAOF", "BGSAVE", "LASTSAVE", "SAVE", "WAIT", "WAITAOF"], SAVE_HINT),
    (&["SHUTDOWN"], SHUTDOWN_HINT),
];

impl CommandNote {
    pub(crate) fn for_unknown(name: &[u8]) -> Self {
        let is_it = |known: &&str| known.as_bytes().eq_ignore_ascii_case(name);
        let instead = HINTS.iter().find(|(names, _)| names.iter().any(is_it));
        match (instead, nearest_keyword(name, COMMANDS.iter().map(|spec| spec.name))) {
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
            let note = CommandNote::for_unknown(word.as_bytes());
            assert_eq!(note, CommandNote::DidYouMean(command), "{word}");
        }
        for word in ["", "FOO", "A  +PONG", "é", "HELP"] {
            assert_eq!(CommandNote::for_unknown(word.as_bytes()), CommandNote::None, "{word}");
        }
    }

    #[test]
    fn unsupported_redis_commands_suggest_an_alternative() {
        assert_eq!(
            refused("keys *"),
            "ERR unknown command 'keys', with args beginning with: '*' (ESTREAMS 0 lists the streams)"
        );
        for (names, text) in HINTS {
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
