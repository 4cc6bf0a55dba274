//! JSON objects: one per line, spread over lines, or in an array, which may be wrapped in an object.
//!
//! Values stay as they are written, so numbers keep every digit.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::cells::CELLS_MAX;
use super::columns::{ColumnArgs, Columns, Each, NULL, Problem, Record};
use super::text::{Position, RECORD_BYTES_MAX, Text, is_line_end};

const TOO_LONG: &str = "the object is too long for a row: write one object for each row";
/// The most objects around an array of rows.
const WRAPPERS_MAX: usize = 4;

/// The names and values of an object, in their order. A map would hide a repeated name.
#[derive(Default)]
struct Members<'a>(Vec<(&'a RawValue, &'a RawValue)>);

impl<'a> Deserialize<'a> for Members<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Members::default())
    }
}

impl<'a> Visitor<'a> for Members<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
            if self.0.len() > CELLS_MAX {
                return Err(A::Error::custom(TOO_LONG));
            }
        }
        Ok(self)
    }
}

struct Object<'a> {
    start: Position,
    bytes: &'a [u8],
    members: Vec<(&'a RawValue, &'a RawValue)>,
}

/// The position of the byte after a text that begins at `start`.
fn position_after(mut start: Position, bytes: &[u8]) -> Position {
    let mut previous = 0;
    for byte in bytes {
        start.advance(std::mem::replace(&mut previous, *byte), *byte);
    }
    start
}

impl<'a> Object<'a> {
    /// Parses the object with which `bytes` begin. `None` if they end before it does.
    fn parse(bytes: &'a [u8], start: Position) -> Result<Option<Object<'a>>, String> {
        let mut objects = serde_json::Deserializer::from_slice(bytes).into_iter();
        let error = match objects.next() {
            Some(Ok(Members(members))) => {
                return Ok(Some(Object { start, bytes: &bytes[..objects.byte_offset()], members }));
            }
            Some(Err(error)) if error.is_data() => return Err(format!("{start}: {}", reason(&error))),
            Some(Err(error)) if !error.is_eof() => error,
            _ => return Ok(None),
        };
        let lines = bytes.split_inclusive(|byte| *byte == b'\n').take(error.line() - 1);
        let read = lines.map(<[u8]>::len).sum::<usize>() + error.column();
        // A number that is cut off, such as `1e`, counts as wrong and not as unfinished.
        if read >= bytes.len() && matches!(bytes.last(), Some(b'-' | b'+' | b'.' | b'e' | b'E')) {
            return Ok(None);
        }
        let at = position_after(start, &bytes[..read.saturating_sub(1)]);
        Err(format!("{at}: {}: correct the object that starts in line {}", reason(&error), start.line))
    }

    /// The position of a name or a value. It takes a pass over the object.
    fn position(&self, part: &RawValue) -> Position {
        position_after(self.start, &self.bytes[..part.get().as_ptr().addr() - self.bytes.as_ptr().addr()])
    }

    fn name(&self, at: usize) -> Result<Cow<'_, [u8]>, Problem> {
        string(self.members[at].0.get().as_bytes()).map_err(|why| Problem(Some(at), why))
    }

    fn value(&self, at: usize) -> &[u8] {
        self.members[at].1.get().as_bytes()
    }

    fn names(&self) -> Result<Vec<String>, Problem> {
        (0..self.members.len()).map(|at| Ok(String::from_utf8_lossy(&self.name(at)?).into_owned())).collect()
    }

    fn has_columns(&self, wanted: &ColumnArgs) -> bool {
        self.names().is_ok_and(|names| wanted.are_among(&names))
    }

    /// The arrays in it whose first element has the wanted columns.
    fn arrays_of_rows(&self, wanted: &ColumnArgs, depth: usize) -> Result<Vec<Array<'a>>, String> {
        let mut arrays = Vec::new();
        for &(name, value) in &self.members {
            let elements = value.get().strip_prefix('[').map(str::trim_ascii_start);
            let first = elements.unwrap_or(value.get());
            if !first.starts_with('{') {
                continue;
            }
            // Finding the position of each member would take quadratic time, so errors name the outer object's.
            let inner = Object::parse(first.as_bytes(), self.start)?.expect("the outer object is whole");
            if elements.is_some() && inner.has_columns(wanted) {
                arrays.push(Array { path: name.to_string(), value });
            } else if elements.is_none() && depth < WRAPPERS_MAX {
                let within = inner.arrays_of_rows(wanted, depth + 1)?.into_iter();
                arrays.extend(within.map(|array| Array { path: format!("{name}.{}", array.path), ..array }));
            }
            // A second array is refused, whatever follows.
            if arrays.len() > 1 {
                break;
            }
        }
        Ok(arrays)
    }

    fn locate(&self, Problem(at, why): Problem) -> String {
        match at.map(|at| self.members[at]) {
            Some((name, _)) => format!("{} ({name}): {why}", self.position(name)),
            None => format!("{}: {why}", self.start),
        }
    }
}

/// An array of rows in a wrapping object.
struct Array<'a> {
    /// The names that lead to it.
    path: String,
    value: &'a RawValue,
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
    let (mut is_in_string, mut is_escaped) = (false, false);
    let is_kept = |byte: &u8| {
        is_in_string ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        is_in_string || !byte.is_ascii_whitespace()
    };
    written.iter().copied().filter(is_kept).collect()
}

impl Record for Object<'_> {
    fn field(&self, at: usize) -> Result<Cow<'_, [u8]>, String> {
        match self.value(at) {
            b"null" => Err(NULL.to_owned()),
            written @ [b'"', ..] => string(written),
            written => Ok(compact(written).into()),
        }
    }

    fn is_null(&self, at: usize) -> bool {
        self.value(at) == b"null"
    }

    fn is_number(&self, at: usize) -> bool {
        matches!(self.value(at), [b'-' | b'0'..=b'9', ..])
    }

    fn may_be_text(&self, at: usize) -> bool {
        self.value(at).starts_with(b"\"")
    }

    fn object(&self) -> Result<Vec<u8>, Problem> {
        Ok(compact(self.bytes))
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
    fn pass(&mut self, object: &Object<'_>, each: Each) -> Result<(), Problem> {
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
    let mut pass = |object: &Object<'_>| rows.pass(object, each).map_err(|problem| object.locate(problem));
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
            [Array { path, value }] => {
                note.get_or_insert_with(|| {
                    format!("the rows are those of the array {path}; all around it is left out")
                });
                each_object(Text::decoded(value.get().as_bytes(), object.position(value)), &mut pass)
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
fn each_object(mut text: Text<'_>, pass: &mut dyn FnMut(&Object<'_>) -> Result<(), String>) -> Result<(), String> {
    let mut array = None;
    loop {
        text.skip_marks()?;
        match (text.peek()?, array) {
            (Some(b'{'), _) => {
                take_object(&mut text, pass)?;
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

/// Passes on the object that starts at the next byte. The parser needs it in memory, so each attempt reads twice as far ahead.
fn take_object(text: &mut Text<'_>, pass: &mut dyn FnMut(&Object<'_>) -> Result<(), String>) -> Result<(), String> {
    let (start, mut wanted) = (text.position, 1);
    loop {
        let bytes = text.ahead(wanted)?;
        let available = bytes.len();
        if let Some(object) = Object::parse(bytes, start)? {
            pass(&object)?;
            let taken = object.bytes.len();
            text.skip(taken);
            return Ok(());
        }
        if available < wanted {
            // The text has ended, or has failed with an error that says more.
            text.skip(available);
            text.peek()?;
            return Err(format!("{start}: the object does not end: check that the file is complete"));
        }
        if available >= RECORD_BYTES_MAX {
            return Err(format!("{start}: {TOO_LONG}"));
        }
        wanted = RECORD_BYTES_MAX.min(2 * available);
    }
}
