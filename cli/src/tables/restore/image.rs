//! Restores a backup of the older format, which has one moment and an image of the sequencer (`tables/files.rs`).
//!
//! The restored sequencer goes on from that image, under the original's ID. Each database of the backup gets a new
//! identity, in stores with the original names.

use std::error::Error;
use std::io::{self, Write};
use std::path::Path;

use clap::error::ErrorKind;
use serde::Serialize;
use seriatim_console::output::{Outcome, escape};
use seriatim_core::feed::HolderKind;
use seriatim_core::{Published, StoreName, WritePointer};
use seriatim_database::directory::storage_in;
use seriatim_database::files::{self, Database, IMAGE, Manifest, rows_file};
use seriatim_database::progress::Progress;
use seriatim_database::stores::Stores;
use seriatim_kv::{Identity, Version, backup};
use seriatim_net::{Clock, SavedState, SystemClock};
use seriatim_values::format::utc;

use super::RestoreArgs;
use super::target::{Contents, Intended, Loading, Target, TargetDatabase};
use crate::backup::restore::{mark_restored, reach};

/// Rows are loaded in parts of this many, or of this many bytes.
const PART_ROWS: usize = 8_192;
const PART_BYTES: usize = 16 << 20;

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

/// A verified backup on its way into the directory `to`.
struct ImageContents<'a> {
    backup: &'a Path,
    manifest: &'a Manifest,
    state: &'a SavedState,
    to: &'a Path,
}

impl Contents for ImageContents<'_> {
    fn intended(&self) -> Intended {
        Intended {
            id: self.state.store,
            commits: self.state.published.csn(),
            newest: reach(self.state),
            original: None,
        }
    }

    fn write_sequencer(&mut self, directory: &Path, identities: &[Identity]) -> Result<(), Box<dyn Error>> {
        mark_restored(self.to).map_err(|error| format!("write {}: {error}", self.to.display()))?;
        let mut state = SavedState { published: self.state.published.clone(), ..*self.state };
        for (database, identity) in self.manifest.databases.iter().zip(identities) {
            let original = u64::from_str_radix(&database.database_id, 16)?;
            backup::replace_database(&mut state.published, original, identity);
        }
        let now_ms = SystemClock::default().wall_ms();
        // The original's pointers have gone on with its clock since, and that may be ahead of this one.
        let age_ms = now_ms.saturating_sub(self.manifest.as_of_ms);
        let known = WritePointer::at_ms(reach(&state).ms_since_epoch() + age_ms);
        state.restore(storage_in(directory), known, now_ms)?;
        Ok(())
    }

    fn load(&mut self, index: usize, mut database: Loading<'_>) -> Result<(), Box<dyn Error>> {
        read_rows(self.backup, self.manifest, index, "loaded", |part| match &mut database {
            Loading::Logged(logged) => Ok(logged.load(part)?),
            Loading::Direct(db) => Ok(backup::load(db, part)?),
        })
    }
}

/// Verifies the backup, and restores it unless the command is a dry run.
pub fn restore(args: &RestoreArgs, backup: &Path) -> Outcome {
    let manifest = Manifest::read(backup)?;
    if args.replace {
        return Err("this backup has the older format, whose restore clients take for another database: leave out \
                    --replace, and restart the applications afterwards"
            .into());
    }
    if args.at.is_some() {
        let time = utc(manifest.as_of_ms);
        return Err(format!("this backup has the older format, and only the moment {time}: leave out --at").into());
    }
    if args.to.is_some() && args.stores.is_empty() {
        let why = "this backup has the older format, which restores only into Redis or PostgreSQL: add --stores\n";
        clap::Error::raw(ErrorKind::MissingRequiredArgument, why).exit();
    }
    let image = files::read(&backup.join(IMAGE), manifest.image, |input| {
        let mut image = Vec::new();
        input.read_to_end(&mut image)?;
        Ok(image)
    })?;
    let state = SavedState::read(&image)?;
    let stores = if args.to.is_some() { match_stores(args, &manifest)? } else { Vec::new() };
    let mut databases = Vec::new();
    for (stores, database) in stores.iter().zip(&manifest.databases) {
        databases.push(TargetDatabase { stores: Some(stores), partitions: database.partitions });
    }
    let direct_backup = name_direct_backup(&manifest);
    let target = args.to.as_deref().map(|directory| Target { directory, databases, direct_backup });
    target.iter().try_for_each(Target::check)?;
    for at in 0..manifest.databases.len() {
        read_rows(backup, &manifest, at, "verified", |_| Ok(()))?;
    }
    let consumers = manifest.databases.iter().flat_map(|database| consumers(database, &state.published));
    let consumers = consumers.map(|name| name.to_string()).collect();
    let target = target.filter(|_| !args.dry_run);
    if let Some(target) = &target {
        target.fill(&mut ImageContents { backup, manifest: &manifest, state: &state, to: target.directory })?;
    }
    let written_to = target.map(|target| target.directory);
    let report = Report { manifest, batches: state.published.batches_len(), consumers, written: written_to.is_some() };
    args.output.finish(&report, |report, out| text(report, written_to, out))
}

/// Names a backup that has a direct database. Two backups of one commit can differ by what was cleaned between them,
/// so the name has the checksums of the rows.
fn name_direct_backup(manifest: &Manifest) -> Option<String> {
    if manifest.databases.iter().all(|database| database.partitions.is_some()) {
        return None;
    }
    let checksums: Vec<_> =
        manifest.databases.iter().map(|database| format!("{:08x}", database.digest.crc32c)).collect();
    Some(format!("the backup of {} (checksum {})", utc(manifest.as_of_ms), checksums.join(" ")))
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

/// Passes the rows of a database to `each`, in parts, and fails at the end if the file is damaged.
fn read_rows(
    backup: &Path,
    manifest: &Manifest,
    at: usize,
    done: &str,
    mut each: impl FnMut(&[(Vec<u8>, Version)]) -> Result<(), Box<dyn Error>>,
) -> Result<(), Box<dyn Error>> {
    let Database { name, rows, digest, .. } = &manifest.databases[at];
    files::read(&backup.join(rows_file(at)), *digest, |input| {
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
