//! The sheets of Excel and OpenDocument workbooks.
//!
//! A cell gives the value that is stored, and not the text that its format shows. Dates and times are written as in ISO 8601.

mod survey;

use std::cmp::Reverse;
use std::io::Cursor;

use calamine::{Data, Dimensions, ExcelDateTime, Range, Reader, SheetType, SheetVisible, Sheets};
use jiff::SignedDuration;
use seriatim_core::text::quote;

use self::survey::Survey;
use super::cells::{Cell, Cells, Form, Records, Shape};
use super::columns::{ColumnArgs, Each};
use super::grid::{self, GridArgs, Header};

/// As in Excel and LibreOffice.
const COLUMNS_MAX: usize = 1 << 14;
/// Spreadsheets keep 15 digits, so a longer whole number may have lost its end.
const EXACT_BELOW: f64 = 1e15;
/// The day after 9999-12-31, counted from 1900.
const DAYS_END: f64 = 2_958_466.0;
const UNCALCULATED: &str =
    "the formula has no stored result: recalculate the workbook in a spreadsheet, and save it as .xlsx";
const MERGED: &str = "the cell is a part of a merged one: split that cell, and fill in each part";

type Book<'a> = Sheets<Cursor<&'a [u8]>>;

/// A cell as the workbook has it. Its row and column count from 0.
struct Stored {
    row: u32,
    column: usize,
    /// `None` for a formula that no spreadsheet has calculated.
    value: Option<Data>,
}

/// The rows of a sheet.
struct Sheet<'a> {
    stored: &'a mut dyn Iterator<Item = Result<Stored, String>>,
    /// The first cell of the next row.
    ahead: Option<Stored>,
    /// The line of the last row that was not blank.
    last_line: u64,
    skip_lines: u64,
    /// A sheet stores no empty cells, so each row is filled up to the header's width.
    width: usize,
    /// The merged cells that start in later rows, with the first of them last, and those that reach the current row.
    later_merges: Vec<Dimensions>,
    merges: Vec<Dimensions>,
}

fn damaged(error: impl std::fmt::Display) -> String {
    format!("the workbook is damaged or has a password ({error}): save it again, or as CSV")
}

/// The fraction of a second, unless it is 0.
fn fraction(millis: u64) -> String {
    if millis == 0 { String::new() } else { format!(".{millis:03}") }
}

/// A time of day, or a duration, whose hours may pass 24.
fn time(seconds: f64) -> String {
    let (sign, millis) = (if seconds < 0.0 { "-" } else { "" }, (seconds.abs() * 1_000.0).round() as u64);
    let (seconds, fraction) = (millis / 1_000, fraction(millis % 1_000));
    format!("{sign}{:02}:{:02}:{:02}{fraction}", seconds / 3_600, seconds / 60 % 60, seconds % 60)
}

/// `None` for a date that is out of range, which programs count in different ways.
fn date(stored: &ExcelDateTime) -> Option<String> {
    let days = stored.as_f64();
    if stored.is_duration() || (0.0..1.0).contains(&days) {
        return Some(time(days * 86_400.0));
    }
    let (year, month, day, hour, minute, second, milli) = stored.to_ymd_hms_milli();
    let day = format!("{year:04}-{month:02}-{day:02}");
    (0.0..DAYS_END).contains(&days).then(|| match (hour, minute, second, milli) {
        (0, 0, 0, 0) => day,
        _ => format!("{day}T{hour:02}:{minute:02}:{second:02}{}", fraction(milli.into())),
    })
}

impl Stored {
    fn into_text(self) -> (String, Form) {
        let Some(value) = self.value else { return ("=".into(), Form::Unusable(UNCALCULATED)) };
        match value {
            Data::Empty => (String::new(), Form::Bare),
            // OpenDocument stores the time 12:30 as `PT12H30M00S`.
            Data::DurationIso(text) if let Ok(duration) = text.parse::<SignedDuration>() => {
                (time(duration.as_secs_f64()), Form::Bare)
            }
            Data::String(text) | Data::DateTimeIso(text) | Data::DurationIso(text) => (text, Form::Bare),
            Data::Int(number) => (number.to_string(), Form::Number),
            Data::Float(number) if number.abs() >= EXACT_BELOW => {
                (number.to_string(), Form::Unusable("a number of over 15 digits may be rounded: enter it as text"))
            }
            Data::Float(number) => (number.to_string(), Form::Number),
            Data::Bool(truth) => (truth.to_string().to_uppercase(), Form::Bare),
            Data::DateTime(stored) if let Some(date) = date(&stored) => (date, Form::Bare),
            Data::DateTime(stored) => (
                stored.as_f64().to_string(),
                Form::Unusable("the date is before 1900 or after 9999, or the time is negative: enter it as text"),
            ),
            Data::Error(error) => (error.to_string(), Form::Unusable("the cell shows an error: correct its formula")),
        }
    }
}

impl Sheet<'_> {
    fn next_cell(&mut self) -> Result<Option<Stored>, String> {
        self.ahead.take().map(Ok).or_else(|| self.stored.next()).transpose()
    }

    /// Marks the cells that a merged cell covers. The value that they show may be meant for each of them, or for all together.
    fn mark_merged(&mut self, cells: &mut Cells, row: u32) {
        self.merges.extend(std::iter::from_fn(|| self.later_merges.pop_if(|merge| merge.start.0 <= row)));
        self.merges.retain(|merge| merge.end.0 >= row);
        for Dimensions { start, end } in &self.merges {
            let first = start.1 as usize + usize::from(start.0 == row);
            for cell in cells.all.iter_mut().take(end.1 as usize + 1).skip(first) {
                (cell.end, cell.form) = (cell.start, Form::Unusable(MERGED));
            }
        }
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
                fill(cells, self.width.max(cells.all.len()));
                self.mark_merged(cells, row);
                cells.follows_blank = line > self.last_line + 1;
                self.last_line = line;
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn start_rows(&mut self, shape: Shape) {
        self.width = shape.width;
    }
}

/// What to read of a workbook.
pub struct Choice<'a> {
    pub sheet: Option<&'a str>,
    pub skip_lines: u64,
    pub grid: &'a GridArgs,
    pub wanted: &'a ColumnArgs,
}

/// An open workbook.
struct Workbook<'a> {
    book: Book<'a>,
    survey: Survey,
}

impl Workbook<'_> {
    fn merged_cells(&mut self, sheet: &str) -> Result<Vec<Dimensions>, String> {
        match &mut self.book {
            Sheets::Xls(book) => book.merge_cells_by_sheet_name(sheet).map_err(damaged),
            Sheets::Xlsx(book) => book.merge_cells_by_sheet_name(sheet).map_err(damaged),
            Sheets::Xlsb(book) => book.merge_cells_by_sheet_name(sheet).map_err(damaged),
            Sheets::Ods(_) => Ok(self.survey.sheet(sheet).map(|sheet| sheet.merges.clone()).unwrap_or_default()),
        }
    }

    /// Passes the cells of a sheet that are not empty to `read`, in the order of their rows.
    fn with_cells<T>(
        &mut self,
        sheet: &str,
        read: impl FnOnce(&mut dyn Iterator<Item = Result<Stored, String>>) -> Result<T, String>,
    ) -> Result<T, String> {
        // A range takes memory for every cell between its corners. Only this format can be read without one.
        if let Sheets::Xlsx(book) = &mut self.book {
            let mut reader = book.worksheet_cells_reader(sheet).map_err(damaged)?;
            // The reader fails if it is asked again after the last cell.
            let cells = std::iter::from_fn(|| reader.next_cell_with_formula().transpose()).fuse();
            let cells = cells.map(|cell| {
                let cell = cell.map_err(damaged)?;
                let ((row, column), value) = (cell.pos, Data::from(cell.value));
                let lacks_result = cell.formula.is_some() && (self.survey.is_uncalculated || value == Data::Empty);
                Ok(Stored { row, column: column as usize, value: (!lacks_result).then_some(value) })
            });
            return read(&mut cells.filter(|cell| !matches!(cell, Ok(Stored { value: Some(Data::Empty), .. }))));
        }
        let range = self.book.worksheet_range(sheet).map_err(damaged)?;
        let (top, left) = range.start().unwrap_or_default();
        let stored = |(row, column, value): (usize, usize, &Data)| Stored {
            row: top + row as u32,
            column: left as usize + column,
            value: Some(value.clone()),
        };
        let mut values = range.used_cells().map(stored).peekable();
        let formulas = self.uncalculated(sheet, &range)?.into_iter();
        let mut formulas =
            formulas.map(|(row, column)| Stored { row, column: column as usize, value: None }).peekable();
        read(&mut std::iter::from_fn(|| {
            let place = |cell: &Stored| (cell.row, cell.column);
            let formula = formulas.next_if(|formula| values.peek().is_none_or(|value| place(formula) <= place(value)));
            values.next_if(|value| formula.as_ref().is_some_and(|formula| place(formula) == place(value)));
            formula.or_else(|| values.next()).map(Ok)
        }))
    }

    /// The row and the column of each formula without a result, in the order of the rows. `values` are the sheet's.
    fn uncalculated(&mut self, sheet: &str, values: &Range<Data>) -> Result<Vec<(u32, u32)>, String> {
        let Sheets::Xls(book) = &mut self.book else {
            return Ok(self.survey.sheet(sheet).map_or_default(|sheet| sheet.uncalculated.clone()));
        };
        let formulas = book.worksheet_formula(sheet).map_err(damaged)?;
        let (top, left) = formulas.start().unwrap_or_default();
        let places =
            Vec::from_iter(formulas.used_cells().map(|(row, column, _)| (top + row as u32, left + column as u32)));
        // This format has no mark for a missing result, and libraries store an empty text. A spreadsheet may have calculated
        // such a text too, but hardly for every formula.
        let has_result =
            |place: &(u32, u32)| values.get_value(*place).is_some_and(|value| !value.to_string().is_empty());
        Ok(if places.iter().any(has_result) { Vec::new() } else { places })
    }
}

impl Choice<'_> {
    fn with_sheet<T>(
        &self,
        book: &mut Workbook<'_>,
        name: &str,
        mut later_merges: Vec<Dimensions>,
        read: impl FnOnce(&mut dyn Records) -> Result<T, String>,
    ) -> Result<T, String> {
        later_merges.sort_unstable_by_key(|merge| Reverse(merge.start));
        let (skip_lines, merges) = (self.skip_lines, Vec::new());
        book.with_cells(name, |stored| {
            read(&mut Sheet { stored, ahead: None, last_line: 0, skip_lines, width: 0, later_merges, merges })
        })
    }

    /// The named sheet, or the only one with cells, or the only one with the wanted columns.
    fn choose(&self, book: &mut Workbook<'_>, notes: &mut Vec<String>) -> Result<Option<String>, String> {
        let list = |names: &[String]| names.iter().take(20).map(quote).collect::<Vec<_>>().join(", ");
        let mut sheets = book.book.sheets_metadata().to_vec();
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
            let header =
                self.with_sheet(book, &sheet.name, Vec::new(), |records| Header::find(records, self.wanted))?;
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
        let survey = Survey::of(bytes)?;
        let mut book =
            Workbook { book: calamine::open_workbook_auto_from_rs(Cursor::new(bytes)).map_err(damaged)?, survey };
        let Some(name) = self.choose(&mut book, notes)? else { return Ok(()) };
        let merges = book.merged_cells(&name)?;
        self.with_sheet(&mut book, &name, merges, |records| grid::read(records, self.grid, self.wanted, each, notes))
            .map_err(|why| format!("sheet {}: {why}", quote(&name)))
    }
}
