//! JSON objects: one per line, spread over lines, or in an array.
//!
//! This file finds the bounds of an object and of its members, and `serde_json` checks them. Numbers are never converted, so they
//! keep every digit.

use std::borrow::Cow;
use std::ops::Range;

use serde::de::IgnoredAny;

use super::columns::{ColumnArgs, Each, Problem, Record};
use super::text::{NOT_UTF8, Position, RECORD_BYTES_MAX, Text, is_line_end};

/// Tells the bytes of strings from the others.
#[derive(Default)]
struct Strings {
    is_inside: bool,
    is_escaped: bool,
}

impl Strings {
    /// Whether the next byte belongs to a string or its quotes.
    fn has(&mut self, byte: u8) -> bool {
        let was_inside = self.is_inside;
        self.is_inside ^= byte == b'"' && !self.is_escaped;
        self.is_escaped = self.is_inside && byte == b'\\' && !self.is_escaped;
        was_inside || self.is_inside
    }
}

struct Object {
    start: Position,
    bytes: Vec<u8>,
    /// The places of each member's name and value.
    members: Vec<(Range<usize>, Range<usize>)>,
}

impl Object {
    /// Reads the object that starts at the next byte.
    fn read(&mut self, text: &mut Text<'_>) -> Result<(), String> {
        self.start = text.position;
        self.bytes.clear();
        self.members.clear();
        let (mut strings, mut depth, mut member, mut colon) = (Strings::default(), 0, 1, None);
        let mut check_at = 64 << 10;
        while let Some(byte) = text.take()? {
            let at = self.bytes.len();
            self.bytes.push(byte);
            // A damaged line must not make it read all that follows. No number is cut in two at a comma.
            if at >= check_at && byte == b',' {
                self.check(false)?;
                check_at = 2 * at;
            } else if at > RECORD_BYTES_MAX {
                return Err(format!("{}: the object is too long for a row: write one object for each row", self.start));
            }
            match byte {
                _ if strings.has(byte) => {}
                b'{' | b'[' => depth += 1,
                b':' if depth == 1 => colon = Some(at),
                b',' | b'}' | b']' if depth == 1 => {
                    self.members.extend(colon.take().map(|colon| (member..colon, colon + 1..at)));
                    member = at + 1;
                    if byte != b',' {
                        break;
                    }
                }
                b'}' | b']' => depth -= 1,
                _ => {}
            }
        }
        self.check(true)
    }

    fn check(&self, is_whole: bool) -> Result<(), String> {
        if let (true, Err(error)) = (is_whole, str::from_utf8(&self.bytes)) {
            return Err(format!("{}: {NOT_UTF8}", self.position(error.valid_up_to())));
        }
        match serde_json::from_slice::<IgnoredAny>(&self.bytes) {
            Ok(_) => Ok(()),
            Err(error) if error.is_eof() && !is_whole => Ok(()),
            Err(error) if error.is_eof() => {
                Err(format!("{}: the object does not end: check that the file is complete", self.start))
            }
            Err(error) => {
                let lines = self.bytes.split_inclusive(|byte| *byte == b'\n').take(error.line() - 1);
                let at = self.position((lines.map(<[u8]>::len).sum::<usize>() + error.column()).saturating_sub(1));
                Err(format!("{at}: {}: correct the object that starts in line {}", reason(&error), self.start.line))
            }
        }
    }

    fn position(&self, offset: usize) -> Position {
        let mut position = self.start;
        self.bytes.iter().take(offset).fold(0, |previous, byte| {
            position.advance(previous, *byte);
            *byte
        });
        position
    }

    fn name(&self, at: usize) -> Result<Cow<'_, [u8]>, Problem> {
        string(self.bytes[self.members[at].0.clone()].trim_ascii()).map_err(|why| Problem(Some(at), why))
    }

    fn locate(&self, Problem(at, why): Problem) -> String {
        let Some((name, _)) = at.map(|at| &self.members[at]) else { return format!("{}: {why}", self.start) };
        let written = self.bytes[name.clone()].trim_ascii_start();
        let position = self.position(name.end - written.len());
        format!("{position} ({}): {why}", String::from_utf8_lossy(written.trim_ascii_end()))
    }
}

/// The message of an error, without its position.
fn reason(error: &serde_json::Error) -> String {
    error.to_string().split(" at line ").next().unwrap_or_default().to_owned()
}

/// The text of a valid string with its quotes.
fn string(written: &[u8]) -> Result<Cow<'_, [u8]>, String> {
    if !written.contains(&b'\\') {
        return Ok(written[1..written.len() - 1].into());
    }
    let half = |_| "the string has half of a surrogate pair, which is no character: correct its \\u escape".to_owned();
    Ok(serde_json::from_slice::<String>(written).map_err(half)?.into_bytes().into())
}

/// Valid JSON without the spaces between its tokens.
fn compact(written: &[u8]) -> Vec<u8> {
    let mut strings = Strings::default();
    written.iter().copied().filter(|byte| strings.has(*byte) || !byte.is_ascii_whitespace()).collect()
}

impl Record for Object {
    fn field(&self, at: usize) -> Result<Cow<'_, [u8]>, String> {
        match self.bytes[self.members[at].1.clone()].trim_ascii() {
            b"null" => Err("a key or a value cannot be null: fill it in, or remove the row".to_owned()),
            written @ [b'"', ..] => string(written),
            written => Ok(compact(written).into()),
        }
    }

    fn object(&self) -> Result<Vec<u8>, Problem> {
        Ok(compact(&self.bytes))
    }

    fn origin(&self) -> u64 {
        self.start.line
    }
}

pub fn read(mut text: Text<'_>, wanted: &ColumnArgs, each: Each) -> Result<(), String> {
    let mut object = Object { start: text.position, bytes: Vec::new(), members: Vec::new() };
    // Most objects have the names of the one before.
    let (mut names, mut columns, mut array) = (Vec::<String>::new(), None, None);
    let mut pass = |object: &Object| {
        let count = object.members.len();
        let is_same = |at: usize| object.name(at).is_ok_and(|name| *name == *names[at].as_bytes());
        let columns = match &mut columns {
            Some(columns) if names.len() == count && (0..count).all(is_same) => columns,
            columns => {
                let name = |at| Ok(String::from_utf8_lossy(&object.name(at)?).into_owned());
                names = (0..count).map(name).collect::<Result<_, _>>()?;
                columns.insert(wanted.find(&names)?)
            }
        };
        columns.pass(object, each)
    };
    loop {
        text.skip_marks()?;
        match (text.peek()?, array) {
            (Some(b'{'), _) => {
                object.read(&mut text)?;
                pass(&object).map_err(|problem| object.locate(problem))?;
                continue;
            }
            (Some(b'['), None) => array = Some(text.position),
            (Some(b']'), Some(_)) => array = None,
            // 0x1e separates the records of RFC 7464.
            (Some(byte), _) if matches!(byte, b',' | b' ' | b'\t' | 0x1e) || is_line_end(byte) => {}
            (Some(_), _) => {
                return Err(format!(
                    "{}: expected an object: write each row as {{\"key\":…,\"value\":…}}",
                    text.position
                ));
            }
            (None, Some(start)) => {
                return Err(format!("{start}: the array does not end: check that the file is complete"));
            }
            (None, None) => return Ok(()),
        }
        text.take()?;
    }
}
