//! Converts the input to UTF-8 text: decompresses gzip and zstd, and decodes UTF-16.
//!
//! The format is detected from the first bytes, not from the file name. Input is processed in pieces, so that highly
//! compressed files need little memory.

use std::io::Write;

use bytes::BytesMut;
use flate2::write::MultiGzDecoder;
use zstd::stream::raw::{DParameter, Decoder as ZstdDecoder, InBuffer, Operation, OutBuffer};

use crate::base::limits::{DECOMPRESS_INPUT_BYTES, DECOMPRESS_OUTPUT_BYTES};

/// The length of the longest magic number that identifies a file format.
const MAGIC_BYTES: usize = 6;

/// The largest window of `zstd --long`, as a power of two. By default, the decoder refuses windows above 128 MiB.
const ZSTD_WINDOW_LOG_MAX: u32 = if usize::BITS < 64 { 30 } else { 31 };

const UNSUPPORTED_FORMATS: [(&str, &[u8]); 4] = [
    ("a zip archive", b"PK\x03\x04"),
    ("compressed with bzip2", b"BZh"),
    ("compressed with xz", b"\xFD7zXZ\0"),
    ("compressed with lz4", b"\x04\x22\x4D\x18"),
];

pub(super) struct InputDecoder {
    /// Buffers the first bytes until there are enough to detect the format.
    head: Vec<u8>,
    compression: Compression,
    encoding: Encoding,
}

enum Compression {
    Unknown,
    None,
    Gzip(Box<MultiGzDecoder<Vec<u8>>>),
    Zstd { decoder: Box<ZstdDecoder<'static>>, is_between_frames: bool },
}

enum Encoding {
    Unknown(Vec<u8>),
    Utf8,
    Utf16 { unit: fn([u8; 2]) -> u16, rest: Vec<u8> },
}

impl InputDecoder {
    pub(super) fn new() -> Self {
        let encoding = Encoding::Unknown(Vec::new());
        Self { head: Vec::new(), compression: Compression::Unknown, encoding }
    }

    /// Decodes `bytes` and appends the result to `text`. An empty slice marks the end of the input.
    ///
    /// # Errors
    /// Fails if the input is corrupt, truncated or in an unsupported format.
    pub(super) fn push(&mut self, bytes: &[u8], text: &mut BytesMut) -> Result<(), String> {
        let is_end = bytes.is_empty();
        if matches!(self.compression, Compression::Unknown) {
            self.head.extend_from_slice(bytes);
            if self.head.len() < MAGIC_BYTES && !is_end {
                return Ok(());
            }
            self.compression = Compression::detect(&self.head)?;
            let head = std::mem::take(&mut self.head);
            self.decompress(&head, text)?;
        } else {
            self.decompress(bytes, text)?;
        }
        if is_end { self.finish(text) } else { Ok(()) }
    }

    fn decompress(&mut self, bytes: &[u8], text: &mut BytesMut) -> Result<(), String> {
        let encoding = &mut self.encoding;
        match &mut self.compression {
            Compression::Unknown | Compression::None => encoding.decode(bytes, text),
            Compression::Gzip(decoder) => {
                for piece in bytes.chunks(DECOMPRESS_INPUT_BYTES) {
                    decoder
                        .write_all(piece)
                        .map_err(|error| corrupt_file_message("gzip", &error))?;
                    encoding.decode(decoder.get_ref(), text)?;
                    decoder.get_mut().clear();
                }
                Ok(())
            }
            Compression::Zstd { decoder, is_between_frames } => {
                let mut room = vec![0; DECOMPRESS_OUTPUT_BYTES];
                let mut input = InBuffer::around(bytes);
                let mut is_full = false;
                while input.pos() < bytes.len() || is_full {
                    let mut output = OutBuffer::around(&mut room);
                    let hint = decoder.run(&mut input, &mut output);
                    let hint = hint.map_err(|error| corrupt_file_message("zstd", &error))?;
                    *is_between_frames = hint == 0;
                    is_full = output.pos() == output.capacity() && hint != 0;
                    encoding.decode(output.as_slice(), text)?;
                }
                Ok(())
            }
        }
    }

    fn finish(&mut self, text: &mut BytesMut) -> Result<(), String> {
        match &mut self.compression {
            Compression::Gzip(decoder) => {
                decoder.try_finish().map_err(|error| corrupt_file_message("gzip", &error))?;
                self.encoding.decode(decoder.get_ref(), text)?;
            }
            Compression::Zstd { is_between_frames: false, .. } => {
                return Err("the zstd file is truncated".to_owned());
            }
            Compression::Unknown | Compression::None | Compression::Zstd { .. } => {}
        }
        self.encoding.finish(text)
    }
}

fn corrupt_file_message(what: &str, error: &std::io::Error) -> String {
    format!("the {what} file is corrupt or truncated: {error}")
}

impl Compression {
    fn detect(head: &[u8]) -> Result<Self, String> {
        if let Some((what, _)) = UNSUPPORTED_FORMATS.iter().find(|(_, mark)| head.starts_with(mark))
        {
            return Err(format!("the file is {what}: decompress it first"));
        }
        if head.starts_with(&[0x1F, 0x8B]) {
            return Ok(Self::Gzip(Box::new(MultiGzDecoder::new(Vec::new()))));
        }
        // The second magic number is that of a skippable frame, with which `pzstd` begins its files.
        if matches!(head, [0x28, 0xB5, 0x2F, 0xFD, ..] | [0x50..=0x5F, 0x2A, 0x4D, 0x18, ..]) {
            let mut decoder = ZstdDecoder::new().map_err(|error| error.to_string())?;
            let window = DParameter::WindowLogMax(ZSTD_WINDOW_LOG_MAX);
            decoder.set_parameter(window).map_err(|error| error.to_string())?;
            return Ok(Self::Zstd { decoder: Box::new(decoder), is_between_frames: true });
        }
        Ok(Self::None)
    }
}

impl Encoding {
    /// Detects the encoding, assuming that the input starts with an ASCII character or a byte order mark.
    fn detect(head: &[u8]) -> Self {
        let (unit, mark_len): (fn([u8; 2]) -> u16, _) = match head {
            [0xFF, 0xFE, ..] => (u16::from_le_bytes, 2),
            [0xFE, 0xFF, ..] => (u16::from_be_bytes, 2),
            [1..=0x7F, 0, ..] => (u16::from_le_bytes, 0),
            [0, 1..=0x7F, ..] => (u16::from_be_bytes, 0),
            _ => return Self::Utf8,
        };
        Self::Utf16 { unit, rest: head.get(mark_len..).unwrap_or_default().to_vec() }
    }

    fn decode(&mut self, bytes: &[u8], text: &mut BytesMut) -> Result<(), String> {
        match self {
            Self::Unknown(head) => {
                head.extend_from_slice(bytes);
                if head.len() < 2 {
                    return Ok(());
                }
                let head = std::mem::take(head);
                *self = Self::detect(&head);
                match self {
                    Self::Utf16 { .. } => self.decode(&[], text),
                    _ => self.decode(&head, text),
                }
            }
            Self::Utf8 => {
                text.extend_from_slice(bytes);
                Ok(())
            }
            Self::Utf16 { unit, rest } => {
                rest.extend_from_slice(bytes);
                let (pairs, odd) = rest.as_chunks::<2>();
                let mut units: Vec<u16> = pairs.iter().map(|pair| unit(*pair)).collect();
                let mut left = odd.to_vec();
                // Hold back a trailing high surrogate: its low surrogate may be in the next chunk.
                if let Some(0xD800..=0xDBFF) = units.last() {
                    units.pop();
                    left = rest.split_off(rest.len() - odd.len() - 2);
                }
                for character in char::decode_utf16(units) {
                    let character =
                        character.map_err(|_| "the file is not valid UTF-16".to_owned())?;
                    text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                }
                *rest = left;
                Ok(())
            }
        }
    }

    fn finish(&mut self, text: &mut BytesMut) -> Result<(), String> {
        match self {
            Self::Unknown(head) => text.extend_from_slice(head), // one byte, or none
            Self::Utf16 { rest, .. } if !rest.is_empty() => {
                return Err("the file is truncated in the middle of a UTF-16 character".to_owned());
            }
            Self::Utf8 | Self::Utf16 { .. } => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "{\"a\":\"é😀\"}\n";

    /// Decodes `bytes` with several chunk sizes, and checks that the results agree.
    fn unpacked(bytes: &[u8]) -> Result<String, String> {
        let mut results = Vec::new();
        for piece in [1, 3, bytes.len().max(1)] {
            let (mut unpack, mut text) = (InputDecoder::new(), BytesMut::new());
            let mut pieces = bytes.chunks(piece).chain([&[][..]]);
            let pushed = pieces.try_for_each(|piece| unpack.push(piece, &mut text));
            results.push(pushed.map(|()| String::from_utf8(text.to_vec()).unwrap()));
        }
        assert_eq!(results[0].is_ok(), results[2].is_ok());
        assert_eq!(results[1], results[2]);
        results.remove(0)
    }

    fn utf16(unit: fn(u16) -> [u8; 2], mark: bool) -> Vec<u8> {
        let mark = mark.then_some(0xFEFF);
        mark.into_iter().chain(TEXT.encode_utf16()).flat_map(unit).collect()
    }

    fn gzip(text: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        encoder.write_all(text).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn all_compressions_and_encodings_decode_to_the_same_text() {
        let zstd = |text: &[u8]| zstd::encode_all(text, 0).unwrap();
        for (what, bytes) in [
            ("plain", TEXT.as_bytes().to_vec()),
            ("little endian", utf16(u16::to_le_bytes, true)),
            ("big endian", utf16(u16::to_be_bytes, true)),
            ("without a mark", utf16(u16::to_le_bytes, false)),
            ("big endian without a mark", utf16(u16::to_be_bytes, false)),
            ("gzip", gzip(TEXT.as_bytes())),
            ("zstd", zstd(TEXT.as_bytes())),
            ("gzip of UTF-16", gzip(&utf16(u16::to_le_bytes, true))),
        ] {
            assert_eq!(unpacked(&bytes).as_deref(), Ok(TEXT), "{what}");
        }
        // Compressed files can be concatenated.
        for packed in [gzip(TEXT.as_bytes()), zstd(TEXT.as_bytes())] {
            assert_eq!(unpacked(&packed.repeat(2)), Ok(TEXT.repeat(2)));
        }
        assert_eq!(unpacked(b""), Ok(String::new()));
        assert_eq!(unpacked(b"{"), Ok("{".to_owned()));
    }

    #[test]
    fn a_long_text_is_decompressed_completely() {
        let long = TEXT.repeat(100_000);
        for packed in [gzip(long.as_bytes()), zstd::encode_all(long.as_bytes(), 0).unwrap()] {
            let (mut unpack, mut text) = (InputDecoder::new(), BytesMut::new());
            unpack.push(&packed, &mut text).unwrap();
            unpack.push(&[], &mut text).unwrap();
            assert!(text == long, "{} of {} bytes", text.len(), long.len());
        }
    }

    #[test]
    fn truncated_and_unsupported_files_are_reported() {
        let zstd = zstd::encode_all(TEXT.as_bytes(), 0).unwrap();
        for packed in [gzip(TEXT.as_bytes()), zstd, utf16(u16::to_le_bytes, true)] {
            let cut = unpacked(&packed[..packed.len() - 1]).unwrap_err();
            assert!(cut.contains("truncated"), "{cut}");
        }
        assert_eq!(
            unpacked(b"PK\x03\x04......").unwrap_err(),
            "the file is a zip archive: decompress it first"
        );
    }
}
