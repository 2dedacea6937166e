//! Fuzzes the decoding of RESP requests.

use bytes::Bytes;
use sierradb_net::{AuthState, Decoder, ProtocolError};
use sierradb_protocol::Word;

/// A small request size limit, so that the fuzzer reaches it.
const MAX_REQUEST_BYTES: usize = 4096;

/// Decodes the input as bytes from a client. The first byte selects the chunk size and the authentication state.
///
/// # Panics
///
/// Panics if the requests depend on the chunk size or hold more bytes than were sent, or if decoding continues after an
/// error.
pub fn resp_decode(bytes: &[u8]) {
    let Some((first, sent)) = bytes.split_first() else { return };
    let access = if first & 0x80 == 0 { AuthState::Granted } else { AuthState::BeforeAuth };
    let piece = usize::from(first & 0x7f) + 1;
    let whole = decode(&[sent], access);
    let pieces: Vec<_> = sent.chunks(piece).collect();
    assert_eq!(decode(&pieces, access), whole, "pieces of {piece} bytes");
    let (requests, _) = whole;
    let held = requests.iter().flatten().fold(0, |sum, word| sum + word.len());
    assert!(held <= sent.len(), "{held} bytes out of {}", sent.len());
    assert!(requests.iter().all(|request| !request.is_empty()), "empty requests are skipped");
}

fn decode(pieces: &[&[u8]], access: AuthState) -> (Vec<Vec<Bytes>>, Option<ProtocolError>) {
    let mut decoder = Decoder::new(MAX_REQUEST_BYTES);
    decoder.set_auth_state(access);
    let mut requests = Vec::new();
    for piece in pieces {
        decoder.input().extend_from_slice(piece);
        loop {
            match decoder.next() {
                Ok(Some(request)) => requests.push(request.words().map(Word::to_bytes).collect()),
                Ok(None) => break,
                Err(error) => {
                    assert_eq!(decoder.next(), Err(error), "an error is the end");
                    return (requests, Some(error));
                }
            }
        }
    }
    (requests, None)
}
