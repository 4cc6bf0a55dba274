//! The records of CSV or of a sheet as rows: a title, the header, the data and a footer.
//!
//! Whatever is left out gets a note in the report.

use std::borrow::Cow;
use std::collections::{HashSet, VecDeque};

use clap::{Args, ValueEnum};
use seriatim_core::text::quote;

use super::cells::{Cells, Form, Records, Shape};
use super::columns::{ColumnArgs, Each, NULL, Problem, Record};
use super::footer::{Footers, is_row_count};

/// The most records of a title, and the most bytes and cells of all of them together.
const TITLE_RECORDS_MAX: usize = 30;
const TITLE_SIZE_MAX: usize = 1 << 20;
/// A refused record may start a footer if at most this many follow it.
const FOOTER_RECORDS_MAX: usize = 10;

#[derive(Args, Default, PartialEq)]
pub struct GridArgs {
    /// Names of the columns, for CSV or a sheet without a header
    #[arg(long, value_name = "A,B,...", value_delimiter = ',')]
    pub columns: Vec<String>,
    /// What to do with spaces around a cell that has no quotes [default: trim them if the header has them too, or else refuse the file]
    #[arg(long, value_name = "WHAT", value_enum)]
    spaces: Option<Spaces>,
    /// Rows to skip at the end of CSV or a sheet, such as a total. Blank ones do not count
    #[arg(long, value_name = "N", default_value_t = 0)]
    skip_footer: usize,
    /// Import the last rows of CSV or a sheet even if they look like a total or a closing note
    #[arg(long)]
    keep_totals: bool,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Spaces {
    Keep,
    Trim,
}

/// The first record that has the wanted columns, and what is above it.
pub struct Header {
    pub cells: Cells,
    title: Vec<Cells>,
}

impl Header {
    /// Reads up to the header. If there is none, this gives the first record instead, unless there is no record at all.
    pub fn find(records: &mut dyn Records, wanted: &ColumnArgs) -> Result<Result<Header, Option<Cells>>, String> {
        let (mut title, mut size) = (Vec::new(), 0);
        while title.len() <= TITLE_RECORDS_MAX && size <= TITLE_SIZE_MAX {
            let mut cells = Cells::default();
            match records.read(&mut cells) {
                Ok(true) if cells.names().is_ok_and(|names| wanted.are_among(&names)) => {
                    return Ok(Ok(Header { cells, title }));
                }
                Ok(true) => {
                    size += cells.bytes.len() + cells.all.len();
                    title.push(cells);
                }
                Err(why) if title.is_empty() => return Err(why),
                // The first record may be a header that lacks a column, and that is the earlier mistake.
                Ok(false) | Err(_) => break,
            }
        }
        Ok(Err(title.into_iter().next()))
    }

    /// A note if there is a title. Lines that are as full as the header may be rows, as in a file that was sorted with its header.
    fn check_title(&self) -> Result<Option<String>, String> {
        let Some(first) = self.title.first() else { return Ok(None) };
        let (line, width) = (self.cells.line(), self.cells.filled().count());
        if !self.cells.follows_blank && self.title.iter().any(|record| record.filled().count() >= width) {
            return Err(format!(
                "line {line}: the header is below lines that may be rows: move it up, or use --skip-lines {}",
                line - 1
            ));
        }
        Ok(Some(format!("the header is in line {line}, so the title from {} on is left out", first.describe())))
    }

    /// Whether it has a space after each delimiter, as in `id, name`. Spaces are then layout in the whole file.
    fn is_padded(&self) -> bool {
        let all = &self.cells.all;
        let named: Vec<_> = (0..all.len()).filter(|at| !self.cells.bytes(*at).trim_ascii().is_empty()).collect();
        named.len() > 1 && named[1..].iter().all(|at| all[*at].is_padded)
    }
}

struct Line<'a> {
    cells: &'a Cells,
    /// Up to the last column with a name.
    names: &'a [String],
    spaces: Option<Spaces>,
}

impl Line<'_> {
    fn cell(&self, at: usize) -> Result<&str, String> {
        let text = self.cells.text(at)?;
        match (self.cells.all[at].form, self.spaces) {
            (Form::Null, _) => Err(NULL.to_owned()),
            (Form::Unusable(why), _) => Err(why.to_owned()),
            (Form::Exact, _) | (_, Some(Spaces::Keep)) => Ok(text),
            (_, Some(Spaces::Trim)) => Ok(text.trim()),
            (_, None) if text.trim().len() == text.len() => Ok(text),
            (_, None) => Err(format!("{} has spaces around it: use --spaces trim or --spaces keep", quote(text))),
        }
    }

    /// Whether the cells are the columns' names in any order, as where two files were joined.
    fn repeats_header(&self) -> bool {
        let cells = (0..self.names.len()).map(|at| self.cells.bytes(at).trim_ascii());
        let names = self.names.iter().map(String::as_bytes);
        let is_name = |cell: &[u8]| names.clone().any(|name| cell.eq_ignore_ascii_case(name));
        fn sorted<'t>(texts: impl Iterator<Item = &'t [u8]>) -> Vec<Vec<u8>> {
            let mut texts = Vec::from_iter(texts.map(<[u8]>::to_ascii_lowercase));
            texts.sort_unstable();
            texts
        }
        // The first cell with a text nearly always decides, without an allocation.
        cells.clone().find(|cell| !cell.is_empty()).is_some_and(is_name) && sorted(cells) == sorted(names)
    }

    /// Checks the record against the header. Spreadsheets add empty cells at the end of either.
    fn check(&self, uses_all: bool) -> Result<(), Problem> {
        let (count, width) = (self.cells.all.len(), self.names.len());
        let is_filled = |at: &usize| !self.cells.bytes(*at).trim_ascii().is_empty();
        let (at, why) = if count < width {
            (
                Some(count),
                format!("the row has {count} of {width} cells: add the others, or check that the file is complete"),
            )
        } else if let Some(at) = (width..count).find(is_filled) {
            (
                Some(at),
                format!(
                    "the header has only {width} columns: name this one, or put quotes around a cell that has a delimiter in it"
                ),
            )
        } else if let Some(at) = (0..width).filter(|at| uses_all && self.names[*at].is_empty()).find(is_filled) {
            (Some(at), "the column has no name: name it in the header, or use --skip-lines 1 and --columns".to_owned())
        } else if self.repeats_header() {
            (None, "the row repeats the header: remove it. With --columns, use --skip-lines for a header".to_owned())
        } else {
            return Ok(());
        };
        Err(Problem(at, why))
    }
}

impl Record for Line<'_> {
    fn is_null(&self, at: usize) -> bool {
        self.cells.all.get(at).is_some_and(|cell| matches!(cell.form, Form::Null))
    }

    fn field(&self, at: usize) -> Result<Cow<'_, [u8]>, String> {
        Ok(self.cell(at)?.as_bytes().into())
    }

    fn padded(&self, at: usize) -> Option<&[u8]> {
        let text = self.cells.text(at).ok().filter(|_| self.cells.all[at].form == Form::Bare);
        text.filter(|text| text.trim().len() < text.len()).map(str::as_bytes)
    }

    fn is_number(&self, at: usize) -> bool {
        self.cells.all[at].form == Form::Number
    }

    /// Every cell is a string: `007` and `1e5` may be names.
    fn object(&self) -> Result<Vec<u8>, Problem> {
        let mut object = Vec::with_capacity(2 * self.cells.bytes.len());
        for (at, name) in self.names.iter().enumerate().filter(|(_, name)| !name.is_empty()) {
            let is_null = self.cells.all[at].form == Form::Null;
            let cell = (!is_null).then(|| self.cell(at)).transpose().map_err(|why| Problem(Some(at), why))?;
            let first = if object.is_empty() { b'{' } else { b',' };
            for (before, text) in [(first, Some(name.as_str())), (b':', cell)] {
                object.push(before);
                serde_json::to_writer(&mut object, &text).expect("a vector takes every string");
            }
        }
        object.push(b'}');
        Ok(object)
    }

    fn origin(&self) -> u64 {
        self.cells.line()
    }
}

/// All records of another source but the last ones.
struct WithoutFooter<'a> {
    records: &'a mut dyn Records,
    footer_records: usize,
    held: VecDeque<Cells>,
}

impl WithoutFooter<'_> {
    fn read(&mut self, cells: &mut Cells) -> Result<bool, String> {
        if self.footer_records == 0 {
            return self.records.read(cells);
        }
        while self.records.read(cells)? {
            self.held.push_back(std::mem::take(cells));
            if self.held.len() > self.footer_records {
                *cells = self.held.pop_front().expect("it has more than the footer");
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Advice for a refused record, if it is near the end.
    fn footer_hint(&mut self) -> String {
        for rest in 0..=FOOTER_RECORDS_MAX {
            match self.read(&mut Cells::default()) {
                Ok(true) => {}
                Ok(false) => {
                    return format!(". If a footer starts here, use --skip-footer {}", self.footer_records + rest + 1);
                }
                Err(_) => break,
            }
        }
        String::new()
    }
}

/// Whether the record only underlines the header, as in `----+----` or Markdown's `|---|:--|`.
fn is_rule(cells: &Cells) -> bool {
    let is_line = |cell: &[u8]| cell.iter().all(|byte| b"-=+: ".contains(byte));
    cells.filled().all(|cell| is_line(cell) && cell.windows(2).any(|pair| pair == b"--" || pair == b"=="))
}

pub fn read(
    records: &mut dyn Records,
    args: &GridArgs,
    wanted: &ColumnArgs,
    each: Each,
    notes: &mut Vec<String>,
) -> Result<(), String> {
    let (mut cells, mut names, mut spaces) = (Cells::default(), args.columns.clone(), args.spaces);
    if names.is_empty() {
        cells = match Header::find(records, wanted)? {
            Ok(header) => {
                notes.extend(header.check_title()?);
                if spaces.is_none() && header.is_padded() {
                    spaces = Some(Spaces::Trim);
                    notes.push(
                        "spaces around cells are trimmed, because the header has them too; --spaces keep keeps them"
                            .into(),
                    );
                }
                header.cells
            }
            Err(Some(first)) => first,
            Err(None) => return Ok(()),
        };
        names = cells.names().map_err(|problem| cells.locate(&[], problem))?;
    }
    let columns = wanted.find(&names).map_err(|problem| {
        let is_missing = problem.0.is_none() && args.columns.is_empty();
        let hint = if is_missing { ". If this line is no header, use --skip-lines or --columns" } else { "" };
        cells.locate(&names, problem) + hint
    })?;
    let uses_all = wanted.value.is_none();
    let mut earlier = HashSet::new();
    if let Some(at) = names.iter().position(|name| uses_all && !name.is_empty() && !earlier.insert(name)) {
        let why = "an earlier column has the same name: rename one, or use --skip-lines 1 and --columns";
        return Err(cells.locate(&names, Problem(Some(at), why.to_owned())));
    }
    let width = names.iter().rposition(|name| !name.is_empty()).map_or(0, |at| at + 1);
    let is_export = columns.has_table();
    records.start_rows(Shape { width, is_export });
    let mut records = WithoutFooter { records, footer_records: args.skip_footer, held: VecDeque::new() };
    let (mut footers, mut rows) = (Footers::default(), 0);
    let mut may_be_rule = args.columns.is_empty() && !is_export;
    while records.read(&mut cells)? {
        if std::mem::take(&mut may_be_rule) && is_rule(&cells) {
            notes.push(format!("{} underlines the header, and is left out", cells.describe()));
        } else if is_row_count(&cells, rows) {
            notes.push(format!("{} counts the rows above it, and is left out", cells.describe()));
        } else {
            let line = Line { cells: &cells, names: &names[..width], spaces };
            if let Err(problem) = line.check(uses_all).and_then(|()| columns.pass(&line, each)) {
                let hint = if rows > 0 && !is_export { records.footer_hint() } else { String::new() };
                return Err(cells.locate(&names, problem) + &hint);
            }
            if !is_export && !args.keep_totals {
                footers.add(&cells);
            }
            rows += 1;
        }
    }
    notes.extend(footers.check(args.skip_footer)?);
    notes.extend(records.held.front().map(|first| format!("the footer from {} on is left out", first.describe())));
    Ok(())
}
