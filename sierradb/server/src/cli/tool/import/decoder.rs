//! Converts the input to UTF-8 text: decompresses gzip and zstd, and decodes UTF-16.
//!
//! The format is detected from the first bytes, not from the file name. Input is processed in pieces, so that highly
//! compressed files need little memory.
//!
//! `niffler` would not recognize the files of `pzstd`, and `encoding_rs_io` would replace invalid UTF-16 without an error.

use std::io::{self, Write};

use bytes::BytesMut;
use flate2::write::MultiGzDecoder;
use zstd::stream::raw::{DParameter, Decoder as ZstdDecoder};
use zstd::stream::zio::Writer as ZstdWriter;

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
    decompressor: Option<Decompressor>,
}

enum Decompressor {
    None(TextDecoder),
    Gzip(Box<MultiGzDecoder<TextDecoder>>),
    Zstd(Box<ZstdWriter<TextDecoder, ZstdDecoder<'static>>>),
}

/// Appends what is written to it to `text`, as UTF-8.
#[derive(Default)]
struct TextDecoder {
    encoding: Option<Encoding>,
    /// The bytes of an incomplete character.
    rest: Vec<u8>,
    text: BytesMut,
}

#[derive(Clone, Copy)]
enum Encoding {
    Utf8,
    Utf16Le,
    Utf16Be,
}

impl InputDecoder {
    pub(super) fn new() -> Self {
        Self { head: Vec::new(), decompressor: None }
    }

    /// Decodes `bytes` and appends the result to `text`. An empty slice marks the end of the input.
    ///
    /// # Errors
    /// Fails if the input is corrupt, truncated or in an unsupported format.
    pub(super) fn push(&mut self, bytes: &[u8], text: &mut BytesMut) -> Result<(), String> {
        let is_end = bytes.is_empty();
        if let Some(decompressor) = &mut self.decompressor {
            return decompressor.push(bytes, is_end, text);
        }
        self.head.extend_from_slice(bytes);
        if self.head.len() < MAGIC_BYTES && !is_end {
            return Ok(());
        }
        self.decompressor.insert(Decompressor::detect(&self.head)?).push(&self.head, is_end, text)
    }
}

impl Decompressor {
    fn detect(head: &[u8]) -> Result<Self, String> {
        if let Some((what, _)) = UNSUPPORTED_FORMATS.iter().find(|(_, mark)| head.starts_with(mark))
        {
            return Err(format!("the file is {what}: decompress it first"));
        }
        let output = TextDecoder::default();
        Ok(match head {
            [0x1F, 0x8B, ..] => Self::Gzip(Box::new(MultiGzDecoder::new(output))),
            // The second magic number is that of a skippable frame, with which `pzstd` begins its files.
            [0x28, 0xB5, 0x2F, 0xFD, ..] | [0x50..=0x5F, 0x2A, 0x4D, 0x18, ..] => {
                let mut decoder = ZstdDecoder::new().map_err(|error| error.to_string())?;
                let window = DParameter::WindowLogMax(ZSTD_WINDOW_LOG_MAX);
                decoder.set_parameter(window).map_err(|error| error.to_string())?;
                Self::Zstd(Box::new(ZstdWriter::new(output, decoder)))
            }
            _ => Self::None(output),
        })
    }

    fn push(&mut self, bytes: &[u8], is_end: bool, text: &mut BytesMut) -> Result<(), String> {
        self.output().text = std::mem::take(text);
        let written = self.write(bytes, is_end);
        *text = std::mem::take(&mut self.output().text);
        written.map_err(|error| match self {
            Self::None(_) => error.to_string(),
            Self::Gzip(_) => format!("the gzip file is corrupt or truncated: {error}"),
            Self::Zstd(_) => format!("the zstd file is corrupt or truncated: {error}"),
        })
    }

    fn write(&mut self, bytes: &[u8], is_end: bool) -> io::Result<()> {
        match self {
            Self::None(output) => output.write_all(bytes)?,
            Self::Gzip(decoder) => decoder.write_all(bytes)?,
            Self::Zstd(decoder) => decoder.write_all(bytes)?,
        }
        match self {
            _ if !is_end => return Ok(()),
            Self::None(_) => {}
            Self::Gzip(decoder) => decoder.try_finish()?,
            Self::Zstd(decoder) => decoder.finish()?,
        }
        self.output().finish()
    }

    fn output(&mut self) -> &mut TextDecoder {
        match self {
            Self::None(output) => output,
            Self::Gzip(decoder) => decoder.get_mut(),
            Self::Zstd(decoder) => decoder.writer_mut(),
        }
    }
}

impl TextDecoder {
    fn finish(&mut self) -> io::Result<()> {
        if self.encoding.is_some() && !self.rest.is_empty() {
            return Err(io::Error::other(
                "the file is truncated in the middle of a UTF-16 character",
            ));
        }
        self.text.extend_from_slice(&self.rest); // the only byte of the input, if any
        Ok(())
    }
}

impl Write for TextDecoder {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(Encoding::Utf8) = self.encoding {
            self.text.extend_from_slice(bytes);
            return Ok(bytes.len());
        }
        self.rest.extend_from_slice(bytes);
        if self.encoding.is_none() {
            self.encoding = Encoding::detect(&mut self.rest);
        }
        let Some(encoding) = self.encoding else { return Ok(bytes.len()) };
        let whole = encoding.whole_characters(&self.rest);
        let mut append = |decoded: Result<String, _>| {
            let decoded = decoded.map_err(|_| io::Error::other("the file is not valid UTF-16"));
            decoded.map(|it| self.text.extend_from_slice(it.as_bytes()))
        };
        match encoding {
            Encoding::Utf8 => self.text.extend_from_slice(whole),
            Encoding::Utf16Le => append(String::from_utf16le(whole))?,
            Encoding::Utf16Be => append(String::from_utf16be(whole))?,
        }
        self.rest.drain(..whole.len());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Encoding {
    /// Detects the encoding from the first two bytes, which must be an ASCII character or a byte order mark. Removes
    /// the mark of UTF-16.
    fn detect(head: &mut Vec<u8>) -> Option<Self> {
        let (encoding, mark_len) = match head.first_chunk()? {
            [0xFF, 0xFE] => (Self::Utf16Le, 2),
            [0xFE, 0xFF] => (Self::Utf16Be, 2),
            [1..=0x7F, 0] => (Self::Utf16Le, 0),
            [0, 1..=0x7F] => (Self::Utf16Be, 0),
            _ => (Self::Utf8, 0),
        };
        head.drain(..mark_len);
        Some(encoding)
    }

    /// Returns `bytes` without an odd byte or a high surrogate at their end, which the next bytes complete.
    fn whole_characters(self, bytes: &[u8]) -> &[u8] {
        match (self, bytes.as_chunks::<2>().0) {
            (Self::Utf8, _) => bytes,
            (Self::Utf16Le, [whole @ .., [_, 0xD8..=0xDB]])
            | (Self::Utf16Be, [whole @ .., [0xD8..=0xDB, _]])
            | (_, whole) => whole.as_flattened(),
        }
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
    fn invalid_utf_16_is_never_replaced() {
        for surrogate in [[0, 0xD8], [0, 0xDC]] {
            let bytes = [*b"{\0", surrogate, *b"}\0"].concat();
            for bytes in [gzip(&bytes), zstd::encode_all(&*bytes, 0).unwrap(), bytes] {
                assert!(unpacked(&bytes).unwrap_err().contains("not valid UTF-16"));
            }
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
