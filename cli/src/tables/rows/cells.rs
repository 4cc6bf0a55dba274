//! One record of CSV, or one row of a sheet.

use seriatim_core::text::quote;

use super::columns::Problem;
use super::text::NOT_UTF8;

/// The most cells of a record, or members of a JSON object. That is sixty-four times as many as a spreadsheet has.
pub const CELLS_MAX: usize = 1 << 20;

/// A source of such records.
pub trait Records {
    /// Reads the next record that is not blank. False at the end.
    fn read(&mut self, cells: &mut Cells) -> Result<bool, String>;

    /// Tells the source what the header has shown, before the first row is read.
    fn start_rows(&mut self, shape: Shape);
}

/// The form of the rows below a header.
#[derive(Clone, Copy)]
pub struct Shape {
    /// The number of columns up to the last one with a name.
    pub width: usize,
    /// In an export every record is a row, whatever its text.
    pub is_export: bool,
}

#[derive(Default)]
pub struct Cells {
    pub bytes: Vec<u8>,
    pub all: Vec<Cell>,
    /// Whether a blank record was skipped directly before this one.
    pub follows_blank: bool,
}

pub struct Cell {
    pub start: usize,
    pub end: usize,
    pub line: u64,
    pub form: Form,
    /// Whether the file has a space at its start, outside of any quotes.
    pub is_padded: bool,
}

/// What the bytes of a cell mean.
#[derive(Clone, Copy, PartialEq)]
pub enum Form {
    /// Text in which spaces at either end may be layout.
    Bare,
    /// Text of which every byte counts.
    Exact,
    /// A number of a spreadsheet, written with a decimal point.
    Number,
    Null,
    /// No value, for this reason. That is an error only if the import needs the cell.
    Unusable(&'static str),
}

impl Cells {
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.all.clear();
    }

    pub fn is_blank(&self) -> bool {
        self.bytes.trim_ascii().is_empty()
    }

    /// The line in which the record starts.
    pub fn line(&self) -> u64 {
        self.all.first().map_or(1, |cell| cell.line)
    }

    pub fn bytes(&self, at: usize) -> &[u8] {
        &self.bytes[self.all[at].start..self.all[at].end]
    }

    pub fn text(&self, at: usize) -> Result<&str, String> {
        str::from_utf8(self.bytes(at)).map_err(|_| NOT_UTF8.to_owned())
    }

    /// The cells that are not blank, without the spaces around them.
    pub fn filled(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.all.len()).map(|at| self.bytes(at).trim_ascii()).filter(|cell| !cell.is_empty())
    }

    /// The line and the first text of the record, for a note.
    pub fn describe(&self) -> String {
        format!("line {} ({})", self.line(), quote(self.filled().next().unwrap_or_default()))
    }

    /// The cells as the names of columns.
    pub fn names(&self) -> Result<Vec<String>, Problem> {
        let name = |at| self.text(at).map(|name| name.trim().to_owned()).map_err(|why| Problem(Some(at), why));
        (0..self.all.len()).map(name).collect()
    }

    pub fn locate(&self, names: &[String], Problem(at, why): Problem) -> String {
        let line = self.all.get(at.unwrap_or(0)).or(self.all.last()).map_or(1, |cell| cell.line);
        match at.map(|at| (at + 1, names.get(at).filter(|name| !name.is_empty()))) {
            Some((column, Some(name))) => format!("line {line}, column {column} ({}): {why}", quote(name)),
            Some((column, None)) => format!("line {line}, column {column}: {why}"),
            None => format!("line {line}: {why}"),
        }
    }
}
