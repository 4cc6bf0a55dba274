//! The older kind of backup: an image of the sequencer, and the versions that the image's snapshot sees.
//!
//! A [`Holder`] begins before the image is taken, and keeps those versions. `files.rs` has the format.

use std::error::Error;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use serde::Serialize;
use seriatim_client::Client;
use seriatim_console::output::{Outcome, escape};
use seriatim_core::event::Event;
use seriatim_database::directory::once_created;
use seriatim_database::files::{self, Database, FORMAT, IMAGE, MANIFEST, Manifest, rows_file};
use seriatim_database::progress::Progress;
use seriatim_database::stores::{DurabilityArgs, Stores, require_database};
use seriatim_kv::Db;
use seriatim_net::SavedState;
use seriatim_values::format::utc;

use crate::args::CommonArgs;
use crate::tables::holder::{DeadlineArgs, Holder};

/// How often a backup tries to get its transaction and its image.
const STARTS_MAX: u32 = 3;

/// What the command line asks for.
pub struct Request<'a> {
    /// The stores file of each database.
    pub stores: &'a [PathBuf],
    pub to: &'a Path,
    pub deadline: DeadlineArgs,
    pub common: &'a CommonArgs,
}

#[derive(Serialize)]
struct Report {
    #[serde(flatten)]
    manifest: Manifest,
    /// Stores that the sequencer has registered, and that are not in the backup.
    not_copied: Vec<String>,
}

/// Takes the backup.
pub fn run(args: &Request<'_>) -> Outcome {
    if fs::read_dir(once_created(args.to))
        .is_ok_and(|mut all| all.any(|entry| entry.is_ok_and(|it| it.file_name() != "lost+found")))
    {
        return Err(format!("{} is not empty: choose a new directory", args.to.display()).into());
    }
    let client = args.common.target.connect()?;
    let mut databases = Vec::new();
    for (name, file) in files::database_names(args.stores)?.into_iter().zip(args.stores) {
        // A reader relies on no durability.
        let stores = Stores::in_file(file, DurabilityArgs { accept_volatile: true })?;
        databases.push((name, stores.open(client.clone())?, stores));
    }
    seriatim_wal::create_directory(args.to).map_err(|error| format!("write {}: {error}", args.to.display()))?;
    let report = copy(args, &client, &databases).inspect_err(|_| {
        let names = (0..databases.len()).map(rows_file).chain([MANIFEST, IMAGE].map(String::from));
        names.for_each(|name| drop(fs::remove_file(args.to.join(name))));
    })?;
    args.common.output.finish(&report, |Report { manifest, not_copied }, out| {
        let (Manifest { sequencer_id, commit, .. }, time) = (manifest, utc(manifest.as_of_ms));
        writeln!(out, "copied sequencer ID {sequencer_id} as of {time}, with {commit} commits")?;
        for Database { name, rows, digest, .. } in &manifest.databases {
            writeln!(out, "  database {}: {rows} rows, {:.1} MB", escape(name), digest.bytes as f64 / 1e6)?;
        }
        not_copied
            .iter()
            .try_for_each(|name| writeln!(out, "note: the registered store {} was not copied", escape(name)))
    })
}

fn copy(args: &Request<'_>, client: &Client, databases: &[(String, Db, Stores)]) -> Result<Report, Box<dyn Error>> {
    databases.iter().try_for_each(|(_, db, _)| require_database(db))?;
    let identities = databases.iter().map(|(_, db, _)| db.verify()).collect::<Result<Vec<_>, _>>()?;
    if let Some(at) =
        (1..identities.len()).find(|at| identities[..*at].iter().any(|it| it.database == identities[*at].database))
    {
        return Err(format!("{} names a database that is listed already", args.stores[at].display()).into());
    }
    let (holder, mut state) = hold_and_dump(args, client)?;
    let snapshot = state.published.next_snapshot();
    // A restore would make it invalid, and so block cleaning until its deadline.
    if state.published.open_transaction(holder.id()).is_some() {
        state.published.apply(&Event::Aborted { tx: holder.id() })?;
    }
    let mut manifest = Manifest {
        format: FORMAT,
        sequencer_id: state.store.to_string(),
        commit: snapshot.csn.0,
        as_of_ms: state.written_ms,
        image: files::write(&args.to.join(IMAGE), |out| Ok(state.write(out)?))?,
        databases: Vec::new(),
    };
    let mut progress = Progress::new();
    for (at, ((name, db, stores), identity)) in databases.iter().zip(&identities).enumerate() {
        let mut rows = 0;
        let digest = files::write(&args.to.join(rows_file(at)), |out| {
            seriatim_kv::backup::copy(db, &snapshot, |row, version| {
                rows += 1;
                if progress.is_due() {
                    progress.draw(&format!("database {name}: copied {rows} rows"));
                    holder.check_early()?;
                }
                Ok(files::put_version(out, row, version)?)
            })
        })?;
        let database_id = format!("{:016x}", identity.database);
        let stores = stores.names().map(|name| name.as_str().to_owned()).collect();
        let partitions = seriatim_kv::backup::partitions(db)?;
        manifest.databases.push(Database { name: name.clone(), stores, database_id, partitions, rows, digest });
    }
    holder.check()?;
    databases.iter().try_for_each(|(_, db, _)| db.verify().map(drop))?;
    holder.end();
    seal(args.to, &manifest)?;
    let is_copied = |name: &str| identities.iter().any(|identity| identity.registration.as_str() == name);
    let registered = state.published.stores().iter().map(|(name, _)| name.as_str());
    Ok(Report { not_copied: registered.filter(|name| !is_copied(name)).map(String::from).collect(), manifest })
}

/// Begins the transaction that holds back cleaning, and reads an image. A change of leader may lose either, and both start over.
fn hold_and_dump(args: &Request<'_>, client: &Client) -> Result<(Holder, SavedState), Box<dyn Error>> {
    let mut starts = 0;
    loop {
        starts += 1;
        let (holder, mut image) = (Holder::begin(client, args.deadline, "backup")?, Vec::new());
        let error: Box<dyn Error> = match client.dump_image(&mut image) {
            Ok(_) if holder.is_open()? => return Ok((holder, SavedState::read(&image)?)),
            Ok(_) => holder.ended(),
            Err(error @ seriatim_client::Error::ImageGone { .. }) => error.into(),
            Err(error) => return Err(error.into()),
        };
        if starts == STARTS_MAX {
            return Err(error);
        }
    }
}

/// Writes the manifest, once the names of the other files are durable.
fn seal(directory: &Path, manifest: &Manifest) -> Result<(), Box<dyn Error>> {
    let named = |error| format!("write {}: {error}", directory.display());
    let sync = || File::open(directory).and_then(|directory| directory.sync_all()).map_err(named);
    sync()?;
    files::write(&directory.join(MANIFEST), |out| Ok(writeln!(out, "{}", serde_json::to_string_pretty(manifest)?)?))?;
    Ok(sync()?)
}
