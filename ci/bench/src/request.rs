//! Encodes the benchmark's requests as SierraDB or Redis commands.

use crate::node::Product;

pub(crate) const PAYLOAD_BYTES: usize = 256;
pub(crate) const PAYLOAD: &str = match str::from_utf8(&[b'x'; PAYLOAD_BYTES]) {
    Ok(text) => text,
    Err(_) => unreachable!(),
};
pub(crate) const EVENT_NAME: &str = "Happened";
/// The timestamp part of the Redis entry ids that encode a stream version. It is later than the timestamp of any id
/// that Redis generates.
const VERSIONED_ID_MILLIS: u64 = 9_999_999_999_999;

/// A request that both SierraDB and Redis have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Append,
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

impl Operation {
    /// Returns the command that performs the operation on `stream`.
    pub(crate) fn line(self, product: Product, stream: &str) -> String {
        use Product::{Redis, SierraDb};
        match (product, self) {
            (SierraDb, Self::Append) => format!("EAPPEND {stream} {EVENT_NAME} PAYLOAD {PAYLOAD}"),
            (Redis, Self::Append) => format!("XADD {stream} * {EVENT_NAME} {PAYLOAD}"),
            (SierraDb, Self::AppendAfter { version }) => {
                format!(
                    "EAPPEND {stream} {EVENT_NAME} EXPECTED_VERSION {version} PAYLOAD {PAYLOAD}"
                )
            }
            (Redis, Self::AppendAfter { version }) => {
                format!(
                    "XADD {stream} {VERSIONED_ID_MILLIS}-{} {EVENT_NAME} {PAYLOAD}",
                    version + 1
                )
            }
            (SierraDb, Self::Scan { count }) => format!("ESCAN {stream} - + COUNT {count}"),
            (Redis, Self::Scan { count }) => format!("XRANGE {stream} - + COUNT {count}"),
            (SierraDb, Self::Latest { count }) => format!("ESCAN {stream} + - COUNT {count}"),
            (Redis, Self::Latest { count }) => format!("XREVRANGE {stream} + - COUNT {count}"),
            (SierraDb, Self::Load) => format!("ESCAN {stream} - +"),
            (SierraDb, Self::LoadFields) => {
                format!("ESCAN {stream} - + FIELDS 3 stream_version event_name payload")
            }
            (Redis, Self::Load | Self::LoadFields) => format!("XRANGE {stream} - +"),
            (SierraDb, Self::Head) => format!("ESVER {stream}"),
            (Redis, Self::Head) => format!("XLEN {stream}"),
            _ => unreachable!("{product:?} does not speak RESP"),
        }
    }
}

/// Encodes the words of `line` as a RESP array of bulk strings.
pub(crate) fn command(line: &str) -> Vec<u8> {
    let words = Vec::from_iter(line.split_ascii_whitespace());
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend_from_slice(format!("${}\r\n{word}\r\n", word.len()).as_bytes());
    }
    bytes
}

/// An encoded request with gaps of `LEN` bytes. Filling them costs much less than encoding each request.
pub(crate) struct Template<const LEN: usize> {
    bytes: Vec<u8>,
    gap_offsets: Vec<usize>,
}

impl<const LEN: usize> Template<LEN> {
    /// `line` puts its argument wherever the command has a gap.
    pub(crate) fn new(line: impl Fn(&str) -> String) -> Self {
        let gap = "?".repeat(LEN);
        let bytes = command(&line(&gap));
        let text = String::from_utf8_lossy(&bytes);
        let gap_offsets = text.match_indices(&gap).map(|(offset, _)| offset).collect();
        Self { bytes, gap_offsets }
    }

    /// Appends the request to `out`, with `word` in each gap.
    pub(crate) fn write(&self, word: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&self.bytes);
        for offset in &self.gap_offsets {
            out[start + offset..][..LEN].copy_from_slice(word);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_an_array_of_bulk_strings() {
        assert_eq!(command("ESVER  s7"), b"*2\r\n$5\r\nESVER\r\n$2\r\ns7\r\n");
    }

    #[test]
    fn a_template_fills_each_gap_of_the_last_request() {
        let (template, mut out) = (Template::<2>::new(|it| format!("A {it} b:{it}")), Vec::new());
        template.write(b"11", &mut out);
        template.write(b"22", &mut out);
        assert_eq!(out, [command("A 11 b:11"), command("A 22 b:22")].concat());
    }
}
