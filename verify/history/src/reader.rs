//! Reading a history from JSON lines, one row at a time.

use std::io::{self, BufRead, Read as _};

use serde::de::Error as _;
use seriatim_files::secret::redact_serde;
use seriatim_files::text::{BOM, NOT_UTF8};

use crate::history::{History, RowError};
use crate::row::Row;

/// Longest line: 64 MiB.
pub const LINE_BYTES_MAX: u64 = 64 << 20;

/// An error in reading a history. Lines are counted from 1.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The input failed.
    #[error("cannot read line {line}")]
    Io {
        /// The line that was to be read.
        line: u64,
        /// The I/O error.
        source: io::Error,
    },
    /// A line is over [`LINE_BYTES_MAX`].
    #[error("line {line} is longer than {LINE_BYTES_MAX} bytes")]
    LineTooLong {
        /// The line.
        line: u64,
    },
    /// A line is not a row in JSON.
    #[error("line {line} is not a valid history row")]
    Malformed {
        /// The line.
        line: u64,
        /// The parse error, with its position in the line.
        source: serde_json::Error,
    },
    /// A row contradicts itself.
    #[error("cannot add line {line} to the history")]
    Refused {
        /// The line.
        line: u64,
        /// The contradiction.
        source: RowError,
    },
}

impl History {
    /// Reads rows to the end of `input`; blank lines are skipped. `progress` is called after each row with the number
    /// of rows so far. The input is UTF-8, and any line may start with a byte-order mark.
    ///
    /// Apart from the history itself, only one line and one row are in memory at a time.
    ///
    /// # Errors
    /// Fails at the first invalid line and reports its number.
    pub fn read(mut input: impl BufRead, mut progress: impl FnMut(u64)) -> Result<History, ReadError> {
        let mut history = History::new();
        let mut bytes = Vec::new();
        for line in 1.. {
            bytes.clear();
            let mut limited = input.by_ref().take(LINE_BYTES_MAX + 1);
            let len = limited.read_until(b'\n', &mut bytes).map_err(|source| ReadError::Io { line, source })?;
            if len == 0 {
                break;
            }
            if len as u64 > LINE_BYTES_MAX {
                return Err(ReadError::LineTooLong { line });
            }
            let Some(row) = parse(&bytes).map_err(|source| ReadError::Malformed { line, source })? else { continue };
            history.push(row).map_err(|source| ReadError::Refused { line, source })?;
            progress(history.len() as u64);
        }
        Ok(history)
    }
}

/// Parses a line; `None` if it is blank. Errors quote no text, since the file may be a secret that was named by mistake.
fn parse(line: &[u8]) -> Result<Option<Row>, serde_json::Error> {
    let line = str::from_utf8(line).map_err(|_| serde_json::Error::custom(NOT_UTF8))?.trim_start_matches(BOM);
    match line.trim_ascii_start().bytes().next() {
        None => Ok(None),
        Some(first @ (b'{' | b'[')) => serde_json::from_str(line).map(Some).map_err(|error| {
            let dependency = match first {
                b'[' => Some("expected one JSON object on each line, not an array".to_owned()),
                _ if line.contains("}\r{") => Some("lines end in CR alone: save the file with LF or CRLF".to_owned()),
                _ => redact_serde(&error.to_string()),
            };
            dependency.map_or(error, serde_json::Error::custom)
        }),
        Some(_) => Err(serde_json::Error::custom("expected a JSON object")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<History, ReadError> {
        History::read(text.as_bytes(), |_| ())
    }

    #[test]
    fn blank_lines_and_missing_final_newline_are_accepted() {
        let history = read("\n{\"outcome\":\"aborted\"}\n  \r\n{\"tx\":1,\"outcome\":\"unknown\"}").unwrap();
        assert_eq!(history.len(), 2);
        assert!(read("").unwrap().is_empty());
    }

    #[test]
    fn errors_name_the_line() {
        for text in ["{\"outcome\":\"lost\"}", "{}", "[]", "x", "{\"outcome\":\"aborted\",\"colour\":1}"] {
            let error = read(&format!("\n{{\"outcome\":\"aborted\"}}\n{text}\n")).unwrap_err();
            assert!(matches!(error, ReadError::Malformed { line: 3, .. }), "{text}: {error}");
        }
        let error = read("{\"outcome\":\"aborted\",\"csn\":3}").unwrap_err();
        let source = RowError::NumberWithoutCommit { csn: 3 };
        assert!(matches!(error, ReadError::Refused { line: 1, source: found } if found == source));
    }

    #[test]
    fn endless_line_fails_at_the_length_limit() {
        let endless = io::BufReader::new(io::repeat(b' '));
        assert!(matches!(History::read(endless, |_| ()), Err(ReadError::LineTooLong { line: 1 })));
    }
}
