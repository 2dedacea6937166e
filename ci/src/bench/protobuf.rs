//! Writes and counts length-delimited Protocol Buffers fields, which is all that the gRPC benchmarks need.

use super::request::PAYLOAD_BYTES;
use prost::{decode_length_delimiter, encode_length_delimiter};

const VARINT: usize = 0;
const DELIMITED: usize = 2;

/// Encodes a field that holds bytes, a string or a message.
pub(super) fn field(number: usize, value: impl AsRef<[u8]>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for varint in [number << 3 | DELIMITED, value.as_ref().len()] {
        encode_length_delimiter(varint, &mut bytes).expect("a vector grows as needed");
    }
    bytes.extend_from_slice(value.as_ref());
    bytes
}

/// Counts the values of `PAYLOAD_BYTES` at `path`, a list of nested field numbers. Returns `None` if the message is
/// malformed or has a fixed-width field.
pub(super) fn count_payloads(mut message: &[u8], path: &[usize]) -> Option<usize> {
    let Some((number, inner)) = path.split_first() else {
        return Some(usize::from(message.len() == PAYLOAD_BYTES));
    };
    let mut count = 0;
    while !message.is_empty() {
        let key = decode_length_delimiter(&mut message).ok()?;
        let varint = decode_length_delimiter(&mut message).ok()?;
        match key & 7 {
            VARINT => {}
            DELIMITED => {
                let value = message.split_off(..varint)?;
                if key >> 3 == *number {
                    count += count_payloads(value, inner)?;
                }
            }
            _ => return None,
        }
    }
    Some(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_payloads_at_the_path_are_counted() {
        assert_eq!(field(2, "ab"), b"\x12\x02ab");
        let event = field(3, [0; PAYLOAD_BYTES]);
        let varint = vec![0x10, 0x96, 0x01];
        let message =
            [varint, field(1, &event), field(4, &event), field(1, field(3, "x"))].concat();
        assert_eq!(count_payloads(&message, &[1, 3]), Some(1));
        assert_eq!(count_payloads(&message[..100], &[1, 3]), None);
    }
}
