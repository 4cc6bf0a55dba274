//! Text as editors and shells save it: UTF-8 or UTF-16, with or without byte-order marks, with any line ending.
//!
//! Single-byte encodings such as Latin-1 cannot be told apart, and a wrong guess would change a path or a key. They are reported.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use crate::invalid;

/// The byte-order mark. Concatenated files have one at the start of each part.
pub const BOM: char = '\u{feff}';
/// The cause and remedy for bytes that are not UTF-8.
pub const NOT_UTF8: &str = "not UTF-8 (Latin-1, Windows-1252 or binary data?): save the file as UTF-8";

/// Decodes a whole file. Lines of the result end in `\n` and start without a byte-order mark.
///
/// # Errors
/// If the bytes are neither UTF-8 nor UTF-16 text.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let bytes = transcode(bytes)?;
    str::from_utf8(&bytes).map(normalize).map_err(|error| {
        let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
        invalid(format!("line {line} is {NOT_UTF8}"))
    })
}

/// Like [`decode`], but replaces invalid UTF-8 with U+FFFD: for formats with comments, whose encoding does not matter.
///
/// # Errors
/// If the bytes are not text.
pub fn decode_lossy(bytes: &[u8]) -> io::Result<String> {
    Ok(normalize(&String::from_utf8_lossy(&transcode(bytes)?)))
}

fn transcode(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    utf8_reader(bytes)?.read_to_end(&mut text)?;
    if text.contains(&0) {
        return Err(invalid("the file has zero bytes (binary data, UTF-32 or mixed encodings?): save it as UTF-8"));
    }
    Ok(text)
}

fn normalize(text: &str) -> String {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    text.split_inclusive('\n').map(|line| line.trim_start_matches(BOM)).collect()
}

/// Converts a UTF-16 stream to UTF-8 and passes any other stream through. Byte-order marks are kept.
///
/// # Errors
/// If the first bytes cannot be read.
pub fn utf8_reader<'a>(mut input: impl BufRead + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    let mut head = Vec::new();
    input.by_ref().take(4).read_to_end(&mut head)?;
    // Without a mark, UTF-16 shows in the zero halves of its first two characters.
    let unit: fn([u8; 2]) -> u16 = match head[..] {
        [0xff, 0xfe, ..] | [1..=127, 0, 1..=127, 0] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=127, 0, 1..=127] => u16::from_be_bytes,
        _ => return Ok(Box::new(Cursor::new(head).chain(input))),
    };
    Ok(Box::new(BufReader::new(Utf16 { input: Cursor::new(head).chain(input), unit, decoded: Cursor::default() })))
}

/// A UTF-16 stream that reads as UTF-8.
struct Utf16<R> {
    input: R,
    unit: fn([u8; 2]) -> u16,
    decoded: Cursor<String>,
}

impl<R: BufRead> Utf16<R> {
    /// Code units decoded at once.
    const CHUNK_UNITS: usize = 4096;

    /// Decodes at most one line, so that a caller that counts lines reports an error at the right one.
    fn next_chunk(&mut self) -> io::Result<String> {
        let damaged = || invalid("the file starts as UTF-16 but is truncated or mixes encodings: save it as UTF-8");
        let mut units = Vec::new();
        let mut bytes = self.input.by_ref().bytes();
        while let Some(first) = bytes.next() {
            let unit = (self.unit)([first?, bytes.next().ok_or_else(damaged)??]);
            units.push(unit);
            let starts_pair = (0xd800..0xdc00).contains(&unit);
            if unit == u16::from(b'\n') || units.len() >= Self::CHUNK_UNITS + usize::from(starts_pair) {
                break;
            }
        }
        String::from_utf16(&units).map_err(|_| damaged())
    }
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.decoded.fill_buf()?.is_empty() {
            self.decoded = Cursor::new(self.next_chunk()?);
        }
        self.decoded.read(into)
    }
}
