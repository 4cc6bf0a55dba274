//! `seriatim tables ls`, `get`, `put`, `add`, `delete` and `scan`: a look at the data, through a table server.

use std::error::Error;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{Arg, Args, Subcommand};
use serde::Serialize;
use seriatim_client::tables::{Condition, Done, Expected, FailedCondition, RunOptions, Tables};
use seriatim_console::output::{EXIT_FAILED, Format, Outcome, OutputArgs, json, note, quoted, stdout_result};
use seriatim_console::target::TargetArgs;
use seriatim_core::text::{key_as_tuple, needs_escape, quote, quote_key};
use seriatim_core::tuple::{self, Tuple};
use seriatim_database::serve::ADDRESS;
use seriatim_values::bytes::{Bytes, as_text, from_hex, hex};
use seriatim_values::format::duration;

/// The timeout of a scan's snapshot. A pager may read slowly, but a forgotten one must not hold back cleaning for long.
const SCAN_WITHIN: Duration = Duration::from_secs(3600);
/// No frame takes a value of this size.
const VALUE_BYTES_MAX: u64 = 16 << 20;

#[derive(Subcommand)]
pub enum EntriesCommand {
    /// List the tables of a table server
    Ls(RemoteArgs),
    /// Print the value of a key; exit code 3 if it has none
    #[command(
        after_help = "Examples:\n  seriatim tables get accounts alice\n  seriatim tables get photos alice --raw > a.jpg"
    )]
    Get(GetArgs),
    /// Set the value of a key. The first write creates its table; exit code 3 if a condition does not hold
    #[command(after_help = "Examples:\n  seriatim tables put accounts alice 100\n  \
        seriatim tables put visits home 0 --counter\n  seriatim tables put photos alice --value-file a.jpg\n  \
        seriatim tables put orders 17 shipped --if-value paid")]
    Put(PutArgs),
    /// Add to a counter, and print its total; exit code 3 if that would pass a bound
    #[command(after_help = "Example: seriatim tables add balances alice -30 --at-least 0")]
    Add(AddArgs),
    /// Remove a key, if it exists
    Delete(KeyArgs),
    /// Print keys and values in the order of the keys, as of one moment
    #[command(after_help = "Example: seriatim tables scan accounts --prefix a --limit 10 -o json")]
    Scan(ScanArgs),
}

#[derive(Args)]
#[command(mut_args = adapt)]
pub struct RemoteArgs {
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

fn adapt(arg: Arg) -> Arg {
    match arg.get_id().as_str() {
        "addr" => arg.default_value(ADDRESS).help("Table server: HOST:PORT or unix:PATH, or several with commas"),
        "timeout_secs" => arg.help("Seconds to wait for each answer"),
        _ => arg,
    }
}

#[derive(Args)]
struct TableArgs {
    /// Name of the table
    #[arg(value_name = "TABLE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    /// Take and print keys and values as hexadecimal digits. Counters stay decimal
    #[arg(long)]
    hex: bool,
    /// Take and print keys as tuples, such as '("comments", 12345)'
    #[arg(long)]
    tuple: bool,
    #[command(flatten)]
    server: RemoteArgs,
}

#[derive(Args)]
pub struct KeyArgs {
    #[command(flatten)]
    table: TableArgs,
    /// The key
    #[arg(allow_negative_numbers = true)]
    key: OsString,
}

#[derive(Args)]
pub struct GetArgs {
    #[command(flatten)]
    at: KeyArgs,
    /// Write the value's bytes and nothing else, to a file or a pipe
    #[arg(long, conflicts_with = "format")]
    raw: bool,
}

#[derive(Args)]
pub struct PutArgs {
    #[command(flatten)]
    at: KeyArgs,
    /// The value; a whole number for a counter
    #[arg(allow_negative_numbers = true, required_unless_present = "value_file")]
    value: Option<OsString>,
    /// Take the value's bytes from this file, or from standard input for -
    #[arg(long, value_name = "FILE", conflicts_with = "value")]
    value_file: Option<PathBuf>,
    /// Set a counter. Only a new table needs this flag
    #[arg(long)]
    counter: bool,
    /// Only if the key is absent
    #[arg(long, group = "condition")]
    if_absent: bool,
    /// Only if the key exists
    #[arg(long, group = "condition")]
    if_present: bool,
    /// Only if the key has this value
    #[arg(long, group = "condition", value_name = "VALUE", allow_negative_numbers = true)]
    if_value: Option<OsString>,
}

#[derive(Args)]
pub struct AddArgs {
    #[command(flatten)]
    at: KeyArgs,
    /// A whole number, which may be negative
    #[arg(allow_negative_numbers = true)]
    amount: i64,
    /// Only if the total is then at least this
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    at_least: Option<i64>,
    /// Only if the total is then at most this
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    at_most: Option<i64>,
}

#[derive(Args)]
pub struct ScanArgs {
    #[command(flatten)]
    table: TableArgs,
    /// Only keys that start with this
    #[arg(long)]
    prefix: Option<OsString>,
    /// Start at this key, which must begin with the prefix
    #[arg(long, value_name = "KEY")]
    start: Option<OsString>,
    /// Stop before this key, which must begin with the prefix
    #[arg(long, value_name = "KEY")]
    end: Option<OsString>,
    /// Print at most this many entries
    #[arg(short = 'n', long, value_name = "N")]
    limit: Option<usize>,
}

#[derive(Serialize)]
struct Entry<'a> {
    table: &'a str,
    #[serde(flatten)]
    key: Bytes<'a>,
    #[serde(flatten)]
    value: Value<'a>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Value<'a> {
    Bytes(Bytes<'a>),
    /// The string is for readers that round large numbers.
    Counter {
        value: i64,
        value_str: String,
    },
    Absent {
        value: (),
    },
}

impl Value<'_> {
    fn shown(&self) -> String {
        match self {
            Value::Bytes(field) => shown(field.bytes, field.always_hex),
            Value::Counter { value, .. } => value.to_string(),
            Value::Absent { .. } => String::new(),
        }
    }
}

/// Plain text as it is, and anything else in quotes with escapes, so that different bytes never give the same line.
pub(super) fn shown(bytes: &[u8], as_hex: bool) -> String {
    match as_text(bytes) {
        _ if as_hex => hex(bytes),
        Some(text)
            if text.is_empty() || text.starts_with('"') || text.trim() != text || text.contains(needs_escape) =>
        {
            quoted(text)
        }
        Some(text) => text.to_owned(),
        None => format!("\"{}\"", bytes.escape_ascii()),
    }
}

fn usage_error(why: &str) -> ! {
    clap::Error::raw(ErrorKind::ValueValidation, format!("{why}\n")).exit()
}

impl TableArgs {
    fn open(&self) -> Result<Tables, Box<dyn Error>> {
        Ok(self.server.target.open_tables()?.with_label("seriatim tables"))
    }

    /// The bytes of an argument. A usage error exits the process.
    fn bytes(&self, given: &OsStr) -> Vec<u8> {
        let given = given.as_encoded_bytes();
        let bytes = if self.hex { from_hex(given) } else { Some(given.to_vec()) };
        bytes.unwrap_or_else(|| {
            usage_error(&format!("with --hex, {} must be pairs of hexadecimal digits", quote(given)))
        })
    }

    /// The elements of an argument. A usage error exits the process.
    fn elements(given: &OsStr) -> Tuple {
        let parsed = given.to_str().ok_or("it is no UTF-8".to_owned());
        let parsed = parsed.and_then(|text| text.parse::<Tuple>().map_err(|error| error.to_string()));
        parsed.unwrap_or_else(|why| usage_error(&format!("{} is no tuple: {why}", quote(given.as_encoded_bytes()))))
    }

    /// The bytes of an argument that is a key. A usage error exits the process.
    fn key(&self, given: &OsStr) -> Vec<u8> {
        if self.tuple { tuple::pack(TableArgs::elements(given)) } else { self.bytes(given) }
    }

    /// A key for a line of text. Different keys never look alike.
    fn shown_key(&self, key: &[u8]) -> String {
        let found = match (self.tuple, self.hex) {
            (true, _) => tuple::unpack(key).ok().filter(|found| tuple::pack(found) == key),
            (false, true) => None,
            (false, false) => key_as_tuple(key),
        };
        match (found, as_text(key)) {
            (Some(found), _) => found.to_string(),
            (None, Some(text)) if !self.hex && text.parse::<Tuple>().is_ok() => quoted(text),
            (None, _) => shown(key, self.hex),
        }
    }

    /// `None` if there is no such table. A reader asks after it has its snapshot, so that a table with entries has its kind.
    fn has_counters(&self, db: &Tables) -> Result<Option<bool>, seriatim_client::Error> {
        Ok(db.tables()?.iter().find(|table| table.name == self.name).map(|table| table.is_counters))
    }

    fn entry<'a>(&'a self, key: &'a [u8], value: Option<&'a [u8]>, has_counters: Option<bool>) -> Entry<'a> {
        let field = |name, bytes| Bytes { name, bytes, always_hex: self.hex };
        let value = value.map_or(Value::Absent { value: () }, |bytes| match bytes.try_into().map(i64::from_be_bytes) {
            Ok(value) if has_counters == Some(true) => Value::Counter { value, value_str: value.to_string() },
            _ => Value::Bytes(field("value", bytes)),
        });
        Entry { table: &self.name, key: field("key", key), value }
    }

    fn note_unknown(&self) {
        note!("there is no table {}: `seriatim tables ls` lists them", quote(&self.name));
    }

    fn report(&self, result: Result<Done<()>, seriatim_client::Error>) -> Outcome {
        self.report_with_total(result, |()| None)
    }

    fn report_refusal(&self, failed: &FailedCondition) -> Outcome {
        note!("{failed}");
        let report = serde_json::json!({ "changed": false, "failed_condition": failed.condition.name() });
        self.server.output.print(&report, |_, _| Ok(())).map(|()| ExitCode::from(EXIT_FAILED))
    }

    fn report_with_total<T>(
        &self,
        result: Result<Done<T>, seriatim_client::Error>,
        total_of: impl FnOnce(T) -> Option<i64>,
    ) -> Outcome {
        let done = match result {
            Err(ref error) if let Some(failed) = error.failed_condition() => return self.report_refusal(failed),
            result => result?,
        };
        let (tx, commit) = (done.tx.map(|tx| tx.0), done.csn.map(|csn| csn.0));
        let mut report = serde_json::json!({ "changed": commit.is_some(), "tx": tx, "commit": commit });
        let total = total_of(done.value).inspect(|total| report["total"] = (*total).into());
        self.server.output.finish(&report, |_, out| match (commit, total) {
            (Some(commit), Some(total)) => writeln!(out, "committed as number {commit}; the total is {total}"),
            (Some(commit), None) => writeln!(out, "committed as number {commit}"),
            (None, _) => writeln!(out, "nothing was done: table {} has no such key", quote(&self.name)),
        })
    }
}

/// Runs a command.
pub fn run(command: &EntriesCommand) -> Outcome {
    match command {
        EntriesCommand::Ls(args) => list(args),
        EntriesCommand::Get(args) => get(args),
        EntriesCommand::Put(args) => put(args),
        EntriesCommand::Add(args) => add(args),
        EntriesCommand::Delete(args) => delete(args),
        EntriesCommand::Scan(args) => scan(args),
    }
}

fn list(args: &RemoteArgs) -> Outcome {
    let mut tables = args.target.open_tables()?.tables()?;
    tables.sort_by(|one, other| one.name.cmp(&other.name));
    let rows = tables.iter().map(|table| {
        serde_json::json!({ "name": table.name, "counters": table.is_counters, "time_to_live_ms": table.time_to_live_ms })
    });
    args.output.finish(&serde_json::json!({ "tables": Vec::from_iter(rows) }), |_, out| {
        if tables.is_empty() {
            note!("there are no tables yet: `seriatim tables put TABLE KEY VALUE` creates one");
        }
        tables.iter().try_for_each(|table| {
            let kind = if table.is_counters { "counters" } else { "plain" };
            let kind = table.time_to_live_ms.map_or(kind.to_owned(), |ms| format!("expires after {}", duration(ms)));
            writeln!(out, "{:<24}  {kind}", shown(table.name.as_bytes(), false))
        })
    })
}

fn get(GetArgs { at: KeyArgs { table, key }, raw }: &GetArgs) -> Outcome {
    let mut out = io::stdout();
    if *raw && out.is_terminal() {
        usage_error("--raw does not write to a terminal: redirect the output to a file or a pipe");
    }
    let (key, db) = (table.key(key), table.open()?);
    let value = db.get(&table.name, &key)?;
    // A value of another length than a counter's shows that the table exists and has none.
    let has_counters = match &value {
        Some(value) if value.len() != size_of::<i64>() => Some(false),
        _ => table.has_counters(&db)?,
    };
    let entry = table.entry(&key, value.as_deref(), has_counters);
    match &entry.value {
        Value::Absent { .. } => {
            match has_counters {
                Some(_) => note!("table {} has no key {}", quote(&table.name), quote_key(&key)),
                None => table.note_unknown(),
            }
            table.server.output.print(&entry, |_, _| Ok(())).map(|()| ExitCode::from(EXIT_FAILED))
        }
        Value::Bytes(field) if *raw => {
            stdout_result(out.write_all(field.bytes).and_then(|()| out.flush())).map(|()| ExitCode::SUCCESS)
        }
        value => table.server.output.finish(&entry, |_, out| writeln!(out, "{}", value.shown())),
    }
}

fn read_value(file: &Path) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> = if file == "-" { Box::new(io::stdin()) } else { Box::new(File::open(file)?) };
    let mut value = Vec::new();
    match source.take(VALUE_BYTES_MAX).read_to_end(&mut value)? as u64 {
        VALUE_BYTES_MAX => Err(io::Error::other("a value must be smaller than 16 MiB")),
        _ => Ok(value),
    }
}

fn put(args: &PutArgs) -> Outcome {
    let PutArgs { at: KeyArgs { table, key }, value, value_file, counter, if_absent, if_present, if_value } = args;
    let read = |file: &Path| read_value(file).map_err(|error| format!("read the value in {}: {error}", file.display()));
    let (key, read, given) =
        (table.key(key), value_file.as_deref().map(read).transpose()?, value.as_deref().unwrap_or_default());
    let (db, name) = (table.open()?, &table.name);
    let existence = if_absent.then_some(Expected::Absent).or(if_present.then_some(Expected::Present));
    if *counter || table.has_counters(&db)? == Some(true) {
        let number = whole_number(name, read.as_deref().unwrap_or(given.as_encoded_bytes()))?;
        let old = if_value.as_ref().map(|old| whole_number(name, old.as_encoded_bytes())).transpose()?;
        let result = db.run_with(RunOptions::default(), |tx| {
            existence.map_or(Ok(()), |expected| tx.expect(name, &key, expected))?;
            old.map_or(Ok(()), |old| tx.add_within(name, &key, 0, old..=old))?;
            tx.set_counter(name, &key, number)
        });
        return match result.as_ref().err().and_then(seriatim_client::Error::failed_condition) {
            // The user has given a value, and knows nothing of the bounds that test it.
            Some(failed) if old.is_some() => {
                table.report_refusal(&FailedCondition { condition: Condition::Value, ..failed.clone() })
            }
            _ => table.report(result),
        };
    }
    let (value, old) = (read.unwrap_or_else(|| table.bytes(given)), if_value.as_ref().map(|old| table.bytes(old)));
    table.report(db.run_with(RunOptions::default(), |tx| match existence.or(old.as_deref().map(Expected::Value)) {
        // Unlike an expect with a put, an insert needs no right to write.
        Some(Expected::Absent) => tx.insert(name, &key, &value),
        Some(expected) => tx.expect(name, &key, expected).and_then(|()| tx.put(name, &key, &value)),
        None => tx.put(name, &key, &value),
    }))
}

fn whole_number(table: &str, text: &[u8]) -> Result<i64, String> {
    let number = as_text(text).and_then(|text| text.trim().parse().ok());
    number.ok_or_else(|| {
        format!("a counter of table {} must be a whole number of 64 bits, not {}", quote(table), quote(text))
    })
}

fn add(AddArgs { at: KeyArgs { table, key }, amount, at_least, at_most }: &AddArgs) -> Outcome {
    let (key, name) = (table.key(key), &table.name);
    let totals = at_least.unwrap_or(i64::MIN)..=at_most.unwrap_or(i64::MAX);
    if totals.is_empty() {
        usage_error("--at-least is above --at-most: swap the two");
    }
    let done = table.open()?.run_with(RunOptions::default(), |tx| tx.add_and_get(name, &key, *amount, totals.clone()));
    table.report_with_total(done, |total| total.get())
}

fn delete(KeyArgs { table, key }: &KeyArgs) -> Outcome {
    let (key, name) = (table.key(key), &table.name);
    // The key is read first, so that the report can tell a misspelt name from a delete.
    let done = table
        .open()?
        .run_with(RunOptions::default(), |tx| tx.get(name, &key)?.map_or(Ok(()), |_| tx.delete(name, &key)));
    table.report(done)
}

fn scan(ScanArgs { table, prefix, start, end, limit }: &ScanArgs) -> Outcome {
    let tuple_prefix = prefix.as_deref().filter(|_| table.tuple).map(TableArgs::elements);
    let [prefix, start, end] = [prefix, start, end].map(|key| key.as_deref().map(|key| table.key(key)));
    let db = table.open()?;
    let (view, has_counters) = (db.snapshot_for(SCAN_WITHIN)?, table.has_counters(&db)?);
    let scan = view.scan(&table.name).start(start.unwrap_or_default());
    let scan = match tuple_prefix {
        Some(elements) => scan.tuple_prefix(elements),
        None => scan.prefix(prefix.unwrap_or_default()),
    };
    let mut scan = end.iter().fold(scan, |scan, end| scan.end(end)).limit(limit.unwrap_or(usize::MAX)).peekable();
    if has_counters.is_none() && scan.peek().is_none() {
        table.note_unknown();
    }
    let (mut out, mut written) = (io::BufWriter::new(io::stdout().lock()), Ok(()));
    while written.is_ok()
        && let Some(found) = scan.next().transpose()?
    {
        let entry = table.entry(&found.key, Some(&found.value), has_counters);
        written = match table.server.output.format {
            Format::Json => json::write_line(&mut out, &entry, &[]),
            Format::Text => writeln!(out, "{}\t{}", table.shown_key(&found.key), entry.value.shown()),
        };
    }
    stdout_result(written.and_then(|()| out.flush())).map(|()| ExitCode::SUCCESS)
}
