//! The source of an import: its flags, and the reader that they choose.

use std::error::Error;
use std::fs::File;
use std::io::{self, Seek};
use std::path::{Path, PathBuf};

use clap::Args;
use clap::error::ErrorKind;
use seriatim_console::small_file;
use seriatim_database::progress::Progress;
use seriatim_files::secret::printable;
use seriatim_server::settings::arguments::PATH_OR_ADDRESS;

use super::postgres;
use super::redis::{EXPIRES, RedisArgs};
use super::report::{Report, Skipped};
use crate::tables::rows::FileArgs;
use crate::tables::rows::columns::{ColumnArgs, Each};

#[derive(Args)]
pub struct SourceArgs {
    /// A file, - for standard input, or the address of Redis or PostgreSQL, as for a store
    #[arg(id = PATH_OR_ADDRESS, value_name = "SOURCE", required_unless_present = "address_file")]
    source: Option<PathBuf>,
    /// File with the address, in place of SOURCE. Arguments show in the process list, so use this for one with a password
    #[arg(long, value_name = "FILE", conflicts_with = PATH_OR_ADDRESS)]
    address_file: Option<PathBuf>,
    /// The SELECT whose rows to import from PostgreSQL. It runs twice, read-only
    #[arg(long, value_name = "SQL")]
    query: Option<String>,
    #[command(flatten)]
    columns: ColumnArgs,
    #[command(flatten)]
    file: FileArgs,
    #[command(flatten)]
    redis: RedisArgs,
}

pub struct Source<'a> {
    args: &'a SourceArgs,
    from: From<'a>,
}

enum From<'a> {
    File(&'a Path),
    StandardInput,
    Postgres { address: String, query: &'a str },
    Redis { address: String },
}

impl SourceArgs {
    /// Flags that do not fit the source are a usage error, which exits the process.
    pub fn source(&self, has_table: bool) -> Result<Source<'_>, Box<dyn Error>> {
        let read = |file: &PathBuf| {
            small_file::read_text(file).map_err(|error| format!("read {}: {error}", printable(file).display()))
        };
        let path = self.source.as_deref().unwrap_or(Path::new(""));
        let text = self.address_file.as_ref().map_or_else(|| Ok(path.to_string_lossy().into_owned()), read)?;
        let usage = |why: &str| -> ! { clap::Error::raw(ErrorKind::ArgumentConflict, format!("{why}\n")).exit() };
        let address = text.trim().to_owned();
        let from = match &self.query {
            _ if path == Path::new("-") => From::StandardInput,
            _ if path.exists() => From::File(path),
            Some(query) if postgres::is_address(&address) => From::Postgres { address, query },
            None if postgres::is_address(&address) => {
                usage("PostgreSQL needs a --query, such as 'SELECT * FROM stock'")
            }
            _ if address.contains("://") || self.address_file.is_some() => From::Redis { address },
            _ => From::File(path),
        };
        let (is_file, is_redis) =
            (matches!(from, From::File(_) | From::StandardInput), matches!(from, From::Redis { .. }));
        let needs_table = !is_file || !self.columns.keys.is_empty() || self.columns.value.is_some();
        let mistakes = [
            (!is_file && self.file != FileArgs::default(), "the flags for files do not apply to a server: remove them"),
            (
                !is_redis && self.redis != RedisArgs::default(),
                "the flags for Redis do not apply to this source: remove them",
            ),
            (
                (is_file || is_redis) && self.query.is_some(),
                "--query needs an address such as postgres://USER@HOST/DATABASE",
            ),
            (is_redis && !self.columns.keys.is_empty(), "Redis has no columns: use --strip-prefix in place of --key"),
            (is_redis && self.columns.tuple, "Redis has no columns from which to make a tuple: remove --tuple"),
            (
                ![0, self.columns.keys.len()].contains(&self.columns.key_types.len()),
                "--key-types must name one type for each --key, in their order",
            ),
            (
                is_file && path.extension().is_some_and(|it| it == "partial"),
                "a file NAME.partial is an export that was cut off: export again, or rename it to import that part",
            ),
            (needs_table && !has_table, "name the table to write to with --table"),
        ];
        match mistakes.iter().find(|(is_made, _)| *is_made) {
            Some((_, why)) => usage(why),
            None => Ok(Source { args: self, from }),
        }
    }
}

impl Source<'_> {
    /// An address is never shown: it may hold a password.
    pub fn name(&self) -> String {
        match self.from {
            From::File(path) => path.display().to_string(),
            From::StandardInput => "standard input".to_owned(),
            From::Postgres { .. } => "the query".to_owned(),
            From::Redis { .. } => "Redis".to_owned(),
        }
    }

    /// Says where two rows with this key are.
    pub fn origins(&self, key: &[u8], [first, second]: [u64; 2]) -> String {
        match self.from {
            From::File(_) | From::StandardInput => format!("lines {first} and {second}"),
            From::Postgres { .. } => format!("rows {first} and {second}"),
            From::Redis { .. } => {
                format!("from {} and {}", self.args.redis.origin(key, first), self.args.redis.origin(key, second))
            }
        }
    }

    pub fn is_redis(&self) -> bool {
        matches!(self.from, From::Redis { .. })
    }

    /// Whether the source drops the row with this origin by itself.
    pub fn expires(&self, origin: u64) -> bool {
        self.is_redis() && origin & EXPIRES != 0
    }

    pub fn can_be_read_again(&self) -> bool {
        match self.from {
            From::File(path) => path.is_file() && !path.starts_with("/dev"),
            From::StandardInput => false,
            From::Postgres { .. } | From::Redis { .. } => true,
        }
    }

    /// Fails unless the flags allow each reason to leave keys out.
    pub fn refuse_skipped(&self, skipped: &Skipped) -> Result<(), String> {
        self.args.redis.refuse(skipped)
    }

    /// Passes each row to `each`, and tells the report what was left out.
    pub fn read(&self, step: &str, temp_dir: &Path, each: Each, report: &mut Report) -> Result<(), Box<dyn Error>> {
        let SourceArgs { columns, file: format, redis, .. } = self.args;
        let (mut progress, mut rows) = (Progress::new(), 0);
        let file = match self.from {
            From::File(path) => Some(File::open(path).map_err(|error| format!("read {}: {error}", path.display()))?),
            From::Redis { ref address } => {
                report.skipped = redis.read(address, columns.value.as_deref(), step, temp_dir, each)?;
                return Ok(());
            }
            _ => None,
        };
        let share =
            || file.as_ref().and_then(|mut file| Some((file.stream_position().ok()?, file.metadata().ok()?.len())));
        let each: Each = &mut |row| {
            rows += 1;
            progress.bar(step, rows, share);
            each(row)
        };
        match (&self.from, &file) {
            (From::Postgres { address, query }, _) => postgres::read(address, query, columns, each)?,
            (From::File(path), Some(file)) => report.notes = format.read(path, file, columns, each)?,
            _ => report.notes = format.read(Path::new(&self.name()), io::stdin().lock(), columns, each)?,
        }
        Ok(())
    }
}
