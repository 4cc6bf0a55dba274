//! The directory of an embedded database, in which a new database takes the place of the old one.
//!
//! The new database is built in the folder [`WORK`], and the old folders are only ever renamed:
//!
//! | step | what a kill leaves | what a repetition does |
//! |---|---|---|
//! | 1. Build the new database. | the old database, and [`WORK`] | starts over |
//! | 2. Rename it to [`READY`]. | the old database, which nothing has left yet | starts over |
//! | 3. Move the old `log` to `before-migration`. | the old store without a log | goes on |
//! | 4. Exchange the two folders `store`. | the new store without a log | goes on |
//! | 5. Move the old `store` to `before-migration`. | the same | goes on |
//! | 6. Move the new `log` into place, and tidy up. | the new database | tidies up |
//!
//! Every release refuses a store without its log. And the exchange never leaves the directory without a store, in which
//! case a program would create an empty database there.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use seriatim_core::StoreName;
use seriatim_core::text::with_causes;
use seriatim_engine::Options;
use seriatim_wal::{Inspection, OpenError};
use tracing::debug;

use crate::database::{Format, OldDatabase};
use crate::error::{Error, failed_to};
use crate::recognition::recognise;
use crate::sequencer::Sequencer;
use crate::store::embedded::Embedded;
use crate::store::{self, Content, OldStore};

/// The folder that gets the old database, which release `f4a505e4` still opens there.
pub const KEPT_FOLDER: &str = "before-migration";
// These two are removed without asking, so they have names that nobody would give to a backup.
const WORK: &str = ".seriatim-migrating";
const READY: &str = ".seriatim-migrated";
const NEW: &str = "new";
const STORE: &str = "store";
const LOG: &str = "log";
/// An empty file in the new store, by which a repetition tells whether the exchange has happened.
const NEW_STORE_MARK: &str = "is-migrated";

/// The directory of an embedded database, locked against programs and other migrations.
pub struct Directory {
    path: PathBuf,
    _lock: File,
    /// The lock of the old log, from its reading on.
    log: Option<Inspection>,
}

fn sync(folder: &Path) -> Result<(), Error> {
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(failed_to("sync", folder))
}

fn create(folder: &Path) -> Result<(), Error> {
    seriatim_wal::create_directory(folder).map_err(failed_to("create", folder))
}

fn remove(folder: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed_to("remove", folder)(error)),
        _ => Ok(()),
    }
}

/// Renames durably.
fn rename(from: &Path, to: &Path, flags: RenameFlags) -> Result<(), Error> {
    renameat_with(CWD, from, CWD, to, flags).map_err(|error| failed_to("move", from)(error.into()))?;
    [to, from].into_iter().try_for_each(|path| sync(path.parent().expect("it is in the directory")))
}

fn entries(folder: &Path) -> Result<Vec<PathBuf>, Error> {
    let list = || fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>();
    list().map_err(failed_to("list", folder))
}

/// Copies a folder durably, without the file `left_out`.
fn copy(from: &Path, to: &Path, left_out: Option<&Path>) -> Result<(), Error> {
    create(to)?;
    for entry in entries(from)? {
        let target = to.join(entry.file_name().expect("an entry has a name"));
        if entry.is_dir() && !entry.ends_with("lost+found") {
            copy(&entry, &target, None)?;
        } else if entry.is_file() && Some(&*entry) != left_out {
            let copied = fs::copy(&entry, &target).and_then(|_| File::open(&target)?.sync_all());
            copied.map_err(failed_to("copy", &entry))?;
        }
    }
    sync(to)
}

/// Gives a folder and all below it to the owner of `like`, whose server could not open what root has written.
fn give_away(path: &Path, like: &fs::Metadata) -> Result<(), Error> {
    let found = fs::symlink_metadata(path).map_err(failed_to("read", path))?;
    if found.uid() != like.uid() {
        lchown(path, Some(like.uid()), Some(like.gid())).map_err(failed_to("change the owner of", path))?;
    }
    if found.is_dir() { entries(path)?.iter().try_for_each(|entry| give_away(entry, like)) } else { Ok(()) }
}

impl Directory {
    /// Locks the directory, and changes nothing.
    ///
    /// # Errors
    /// If it has no embedded database, or another process is opening or migrating it.
    pub fn lock(path: &Path) -> Result<Directory, Error> {
        if !path.join(STORE).is_dir() {
            return Err(Error::Refused(format!(
                "there is no embedded database in {}, which has no folder `store`: correct --data, or name the stores \
                 with --stores",
                path.display()
            )));
        }
        let lock = File::open(path).map_err(failed_to("open", path))?;
        match lock.try_lock() {
            Ok(()) => Ok(Directory { path: path.to_owned(), _lock: lock, log: None }),
            Err(TryLockError::WouldBlock) => Err(Error::Locked(path.to_owned())),
            Err(TryLockError::Error(error)) => Err(failed_to("lock", path)(error)),
        }
    }

    fn at(&self, parts: &[&str]) -> PathBuf {
        parts.iter().fold(self.path.clone(), |path, part| path.join(part))
    }

    /// Whether a migration was killed after it had begun to move the folders, so that only [`Directory::swap`] is left.
    pub fn is_swapping(&self) -> bool {
        self.at(&[READY]).exists() && self.at(&[KEPT_FOLDER, LOG]).exists()
    }

    /// Fails if the folders could not be swapped. It changes nothing.
    ///
    /// # Errors
    /// If the place for the old folders is taken, or a folder is a link or on another volume.
    pub fn check_swap(&self) -> Result<(), Error> {
        let kept = self.at(&[KEPT_FOLDER]);
        if kept.exists() && !entries(&kept)?.is_empty() {
            return Err(Error::Refused(format!(
                "{} is not empty: move it away, and repeat the command",
                kept.display()
            )));
        }
        let device = fs::metadata(&self.path).map_err(failed_to("read", &self.path))?.dev();
        for folder in [STORE, LOG].map(|name| self.at(&[name])) {
            let found = fs::symlink_metadata(&folder).map_err(failed_to("read", &folder))?;
            if found.is_symlink() || found.dev() != device {
                return Err(self.cannot_swap(&format!("{} is a link or a volume of its own", folder.display())));
            }
        }
        Ok(())
    }

    fn cannot_swap(&self, why: &str) -> Error {
        let path = self.path.display();
        Error::Refused(format!("{why}, so {path} cannot be migrated in place: write a backup of it with --to BACKUP"))
    }

    /// Removes what earlier attempts have built, and returns an empty folder for [`Directory::read`].
    ///
    /// # Errors
    /// If the directory cannot be written, or its file system cannot exchange two folders.
    pub fn begin(&self) -> Result<PathBuf, Error> {
        assert!(!self.is_swapping(), "the new database would be removed");
        self.abandon()?;
        let [work, left, right] = [&[WORK][..], &[WORK, "left"], &[WORK, "right"]].map(|parts| self.at(parts));
        [&work, &left, &right].into_iter().try_for_each(|folder| create(folder))?;
        let tried = rename(&left, &right, RenameFlags::EXCHANGE);
        tried.map_err(|error| self.cannot_swap(&format!("the file system cannot exchange two folders ({error})")))?;
        debug!("has made a folder to work in");
        Ok(work)
    }

    /// Removes the new database, unless the swap has begun.
    ///
    /// # Errors
    /// If a folder cannot be removed.
    pub fn abandon(&self) -> Result<(), Error> {
        if self.is_swapping() { Ok(()) } else { [READY, WORK].iter().try_for_each(|name| remove(&self.at(&[name]))) }
    }

    /// Reads the old database. `moved_to` has the names and addresses of the stores to which it has moved, `work` is an
    /// empty folder, and `options` are for the sequencer that runs there. `progress` gets the number of rows so far.
    ///
    /// Also returns the place for the new database. For layout 1 that has a copy of the log already, and otherwise it is
    /// missing.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn read<'a>(
        &mut self,
        moved_to: impl Iterator<Item = (&'a StoreName, &'a str)>,
        work: &Path,
        options: &Options,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(OldDatabase, PathBuf), Error> {
        let embedded = Embedded::open(&self.at(&[STORE]), work)?;
        let mut stores =
            moved_to.map(|(name, address)| store::connect(name, address)).collect::<Result<Vec<_>, _>>()?;
        if stores.is_empty() && matches!(embedded.content()?, Content::Current(_)) {
            return Err(Error::Current);
        }
        let log = self.at(&[LOG]);
        self.log = Some(Inspection::open(&log).map_err(|error| match error {
            OpenError::Locked { .. } => Error::Locked(log.clone()),
            error => Error::UnreadableLog { log: log.clone(), why: with_causes(&error) },
        })?);
        // A log with another log's file `origin` tells its consumers of a restore. That is right only if the old one would.
        let origin = log.join("origin");
        let is_copy = seriatim_wal::is_undeclared_copy(&log).map_err(failed_to("read", &origin))?
            || fs::metadata(&origin).is_ok_and(|declared| declared.len() == 0);
        let new = work.join(NEW);
        let log_copy = new.join(LOG);
        copy(&log, &log_copy, (!is_copy).then_some(&origin))?;
        debug!("has copied the log");
        let sequencer = Sequencer::of_copy(&log_copy, options).map_err(|error| {
            // The copy is gone when the operator reads this.
            let why = with_causes(&error).replace(&*log_copy.to_string_lossy(), &log.to_string_lossy());
            Error::UnreadableLog { log: log.clone(), why }
        })?;
        embedded.check_whole(&sequencer.state)?;
        if stores.is_empty() && embedded.is_blank() {
            return Err(Error::Current);
        }
        stores.push(Box::new(embedded));
        let found = recognise(stores, &sequencer)?;
        drop(sequencer);
        if found.format != Format::FirstLayout {
            remove(&new)?;
        }
        Ok((OldDatabase::survey(found, progress)?, new))
    }

    /// Puts the new database into the place of the old one, or goes on with that. The new one must be closed and durable.
    ///
    /// # Errors
    /// If a folder cannot be moved. The call can be repeated.
    pub fn swap(&self) -> Result<(), Error> {
        while let Some(step) = self.take_step()? {
            debug!("has {step}");
        }
        Ok(())
    }

    /// Takes the step that the folders show to be the next, and says what it has done. `None` if none is left.
    fn take_step(&self) -> Result<Option<&'static str>, Error> {
        let has = |parts: &[&str]| self.at(parts).exists();
        let shift = |from: &[&str], to: &[&str], flags| rename(&self.at(from), &self.at(to), flags);
        let mark = self.at(&[STORE, NEW_STORE_MARK]);
        Ok(Some(if has(&[WORK, NEW]) {
            let new_mark = self.at(&[WORK, NEW, STORE, NEW_STORE_MARK]);
            File::create(&new_mark).and_then(|file| file.sync_all()).map_err(failed_to("write", &new_mark))?;
            sync(&self.at(&[WORK, NEW, STORE]))?;
            create(&self.at(&[KEPT_FOLDER]))?;
            let old = fs::metadata(self.at(&[STORE])).map_err(failed_to("read", &self.path))?;
            [&[WORK, NEW][..], &[KEPT_FOLDER]].iter().try_for_each(|parts| give_away(&self.at(parts), &old))?;
            shift(&[WORK, NEW], &[READY], RenameFlags::empty())?;
            "completed the new database"
        } else if !has(&[READY]) {
            return Ok(None);
        } else if !has(&[KEPT_FOLDER, LOG]) {
            shift(&[LOG], &[KEPT_FOLDER, LOG], RenameFlags::empty())?;
            "moved the old log"
        } else if has(&[READY, STORE, NEW_STORE_MARK]) {
            shift(&[READY, STORE], &[STORE], RenameFlags::EXCHANGE)?;
            "exchanged the stores"
        } else if has(&[READY, STORE]) {
            shift(&[READY, STORE], &[KEPT_FOLDER, STORE], RenameFlags::empty())?;
            "moved the old store"
        } else if has(&[READY, LOG]) {
            shift(&[READY, LOG], &[LOG], RenameFlags::empty())?;
            "moved the new log"
        } else {
            if mark.exists() {
                fs::remove_file(&mark).map_err(failed_to("remove", &mark))?;
            }
            [WORK, READY].iter().try_for_each(|name| remove(&self.at(&[name])))?;
            sync(&self.path)?;
            "tidied up"
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes a database whose two folders each have a file with its age.
    fn write_database(directory: &Path, age: &str) {
        for folder in [STORE, LOG].map(|name| directory.join(name)) {
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join("age"), age).unwrap();
        }
    }

    fn ages_in(directory: &Path) -> [Option<String>; 2] {
        [STORE, LOG].map(|name| fs::read_to_string(directory.join(name).join("age")).ok())
    }

    #[test]
    fn swap_killed_at_any_step_mixes_nothing_and_is_repeated() {
        const STEPS: usize = 6;
        for steps in 0..STEPS {
            let home = tempfile::tempdir().unwrap();
            write_database(home.path(), "old");
            let killed = Directory::lock(home.path()).unwrap();
            write_database(&killed.begin().unwrap().join(NEW), "new");
            for _ in 0..steps {
                assert!(killed.take_step().unwrap().is_some());
            }
            drop(killed);
            let [store, log] = ages_in(home.path());
            assert!(store.is_some() && (log.is_none() || log == store), "{steps} steps leave {store:?} and {log:?}");

            let repeated = Directory::lock(home.path()).unwrap();
            if !repeated.is_swapping() {
                repeated.check_swap().unwrap();
                write_database(&repeated.begin().unwrap().join(NEW), "new");
            }
            repeated.swap().unwrap();
            assert_eq!(ages_in(home.path()), [Some("new".into()), Some("new".into())]);
            assert_eq!(ages_in(&home.path().join(KEPT_FOLDER)), [Some("old".into()), Some("old".into())]);
            assert_eq!(entries(home.path()).unwrap().len(), 3);
            assert_eq!(entries(&home.path().join(STORE)).unwrap().len(), 1);
        }
    }
}
