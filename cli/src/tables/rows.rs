//! Rows outside a database, as `tables import` reads them and `tables export` writes them.
//!
//! | file | job |
//! |---|---|
//! | `unpack.rs` | compressed files, and telling workbooks from text |
//! | `text.rs` | encodings, lines and columns |
//! | `csv.rs`, `json.rs`, `workbook.rs` | the records of a file |
//! | `cells.rs`, `grid.rs`, `footer.rs` | what CSV and sheets share: cells, the header, titles and totals |
//! | `columns.rs` | which fields of a record are its table, its key and its value |
//! | `tuple_key.rs` | the elements of tuple keys, and their types |
//! | `kind.rs`, `counter.rs` | the kinds of tables, and counters, as text |

mod cells;
pub mod columns;
pub mod counter;
pub mod csv;
mod footer;
mod grid;
mod json;
pub mod kind;
mod text;
mod tuple_key;
mod unpack;
mod workbook;

use std::error::Error;
use std::io::Read;
use std::path::Path;

use clap::{Args, ValueEnum};
use encoding_rs::Encoding;

use self::columns::{ColumnArgs, Each};
use self::csv::CsvArgs;
use self::grid::GridArgs;
use self::text::Text;
use self::unpack::Content;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum FileFormat {
    /// JSON objects, one per line
    #[value(alias = "json", alias = "ndjson")]
    Jsonl,
    /// Comma-separated values with a header
    Csv,
}

#[derive(Args, Default, PartialEq)]
#[command(next_help_heading = "Files")]
pub struct FileArgs {
    /// Format of the file [default: by its extension, or else by its first character]
    #[arg(id = "file_format", long = "format", value_name = "FORMAT", value_enum)]
    pub format: Option<FileFormat>,
    /// Encoding of a file that is neither UTF-8 nor UTF-16 with a byte-order mark, such as windows-1252 or shift_jis
    #[arg(long, value_name = "NAME", value_parser = text::encoding)]
    encoding: Option<&'static Encoding>,
    /// Lines to skip at the start. A title above a header is usually found without it
    #[arg(long, value_name = "N", default_value_t = 0)]
    skip_lines: u64,
    #[command(flatten)]
    csv: CsvArgs,
    #[command(flatten)]
    grid: GridArgs,
    /// Sheet of a workbook [default: the only one with the columns]
    #[arg(long, value_name = "NAME")]
    sheet: Option<String>,
}

impl FileFormat {
    /// The format that a file's extension stands for.
    pub fn of(path: &Path) -> Option<FileFormat> {
        match path.extension()?.to_ascii_lowercase().to_str()? {
            "csv" | "tsv" => Some(FileFormat::Csv),
            "jsonl" | "ndjson" | "json" => Some(FileFormat::Jsonl),
            _ => None,
        }
    }
}

impl FileArgs {
    /// For a file that `tables export` has written.
    pub fn of(format: FileFormat) -> FileArgs {
        FileArgs { format: Some(format), ..FileArgs::default() }
    }

    /// Passes each row of a file to `each`, and returns the notes for the report. Errors name `path`.
    pub fn read(
        &self,
        path: &Path,
        input: impl Read,
        wanted: &ColumnArgs,
        each: Each,
    ) -> Result<Vec<String>, Box<dyn Error>> {
        let mut notes = Vec::new();
        let read = unpack::open(path, input).and_then(|content| match content {
            Content::Text { name, input } => self.read_text(&name, input, wanted, each, &mut notes),
            Content::Workbook(_) if self.csv != CsvArgs::default() || self.encoding.is_some() => {
                Err("the file is a workbook: remove --delimiter, --quoting and --encoding".to_owned())
            }
            Content::Workbook(bytes) => {
                let (sheet, skip_lines, grid) = (self.sheet.as_deref(), self.skip_lines, &self.grid);
                workbook::Choice { sheet, skip_lines, grid, wanted }.read(&bytes, each, &mut notes)
            }
        });
        read.map_err(|why| format!("{}: {why}", path.display()))?;
        Ok(notes)
    }

    fn read_text(
        &self,
        name: &Path,
        input: impl Read,
        wanted: &ColumnArgs,
        each: Each,
        notes: &mut Vec<String>,
    ) -> Result<(), String> {
        if self.sheet.is_some() {
            return Err("the file is no workbook: remove --sheet".to_owned());
        }
        let mut text = Text::new(input, self.encoding)?;
        for _ in 0..self.skip_lines {
            text.skip_line()?;
        }
        let is_json = matches!(text.first_visible()?, Some(b'{' | b'['));
        match self.format.or(FileFormat::of(name)).map_or(is_json, |format| format == FileFormat::Jsonl) {
            true if self.csv != CsvArgs::default() || self.grid != GridArgs::default() => Err(
                "the file is JSON: remove --delimiter, --quoting, --columns, --spaces, --skip-footer and --keep-totals, or \
                 add --format csv"
                    .to_owned(),
            ),
            true => json::read(text, wanted, each, notes),
            false => csv::read(text, &self.csv, &self.grid, wanted, each, notes),
        }
    }
}

#[cfg(test)]
mod tests;
