//! `seriatim tables export`: the rows that one snapshot sees, as JSON lines or CSV.
//!
//! The rows of a backup are first unpacked into a temporary database, which is then read like any other.
//!
//! A file is written as `NAME.partial`, synced, read back as an import would, and compared with a second read of the tables. Only
//! then is it renamed. So `NAME` is always a complete export, and the next export takes over what a killed one left.

use std::error::Error;
use std::fs::{self, File, Permissions};
use std::hash::{DefaultHasher, Hash};
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use seriatim_backup::lead::Lead;
use seriatim_backup::{Backup, Location, Moment};
use seriatim_console::output::{EXIT_FAILED, Format, Outcome, OutputArgs, json, note, restrict_output_file};
use seriatim_core::text::quote;
use seriatim_database::clock::ClockArgs;
use seriatim_database::progress::{self, Progress};
use seriatim_database::stores::{DatabaseArgs, Reading, fail_on_mismatch, require_database};
use seriatim_kv::transfer::{self, Keys};
use seriatim_kv::{Entry, Table, View};
use seriatim_values::bytes::{Bytes, hex};

use super::holder::{DeadlineArgs, Holder};
use super::restore::MOMENT_HELP;
use super::restore::moment::AsOf;
use super::restore::unpacked::Unpacked;
use super::rows::columns::ColumnArgs;
use super::rows::kind::{Kind, TableRows};
use super::rows::{FileArgs, FileFormat, csv};
use super::selection::{KeysArgs, choose_tables, scan_keys};

/// The columns of CSV. The last three are there only if the database needs them.
const COLUMNS: [&str; 9] =
    ["table", "kind", "key", "key_hex", "value", "value_hex", "table_hex", "empty", "expires_ms"];
/// The first row's key starts within this many bytes.
const START_BYTES: u64 = 2_048;

#[derive(Args)]
pub struct ExportArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    /// Table to export; may be repeated [default: all]
    #[arg(long = "table", value_name = "NAME")]
    tables: Vec<String>,
    #[command(flatten)]
    keys: KeysArgs,
    /// Export from this directory of `tables backup`, or s3://BUCKET/PATH, and not from a database. No server is needed
    #[arg(long, value_name = "BACKUP", conflicts_with_all = ["given", "file", "data", "addr"])]
    backup: Option<Location>,
    #[arg(long, value_name = "MOMENT", requires = "backup", help = MOMENT_HELP)]
    at: Option<Moment>,
    /// Directory in which the backup's rows are unpacked; it needs room for them [default: $TMPDIR, or /var/tmp]
    #[arg(long, value_name = "DIR", requires = "backup")]
    temp_dir: Option<PathBuf>,
    /// File to write. It appears when it is complete, and replaces only what starts like an export [default: standard output]
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// Format of the rows [default: csv for a file NAME.csv, and otherwise jsonl]
    #[arg(id = "file_format", long = "format", value_name = "FORMAT", value_enum)]
    format: Option<FileFormat>,
    /// Write all keys and values as hexadecimal digits, and not only those that are no text. Counters stay decimal
    #[arg(long)]
    hex: bool,
    /// Count the rows and the bytes, and write nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    deadline: DeadlineArgs,
    #[command(flatten)]
    clock: ClockArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Report {
    /// False if the comparison found a difference.
    ok: bool,
    dry_run: bool,
    /// The last commit of the snapshot.
    commit: u64,
    /// The moment of the backup that was exported.
    #[serde(flatten)]
    as_of: Option<AsOf>,
    rows: u64,
    bytes: u64,
    tables: Vec<TableRows>,
}

/// Runs the command.
pub fn run(args: &ExportArgs) -> Outcome {
    fail_on_mismatch(export(args))
}

fn export(args: &ExportArgs) -> Outcome {
    // The parser waives `requires` if the required flag conflicts with one that is given, such as `--addr`.
    if args.at.is_some() && args.backup.is_none() {
        return Err("only a backup has the moment of --at: give --backup in place of the database".into());
    }
    let to = args.to.as_deref().filter(|to| *to != Path::new("-"));
    let format = args.format.or(to.and_then(FileFormat::of)).unwrap_or(FileFormat::Jsonl);
    let to = to.map(destination).transpose()?;
    let selection = args.keys.in_tables(&args.tables);
    let unpack = |backup: &Location| {
        let mut source = Backup::open(backup)?.at(&args.at.unwrap_or_default(), &mut Progress::new())?;
        Unpacked::from_backup(&mut source, &selection, args.temp_dir.as_deref())
    };
    let unpacked = args.backup.as_ref().map(unpack).transpose()?;
    let Reading { db, client } = match &unpacked {
        Some(unpacked) => Reading { db: unpacked.db.clone(), client: None },
        None => args.database.place()?.open_for_reading()?,
    };
    require_database(&db)?;
    // The second read must come from the stores, and not from a cache of the first.
    db.set_cache_bytes(0);
    let holder = client.as_ref().map(|client| Holder::begin(client, args.deadline, "export")).transpose()?;
    let view = if unpacked.is_some() { transfer::view_of_moment(&db)? } else { transfer::lasting_view(&db)? };
    let owner = if unpacked.is_some() { "the chosen moment" } else { "the database" };
    let all = choose_tables(transfer::all_tables(&db)?, &selection, owner)?;
    let kinds = all.iter().map(|table| kind_to_export(&view, table)).collect::<Result<Vec<_>, _>>()?;
    // An export of some keys does not tell whether a table is empty.
    let empty = if selection.keys == Keys::All { empty_with_kind(&view, &all, &kinds)? } else { Vec::new() };
    let may_have_expiring_keys =
        all.iter().any(|table| table.time_to_live().is_some()) || transfer::may_have_expiring_keys(&view)?;
    let lead = match &unpacked {
        _ if !may_have_expiring_keys => Lead::default(),
        Some(unpacked) => args.clock.choose_lead(unpacked.lead, unpacked.date_lead)?,
        None => args.clock.measure_lead(&db, client.as_ref())??,
    };
    lead.warn();
    let tables = Tables { view, all, kinds, keys: selection.keys.clone(), empty, may_have_expiring_keys, lead, holder };
    let stored = db.tables()?;
    for table in tables.all.iter().filter(|table| !table.is_counters() && !stored.contains(table)) {
        tracing::warn!(
            "table {} has no stored kind, so it is exported as plain, with any expired values: if it has a time to live, let \
             a program write to it first",
            quote(table.name())
        );
    }
    let partial = to.filter(|_| !args.dry_run).map(Partial::create).transpose()?;
    let out: Box<dyn Write> = match &partial {
        Some(partial) => Box::new(&partial.file),
        None if args.dry_run => Box::new(io::sink()),
        None => {
            restrict_output_file();
            Box::new(io::stdout().lock())
        }
    };
    let (mut report, mut written) =
        match write(args, format, &tables, out).map_err(|error| error.downcast::<io::Error>()) {
            Ok(done) => done,
            Err(Ok(error)) if let Some(partial) = &partial => return Err(partial.failed(*error)),
            // Also a closed pipe, which other commands overlook.
            Err(Ok(error)) => return Err(format!("write to standard output: {error}: the export is incomplete").into()),
            Err(Err(error)) => return Err(error),
        };
    if let Some(unpacked) = &unpacked {
        report.commit = unpacked.as_of.position.csn.0;
        report.as_of = Some(unpacked.as_of);
    }
    if let Some(partial) = &partial {
        written = partial.read_back(format, report.rows)?;
    }
    if !args.dry_run {
        let mut second = Digest::default();
        tables.each("comparing", Some(report.rows), |_, line| {
            second.add(line);
            Ok(())
        })?;
        report.ok = second.finish() == written.finish();
    }
    if let Some(holder) = tables.holder {
        holder.check()?;
        holder.end();
    }
    let rows_took_stdout = partial.is_none() && !args.dry_run;
    if let Some(partial) = partial.filter(|_| report.ok) {
        partial.publish()?;
    }
    let mut text = Vec::new();
    match args.output.format {
        _ if !rows_took_stdout => args.output.print(&report, Report::write)?,
        Format::Json => json::write_line(&mut text, &report, &[])?,
        Format::Text => report.write(&mut text)?,
    }
    String::from_utf8_lossy(&text).lines().for_each(|line| note!("{line}"));
    Ok(if report.ok { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}

impl Report {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let Report { rows, bytes, commit, .. } = self;
        let done = if self.dry_run { "would export" } else { "exported" };
        let as_of = self.as_of.map_or_else(|| format!("commit {commit}"), |as_of| as_of.to_string());
        writeln!(out, "{done} {rows} rows, {:.1} MB, as of {as_of}", *bytes as f64 / 1e6)?;
        self.tables.iter().try_for_each(|table| writeln!(out, "  {table}"))?;
        match self.ok {
            _ if self.dry_run => Ok(()),
            true => writeln!(out, "compared: a second read of the tables gave the same rows"),
            false => writeln!(
                out,
                "FAILED: a second read of the tables gave other rows, so no file was kept. Check the stores with `seriatim \
                 tables status`, and export again"
            ),
        }
    }
}

/// A queue with a stray row is exported as plain, because an import would refuse that row, and with it the whole file.
fn kind_to_export(view: &View, table: &Table) -> Result<Kind, seriatim_kv::Error> {
    Ok(match Kind::at(view, table)? {
        Kind::Queue if !transfer::has_only_jobs(view, table)? => Kind::Plain,
        kind => kind,
    })
}

/// The indices of the tables that have no row to carry their kind. A plain one needs none: its first write creates it again.
fn empty_with_kind(view: &View, all: &[Table], kinds: &[Kind]) -> Result<Vec<usize>, seriatim_kv::Error> {
    let mut empty = Vec::new();
    for (at, table) in all.iter().enumerate().filter(|(at, _)| kinds[*at] != Kind::Plain) {
        if transfer::is_empty(view, table)? {
            empty.push(at);
        }
    }
    Ok(empty)
}

/// The chosen tables at the snapshot.
struct Tables {
    view: View,
    all: Vec<Table>,
    /// The kind of each of them.
    kinds: Vec<Kind>,
    keys: Keys,
    /// As [`empty_with_kind`] gives them.
    empty: Vec<usize>,
    may_have_expiring_keys: bool,
    lead: Lead,
    holder: Option<Holder>,
}

/// A row as it is written.
#[derive(Hash)]
struct Line<'a> {
    table: &'a [u8],
    kind: &'a [u8],
    key: &'a [u8],
    value: &'a [u8],
    is_empty_table: bool,
    expires_ms: Option<u64>,
}

impl Tables {
    /// Whether any row expires. The header of a CSV file depends on that, so this may take a pass
    /// over all rows.
    fn has_deadlines(&self) -> Result<bool, Box<dyn Error>> {
        let mut has_deadlines = false;
        if self.may_have_expiring_keys {
            self.each("looking for times to live", None, |_, line| {
                has_deadlines |= line.expires_ms.is_some();
                Ok(())
            })?;
        }
        Ok(has_deadlines)
    }

    /// Passes each row to `each`, with the index of its table, and then a line for each table without rows.
    fn each(
        &self,
        step: &str,
        total: Option<u64>,
        mut each: impl FnMut(usize, &Line<'_>) -> io::Result<()>,
    ) -> Result<(), Box<dyn Error>> {
        let (mut progress, mut rows) = (Progress::new(), 0);
        for (at, table) in self.all.iter().enumerate() {
            let (kind, name) = (self.kinds[at], table.name());
            // Without a kind, a row with a blank name could pass for an empty line.
            let kind_text =
                if kind == Kind::Plain && !name.trim().is_empty() { String::new() } else { kind.to_string() };
            scan_keys(&self.view, table, &self.keys, |Entry { key, mut value, .. }, life| {
                if let (Kind::Counters, Some(sum)) = (kind, transfer::sum_of(&value)) {
                    value = sum.to_string().into();
                }
                let expires_ms = life.end_ms(table).map(|ms| self.lead.real_time(ms));
                let (table, kind) = (name.as_bytes(), kind_text.as_bytes());
                each(at, &Line { table, kind, key: &key, value: &value, is_empty_table: false, expires_ms })?;
                rows += 1;
                if progress.is_due() {
                    progress.draw(&progress::bar(step, rows, total.map(|total| (rows, total))));
                    self.holder.iter().try_for_each(Holder::check_early)?;
                }
                Ok(())
            })?;
        }
        for &at in &self.empty {
            let (table, kind) = (self.all[at].name().as_bytes(), self.kinds[at].to_string());
            each(
                at,
                &Line { table, kind: kind.as_bytes(), key: &[], value: &[], is_empty_table: true, expires_ms: None },
            )?;
        }
        Ok(())
    }
}

/// A hash of rows in their order.
#[derive(Default)]
struct Digest(DefaultHasher);

impl Digest {
    fn add(&mut self, line: &Line<'_>) {
        line.hash(&mut self.0);
    }

    fn finish(&self) -> u64 {
        std::hash::Hasher::finish(&self.0)
    }
}

#[derive(Serialize)]
struct JsonLine<'a> {
    #[serde(flatten)]
    table: Bytes<'a>,
    #[serde(flatten)]
    kind: Option<Bytes<'a>>,
    #[serde(flatten)]
    key: Option<Bytes<'a>>,
    #[serde(flatten)]
    value: Option<Bytes<'a>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    empty: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
}

/// The cells `NAME` and `NAME_hex` of a field. An apostrophe before a formula would do for a spreadsheet, but an import could not
/// tell it from one that belongs to the text. Without their prefix, a spreadsheet would round hexadecimal digits such as 0012 or 12e5.
fn csv_cells<'a>(field: &Bytes<'a>) -> (&'a str, String) {
    match field.text().filter(|text| csv::is_inert(text)) {
        Some(text) => (text, String::new()),
        None if field.bytes.is_empty() => ("", String::new()),
        None => ("", format!("0x{}", hex(field.bytes))),
    }
}

/// Errors of `out` are an [`io::Error`].
fn write(
    args: &ExportArgs,
    format: FileFormat,
    tables: &Tables,
    out: impl Write,
) -> Result<(Report, Digest), Box<dyn Error>> {
    let (mut out, mut digest, mut text, mut bytes) = (BufWriter::new(out), Digest::default(), Vec::new(), 0);
    let mut reports: Vec<_> =
        tables.all.iter().zip(&tables.kinds).map(|(table, kind)| TableRows::of(table, *kind, 0)).collect();
    let has_hex_name = tables.all.iter().any(|table| !csv::is_inert(table.name()));
    let has_deadlines = format == FileFormat::Csv && tables.has_deadlines()?;
    let is_needed = [has_hex_name, !tables.empty.is_empty(), has_deadlines];
    let width = COLUMNS.len() - is_needed.iter().rev().take_while(|is_needed| !**is_needed).count();
    let mut send = |text: &mut Vec<u8>| {
        bytes += text.len() as u64;
        out.write_all(text).map(|()| text.clear())
    };
    if format == FileFormat::Csv {
        csv::write(&mut text, COLUMNS[..width].iter().copied())?;
        send(&mut text)?;
    }
    tables.each("exporting", None, |at, line| {
        let field = |name, bytes, always_hex| Bytes { name, bytes, always_hex };
        let (table, kind) = (field("table", line.table, false), field("kind", line.kind, false));
        let (key, value) =
            (field("key", line.key, args.hex), field("value", line.value, args.hex && line.kind != b"counters"));
        if format == FileFormat::Jsonl {
            let kind = Some(kind).filter(|kind| !kind.bytes.is_empty());
            let [key, value] = [key, value].map(|field| (!line.is_empty_table).then_some(field));
            let (empty, expires_ms) = (line.is_empty_table, line.expires_ms);
            json::write_line(&mut text, &JsonLine { table, kind, key, value, empty, expires_ms }, &[])?;
        } else {
            let [table, kind, key, value] = [&table, &kind, &key, &value].map(csv_cells);
            let empty = if line.is_empty_table { "true" } else { "" };
            let expiry = line.expires_ms.map_or(String::new(), |ms| ms.to_string());
            let cells = [table.0, kind.0, key.0, &key.1, value.0, &value.1, &table.1, empty, &expiry];
            csv::write(&mut text, cells.into_iter().take(width))?;
        }
        digest.add(line);
        reports[at].rows += u64::from(!line.is_empty_table);
        send(&mut text)
    })?;
    out.flush()?;
    let (rows, commit) = (reports.iter().map(|table| table.rows).sum(), tables.view.snapshot().csn.0);
    Ok((Report { ok: true, dry_run: args.dry_run, commit, as_of: None, rows, bytes, tables: reports }, digest))
}

/// The file that `to` leads to, if an export may take its place.
fn destination(to: &Path) -> Result<PathBuf, String> {
    let refused = |why: &str| Err(format!("{} {why}", to.display()));
    let Ok(path) = to.canonicalize() else {
        let has_directory = to.parent().is_some_and(|parent| parent.as_os_str().is_empty() || parent.is_dir());
        return if has_directory { Ok(to.to_owned()) } else { refused("is in no directory: create that first") };
    };
    if !path.is_file() {
        return refused("is not a regular file: name a file, or leave out --to for standard output");
    }
    let mut start = Vec::new();
    match File::open(&path).and_then(|file| file.take(START_BYTES).read_to_end(&mut start)) {
        Ok(_) if is_export(&String::from_utf8_lossy(&start)) => Ok(path),
        _ => refused("exists, and is no earlier export: remove it, or choose another name"),
    }
}

/// Whether a file starts as either format does. JSON without rows is empty.
fn is_export(start: &str) -> bool {
    let Some(line) = start.lines().next() else { return true };
    let is_json = |table| {
        line.starts_with(table)
            && [r#"","key":""#, r#"","key_hex":""#, r#"","empty":true}"#].iter().any(|it| line.contains(it))
    };
    [r#"{"table":""#, r#"{"table_hex":""#].into_iter().any(is_json) || line.starts_with(&COLUMNS[..6].join(","))
}

/// The locked file `NAME.partial`. Dropping it removes it.
struct Partial {
    file: File,
    path: PathBuf,
    destination: PathBuf,
}

impl Partial {
    fn create(destination: PathBuf) -> Result<Partial, Box<dyn Error>> {
        let path = destination.with_added_extension("partial");
        let failed = |error: io::Error| format!("write {}: {error}", path.display());
        let no_link = rustix::fs::OFlags::NOFOLLOW.bits() as i32;
        let file = File::options().write(true).create(true).mode(0o600).custom_flags(no_link).open(&path);
        let file = file.map_err(failed)?;
        // The holder of the lock may have renamed the file since it was opened.
        let has_name = || fs::metadata(&path).is_ok_and(|it| file.metadata().is_ok_and(|own| own.ino() == it.ino()));
        if matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock)) || !has_name() {
            return Err(format!("another export is writing {}: wait for it", path.display()).into());
        }
        file.set_permissions(Permissions::from_mode(0o600)).and_then(|()| file.set_len(0)).map_err(failed)?;
        Ok(Partial { file, path, destination })
    }

    fn failed(&self, error: io::Error) -> Box<dyn Error> {
        format!("write {}: {error}: remove the cause, or choose another place with --to", self.path.display()).into()
    }

    fn read_back(&self, format: FileFormat, total: u64) -> Result<Digest, Box<dyn Error>> {
        let file = self.file.sync_all().and_then(|()| File::open(&self.path)).map_err(|error| self.failed(error))?;
        let (mut digest, mut progress, mut rows) = (Digest::default(), Progress::new(), 0);
        FileArgs::of(format).read(&self.path, file, &ColumnArgs::default(), &mut |row| {
            let table = row.table.as_deref().unwrap_or_default();
            digest.add(&Line {
                table,
                kind: &row.kind,
                key: &row.key,
                value: &row.value,
                is_empty_table: row.is_empty_table,
                expires_ms: row.expires_ms,
            });
            rows += u64::from(!row.is_empty_table);
            progress.bar("reading the file", rows, || Some((rows, total)));
            Ok(())
        })?;
        Ok(digest)
    }

    fn publish(mut self) -> Result<(), Box<dyn Error>> {
        fs::rename(&self.path, &self.destination).map_err(|error| self.failed(error))?;
        // The name is free for another export.
        self.path.clear();
        let directory = self.destination.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let synced = File::open(directory).and_then(|directory| directory.sync_all());
        Ok(synced.map_err(|error| format!("write {}: {error}", directory.display()))?)
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}
