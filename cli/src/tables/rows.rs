//! Rows outside a database, as `tables import` reads them and `tables export` writes them.
//!
//! | file | job |
//! |---|---|
//! | `text.rs` | encodings, lines and columns |
//! | `csv.rs`, `json.rs` | the records of a file |
//! | `columns.rs` | which fields of a record are its table, its key and its value |
//! | `kind.rs` | the kinds of tables, and counters as text |

pub mod columns;
pub mod csv;
mod json;
pub mod kind;
mod text;

use std::error::Error;
use std::io::Read;
use std::path::Path;

use clap::{Args, ValueEnum};
use encoding_rs::Encoding;

use self::columns::{ColumnArgs, Each};
use self::csv::CsvArgs;
use self::text::Text;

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
    /// Encoding of a file that is neither UTF-8 nor UTF-16, such as windows-1252 or shift_jis
    #[arg(long, value_name = "NAME", value_parser = text::encoding)]
    encoding: Option<&'static Encoding>,
    /// Lines to skip at the start, such as a title
    #[arg(long, value_name = "N", default_value_t = 0)]
    skip_lines: u64,
    #[command(flatten)]
    csv: CsvArgs,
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

    /// Passes each row of a file to `each`. Errors name `path`.
    pub fn read(&self, path: &Path, input: impl Read, columns: &ColumnArgs, each: Each) -> Result<(), Box<dyn Error>> {
        let read = || {
            let mut text = Text::new(input, self.encoding)?;
            for _ in 0..self.skip_lines {
                text.skip_line()?;
            }
            let is_json = matches!(text.first_visible()?, Some(b'{' | b'['));
            match self.format.or(FileFormat::of(path)).map_or(is_json, |format| format == FileFormat::Jsonl) {
                true if self.csv != CsvArgs::default() => {
                    Err("the file is JSON: remove --delimiter, --columns and --spaces, or add --format csv".to_owned())
                }
                true => json::read(text, columns, each),
                false => csv::read(text, &self.csv, columns, each),
            }
        };
        read().map_err(|why| format!("{}: {why}", path.display()).into())
    }
}

#[cfg(test)]
mod tests;
