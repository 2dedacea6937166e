//! Encodes the benchmark's requests as SierraDB or Redis commands.

pub(crate) const PAYLOAD_BYTES: usize = 256;
pub(crate) const APPEND: Operation = Operation::Append { payload_bytes: PAYLOAD_BYTES };
pub(crate) const EVENT_NAME: &str = "Happened";
/// The timestamp part of the Redis entry ids that encode a stream version. It is later than the timestamp of any id
/// that Redis generates.
const VERSIONED_ID_MILLIS: u64 = 9_999_999_999_999;

/// The command set that a server understands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    SierraDb,
    Redis,
}

/// A benchmark operation, independent of the command set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Append {
        payload_bytes: usize,
    },
    /// Appends one event with `version` as the expected version. For Redis, the new version is encoded in the entry id,
    /// and `XADD` rejects an id that is not greater than the stream's last id.
    AppendAfter {
        version: u64,
    },
    /// Reads the first events of a stream.
    Scan {
        count: u64,
    },
    /// Reads the last events of a stream, newest first.
    Latest {
        count: u64,
    },
    /// Reads a whole stream of up to 100 events.
    Load,
    /// Like `Load`, but returns only the three values per event that Redis returns.
    LoadFields,
    /// Asks for the version or the length of a stream.
    Head,
}

/// Returns the command name and arguments that perform the operation `question` on `stream`.
pub(crate) fn arguments(kind: Kind, question: Operation, stream: &str) -> Vec<String> {
    use Kind::{Redis, SierraDb};
    let payload = |bytes| "x".repeat(bytes);
    let line = match (kind, question) {
        (SierraDb, Operation::Append { payload_bytes }) => {
            format!("EAPPEND {stream} {EVENT_NAME} PAYLOAD {}", payload(payload_bytes))
        }
        (Redis, Operation::Append { payload_bytes }) => {
            format!("XADD {stream} * {EVENT_NAME} {}", payload(payload_bytes))
        }
        (SierraDb, Operation::AppendAfter { version }) => {
            let payload = payload(PAYLOAD_BYTES);
            format!("EAPPEND {stream} {EVENT_NAME} EXPECTED_VERSION {version} PAYLOAD {payload}")
        }
        (Redis, Operation::AppendAfter { version }) => {
            let (next, payload) = (version + 1, payload(PAYLOAD_BYTES));
            format!("XADD {stream} {VERSIONED_ID_MILLIS}-{next} {EVENT_NAME} {payload}")
        }
        (SierraDb, Operation::Scan { count }) => format!("ESCAN {stream} - + COUNT {count}"),
        (Redis, Operation::Scan { count }) => format!("XRANGE {stream} - + COUNT {count}"),
        (SierraDb, Operation::Latest { count }) => format!("ESCAN {stream} + - COUNT {count}"),
        (Redis, Operation::Latest { count }) => format!("XREVRANGE {stream} + - COUNT {count}"),
        (SierraDb, Operation::Load) => format!("ESCAN {stream} - +"),
        (SierraDb, Operation::LoadFields) => {
            format!("ESCAN {stream} - + FIELDS 3 stream_version event_name payload")
        }
        (Redis, Operation::Load | Operation::LoadFields) => format!("XRANGE {stream} - +"),
        (SierraDb, Operation::Head) => format!("ESVER {stream}"),
        (Redis, Operation::Head) => format!("XLEN {stream}"),
    };
    line.split(' ').map(str::to_owned).collect()
}

/// Returns the RESP request that performs the operation `question` on `stream`.
pub(crate) fn encode(kind: Kind, question: Operation, stream: &str) -> Vec<u8> {
    command(&arguments(kind, question, stream))
}

/// Encodes a command and its arguments as a RESP array of bulk strings.
pub(crate) fn command(arguments: &[impl AsRef<str>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", arguments.len()).into_bytes();
    for argument in arguments.iter().map(AsRef::as_ref) {
        bytes.extend_from_slice(format!("${}\r\n{argument}\r\n", argument.len()).as_bytes());
    }
    bytes
}

/// An encoded request with a `LEN`-byte placeholder, which is overwritten instead of encoding a request per stream.
pub(crate) struct Template<const LEN: usize> {
    pub(crate) bytes: Vec<u8>,
    gap_offset: usize,
}

impl<const LEN: usize> Template<LEN> {
    pub(crate) fn new(encode: impl Fn(&str) -> Vec<u8>) -> Self {
        let bytes = encode(&"?".repeat(LEN));
        Self { gap_offset: bytes.iter().take_while(|byte| **byte != b'?').count(), bytes }
    }

    pub(crate) fn with(&mut self, word: &[u8; LEN]) -> &[u8] {
        let gap = self.bytes.get_mut(self.gap_offset..self.gap_offset + LEN);
        gap.expect("`new` found the placeholder").copy_from_slice(word);
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_an_array_of_bulk_strings() {
        let wanted =
            b"*5\r\n$7\r\nEAPPEND\r\n$2\r\ns7\r\n$8\r\nHappened\r\n$7\r\nPAYLOAD\r\n$3\r\nxxx\r\n";
        assert_eq!(encode(Kind::SierraDb, Operation::Append { payload_bytes: 3 }, "s7"), wanted);
    }
}
