//! Fuzzes the decoding of RESP replies, as the command line tools do it.

use sierradb_net::{InvalidReply, ReplyDecoder};
use sierradb_protocol::Value;

/// A small reply size limit, so that the fuzzer reaches it.
const MAX_REPLY_BYTES: usize = 1024;

/// Decodes the input as bytes from a server. The first byte selects the chunk size.
///
/// # Panics
///
/// Panics if the replies depend on the chunk size, or if decoding continues after an error.
pub fn reply_decode(bytes: &[u8]) {
    let Some((first, sent)) = bytes.split_first() else { return };
    let piece = usize::from(*first) + 1;
    assert_eq!(decode(sent, piece), decode(sent, usize::MAX), "pieces of {piece} bytes");
}

fn decode(sent: &[u8], piece: usize) -> (Vec<Value>, Option<InvalidReply>) {
    let (mut decoder, mut replies) = (ReplyDecoder::new(MAX_REPLY_BYTES), Vec::new());
    for piece in sent.chunks(piece) {
        decoder.input().extend_from_slice(piece);
        loop {
            match decoder.next_reply() {
                Ok(Some(reply)) => replies.push(reply),
                Ok(None) => break,
                Err(error) => {
                    assert_eq!(decoder.next_reply(), Err(error), "an error is the end");
                    return (replies, Some(error));
                }
            }
        }
    }
    (replies, None)
}
