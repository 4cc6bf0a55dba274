//! The sheets of Excel and OpenDocument workbooks.
//!
//! A cell gives the value that is stored, and not the text that its format shows. Dates and times are written as in ISO 8601.

use std::io::Cursor;

use calamine::{Data, ExcelDateTime, Reader, SheetType, SheetVisible, Sheets};
use seriatim_core::text::quote;

use super::cells::{Cell, Cells, Form, Records};
use super::columns::{ColumnArgs, Each};
use super::grid::{self, GridArgs, Header};

/// As in Excel and LibreOffice.
const COLUMNS_MAX: usize = 1 << 14;
/// Spreadsheets keep 15 digits, so a longer whole number may have lost its end.
const EXACT_BELOW: f64 = 1e15;

type Book<'a> = Sheets<Cursor<&'a [u8]>>;

/// A cell as the workbook has it. Its row and column count from 0.
struct Stored {
    row: u32,
    column: usize,
    value: Data,
    has_formula: bool,
}

/// The rows of a sheet.
struct Sheet<'a> {
    stored: &'a mut dyn Iterator<Item = Result<Stored, String>>,
    /// The first cell of the next row.
    ahead: Option<Stored>,
    /// The line of the last row that was not blank.
    last_line: u64,
    skip_lines: u64,
    /// A sheet stores no empty cells, so each row is filled up to the widest so far.
    width: usize,
}

fn damaged(error: impl std::fmt::Display) -> String {
    format!("the workbook is damaged or has a password ({error}): save it again, or as CSV")
}

fn date(stored: &ExcelDateTime) -> String {
    let days = stored.as_f64();
    if stored.is_duration() || days < 1.0 {
        let (sign, seconds) = (if days < 0.0 { "-" } else { "" }, (days.abs() * 86_400.0).round() as u64);
        return format!("{sign}{:02}:{:02}:{:02}", seconds / 3_600, seconds / 60 % 60, seconds % 60);
    }
    let (year, month, day, hour, minute, second, milli) = stored.to_ymd_hms_milli();
    let day = format!("{year:04}-{month:02}-{day:02}");
    match (hour, minute, second, milli) {
        (0, 0, 0, 0) => day,
        (.., 0) => format!("{day}T{hour:02}:{minute:02}:{second:02}"),
        _ => format!("{day}T{hour:02}:{minute:02}:{second:02}.{milli:03}"),
    }
}

impl Stored {
    fn into_text(self) -> (String, Form) {
        match self.value {
            Data::Empty if self.has_formula => (
                "=".into(),
                Form::Unusable("the formula has no stored result: open the workbook in a spreadsheet, and save it"),
            ),
            Data::Empty => (String::new(), Form::Bare),
            Data::String(text) | Data::DateTimeIso(text) | Data::DurationIso(text) => (text, Form::Bare),
            Data::Int(number) => (number.to_string(), Form::Number),
            Data::Float(number) if number.abs() >= EXACT_BELOW => {
                (number.to_string(), Form::Unusable("a number of over 15 digits may be rounded: enter it as text"))
            }
            Data::Float(number) => (number.to_string(), Form::Number),
            Data::Bool(truth) => (truth.to_string().to_uppercase(), Form::Bare),
            Data::DateTime(stored) => (date(&stored), Form::Bare),
            Data::Error(error) => (error.to_string(), Form::Unusable("the cell shows an error: correct its formula")),
        }
    }
}

impl Sheet<'_> {
    fn next_cell(&mut self) -> Result<Option<Stored>, String> {
        self.ahead.take().map(Ok).or_else(|| self.stored.next()).transpose()
    }
}

impl Records for Sheet<'_> {
    fn read(&mut self, cells: &mut Cells) -> Result<bool, String> {
        while let Some(first) = self.next_cell()? {
            let (row, line, mut next) = (first.row, u64::from(first.row) + 1, Some(first));
            let fill = |cells: &mut Cells, width: usize| {
                let at = cells.bytes.len();
                cells.all.resize_with(width, || Cell { start: at, end: at, line, form: Form::Bare, is_padded: false });
            };
            cells.clear();
            while let Some(stored) = next.take_if(|stored| stored.row == row) {
                if !(cells.all.len()..COLUMNS_MAX).contains(&stored.column) {
                    return Err(damaged(format!("a cell of row {line} is out of place")));
                }
                fill(cells, stored.column);
                let (start, (text, form)) = (cells.bytes.len(), stored.into_text());
                cells.bytes.extend(text.as_bytes());
                cells.all.push(Cell { start, end: cells.bytes.len(), line, form, is_padded: false });
                next = self.next_cell()?;
            }
            self.ahead = next;
            if line > self.skip_lines && !cells.is_blank() {
                self.width = self.width.max(cells.all.len());
                fill(cells, self.width);
                cells.follows_blank = line > self.last_line + 1;
                self.last_line = line;
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// What to read of a workbook.
pub struct Choice<'a> {
    pub sheet: Option<&'a str>,
    pub skip_lines: u64,
    pub grid: &'a GridArgs,
    pub wanted: &'a ColumnArgs,
}

impl Choice<'_> {
    fn with_sheet<T>(
        &self,
        book: &mut Book<'_>,
        name: &str,
        read: impl FnOnce(&mut dyn Records) -> Result<T, String>,
    ) -> Result<T, String> {
        let (skip_lines, width) = (self.skip_lines, self.grid.columns.len());
        let read = |stored: &mut dyn Iterator<Item = Result<Stored, String>>| {
            read(&mut Sheet { stored, ahead: None, last_line: 0, skip_lines, width })
        };
        // A range takes memory for every cell between its corners. Only this format can be read without one.
        if let Sheets::Xlsx(book) = book {
            let mut reader = book.worksheet_cells_reader(name).map_err(damaged)?;
            // The reader fails if it is asked again after the last cell.
            let cells = std::iter::from_fn(|| reader.next_cell_with_formula().transpose()).fuse();
            return read(&mut cells.map(|cell| {
                let cell = cell.map_err(damaged)?;
                let (row, column) = cell.pos;
                Ok(Stored {
                    row,
                    column: column as usize,
                    value: cell.value.into(),
                    has_formula: cell.formula.is_some(),
                })
            }));
        }
        let range = book.worksheet_range(name).map_err(damaged)?;
        let (top, left) = range.start().unwrap_or_default();
        read(&mut range.used_cells().map(|(row, column, value)| {
            Ok(Stored {
                row: top + row as u32,
                column: left as usize + column,
                value: value.clone(),
                has_formula: false,
            })
        }))
    }

    /// The named sheet, or the only one with cells, or the only one with the wanted columns.
    fn choose(&self, book: &mut Book<'_>, notes: &mut Vec<String>) -> Result<Option<String>, String> {
        let list = |names: &[String]| names.iter().take(20).map(quote).collect::<Vec<_>>().join(", ");
        let mut sheets = book.sheets_metadata().to_vec();
        sheets.retain(|sheet| sheet.typ == SheetType::WorkSheet);
        if let Some(name) = self.sheet {
            let names: Vec<_> = sheets.into_iter().map(|sheet| sheet.name).collect();
            return match names.iter().any(|it| it == name) {
                true => Ok(Some(name.to_owned())),
                false => {
                    Err(format!("there is no sheet {}, only {}: choose one with --sheet", quote(name), list(&names)))
                }
            };
        }
        let (mut filled, mut fitting) = (Vec::new(), Vec::new());
        for sheet in sheets {
            let header = self.with_sheet(book, &sheet.name, |records| Header::find(records, self.wanted))?;
            if header.is_ok() && sheet.visible == SheetVisible::Visible {
                fitting.push(sheet.name.clone());
            }
            if !matches!(header, Err(None)) {
                filled.push(sheet.name);
            }
        }
        match &fitting[..] {
            _ if filled.len() <= 1 => Ok(filled.pop()),
            [name] if self.grid.columns.is_empty() => {
                notes.push(format!(
                    "of the sheets {}, only {} is read; --sheet chooses another",
                    list(&filled),
                    quote(name)
                ));
                Ok(fitting.pop())
            }
            _ => Err(format!("the workbook has the sheets {}: choose one with --sheet", list(&filled))),
        }
    }

    pub fn read(&self, bytes: &[u8], each: Each, notes: &mut Vec<String>) -> Result<(), String> {
        let mut book = calamine::open_workbook_auto_from_rs(Cursor::new(bytes)).map_err(damaged)?;
        let Some(name) = self.choose(&mut book, notes)? else { return Ok(()) };
        self.with_sheet(&mut book, &name, |records| grid::read(records, self.grid, self.wanted, each, notes))
            .map_err(|why| format!("sheet {}: {why}", quote(&name)))
    }
}
