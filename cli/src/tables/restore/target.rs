//! The directory and the stores that a restore fills, and the steps in which it fills them.
//!
//! | step | what a kill, a crash or a full disk leaves |
//! |---|---|
//! | 1. Check the stores and the directory. | nothing |
//! | 2. Choose the database's new identity, and note it in the directory's journal. | a journal |
//! | 3. Write the sequencer into a temporary directory. | no directory that a server would take for it |
//! | 4. Empty the stores, and load the rows. | stores that every client refuses |
//! | 5. Register the database at that sequencer. | stores that other sequencers refuse |
//! | 6. Move the sequencer into place, and remove the journal. | with the identity file, a complete restore |
//!
//! A repetition starts over. It takes only stores that are empty, or whose identity is in the journal. An
//! embedded database has its store and its sequencer in two folders of the directory, which a repetition removes.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use seriatim_backup::paths::{check_empty_except, has_unfinished_restore, is_part};
use seriatim_core::{CommitNumber, Published, WritePointer};
use seriatim_database::directory::write_directory;
use seriatim_database::stores::{Stores, is_mismatch};
use seriatim_kv::backup::{self, RESTORE_JOURNAL, Restoration};
use seriatim_kv::{Db, Durability, FjallStore, Identity};
use seriatim_net::{Embedded, Options};
use seriatim_wal::{FileName, HISTORY_DIRECTORY};
use seriatim_wire::SequencerId;

use super::journal::{Journal, Notes};

/// The folders of an embedded database.
const STORE: &str = "store";
const LOG: &str = "log";

/// Where a restore puts a database and its sequencer.
pub struct Target<'a> {
    pub directory: &'a Path,
    /// `None` for an embedded database.
    pub stores: Option<&'a Stores>,
}

/// What a backup gives to a restore.
pub trait Contents {
    fn intended(&self) -> Intended;

    /// Creates the sequencer's data directory, for a database with this identity.
    fn write_sequencer(&mut self, directory: &Path, identity: &Identity) -> Result<(), Box<dyn Error>>;

    /// Loads the rows.
    fn load(&mut self, restore: &mut Restoration) -> Result<(), Box<dyn Error>>;
}

/// The sequencer and the database that a restore is to create.
#[derive(Clone, Copy)]
pub struct Intended {
    pub id: SequencerId,
    pub partitions: usize,
    /// The sequencer's last commit.
    pub commits: CommitNumber,
    /// The sequencer hands out only greater write pointers.
    pub newest: WritePointer,
    /// The database that is restored, if the result may replace it.
    pub original: Option<Original>,
}

/// The database whose backup is restored.
#[derive(Clone, Copy)]
pub struct Original {
    pub database: u64,
    /// The ID by which clients know the database, if the backup has recorded it.
    pub served_id: Option<SequencerId>,
    /// Whether the clients and the backup are to take the restored database for the original.
    pub is_replaced: bool,
    /// The time that the original's write pointers had reached at the end of the backup.
    pub last_pointer_ms: u64,
}

impl Original {
    /// The sequencer with which a new database replaces the original.
    fn sequencer_to_replace(self, restored: &Identity) -> Option<SequencerId> {
        self.served_id.map(|served_id| backup::sequencer_id_to_serve_as(served_id, restored))
    }

    /// Fails if an earlier attempt has given the stores an identity for the other choice, which they keep for good.
    fn check_unfinished(self, unfinished: &Identity) -> Result<(), String> {
        let to_replace = self.sequencer_to_replace(unfinished);
        if to_replace.is_none() || (unfinished.sequencer == to_replace) == self.is_replaced {
            return Ok(());
        }
        let earlier = if self.is_replaced { "without" } else { "with" };
        Err(format!(
            "an unfinished restore {earlier} --replace has prepared these stores: repeat it {earlier} --replace, or name \
             other empty stores"
        ))
    }
}

impl Target<'_> {
    /// Refuses a directory or a store with anything but the remains of an unfinished restore. It changes nothing.
    pub fn check(&self) -> Result<(), Box<dyn Error>> {
        self.check_directory()?;
        if self.is_embedded() { Ok(()) } else { self.choose_identity(SequencerId(0), None).map(drop) }
    }

    /// Restores `contents`. After a failure, the directory and the stores are left as after a kill.
    pub fn fill(&self, contents: &mut dyn Contents) -> Result<(), Box<dyn Error>> {
        match self.attempt(contents) {
            // A Redis Cluster shows the identity from a cut-off restore only once this attempt has completed the
            // creation of that database.
            Err(error) if is_mismatch(error.as_ref()) => self.attempt(contents),
            restored => restored,
        }
    }

    fn attempt(&self, contents: &mut dyn Contents) -> Result<(), Box<dyn Error>> {
        let directory = self.directory;
        let named = |error: io::Error| format!("write {}: {error}", directory.display());
        let Intended { id, commits, newest, original, .. } = contents.intended();
        // Verifying the backup took time. The first check keeps the journal out of a directory that has been filled
        // meanwhile, and the second check sees what another restore has done until this one has got the lock.
        self.check_directory()?;
        let mut journal = Journal::open(directory).map_err(named)?;
        self.check_directory()?;
        remove_unfinished(directory).map_err(named)?;
        let identity = self.choose_identity(id, original)?;
        journal.note_identity(&identity).map_err(named)?;
        let log = if self.is_embedded() { directory.join(LOG) } else { directory.to_owned() };
        let is_right = |replayed: &Published| {
            replayed.csn() == commits && replayed.first_free() > newest && replayed.open_len() == 0
        };
        let write = |part: &Path| {
            contents.write_sequencer(part, &identity)?;
            self.load(part, &identity, &mut *contents)
        };
        write_directory(&log, write, is_right)?;
        Ok(backup::remove_restore_journal(directory).map_err(named)?)
    }

    /// Steps 4 and 5, with the sequencer in the directory `log`.
    fn load(&self, log: &Path, identity: &Identity, contents: &mut dyn Contents) -> Result<(), Box<dyn Error>> {
        let sequencer = Arc::new(Embedded::open(log, &Options::default())?);
        let db = match self.stores {
            Some(stores) => Db::sharded(stores.connect()?, Arc::clone(&sequencer)),
            None => self.open_embedded(&sequencer)?,
        };
        let Intended { partitions, original, .. } = contents.intended();
        let mut restore = Restoration::start(&db, identity.clone(), partitions)?;
        refuse_repeated_store(&db, identity)?;
        contents.load(&mut restore)?;
        if let Some(replaced) = original.filter(|original| original.is_replaced) {
            backup::Tap::new(&db, identity.database).note_replaced(replaced.database)?;
        }
        Ok(restore.finish().and_then(|()| db.catch_up())?)
    }

    fn is_embedded(&self) -> bool {
        self.stores.is_none()
    }

    fn open_embedded(&self, sequencer: &Arc<Embedded>) -> Result<Db, Box<dyn Error>> {
        Ok(Db::new(FjallStore::open(self.directory.join(STORE), Durability::Sync)?, Arc::clone(sequencer)))
    }

    fn check_directory(&self) -> Result<(), Box<dyn Error>> {
        let is_repeated = has_unfinished_restore(self.directory);
        check_empty_except(self.directory, |name| is_repeated && (name == RESTORE_JOURNAL || is_unfinished(name)))
    }

    /// Fails if a store has anything but the remains of an unfinished restore.
    fn choose_identity(&self, sequencer: SequencerId, original: Option<Original>) -> Result<Identity, Box<dyn Error>> {
        let unused = Arc::new(Embedded::in_memory(&Options::default())?);
        let db = match self.stores {
            Some(stores) => Db::sharded(stores.connect()?, unused),
            None => self.open_embedded(&unused)?,
        };
        let mut identity = backup::new_identity(&db, sequencer);
        if let Some(replaced) = original.filter(|original| original.is_replaced) {
            identity.sequencer = replaced.sequencer_to_replace(&identity).or(identity.sequencer);
        }
        let notes = Notes::read(self.directory);
        for (name, record) in db.identities()? {
            let Some(found) = record.map(|record| record.identity) else { continue };
            if !notes.has_identity(&found) {
                return Err(format!(
                    "store {name} belongs to the database {}, and a restore overwrites nothing: name an empty store, or \
                     repeat an unfinished restore with its earlier --to",
                    found.registration
                )
                .into());
            }
            // A store keeps its identity for good.
            original.map_or(Ok(()), |original| original.check_unfinished(&found))?;
            identity = found;
        }
        Ok(identity)
    }
}

/// Fails unless each store of `db` has been given its own place in the database with this identity.
fn refuse_repeated_store(db: &Db, identity: &Identity) -> Result<(), Box<dyn Error>> {
    for (place, (name, record)) in db.identities()?.into_iter().enumerate() {
        if record.is_none_or(|record| record.identity.database != identity.database || record.place != place) {
            return Err(format!("store {name} is listed twice, under two names: give each a store of its own").into());
        }
    }
    Ok(())
}

/// Whether a file of the directory may be left from steps 3 to 6.
fn is_unfinished(name: &str) -> bool {
    let is_folder = is_unfinished_folder(name) || name == HISTORY_DIRECTORY;
    is_folder || FileName::parse(name).is_some_and(|name| name != FileName::Identity)
}

fn is_unfinished_folder(name: &str) -> bool {
    is_part(name) || name == STORE || name == LOG
}

fn remove_unfinished(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        match entry.file_name().to_str().filter(|name| is_unfinished(name)) {
            Some(name) if is_unfinished_folder(name) => fs::remove_dir_all(entry.path())?,
            Some(HISTORY_DIRECTORY) => remove_files_in(&entry.path())?,
            Some(_) => fs::remove_file(entry.path())?,
            None => {}
        }
    }
    Ok(())
}

/// Empties a folder that may be a mount point, with its `lost+found`.
fn remove_files_in(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
