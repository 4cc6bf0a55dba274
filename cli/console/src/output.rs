//! Command output: text tables, JSON, and errors with their causes.

mod id;
pub mod json;

use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;

use clap::ValueEnum;
use rustix::fs::{FileType, Mode, fchmod, fstat};
use serde::Serialize;
pub use seriatim_core::text::escape;
use seriatim_files::secret::without_passwords;

pub use id::parse_id;

/// `eprintln!` with escaping, and without its panic when stderr is closed or full.
#[macro_export]
macro_rules! note {
    ($($argument:tt)*) => { $crate::output::print_note(&format!($($argument)*)) };
}
pub use note;

/// The result of a command: an exit code, or an error that is printed with its causes.
pub type Outcome = Result<ExitCode, Box<dyn Error>>;

/// Exit code of a check that was carried out and failed.
pub const EXIT_FAILED: u8 = 3;

/// The output format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub enum Format {
    /// Human-readable text.
    #[default]
    #[value(name = "table")]
    Text,
    /// One JSON value per line. Read IDs from the keys that end in _str: jq and JavaScript round large numbers.
    Json,
}

/// The option that every command with a result has.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct OutputArgs {
    /// Output format
    #[arg(short = 'o', long = "output", value_enum, default_value_t)]
    pub format: Format,
}

impl OutputArgs {
    /// Prints a result: as JSON, or as `text` writes it.
    pub fn print<T: Serialize>(
        self,
        value: &T,
        text: impl FnOnce(&T, &mut dyn Write) -> io::Result<()>,
    ) -> Result<(), Box<dyn Error>> {
        self.print_with_ids(value, &[], text)
    }

    /// Prints the result of a command that has succeeded.
    pub fn finish<T: Serialize>(self, value: &T, text: impl FnOnce(&T, &mut dyn Write) -> io::Result<()>) -> Outcome {
        self.print(value, text).map(|()| ExitCode::SUCCESS)
    }

    /// Like [`OutputArgs::print`], for a result with ids under further keys; see [`json::write_line`].
    pub fn print_with_ids<T: Serialize>(
        self,
        value: &T,
        id_keys: &[&str],
        text: impl FnOnce(&T, &mut dyn Write) -> io::Result<()>,
    ) -> Result<(), Box<dyn Error>> {
        let mut out = io::BufWriter::new(io::stdout().lock());
        let written = match self.format {
            Format::Json => json::write_line(&mut out, value, id_keys),
            Format::Text => text(value, &mut Escaping(&mut out)),
        };
        stdout_result(written.and_then(|()| out.flush()))
    }
}

/// The result of a write to stdout. A closed pipe is no error; other errors name the stream, so that no disk is suspected.
pub fn stdout_result(written: io::Result<()>) -> Result<(), Box<dyn Error>> {
    match written {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(format!("write to standard output: {error}").into())
        }
        _ => Ok(()),
    }
}

/// Gives mode 0600 to the file that stdout is redirected to. A file that has content already, such as a log, is left alone.
pub fn restrict_output_file() {
    let out = io::stdout();
    if fstat(&out).is_ok_and(|file| FileType::from_raw_mode(file.st_mode).is_file() && file.st_size == 0)
        && let Err(error) = fchmod(&out, Mode::RUSR | Mode::WUSR)
    {
        tracing::warn!("cannot restrict the output file to its owner: {error}");
    }
}

/// A writer that escapes all text but line ends. It cannot tell whose a line end is, so fields still go through [`escape`].
struct Escaping<W>(W);

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_all(escape_lines(&String::from_utf8_lossy(bytes), "\n").as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

fn escape_lines(text: &str, separator: &str) -> String {
    text.split('\n').map(escape).collect::<Vec<_>>().join(separator)
}

/// Untrusted text, escaped and in quotes. Unlike `{:?}` this leaves combining marks readable.
pub fn quoted(text: &str) -> String {
    format!("\"{}\"", escape(&text.replace('\\', "\\\\").replace('"', "\\\"")))
}

/// Writes to stderr without escaping, for progress lines. A failure is ignored: there is no place left to report it.
pub fn write_stderr(text: &str) {
    let _ = io::stderr().write_all(text.as_bytes());
}

/// Prints escaped text and a line end on stderr.
pub fn print_note(text: &str) {
    crate::logs::write_line(&escape_lines(text, "\n"));
}

/// Prints an error and its causes on stderr. Further lines of it are marked, so that none passes for a message of its own.
pub fn print_error(error: &dyn Error) {
    note!("seriatim: {}", escape_lines(without_passwords(&chain(error)).trim_end(), "\n  > "));
}

/// Prints a usage error without passwords, then `notes`, and exits. Also prints help, which clap treats as an error.
pub fn exit_with_usage(error: &clap::Error, notes: &str) -> ! {
    let text = error.render().to_string();
    match without_passwords(&text) {
        safe if error.use_stderr() && safe != text => write_stderr(&safe),
        // This keeps the colours.
        _ => drop(error.print()),
    }
    write_stderr(notes);
    std::process::exit(error.exit_code())
}

/// An error and what caused it, in one line.
pub fn chain(error: &dyn Error) -> String {
    seriatim_core::text::with_causes(error)
}
