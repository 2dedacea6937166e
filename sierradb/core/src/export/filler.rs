//! Generates the filler that replaces redacted data. Filler is as long as the data it replaces, and equal data gets
//! equal filler.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The filler alphabet. It has no zero byte, so filler never makes a sector look unwritten.
const LETTERS: &[u8; 64] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_";

/// Generates filler from a secret key, which prevents guessing short contents. Discard the key after use.
#[derive(Clone, Copy)]
pub struct Filler {
    key: u64,
}

impl Filler {
    /// Creates a generator. Equal contents get equal filler only under the same key.
    pub fn new(key: u64) -> Self {
        Self { key }
    }

    /// Returns the filler for `content`. All-zero content is kept, because it reveals nothing and the log stores it
    /// specially.
    pub(crate) fn replace(&self, content: &[u8]) -> Vec<u8> {
        if content.iter().all(|byte| *byte == 0) {
            return content.to_vec();
        }
        self.generate_letters(xxh3_64(content), content.len())
    }

    /// Returns the hash of the filler for some content, given only that content's hash and length.
    pub fn hash_of(&self, content_xxh3: u64, len: usize) -> u64 {
        let is_zeros = content_xxh3 == xxh3_64(&vec![0; len]);
        if is_zeros { content_xxh3 } else { xxh3_64(&self.generate_letters(content_xxh3, len)) }
    }

    fn generate_letters(&self, content_xxh3: u64, len: usize) -> Vec<u8> {
        let mut letters = Vec::with_capacity(len.next_multiple_of(size_of::<u64>()));
        let mut block = 0_u64;
        while letters.len() < len {
            let drawn =
                xxh3_64_with_seed(&(content_xxh3 ^ block.rotate_left(32)).to_le_bytes(), self.key);
            let letter = |byte: u8| LETTERS.get(usize::from(byte % 64)).copied().unwrap_or(b'.');
            letters.extend(drawn.to_le_bytes().map(letter));
            block += 1;
        }
        letters.truncate(len);
        letters
    }
}

/// Returns letters to replace a secret of this length. They do not depend on the secret, so they need no key.
pub(super) fn letters_for_secret(len: usize) -> Vec<u8> {
    Filler::new(0).generate_letters(0, len)
}

/// Overwrites all non-zero bytes of unidentified data with `#`. Zeros are kept, because recovery uses them to
/// distinguish a torn write from corruption.
pub(super) fn mask_nonzero(bytes: &mut [u8]) {
    bytes.iter_mut().filter(|byte| **byte != 0).for_each(|byte| *byte = b'#');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filler_is_deterministic_and_as_long_as_the_content() {
        let filler = Filler::new(7);
        for len in [1, 7, 8, 9, 1000] {
            let content = vec![3; len];
            let stand_in = filler.replace(&content);
            assert_eq!(stand_in.len(), len);
            assert_eq!(stand_in, filler.replace(&content));
            assert_eq!(filler.hash_of(xxh3_64(&content), len), xxh3_64(&stand_in));
        }
        assert_ne!(filler.replace(b"some text"), filler.replace(b"same text"));
        assert_ne!(filler.replace(b"some text"), Filler::new(8).replace(b"some text"));
        assert_eq!(filler.replace(&[0; 9]), [0; 9]);
        assert_eq!(filler.hash_of(xxh3_64(&[0; 9]), 9), xxh3_64(&[0; 9]));
    }

    #[test]
    fn blacken_overwrites_only_nonzero_bytes() {
        let mut bytes = *b"a\0bc\0\0";
        mask_nonzero(&mut bytes);
        assert_eq!(&bytes, b"#\0##\0\0");
    }
}
