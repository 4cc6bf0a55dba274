//! CSV as RFC 4180 has it, and as spreadsheets save it.
//!
//! The `csv` crate is not used, because it refuses nothing: after an unclosed quote it would take the rest of a file as one value.

use std::borrow::Cow;
use std::io::{self, Write};

use clap::{Args, ValueEnum};
use seriatim_core::text::quote;

use super::columns::{ColumnArgs, Each, Problem, Record};
use super::text::{NOT_UTF8, RECORD_BYTES_MAX, Text, is_line_end};

const DELIMITERS: [u8; 4] = *b",;\t|";
/// Sixty-four times as many as a spreadsheet has.
const CELLS_MAX: usize = 1 << 20;

#[derive(Args, Default, PartialEq)]
pub struct CsvArgs {
    /// Character between the cells of CSV, or "tab" [default: by a line sep=, or else by the header]
    #[arg(long, value_name = "CHAR", value_parser = delimiter)]
    delimiter: Option<u8>,
    /// Names of the columns, for CSV without a header
    #[arg(long, value_name = "A,B,...", value_delimiter = ',')]
    columns: Vec<String>,
    /// What to do with spaces around a cell that has no quotes [default: refuse the file]
    #[arg(long, value_name = "WHAT", value_enum)]
    spaces: Option<Spaces>,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Spaces {
    Keep,
    Trim,
}

fn delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if *byte != b'"' && !is_line_end(*byte) => Ok(*byte),
        _ => Err("write one ASCII character other than a quote, or \"tab\"".to_owned()),
    }
}

/// The cells of one record.
#[derive(Default)]
struct Cells {
    bytes: Vec<u8>,
    all: Vec<Cell>,
}

struct Cell {
    start: usize,
    end: usize,
    line: u64,
    is_quoted: bool,
}

impl Cells {
    /// Reads the next record that is not blank. False at the end of the file.
    fn read(&mut self, text: &mut Text<'_>, delimiter: u8) -> Result<bool, String> {
        loop {
            self.bytes.clear();
            self.all.clear();
            text.skip_marks()?;
            if text.peek()?.is_none() {
                return Ok(false);
            }
            while self.read_cell(text, delimiter)? {}
            text.skip_line()?;
            if !self.bytes.trim_ascii().is_empty() {
                return Ok(true);
            }
        }
    }

    /// True if another cell follows.
    fn read_cell(&mut self, text: &mut Text<'_>, delimiter: u8) -> Result<bool, String> {
        let (start, line, column) = (self.bytes.len(), text.position.line, self.all.len() + 1);
        let failed = |why: &str| format!("line {line}, column {column}: {why}");
        let push = |bytes: &mut Vec<u8>, byte| {
            bytes.push(byte);
            let why = "the row is too long for a value: look for a quote that is not closed";
            if bytes.len() > RECORD_BYTES_MAX { Err(failed(why)) } else { Ok(()) }
        };
        let is_space = |byte| matches!(byte, b' ' | b'\t') && byte != delimiter;
        let is_content = |byte| byte != delimiter && !is_line_end(byte);
        while let Some(space) = text.take_if(is_space)? {
            push(&mut self.bytes, space)?;
        }
        let is_quoted = text.take_if(|byte| byte == b'"')?.is_some();
        if is_quoted {
            self.bytes.truncate(start);
            loop {
                let unclosed = || failed("the quote is not closed: close it, or check that the file is complete");
                match text.take()?.ok_or_else(unclosed)? {
                    b'"' if text.take_if(|byte| byte == b'"')?.is_none() => break,
                    byte => push(&mut self.bytes, byte)?,
                }
            }
            while text.take_if(is_space)?.is_some() {}
            if text.peek()?.is_some_and(is_content) {
                let end = text.position.line;
                return Err(failed(&format!(
                    "text follows the closing quote in line {end}: write a quote in a cell as \"\""
                )));
            }
        }
        while let Some(byte) = text.take_if(is_content)? {
            push(&mut self.bytes, byte)?;
        }
        if column > CELLS_MAX {
            return Err(failed("the row has too many cells: check that the file has line ends"));
        }
        self.all.push(Cell { start, end: self.bytes.len(), line, is_quoted });
        Ok(text.take_if(|byte| byte == delimiter)?.is_some())
    }

    fn bytes(&self, at: usize) -> &[u8] {
        &self.bytes[self.all[at].start..self.all[at].end]
    }

    fn text(&self, at: usize) -> Result<&str, String> {
        str::from_utf8(self.bytes(at)).map_err(|_| NOT_UTF8.to_owned())
    }

    /// The cells as the names of columns.
    fn names(&self) -> Result<Vec<String>, Problem> {
        let name = |at| self.text(at).map(|name| name.trim().to_owned()).map_err(|why| Problem(Some(at), why));
        (0..self.all.len()).map(name).collect()
    }

    fn locate(&self, names: &[String], Problem(at, why): Problem) -> String {
        let line = self.all.get(at.unwrap_or(0)).or(self.all.last()).map_or(1, |cell| cell.line);
        match at.map(|at| (at + 1, names.get(at).filter(|name| !name.is_empty()))) {
            Some((column, Some(name))) => format!("line {line}, column {column} ({}): {why}", quote(name)),
            Some((column, None)) => format!("line {line}, column {column}: {why}"),
            None => format!("line {line}: {why}"),
        }
    }
}

struct Line<'a> {
    cells: &'a Cells,
    names: &'a [String],
    spaces: Option<Spaces>,
}

impl Line<'_> {
    fn cell(&self, at: usize) -> Result<&str, String> {
        let text = self.cells.text(at)?;
        match self.spaces {
            _ if self.cells.all[at].is_quoted || text.trim().len() == text.len() => Ok(text),
            Some(Spaces::Keep) => Ok(text),
            Some(Spaces::Trim) => Ok(text.trim()),
            None => Err(format!("{} has spaces around it: use --spaces trim or --spaces keep", quote(text))),
        }
    }

    /// Checks the record against the header. Spreadsheets add empty cells at the end of either.
    fn check(&self, uses_all: bool) -> Result<(), Problem> {
        let (count, width) =
            (self.cells.all.len(), self.names.iter().rposition(|name| !name.is_empty()).map_or(0, |at| at + 1));
        let is_filled = |at: &usize| !self.cells.bytes(*at).trim_ascii().is_empty();
        let (at, why) = if count < width {
            (
                Some(count),
                format!("the row has {count} of {width} cells: add the others, or check that the file is complete"),
            )
        } else if let Some(at) = (width..count).find(is_filled) {
            (
                Some(at),
                format!("the header has only {width} columns: put quotes around a cell that has a delimiter in it"),
            )
        } else if let Some(at) = (0..width).filter(|at| uses_all && self.names[*at].is_empty()).find(is_filled) {
            (Some(at), "the column has no name: name it in the header, or use --skip-lines 1 and --columns".to_owned())
        } else if (0..width).all(|at| self.cells.bytes(at).trim_ascii().eq_ignore_ascii_case(self.names[at].as_bytes()))
        {
            (None, "the row repeats the header: remove it. With --columns, use --skip-lines for a header".to_owned())
        } else {
            return Ok(());
        };
        Err(Problem(at, why))
    }
}

impl Record for Line<'_> {
    fn field(&self, at: usize) -> Result<Cow<'_, [u8]>, String> {
        Ok(self.cell(at)?.as_bytes().into())
    }

    /// Every cell is a string: `007` and `1e5` may be names.
    fn object(&self) -> Result<Vec<u8>, Problem> {
        let mut object = Vec::with_capacity(2 * self.cells.bytes.len());
        for (at, name) in self.names.iter().enumerate().filter(|(_, name)| !name.is_empty()) {
            let cell = self.cell(at).map_err(|why| Problem(Some(at), why))?;
            for (before, text) in [(if object.is_empty() { b'{' } else { b',' }, name.as_str()), (b':', cell)] {
                object.push(before);
                serde_json::to_writer(&mut object, text).expect("a vector takes every string");
            }
        }
        object.push(b'}');
        Ok(object)
    }

    fn origin(&self) -> u64 {
        self.cells.all[0].line
    }
}

pub fn read(mut text: Text<'_>, args: &CsvArgs, wanted: &ColumnArgs, each: Each) -> Result<(), String> {
    let declared = declared_delimiter(&mut text)?;
    let delimiter = args.delimiter.or(declared).map_or_else(|| find_delimiter(&mut text, args, wanted), Ok)?;
    let (mut cells, mut names) = (Cells::default(), args.columns.clone());
    if names.is_empty() {
        if !cells.read(&mut text, delimiter)? {
            return Ok(());
        }
        names = cells.names().map_err(|problem| cells.locate(&[], problem))?;
    }
    let columns = wanted.find(&names).map_err(|problem| {
        let is_missing = problem.0.is_none() && args.columns.is_empty();
        let hint = if is_missing { ". If this line is no header, use --skip-lines or --columns" } else { "" };
        cells.locate(&names, problem) + hint
    })?;
    let uses_all = wanted.value.is_none();
    let is_repeated = |at: &usize| uses_all && !names[*at].is_empty() && names[..*at].contains(&names[*at]);
    if let Some(at) = (0..names.len()).find(is_repeated) {
        let why = "an earlier column has the same name: rename one, or use --skip-lines 1 and --columns";
        return Err(cells.locate(&names, Problem(Some(at), why.to_owned())));
    }
    while cells.read(&mut text, delimiter)? {
        let line = Line { cells: &cells, names: &names, spaces: args.spaces };
        line.check(uses_all)
            .and_then(|()| columns.pass(&line, each))
            .map_err(|problem| cells.locate(&names, problem))?;
    }
    Ok(())
}

/// Takes a first line such as `sep=;`, which Excel understands.
fn declared_delimiter(text: &mut Text<'_>) -> Result<Option<u8>, String> {
    let start = text.ahead(8)?;
    let Some((_, [delimiter, ..])) = (start.strip_prefix(b"\"").unwrap_or(start).split_at_checked(4))
        .filter(|(word, _)| word.eq_ignore_ascii_case(b"sep="))
    else {
        return Ok(None);
    };
    let delimiter = *delimiter;
    text.skip_line().map(|()| Some(delimiter))
}

/// The delimiter with which the first line has the wanted columns.
fn find_delimiter(text: &mut Text<'_>, args: &CsvArgs, wanted: &ColumnArgs) -> Result<u8, String> {
    let (line, start) = (text.position.line, text.ahead(64 << 10)?);
    let first_record = |delimiter| {
        let mut cells = Cells::default();
        cells.read(&mut Text::new(start, None).ok()?, delimiter).ok().map(|_| (delimiter, cells))
    };
    let fits = |cells: &Cells| match args.columns.len() {
        0 => cells.names().is_ok_and(|names| wanted.find(&names).is_ok()),
        count => cells.all.len() >= count && (count..cells.all.len()).all(|at| cells.bytes(at).trim_ascii().is_empty()),
    };
    let split: Vec<_> = DELIMITERS.into_iter().filter_map(first_record).filter(|(_, it)| it.all.len() > 1).collect();
    match split.iter().filter(|(_, cells)| fits(cells)).collect::<Vec<_>>()[..] {
        [(delimiter, _)] => Ok(*delimiter),
        // The caller says what is missing.
        [] => Ok(split.iter().rev().max_by_key(|(_, cells)| cells.all.len()).map_or(b',', |(delimiter, _)| *delimiter)),
        _ => Err(format!("line {line}: more than one character could separate the cells: choose one with --delimiter")),
    }
}

/// Writes a record that reads back exactly.
pub fn write<'a>(out: &mut dyn Write, cells: impl IntoIterator<Item = &'a str>) -> io::Result<()> {
    for (at, cell) in cells.into_iter().enumerate() {
        out.write_all(if at == 0 { b"" } else { b"," })?;
        match cell.contains([',', '"', '\r', '\n', '\u{feff}']) || cell.trim().len() < cell.len() {
            true => write!(out, "\"{}\"", cell.replace('"', "\"\""))?,
            false => out.write_all(cell.as_bytes())?,
        }
    }
    out.write_all(b"\n")
}
