//! A file as a stream of UTF-8 bytes, with the line and the column of each. Line ends are kept, because a quoted one is data.

use std::fmt;
use std::io::{BufReader, Cursor, Read};

use encoding_rs::{Encoding, UTF_8};
use encoding_rs_rw::{DecodingReader, MalformedError};
use seriatim_kv::VALUE_BYTES_MAX;

/// The longest value with every byte escaped, and room for the rest of its record.
pub const RECORD_BYTES_MAX: usize = 7 * VALUE_BYTES_MAX;
pub const NOT_UTF8: &str =
    "the text is not UTF-8: save the file as UTF-8, or name its encoding, as in --encoding windows-1252";
const ZERO_BYTE: &str = "a zero byte is no text: save the file as UTF-8, with binary data as hexadecimal digits in a column \
                         NAME_hex. UTF-16 without a byte-order mark needs --encoding utf-16le or utf-16be";
const BOM: &[u8] = "\u{feff}".as_bytes();
pub const CHUNK_BYTES: usize = 64 << 10;

/// A line, and a character in it. Both count from 1.
#[derive(Clone, Copy)]
pub struct Position {
    pub line: u64,
    pub column: u64,
}

impl Position {
    /// Moves past a byte. `previous` is the one before it.
    pub fn advance(&mut self, previous: u8, byte: u8) {
        match byte {
            b'\n' if previous == b'\r' => {}
            b'\n' | b'\r' => *self = Position { line: self.line + 1, column: 1 },
            0x80..0xc0 => {}
            _ => self.column += 1,
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}", self.line, self.column)
    }
}

pub struct Text<'a> {
    input: Box<dyn Read + 'a>,
    /// As the operator has named it.
    encoding: Option<&'static Encoding>,
    /// The bytes from `at` on are read, and not taken yet.
    buffer: Vec<u8>,
    at: usize,
    /// A failure that comes after those bytes.
    failure: Option<String>,
    has_ended: bool,
    previous: u8,
    /// That of the next byte.
    pub position: Position,
}

pub fn encoding(name: &str) -> Result<&'static Encoding, String> {
    let label = if name.eq_ignore_ascii_case("latin-1") { "latin1" } else { name };
    Encoding::for_label_no_replacement(label.as_bytes())
        .ok_or_else(|| "use a name such as windows-1252, windows-1251, iso-8859-2, macintosh, shift_jis or gbk".into())
}

impl<'a> Text<'a> {
    pub fn new(mut input: impl Read + 'a, encoding: Option<&'static Encoding>) -> Result<Text<'a>, String> {
        let mut head = Vec::new();
        input.by_ref().take(8).read_to_end(&mut head).map_err(|error| error.to_string())?;
        if let Some((asked, (marked, _))) = encoding.zip(Encoding::for_bom(&head))
            && asked != marked
        {
            return Err(format!("the file starts with the byte-order mark of {}: remove --encoding", marked.name()));
        }
        let input = BufReader::new(Cursor::new(head).chain(input));
        let input = DecodingReader::new(input, encoding.unwrap_or(UTF_8).new_decoder());
        let mut text = Text { encoding, ..Text::decoded(input, Position { line: 1, column: 1 }) };
        text.skip_marks()?;
        Ok(text)
    }

    /// A part of a text that is UTF-8 already, and starts at `position`.
    pub fn decoded(input: impl Read + 'a, position: Position) -> Text<'a> {
        let (input, buffer) = (Box::new(input), Vec::new());
        Text { input, encoding: None, buffer, at: 0, failure: None, has_ended: false, previous: 0, position }
    }

    /// The next bytes: at least `count`, unless the file ends or fails before.
    pub fn ahead(&mut self, count: usize) -> Result<&[u8], String> {
        while self.buffer.len() - self.at < count && !self.has_ended {
            self.buffer.drain(..std::mem::take(&mut self.at));
            self.fill();
        }
        match &self.failure {
            Some(error) if self.at == self.buffer.len() => Err(format!("{}: {error}", self.position)),
            _ => Ok(&self.buffer[self.at..]),
        }
    }

    fn fill(&mut self) {
        let start = self.buffer.len();
        let read = self.input.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut self.buffer);
        self.has_ended = !matches!(read, Ok(CHUNK_BYTES));
        self.failure = read.err().map(|error| match (MalformedError::wrapped_in(&error), self.encoding) {
            (Some(_), Some(encoding)) => format!("the text is not {}: correct --encoding", encoding.name()),
            (Some(_), None) => NOT_UTF8.to_owned(),
            (None, _) => error.to_string(),
        });
        if self.buffer[start..].contains(&0) {
            self.buffer.truncate(self.buffer.iter().take_while(|byte| **byte != 0).count());
            (self.failure, self.has_ended) = (Some(ZERO_BYTE.to_owned()), true);
        }
    }

    /// Takes bytes that [`Self::ahead`] has returned.
    pub fn skip(&mut self, count: usize) {
        for byte in &self.buffer[self.at..self.at + count] {
            self.position.advance(std::mem::replace(&mut self.previous, *byte), *byte);
        }
        self.at += count;
    }

    #[inline]
    pub fn peek(&mut self) -> Result<Option<u8>, String> {
        match self.buffer.get(self.at) {
            Some(byte) => Ok(Some(*byte)),
            None => Ok(self.ahead(1)?.first().copied()),
        }
    }

    #[inline]
    pub fn take(&mut self) -> Result<Option<u8>, String> {
        let Some(byte) = self.peek()? else { return Ok(None) };
        self.position.advance(self.previous, byte);
        (self.at, self.previous) = (self.at + 1, byte);
        Ok(Some(byte))
    }

    /// Takes the next byte if it is wanted.
    #[inline]
    pub fn take_if(&mut self, is_wanted: impl Fn(u8) -> bool) -> Result<Option<u8>, String> {
        if self.peek()?.is_some_and(is_wanted) { self.take() } else { Ok(None) }
    }

    /// Skips byte-order marks. Files that were joined have one at the start of each part.
    pub fn skip_marks(&mut self) -> Result<(), String> {
        while self.ahead(BOM.len())?.starts_with(BOM) {
            self.at += BOM.len();
        }
        Ok(())
    }

    /// Skips the rest of the line, and its end.
    pub fn skip_line(&mut self) -> Result<(), String> {
        while self.take_if(|byte| !is_line_end(byte))?.is_some() {}
        if self.take()? == Some(b'\r') {
            self.take_if(|byte| byte == b'\n')?;
        }
        Ok(())
    }

    /// The next line that is not blank, or its first 64 KiB, without taking it.
    pub fn next_line(&mut self) -> Result<&[u8], String> {
        let mut lines = self.ahead(CHUNK_BYTES)?.split(|byte| is_line_end(*byte));
        Ok(lines.find(|line| !line.trim_ascii().is_empty()).unwrap_or_default())
    }

    pub fn first_visible(&mut self) -> Result<Option<u8>, String> {
        Ok(self.next_line()?.trim_ascii().first().copied())
    }
}

pub fn is_line_end(byte: u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}
