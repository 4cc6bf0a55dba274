//! `seriatim tables restore`: a new data directory and filled stores from a backup.
//!
//! | step | what a kill, a crash or a full disk leaves |
//! |---|---|
//! | 1. Verify the backup, the stores and the directory. | nothing |
//! | 2. Choose the databases' new identities, and note them in the directory's journal. | a journal |
//! | 3. Write the sequencer into a temporary directory. | no directory that a server would take for it |
//! | 4. Mark the stores as incomplete, empty them, and load them. | stores that every client refuses |
//! | 5. Attach them to that sequencer, or register a logged database there. | stores that every other sequencer refuses |
//! | 6. Move the sequencer into place, and remove the journal. | with the identity file, a complete restore |
//!
//! A repetition starts over. It empties only stores that are incomplete, or whose identity is in the journal.

use std::error::Error;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::Args;
use serde::Serialize;
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, escape, print_error};
use seriatim_core::feed::HolderKind;
use seriatim_core::{Published, StoreName, WritePointer};
use seriatim_kv::backup::LoggedRestore;
use seriatim_kv::{Db, Identity, Mismatch, StoreError, Version, backup};
use seriatim_net::{Clock, Embedded, Options, SavedState, SystemClock};
use seriatim_wal::FileName;
use seriatim_wire::SequencerId;

use super::files::{self, Database, IMAGE, Manifest, rows_file};
use super::progress::Progress;
use super::stores::{DurabilityArgs, Stores, is_mismatch};
use crate::backup::restore::{mark_restored, reach};
use crate::directory::{check_empty_except, is_part, storage_in, write_directory};
use crate::format::utc;

/// The file with the identity of each database that a restore into this directory has begun, one per line.
const JOURNAL: &str = "restoring";
/// Rows are loaded in parts of this many, or of this many bytes.
const PART_ROWS: usize = 8_192;
const PART_BYTES: usize = 16 << 20;

#[derive(Args)]
pub struct RestoreArgs {
    /// Directory that `tables backup` wrote
    #[arg(value_name = "BACKUP")]
    backup: PathBuf,
    /// TOML file with the empty stores for a database, under their original names. Repeat it for each database of the
    /// backup; the files then need their original names too
    #[arg(long, value_name = "FILE", required_unless_present = "dry_run", requires = "to")]
    stores: Vec<PathBuf>,
    /// Data directory to create; it must be missing or empty
    #[arg(long, value_name = "DIR", requires = "stores")]
    to: Option<PathBuf>,
    /// Verify the backup, and the stores and the directory if they are given, without restoring anything; exit code 3 for damage
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    durability: DurabilityArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Report {
    #[serde(flatten)]
    manifest: Manifest,
    /// Atomic batches that must be applied again.
    batches: usize,
    /// The consumers of the logged databases. They have to start over, because each database gets a new feed.
    consumers: Vec<String>,
    written: bool,
}

/// Runs the command.
pub fn run(args: &RestoreArgs) -> Outcome {
    match verify_and_restore(args) {
        // A dry run is a check, and has then done its work.
        Err(error) if args.dry_run && error.is::<files::Damaged>() => {
            print_error(error.as_ref());
            Ok(ExitCode::from(EXIT_FAILED))
        }
        outcome => outcome,
    }
}

fn verify_and_restore(args: &RestoreArgs) -> Outcome {
    let manifest = Manifest::read(&args.backup)?;
    let read_state = || {
        files::read(&args.backup.join(IMAGE), manifest.image, |input| {
            let mut image = Vec::new();
            input.read_to_end(&mut image)?;
            Ok(image)
        })
        .and_then(|image| Ok(SavedState::read(&image)?))
    };
    let mut state = read_state()?;
    let targets = if args.to.is_some() { match_stores(args, &manifest)? } else { Vec::new() };
    args.to.as_deref().map(|to| check_targets(to, &targets, &manifest, state.store)).transpose()?;
    for at in 0..manifest.databases.len() {
        read_rows(args, &manifest, at, "verified", |_| Ok(()))?;
    }
    let consumers = manifest.databases.iter().flat_map(|database| consumers(database, &state.published));
    let consumers = consumers.map(|name| name.to_string()).collect();
    let written_to = args.to.as_deref().filter(|_| !args.dry_run);
    if let Some(to) = written_to {
        match restore(args, &manifest, &mut state, &targets, to) {
            // A Redis Cluster shows the identity from a cut-off restore only once this attempt has completed its creation.
            Err(error) if is_mismatch(error.as_ref()) => restore(args, &manifest, &mut read_state()?, &targets, to)?,
            restored => restored?,
        }
    }
    let report = Report { manifest, batches: state.published.batches_len(), consumers, written: written_to.is_some() };
    args.output.finish(&report, |report, out| text(report, written_to, out))
}

fn consumers(database: &Database, state: &Published) -> Vec<StoreName> {
    let feeds = state.feeds().list(None, 0).into_iter();
    let holders = feeds.filter(|info| database.database_id == info.feed.to_string()).flat_map(|info| info.holders);
    holders
        .filter(|holder| !matches!(holder.kind, HolderKind::Store { .. }))
        .map(|it| it.name)
        .filter(|name| name.as_str() != seriatim_kv::logged::MOVE_HOLDER)
        .collect()
}

/// The stores for each database of the backup.
fn match_stores(args: &RestoreArgs, manifest: &Manifest) -> Result<Vec<Stores>, Box<dyn Error>> {
    let given = files::database_names(&args.stores)?;
    let copied: Vec<&str> = manifest.databases.iter().map(|database| database.name.as_str()).collect();
    let find = |Database { name, stores, .. }: &Database| {
        let at = given.iter().position(|given| given == name || copied.len() == 1);
        let Some(file) = at.filter(|_| given.len() == copied.len()).map(|at| &args.stores[at]) else {
            let why = format!("the backup has the databases {copied:?}, but the stores files are for {given:?}");
            return Err(format!("{why}: give one file for each, with its name").into());
        };
        let target = Stores::in_file(file, args.durability)?;
        let listed: Vec<&str> = target.names().map(StoreName::as_str).collect();
        if listed != *stores {
            let why = format!("database {name} has the stores {stores:?}, but {} lists {listed:?}", file.display());
            return Err(format!("{why}: list its stores under their original names").into());
        }
        Ok(target)
    };
    manifest.databases.iter().map(find).collect()
}

/// Refuses a directory or a store with anything but the remains of an unfinished restore. Returns a new identity for each
/// database.
fn check_targets(
    to: &Path,
    targets: &[Stores],
    manifest: &Manifest,
    sequencer: SequencerId,
) -> Result<Vec<Identity>, Box<dyn Error>> {
    let journal = fs::read_to_string(to.join(JOURNAL)).ok();
    check_empty_except(to, |name| journal.is_some() && (name == JOURNAL || is_unfinished(name)))?;
    let is_noted =
        |identity: &Identity| journal.iter().flat_map(|text| text.lines()).any(|line| line == note(identity));
    let unused = Arc::new(Embedded::in_memory(&Options::default())?);
    let mut identities = Vec::new();
    for (target, database) in targets.iter().zip(&manifest.databases) {
        let stores = target.connect()?;
        let empty = stores.iter().map(|(_, store)| store.is_empty()).collect::<Vec<_>>();
        let db = Db::sharded(stores, Arc::clone(&unused));
        let mut identity = backup::new_identity(&db, sequencer);
        for ((name, record), is_empty) in db.identities()?.into_iter().zip(empty) {
            let holds = match record {
                // A logged store keeps its identity for good.
                Some(record) if is_noted(&record.identity) && record.identity.feed.is_some() => {
                    identity = record.identity;
                    continue;
                }
                Some(record) if is_noted(&record.identity) => continue,
                // A truncated PostgreSQL table keeps the layout of a logged database.
                None if is_empty.as_ref().is_err_and(StoreError::is_logged) => match database.partitions {
                    Some(_) => continue,
                    None => return Err(Mismatch::Wiped { store: name }.into()),
                },
                None if is_empty? => continue,
                Some(record) => format!("belongs to the database {}", record.identity.registration),
                None => "has rows".to_owned(),
            };
            return Err(format!("store {name} {holds}, and a restore overwrites nothing: name an empty store").into());
        }
        identities.push(identity);
    }
    Ok(identities)
}

/// Whether a file of the data directory may be left from steps 3 to 6.
fn is_unfinished(name: &str) -> bool {
    is_part(name) || FileName::parse(name).is_some_and(|name| name != FileName::Identity)
}

fn note(identity: &Identity) -> String {
    format!("{:016x}", identity.database)
}

fn restore(
    args: &RestoreArgs,
    manifest: &Manifest,
    state: &mut SavedState,
    targets: &[Stores],
    to: &Path,
) -> Result<(), Box<dyn Error>> {
    let named = |error: io::Error| format!("write {}: {error}", to.display());
    let mut journal = open_journal(to).map_err(named)?;
    // Verifying the backup took time.
    let identities = check_targets(to, targets, manifest, state.store)?;
    // The line end comes first, because the line before may be torn.
    let notes: String = identities.iter().map(|identity| format!("\n{}", note(identity))).collect();
    journal.write_all(notes.as_bytes()).and_then(|()| journal.sync_all()).map_err(named)?;
    remove_unfinished(to).and_then(|()| mark_restored(to)).map_err(named)?;
    for (database, identity) in manifest.databases.iter().zip(&identities) {
        let original = u64::from_str_radix(&database.database_id, 16)?;
        backup::replace_database(&mut state.published, original, identity);
    }
    let now_ms = SystemClock::default().wall_ms();
    // The original's pointers have gone on with its clock since, and that may be ahead of this one.
    let known = WritePointer::at_ms(reach(state).ms_since_epoch() + now_ms.saturating_sub(manifest.as_of_ms));
    let write = |directory: &Path| {
        state.restore(storage_in(directory), known, now_ms)?;
        let sequencer = Arc::new(Embedded::open(directory, &Options::default())?);
        let mut databases = Vec::new();
        for ((target, identity), database) in targets.iter().zip(&identities).zip(&manifest.databases) {
            let (db, identity) = (Db::sharded(target.connect()?, Arc::clone(&sequencer)), identity.clone());
            let logged = match database.partitions {
                Some(partitions) => Some(LoggedRestore::start(&db, identity, partitions)?),
                None => backup::clear(&db, identity).map(|()| None)?,
            };
            databases.push((db, logged));
        }
        for (at, (db, logged)) in databases.iter_mut().enumerate() {
            for (place, (name, record)) in db.identities()?.into_iter().enumerate() {
                if record
                    .is_none_or(|record| record.identity.database != identities[at].database || record.place != place)
                {
                    return Err(
                        format!("store {name} is listed twice, under two names: give each a store of its own").into()
                    );
                }
            }
            read_rows(args, manifest, at, "loaded", |part| match logged {
                Some(logged) => Ok(logged.load(part)?),
                None => Ok(backup::load(db, part)?),
            })?;
        }
        Ok(databases.into_iter().try_for_each(|(db, logged)| match logged {
            Some(logged) => logged.finish().and_then(|()| db.catch_up()),
            None => db.attach().map(drop),
        })?)
    };
    let is_right = |replayed: &Published| replayed.csn() == state.published.csn() && replayed.open_len() == 0;
    write_directory(to, write, is_right)?;
    Ok(fs::remove_file(to.join(JOURNAL)).map_err(named)?)
}

/// Opens the journal, and locks it against a second restore.
fn open_journal(to: &Path) -> io::Result<File> {
    seriatim_wal::create_directory(to)?;
    let journal = File::options().append(true).create(true).open(to.join(JOURNAL))?;
    journal.try_lock().map_err(|error| match error {
        TryLockError::WouldBlock => io::Error::other("another restore into it is running"),
        TryLockError::Error(error) => error,
    })?;
    File::open(to)?.sync_all().map(|()| journal)
}

fn remove_unfinished(to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(to)? {
        let entry = entry?;
        match entry.file_name().to_str().filter(|name| is_unfinished(name)) {
            Some(name) if is_part(name) => fs::remove_dir_all(entry.path())?,
            Some(_) => fs::remove_file(entry.path())?,
            None => {}
        }
    }
    Ok(())
}

/// Passes the rows of a database to `each`, in parts, and fails at the end if the file is damaged.
fn read_rows(
    args: &RestoreArgs,
    manifest: &Manifest,
    at: usize,
    done: &str,
    mut each: impl FnMut(&[(Vec<u8>, Version)]) -> Result<(), Box<dyn Error>>,
) -> Result<(), Box<dyn Error>> {
    let Database { name, rows, digest, .. } = &manifest.databases[at];
    files::read(&args.backup.join(rows_file(at)), *digest, |input| {
        let (mut part, mut bytes, mut count, mut progress) = (Vec::new(), 0, 0, Progress::new());
        while let Some((row, version)) = files::take_version(input)? {
            bytes += row.len() + version.value.as_ref().map_or(0, Vec::len);
            part.push((row, version));
            if part.len() >= PART_ROWS || bytes >= PART_BYTES {
                each(&part)?;
                (count, bytes) = (count + std::mem::take(&mut part).len(), 0);
                if progress.is_due() {
                    progress.draw(&format!("database {name}: {done} {count} of {rows} rows"));
                }
            }
        }
        each(&part)
    })
}

fn text(
    Report { manifest, batches, consumers, .. }: &Report,
    written_to: Option<&Path>,
    out: &mut dyn Write,
) -> io::Result<()> {
    let (Manifest { sequencer_id, commit, .. }, time) = (manifest, utc(manifest.as_of_ms));
    let done = if written_to.is_some() { "restored" } else { "would restore" };
    writeln!(out, "{done} sequencer ID {sequencer_id} as of {time}, with {commit} commits")?;
    for Database { name, stores, rows, .. } in &manifest.databases {
        writeln!(out, "  database {}: {rows} rows in {}", escape(name), escape(&stores.join(", ")))?;
    }
    if *batches > 0 {
        writeln!(out, "{batches} atomic batches must be applied again, with `seriatim replay`")?;
    }
    for name in consumers {
        writeln!(out, "consumer {} must copy the tables again: its database gets a new feed", escape(name))?;
    }
    let Some(to) = written_to else { return writeln!(out, "no damage found; nothing was written") };
    writeln!(out, "next:  make sure that the original server is stopped permanently")?;
    writeln!(out, "       seriatim serve --data {}", to.display())
}
