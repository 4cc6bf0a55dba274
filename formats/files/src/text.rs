//! Text as editors and shells save it: UTF-8, or UTF-16 with a byte-order mark, with any line ending.
//!
//! Single-byte encodings such as Latin-1 cannot be told apart, and a wrong guess would change a path or a key. They are reported.

use std::io;

use encoding_rs::UTF_8;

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
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    match text.split_once(char::REPLACEMENT_CHARACTER).filter(|_| is_malformed) {
        Some((before, _)) if encoding == UTF_8 => {
            Err(invalid(format!("line {} is {NOT_UTF8}", before.split('\n').count())))
        }
        Some(_) => Err(invalid("the file starts as UTF-16 but is truncated or mixes encodings: save it as UTF-8")),
        None => normalize(&text),
    }
}

/// Like [`decode`], but replaces invalid UTF-8 with U+FFFD: for formats with comments, whose encoding does not matter.
///
/// # Errors
/// If the bytes are not text.
pub fn decode_lossy(bytes: &[u8]) -> io::Result<String> {
    let (text, encoding, _) = UTF_8.decode(bytes);
    if encoding == UTF_8 { normalize(&text) } else { decode(bytes) }
}

fn normalize(text: &str) -> io::Result<String> {
    if text.contains('\0') {
        return Err(invalid(
            "the file has zero bytes (binary data, UTF-32, or UTF-16 without a byte-order mark?): save it as UTF-8",
        ));
    }
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    Ok(text.split_inclusive('\n').map(|line| line.trim_start_matches(BOM)).collect())
}
