//! CSV as RFC 4180 has it and as spreadsheets save it, and the tab-separated text of SQL databases.
//!
//! `csv_core` finds the cells and removes their quotes. It refuses nothing: after an unclosed quote it takes the rest of a file as one
//! value. So each quoted cell is also checked as the file has it.

use std::io::{self, Write};

use clap::{Args, ValueEnum};
use csv_core::{ReadFieldResult, ReaderBuilder};
use seriatim_core::text::needs_escape;

use super::cells::{CELLS_MAX, Cell, Cells, Form, Records, Shape};
use super::columns::{ColumnArgs, Each};
use super::grid::{self, GridArgs, Header};
use super::text::{RECORD_BYTES_MAX, Text, is_line_end};

const DELIMITERS: [u8; 4] = *b",;\t|";
/// The most bytes of a header, or of a line of the title.
const HEADER_BYTES_MAX: usize = 4 << 20;
/// The bytes that are read ahead to find out how the file is written.
const SAMPLE_BYTES: usize = 64 << 10;
/// A spreadsheet takes a cell that starts with one of these for a formula. Those for East Asia also take the wide forms.
const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

#[derive(Args, Default, PartialEq)]
pub struct CsvArgs {
    /// Character between the cells of CSV, or "tab" [default: by a line sep=, or else by the header]
    #[arg(long, value_name = "CHAR", value_parser = delimiter)]
    delimiter: Option<u8>,
    /// How a cell of CSV holds delimiters and line ends [default: quotes; tab-separated text may also have none]
    #[arg(long, value_name = "HOW", value_enum)]
    quoting: Option<Quoting>,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Quoting {
    /// In quotes, as spreadsheets write it
    Quotes,
    /// Not at all: a quote is an ordinary character
    None,
    /// As \t, \n and \\, as PostgreSQL's COPY TO and mysql --batch write it
    Backslash,
}

fn delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if *byte != b'"' && !is_line_end(*byte) => Ok(*byte),
        _ => Err("write one ASCII character other than a quote, or \"tab\"".to_owned()),
    }
}

/// Something in the file that another `--quoting` would read differently.
#[derive(Clone, Copy, PartialEq)]
enum Doubt {
    QuotesKept,
    QuotesRemoved,
    BackslashesKept,
}

impl Doubt {
    fn note(self, line: u64) -> String {
        let what = match self {
            Doubt::QuotesKept => "has text after a closing quote, so all quotes of the file are taken as text",
            Doubt::QuotesRemoved => {
                "has a cell in quotes, which are removed: if they belong to the text, use --quoting none"
            }
            Doubt::BackslashesKept => {
                "has a backslash, which is kept: if it starts an escape, as from COPY TO or mysql, use --quoting backslash"
            }
        };
        format!("line {line} {what}")
    }
}

struct Reader<'a> {
    text: Text<'a>,
    parser: csv_core::Reader,
    delimiter: u8,
    quoting: Quoting,
    /// Whether no flag has chosen the quoting.
    is_guess: bool,
    has_read_quotes: bool,
    /// `None` up to the header.
    shape: Option<Shape>,
    /// Each with the first line that has raised it.
    doubts: Vec<(Doubt, u64)>,
}

impl Records for Reader<'_> {
    fn read(&mut self, cells: &mut Cells) -> Result<bool, String> {
        cells.follows_blank = false;
        loop {
            cells.clear();
            self.text.skip_marks()?;
            if self.text.peek()?.is_none() {
                return Ok(false);
            }
            while self.read_cell(cells)? {}
            self.text.skip_line()?;
            if !cells.is_blank() {
                return Ok(true);
            }
            cells.follows_blank = true;
        }
    }

    fn start_rows(&mut self, shape: Shape) {
        self.shape = Some(shape);
    }
}

/// The start of a cell, for its errors.
#[derive(Clone, Copy)]
struct Place {
    line: u64,
    column: usize,
    /// The most bytes of its record.
    bytes_max: usize,
}

impl Place {
    fn failed(self, why: &str) -> String {
        format!("line {}, column {}: {why}", self.line, self.column)
    }

    /// Fails if a record of this length is too long for a row.
    fn check_length(self, bytes: usize) -> Result<(), String> {
        let why = "the line is too long for a row or a header: look for a quote that is not closed";
        if bytes > self.bytes_max { Err(self.failed(why)) } else { Ok(()) }
    }

    fn push(self, bytes: &mut Vec<u8>, byte: u8) -> Result<(), String> {
        bytes.push(byte);
        self.check_length(bytes.len())
    }
}

fn parser(delimiter: u8, quoting: Quoting) -> csv_core::Reader {
    ReaderBuilder::new().delimiter(delimiter).quoting(quoting == Quoting::Quotes).build()
}

impl<'a> Reader<'a> {
    fn new(text: Text<'a>, delimiter: u8, args: &CsvArgs) -> Reader<'a> {
        let (quoting, is_guess) = (args.quoting.unwrap_or(Quoting::Quotes), args.quoting.is_none());
        let parser = parser(delimiter, quoting);
        Reader { text, parser, delimiter, quoting, is_guess, has_read_quotes: false, shape: None, doubts: Vec::new() }
    }

    /// Spreadsheets quote the cells of tab-separated text, and databases do not.
    fn may_lack_quoting(&self) -> bool {
        self.is_guess && self.delimiter == b'\t'
    }

    fn doubt(&mut self, doubt: Doubt, place: Place) {
        if self.is_guess && self.doubts.iter().all(|(earlier, _)| *earlier != doubt) {
            self.doubts.push((doubt, place.line));
        }
    }

    /// True if another cell follows.
    fn read_cell(&mut self, cells: &mut Cells) -> Result<bool, String> {
        let (start, delimiter) = (cells.bytes.len(), self.delimiter);
        let bytes_max = if self.shape.is_some() { RECORD_BYTES_MAX } else { HEADER_BYTES_MAX };
        let place = Place { line: self.text.position.line, column: cells.all.len() + 1, bytes_max };
        while let Some(space) = self.text.take_if(|byte| is_space(byte, delimiter))? {
            place.push(&mut cells.bytes, space)?;
        }
        let is_padded = cells.bytes.len() > start;
        let form = if self.quoting == Quoting::Backslash {
            self.read_escaped(&mut cells.bytes, start, place)?
        } else if place.column == 1 && self.text.peek()?.is_none_or(is_line_end) {
            // The parser would skip a blank line unseen, but such a line sets a title or a footer apart.
            Form::Bare
        } else if self.opens_quote(place)? {
            cells.bytes.truncate(start);
            self.read_quoted(&mut cells.bytes, place)?;
            self.check_quoted(&cells.bytes[start..], place)?;
            Form::Exact
        } else {
            let length = self.parse_cell(&mut cells.bytes, place)?;
            self.text.skip(length);
            if self.may_lack_quoting() && has_escape(&cells.bytes[start..]) {
                self.doubt(Doubt::BackslashesKept, place);
            }
            Form::Bare
        };
        if place.column > CELLS_MAX {
            return Err(place.failed("the row has too many cells: check that the file has line ends"));
        }
        cells.all.push(Cell { start, end: cells.bytes.len(), line: place.line, form, is_padded });
        Ok(self.text.take_if(|byte| byte == delimiter)?.is_some())
    }

    /// Appends the content of the next cell to `bytes`. Returns its length in the text, from which nothing is taken.
    fn parse_cell(&mut self, bytes: &mut Vec<u8>, place: Place) -> Result<usize, String> {
        let (start, mut length, mut content) = (bytes.len(), 0, [0; 256]);
        loop {
            let input = &self.text.ahead(length + 1)?[length..];
            let (result, read, written) = self.parser.read_field(input, &mut content);
            bytes.extend_from_slice(&content[..written]);
            length += read;
            place.check_length(start + length)?;
            if let ReadFieldResult::Field { .. } | ReadFieldResult::End = result {
                // Unless the text has ended, the parser has also read the delimiter or the line end.
                return Ok(length - usize::from(!input.is_empty()));
            }
        }
    }

    /// Whether the next cell is in quotes. If the first such cell of tab-separated text is like `"Blue" (live)`, the file has no quoting.
    fn opens_quote(&mut self, place: Place) -> Result<bool, String> {
        if self.quoting != Quoting::Quotes || self.text.peek()? != Some(b'"') {
            return Ok(false);
        }
        if self.may_lack_quoting() && !self.has_read_quotes {
            let ahead = self.text.ahead(SAMPLE_BYTES)?;
            let cell = ahead.split(|byte| !is_content(*byte, b'\t')).next().unwrap_or_default().trim_ascii_end();
            if after_closing_quote(cell).is_some_and(|rest| !rest.is_empty()) {
                (self.quoting, self.parser) = (Quoting::None, parser(self.delimiter, Quoting::None));
                self.doubt(Doubt::QuotesKept, place);
                return Ok(false);
            }
        }
        self.has_read_quotes = true;
        Ok(true)
    }

    fn read_quoted(&mut self, bytes: &mut Vec<u8>, place: Place) -> Result<(), String> {
        let length = self.parse_cell(bytes, place)?;
        let rest = after_closing_quote(&self.text.ahead(length)?[..length]);
        let spaces = rest.map(|rest| rest.iter().all(|byte| is_space(*byte, self.delimiter)).then_some(rest.len()));
        self.text.skip(length);
        // A bad byte ends the text too, and is then the cause.
        self.text.peek()?;
        let why = match spaces {
            Some(Some(count)) => {
                // The parser appends whatever follows the closing quote.
                bytes.truncate(bytes.len() - count);
                return Ok(());
            }
            Some(None) => format!(
                "text follows the closing quote in line {}: write a quote in a cell as \"\"",
                self.text.position.line
            ),
            None => "the quote is not closed: close it, or check that the file is complete".to_owned(),
        };
        Err(place.failed(&format!("{why}. If the file does not quote its cells, use --quoting none")))
    }

    /// In a file without quoting, two stray quotes would make one cell of all rows between them.
    fn check_quoted(&mut self, cell: &[u8], place: Place) -> Result<(), String> {
        let last_line = self.text.position.line;
        let is_suspect = self.is_guess && last_line > place.line && cell.contains(&self.delimiter);
        if is_suspect && (self.may_lack_quoting() || self.has_rows_in(cell, place)) {
            return Err(place.failed(&format!(
                "the quote joins the lines up to {last_line}, which may be rows: say which with --quoting none or \
                 --quoting quotes"
            )));
        }
        let is_needless = || !cell.iter().any(|byte| b"\",\t\r\n".contains(byte));
        if self.may_lack_quoting() && is_needless() {
            self.doubt(Doubt::QuotesRemoved, place);
        }
        Ok(())
    }

    /// Whether the lines of a quoted cell would be whole rows, together with the cells before and after it.
    fn has_rows_in(&self, cell: &[u8], place: Place) -> bool {
        let Some(Shape { width, is_export: false }) = self.shape else { return false };
        let cells_in = |line: &[u8]| line.split(|byte| *byte == self.delimiter).count();
        let mut lines = cell.split(|byte| is_line_end(*byte));
        let (Some(first), Some(last)) = (lines.next(), lines.next_back()) else { return false };
        place.column - 1 + cells_in(first) >= width
            && cells_in(last) == place.column
            && lines.all(|line| line.trim_ascii().is_empty() || cells_in(line) >= width)
    }

    /// Reads the rest of the cell that starts at `bytes[start]`. `csv_core` knows no escapes outside of quotes.
    fn read_escaped(&mut self, bytes: &mut Vec<u8>, start: usize, place: Place) -> Result<Form, String> {
        let (text, delimiter) = (&mut self.text, self.delimiter);
        while let Some(byte) = text.take_if(|byte| is_content(byte, delimiter))? {
            if byte != b'\\' {
                place.push(bytes, byte)?;
                continue;
            }
            let byte = match text.take()? {
                Some(b'N') if bytes.len() == start && !text.peek()?.is_some_and(|byte| is_content(byte, delimiter)) => {
                    // With these bytes, a record of nulls is not blank.
                    bytes.extend(b"\\N");
                    return Ok(Form::Null);
                }
                Some(b'0') => 0,
                Some(b'b') => 0x08,
                Some(b'f') => 0x0c,
                Some(b'n') => b'\n',
                Some(b'r') => b'\r',
                Some(b't') => b'\t',
                Some(b'v') => 0x0b,
                Some(byte) if !byte.is_ascii_alphanumeric() => byte,
                _ => {
                    return Err(
                        place.failed("the backslash starts no known escape: write it as \\\\, or use --quoting none")
                    );
                }
            };
            place.push(bytes, byte)?;
        }
        Ok(Form::Exact)
    }
}

/// The rest of a cell that starts with a quote. `None` if that quote is not closed.
fn after_closing_quote(mut cell: &[u8]) -> Option<&[u8]> {
    // A doubled quote looks like one that closes and one that opens again.
    while let [b'"', rest @ ..] = cell {
        cell = &rest[rest.iter().position(|byte| *byte == b'"')? + 1..];
    }
    Some(cell)
}

fn is_space(byte: u8, delimiter: u8) -> bool {
    matches!(byte, b' ' | b'\t') && byte != delimiter
}

fn is_content(byte: u8, delimiter: u8) -> bool {
    byte != delimiter && !is_line_end(byte)
}

fn has_escape(cell: &[u8]) -> bool {
    cell == b"\\N" || cell.windows(2).any(|pair| matches!(pair, [b'\\', b'\\' | b'n' | b'r' | b't']))
}

pub fn read(
    mut text: Text<'_>,
    args: &CsvArgs,
    grid: &GridArgs,
    wanted: &ColumnArgs,
    each: Each,
    notes: &mut Vec<String>,
) -> Result<(), String> {
    let declared = declared_delimiter(&mut text)?;
    let delimiter = args.delimiter.or(declared).map_or_else(|| find_delimiter(&mut text, args, grid, wanted), Ok)?;
    let mut reader = Reader::new(text, delimiter, args);
    grid::read(&mut reader, grid, wanted, each, notes)?;
    notes.extend(reader.doubts.iter().map(|(doubt, line)| doubt.note(*line)));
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

/// The delimiter with which the earliest line has the wanted columns.
fn find_delimiter(text: &mut Text<'_>, args: &CsvArgs, grid: &GridArgs, wanted: &ColumnArgs) -> Result<u8, String> {
    let (start, sample) = (text.position, text.ahead(SAMPLE_BYTES)?);
    // Each has the line of the header, and whether that has a mistake such as a repeated name.
    let mut fitting = Vec::new();
    // Without one, the caller says what is missing among the most cells.
    let (mut fallback, mut cells_max) = (b',', 1);
    for delimiter in DELIMITERS {
        let (mut reader, count) = (Reader::new(Text::decoded(sample, start), delimiter, args), grid.columns.len());
        let (cells, fits) = if count == 0 {
            match Header::find(&mut reader, wanted) {
                Ok(Ok(header)) => (header.cells, true),
                Ok(Err(Some(first))) => (first, false),
                _ => continue,
            }
        } else {
            let mut cells = Cells::default();
            let Ok(true) = reader.read(&mut cells) else { continue };
            let is_rest_blank = (count..cells.all.len()).all(|at| cells.bytes(at).trim_ascii().is_empty());
            let fits = cells.all.len() >= count && is_rest_blank;
            (cells, fits)
        };
        if fits && cells.all.len() > 1 {
            let has_mistake = count == 0 && !cells.names().is_ok_and(|names| wanted.find(&names).is_ok());
            fitting.push(((cells.line(), has_mistake), delimiter));
        } else if cells.all.len() > cells_max {
            (fallback, cells_max) = (delimiter, cells.all.len());
        }
    }
    fitting.sort();
    match fitting[..] {
        [] => Ok(fallback),
        [(best @ (line, _), _), (second, _), ..] if best == second => {
            Err(format!("line {line}: more than one character could separate the cells: choose one with --delimiter"))
        }
        [(_, delimiter), ..] => Ok(delimiter),
    }
}

/// Whether a cell with this text is only text: a spreadsheet finds no formula in it, and a terminal no control character.
pub fn is_inert(text: &str) -> bool {
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_negative_number =
        |text: &str| text.strip_prefix('-').is_some_and(|number| number.splitn(2, '.').all(is_digits));
    // A spreadsheet that expects semicolons or tabs starts a cell after each of them, and after each line end.
    let mut cells =
        text.split([';', '\t', '\n']).map(|cell| cell.trim_start_matches(|c: char| c.is_whitespace() || c == '"'));
    let has_formula = !is_negative_number(text) && cells.any(|cell| cell.starts_with(FORMULA_STARTS));
    !has_formula && !text.starts_with('\t') && !text.contains(|c| needs_escape(c) && !matches!(c, '\t' | '\n'))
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
