//! JSON objects: one per line, spread over lines, or in an array, which may be wrapped in an object.
//!
//! This file finds the bounds of an object and of its members, and `serde_json` checks them. Numbers are never converted, so they
//! keep every digit.

use std::borrow::Cow;
use std::ops::Range;

use serde::de::IgnoredAny;

use super::cells::CELLS_MAX;
use super::columns::{ColumnArgs, Columns, Each, NULL, Problem, Record};
use super::text::{NOT_UTF8, Position, RECORD_BYTES_MAX, Text, is_line_end};

/// The most objects around an array of rows.
const WRAPPERS_MAX: usize = 4;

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
    fn new(start: Position) -> Object {
        Object { start, bytes: Vec::new(), members: Vec::new() }
    }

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
            } else if at > RECORD_BYTES_MAX || self.members.len() > CELLS_MAX {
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

    fn names(&self) -> Result<Vec<String>, Problem> {
        (0..self.members.len()).map(|at| Ok(String::from_utf8_lossy(&self.name(at)?).into_owned())).collect()
    }

    fn has_columns(&self, wanted: &ColumnArgs) -> bool {
        self.names().is_ok_and(|names| wanted.are_among(&names))
    }

    /// A part of its bytes, with the positions that they have in the file.
    fn part(&self, range: Range<usize>) -> Result<Text<'_>, String> {
        let mut text = Text::new(&self.bytes[range.clone()], None)?;
        text.position = self.position(range.start);
        Ok(text)
    }

    /// The arrays in it whose first element has the wanted columns.
    fn arrays_of_rows(&self, wanted: &ColumnArgs, depth: usize) -> Result<Vec<Array>, String> {
        let mut arrays = Vec::new();
        for (name, value) in &self.members {
            let written = self.bytes[value.clone()].trim_ascii_start();
            let elements = written.strip_prefix(b"[").map(<[u8]>::trim_ascii_start);
            let first = elements.unwrap_or(written);
            if !first.starts_with(b"{") {
                continue;
            }
            let (start, mut inner) = (value.end - first.len(), Object::new(self.start));
            // Finding the position of each member would take quadratic time, so errors name the outer object's.
            let mut text = Text::new(&self.bytes[start..value.end], None)?;
            text.position = self.start;
            inner.read(&mut text)?;
            let name = String::from_utf8_lossy(self.bytes[name.clone()].trim_ascii()).into_owned();
            if elements.is_some() && inner.has_columns(wanted) {
                arrays.push(Array { path: name, range: value.clone() });
            } else if elements.is_none() && depth < WRAPPERS_MAX {
                arrays.extend(inner.arrays_of_rows(wanted, depth + 1)?.into_iter().map(|Array { path, range }| {
                    Array { path: format!("{name}.{path}"), range: start + range.start..start + range.end }
                }));
            }
        }
        Ok(arrays)
    }

    fn locate(&self, Problem(at, why): Problem) -> String {
        let Some((name, _)) = at.map(|at| &self.members[at]) else { return format!("{}: {why}", self.start) };
        let written = self.bytes[name.clone()].trim_ascii_start();
        let position = self.position(name.end - written.len());
        format!("{position} ({}): {why}", String::from_utf8_lossy(written.trim_ascii_end()))
    }
}

/// An array of rows in a wrapping object.
struct Array {
    /// The names that lead to it.
    path: String,
    /// Its place among the bytes of the object.
    range: Range<usize>,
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
            b"null" => Err(NULL.to_owned()),
            written @ [b'"', ..] => string(written),
            written => Ok(compact(written).into()),
        }
    }

    fn is_null(&self, at: usize) -> bool {
        self.bytes[self.members[at].1.clone()].trim_ascii() == b"null"
    }

    fn is_number(&self, at: usize) -> bool {
        matches!(self.bytes[self.members[at].1.clone()].trim_ascii(), [b'-' | b'0'..=b'9', ..])
    }

    fn may_be_text(&self, at: usize) -> bool {
        self.bytes[self.members[at].1.clone()].trim_ascii().starts_with(b"\"")
    }

    fn object(&self) -> Result<Vec<u8>, Problem> {
        Ok(compact(&self.bytes))
    }

    fn origin(&self) -> u64 {
        self.start.line
    }
}

/// Turns objects into rows.
struct Rows<'a> {
    wanted: &'a ColumnArgs,
    /// Most objects have the names of the one before, and so its columns.
    names: Vec<String>,
    columns: Option<Columns<'a>>,
}

impl Rows<'_> {
    fn pass(&mut self, object: &Object, each: Each) -> Result<(), Problem> {
        let count = object.members.len();
        let is_same = |at: usize| object.name(at).is_ok_and(|name| *name == *self.names[at].as_bytes());
        let has_same_names = self.names.len() == count && (0..count).all(is_same);
        let columns = match &mut self.columns {
            Some(columns) if has_same_names => columns,
            columns => {
                self.names = object.names()?;
                columns.insert(self.wanted.find(&self.names)?)
            }
        };
        columns.pass(object, each)
    }
}

pub fn read(text: Text<'_>, wanted: &ColumnArgs, each: Each, notes: &mut Vec<String>) -> Result<(), String> {
    let mut rows = Rows { wanted, names: Vec::new(), columns: None };
    let mut pass = |object: &Object| rows.pass(object, each).map_err(|problem| object.locate(problem));
    // Among plain rows, an object without the columns is a mistake, whatever it holds.
    let (mut has_plain_rows, mut note) = (false, None);
    each_object(text, &mut |object| {
        let may_wrap = !has_plain_rows && !object.has_columns(wanted);
        let arrays = if may_wrap { object.arrays_of_rows(wanted, 1)? } else { Vec::new() };
        match &arrays[..] {
            [] => {
                has_plain_rows = true;
                pass(object)
            }
            [Array { path, range }] => {
                note.get_or_insert_with(|| {
                    format!("the rows are those of the array {path}; all around it is left out")
                });
                each_object(object.part(range.clone())?, &mut pass)
            }
            [first, second, ..] => Err(format!(
                "{}: both {} and {} are arrays of rows: import one at a time, as from jq '.{}'",
                object.start, first.path, second.path, first.path
            )),
        }
    })?;
    notes.extend(note);
    Ok(())
}

/// Passes on the objects of the text, and those of its arrays.
fn each_object(mut text: Text<'_>, pass: &mut dyn FnMut(&Object) -> Result<(), String>) -> Result<(), String> {
    let (mut object, mut array) = (Object::new(text.position), None);
    loop {
        text.skip_marks()?;
        match (text.peek()?, array) {
            (Some(b'{'), _) => {
                object.read(&mut text)?;
                pass(&object)?;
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
