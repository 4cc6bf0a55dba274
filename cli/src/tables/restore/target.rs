//! The directory and the stores that a restore fills, and the steps in which it fills them.
//!
//! | step | what a kill, a crash or a full disk leaves |
//! |---|---|
//! | 1. Check the stores and the directory. | nothing |
//! | 2. Choose the databases' new identities, and note them in the directory's journal. | a journal |
//! | 3. Write the sequencer into a temporary directory. | no directory that a server would take for it |
//! | 4. Mark the stores as incomplete, empty the logged ones, and load all. | stores that every client refuses |
//! | 5. Attach them to that sequencer, or register a logged database there. | stores that other sequencers refuse |
//! | 6. Move the sequencer into place, and remove the journal. | with the identity file, a complete restore |
//!
//! A repetition starts over. It takes only stores that are incomplete, or whose identity is in the journal. An
//! embedded database has its store and its sequencer in two folders of the directory, which a repetition removes.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use seriatim_core::{CommitNumber, Published, WritePointer};
use seriatim_database::directory::{check_empty_except, has_unfinished_restore, is_part, write_directory};
use seriatim_database::stores::{Stores, is_mismatch};
use seriatim_kv::backup::{self, LoggedRestore, RESTORE_JOURNAL};
use seriatim_kv::{Db, Durability, FjallStore, Identity, Mismatch, StoreError};
use seriatim_net::{Embedded, Options};
use seriatim_wal::{FileName, HISTORY_DIRECTORY};
use seriatim_wire::SequencerId;

use super::journal::{Journal, Notes};

/// The folders of an embedded database.
const STORE: &str = "store";
const LOG: &str = "log";

/// Where a restore puts a sequencer and its databases.
pub struct Target<'a> {
    pub directory: &'a Path,
    pub databases: Vec<TargetDatabase<'a>>,
    /// Tells the backup from all others, if it has a direct database.
    pub direct_backup: Option<String>,
}

pub struct TargetDatabase<'a> {
    /// `None` for an embedded database, which is then the only database of its target.
    pub stores: Option<&'a Stores>,
    /// `None` for a direct database.
    pub partitions: Option<usize>,
}

/// A database whose stores are being loaded.
pub enum Loading<'a> {
    Direct(&'a Db),
    Logged(&'a mut LoggedRestore),
}

/// What a backup gives to a restore.
pub trait Contents {
    fn intended(&self) -> Intended;

    /// Creates the sequencer's data directory, for databases with these identities.
    fn write_sequencer(&mut self, directory: &Path, identities: &[Identity]) -> Result<(), Box<dyn Error>>;

    /// Loads the rows of the database with this index.
    fn load(&mut self, index: usize, database: Loading<'_>) -> Result<(), Box<dyn Error>>;
}

/// The sequencer that a restore is to create.
#[derive(Clone, Copy)]
pub struct Intended {
    pub id: SequencerId,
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
    /// The ID by which clients know the database, unless an earlier release has written the backup.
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
        if self.is_embedded() { Ok(()) } else { self.choose_identities(SequencerId(0), None).map(drop) }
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
        let Intended { id, commits, newest, original } = contents.intended();
        // Verifying the backup took time. The first check keeps the journal out of a directory that has been filled
        // meanwhile, and the second check sees what another restore has done until this one has got the lock.
        self.check_directory()?;
        let mut journal = Journal::open(directory).map_err(named)?;
        self.check_directory()?;
        remove_unfinished(directory).map_err(named)?;
        let identities = self.choose_identities(id, original)?;
        journal.note_identities(&identities).map_err(named)?;
        let log = if self.is_embedded() { directory.join(LOG) } else { directory.to_owned() };
        let is_right = |replayed: &Published| {
            replayed.csn() == commits && replayed.first_free() > newest && replayed.open_len() == 0
        };
        let write = |part: &Path| {
            contents.write_sequencer(part, &identities)?;
            self.load(part, &identities, &mut *contents, &mut journal)
        };
        write_directory(&log, write, is_right)?;
        Ok(backup::remove_restore_journal(directory).map_err(named)?)
    }

    /// Steps 4 and 5, with the sequencer in the directory `log`.
    fn load(
        &self,
        log: &Path,
        identities: &[Identity],
        contents: &mut dyn Contents,
        journal: &mut Journal,
    ) -> Result<(), Box<dyn Error>> {
        let sequencer = Arc::new(Embedded::open(log, &Options::default())?);
        let mut started = Vec::new();
        for (database, identity) in self.databases.iter().zip(identities) {
            let db = match database.stores {
                Some(stores) => Db::sharded(stores.connect()?, Arc::clone(&sequencer)),
                None => self.open_embedded(&sequencer)?,
            };
            let logged = match database.partitions {
                Some(partitions) => Some(LoggedRestore::start(&db, identity.clone(), partitions)?),
                None => {
                    backup::mark_incomplete(&db, identity.clone())?;
                    None
                }
            };
            started.push((db, logged));
        }
        for ((db, _), identity) in started.iter().zip(identities) {
            refuse_repeated_store(db, identity)?;
        }
        if let Some(backup) = &self.direct_backup {
            journal.note_loading(backup)?;
        }
        for (index, (db, logged)) in started.iter_mut().enumerate() {
            contents.load(index, logged.as_mut().map_or(Loading::Direct(db), Loading::Logged))?;
        }
        if let Some(replaced) = contents.intended().original.filter(|original| original.is_replaced) {
            backup::Tap::new(&started[0].0, identities[0].database).note_replaced(replaced.database)?;
        }
        for (db, logged) in started {
            match logged {
                Some(logged) => logged.finish().and_then(|()| db.catch_up())?,
                None => drop(db.attach()?),
            }
        }
        Ok(())
    }

    fn is_embedded(&self) -> bool {
        self.databases.iter().any(|database| database.stores.is_none())
    }

    fn open_embedded(&self, sequencer: &Arc<Embedded>) -> Result<Db, Box<dyn Error>> {
        Ok(Db::new(FjallStore::open(self.directory.join(STORE), Durability::Sync)?, Arc::clone(sequencer)))
    }

    fn check_directory(&self) -> Result<(), Box<dyn Error>> {
        let is_repeated = has_unfinished_restore(self.directory);
        check_empty_except(self.directory, |name| is_repeated && (name == RESTORE_JOURNAL || is_unfinished(name)))
    }

    /// An identity for each database. Fails if a store has anything but the remains of an unfinished restore.
    fn choose_identities(
        &self,
        sequencer: SequencerId,
        original: Option<Original>,
    ) -> Result<Vec<Identity>, Box<dyn Error>> {
        let new_identity = |db: &Db| {
            let mut identity = backup::new_identity(db, sequencer);
            if let Some(replaced) = original.filter(|original| original.is_replaced) {
                identity.sequencer = replaced.sequencer_to_replace(&identity).or(identity.sequencer);
            }
            identity
        };
        let notes = Notes::read(self.directory);
        notes.check_backup(self.direct_backup.as_deref())?;
        let unused = Arc::new(Embedded::in_memory(&Options::default())?);
        let mut identities = Vec::new();
        for (index, database) in self.databases.iter().enumerate() {
            let Some(stores) = database.stores else {
                identities.push(new_identity(&self.open_embedded(&unused)?));
                continue;
            };
            let stores = stores.connect()?;
            let empty = stores.iter().map(|(_, store)| store.is_empty()).collect::<Vec<_>>();
            let db = Db::sharded(stores, Arc::clone(&unused));
            let mut identity = new_identity(&db);
            for (place, ((name, record), is_empty)) in db.identities()?.into_iter().zip(empty).enumerate() {
                let holds = match record {
                    // A logged store keeps its identity for good.
                    Some(record) if notes.has_identity(&record.identity) && record.identity.feed.is_some() => {
                        original.map_or(Ok(()), |original| original.check_unfinished(&record.identity))?;
                        identity = record.identity;
                        continue;
                    }
                    Some(record) if notes.has_identity(&record.identity) => {
                        notes.check_backup_is_known(&record.identity)?;
                        if record.place != place || !notes.has_identity_at(&record.identity, index) {
                            notes.check_nothing_loaded()?;
                        }
                        continue;
                    }
                    // A truncated PostgreSQL table keeps the layout of a logged database.
                    None if is_empty.as_ref().is_err_and(StoreError::is_logged) => match database.partitions {
                        Some(_) => continue,
                        None => return Err(Mismatch::Wiped { store: name }.into()),
                    },
                    None if is_empty? => continue,
                    Some(record) => format!("belongs to the database {}", record.identity.registration),
                    None => "has rows".to_owned(),
                };
                let advice = "name an empty store, or repeat an unfinished restore with its earlier --to";
                return Err(format!("store {name} {holds}, and a restore overwrites nothing: {advice}").into());
            }
            identities.push(identity);
        }
        Ok(identities)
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
