//! Reads an older backup: one moment of one or more databases, with an image of their sequencer.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use crc32c::Crc32cReader;
use serde::Deserialize;
use seriatim_core::{StoreName, WritePointer};
use seriatim_engine::SavedState;
use seriatim_kv::replication::{PARTITIONS_DEFAULT, PARTITIONS_MAX};
use seriatim_kv::{TX_BYTES_MAX, Version};

use crate::database::{
    BEFORE_ALL, EachStored, Format, Found, Leftovers, OldDatabase, Stored, Versions, position_of_its_own,
};
use crate::direct::batches::Batches;
use crate::error::{Error, failed_to};
use crate::store::RESERVED;

const MANIFEST: &str = "manifest.json";
const IMAGE: &str = "sequencer.img";
/// The length of the value of a tombstone.
const TOMBSTONE: u32 = u32::MAX;

/// A backup with a file `manifest.json`.
pub struct OlderBackup {
    directory: PathBuf,
    manifest: Manifest,
}

#[derive(Deserialize)]
struct Manifest {
    as_of_ms: u64,
    image: Digest,
    databases: Vec<Database>,
}

#[derive(Deserialize)]
struct Database {
    name: String,
    stores: Vec<String>,
    database_id: String,
    /// `None` for a direct database.
    partitions: Option<usize>,
    #[serde(flatten)]
    digest: Digest,
}

#[derive(Deserialize, Clone, Copy, PartialEq, Eq)]
struct Digest {
    bytes: u64,
    crc32c: u32,
}

/// A file of the backup, with the digest that it must have.
struct Listed {
    file: PathBuf,
    digest: Digest,
}

impl OlderBackup {
    /// Reads the manifest. Returns `None` if the directory has none.
    ///
    /// # Errors
    /// If the manifest cannot be read, or is damaged.
    pub fn open(directory: &Path) -> Result<Option<OlderBackup>, Error> {
        let file = directory.join(MANIFEST);
        if !file.is_file() {
            return Ok(None);
        }
        let text = seriatim_files::text::decode(&fs::read(&file).map_err(failed_to("read", &file))?);
        let manifest = text.ok().and_then(|text| serde_json::from_str(&text).ok()).ok_or(Error::DamagedBackup(file))?;
        Ok(Some(OlderBackup { directory: directory.to_owned(), manifest }))
    }

    /// The time of the backup's only moment, in ms since the Unix epoch.
    pub fn as_of_ms(&self) -> u64 {
        self.manifest.as_of_ms
    }

    /// Verifies the database with this name, which may be left out if the backup has only one. `progress` gets the
    /// number of rows so far.
    ///
    /// # Errors
    /// If the name chooses no database, or a file is damaged.
    pub fn database(&self, name: Option<&str>, progress: &mut dyn FnMut(u64)) -> Result<OldDatabase, Error> {
        let all = &self.manifest.databases;
        let Some(index) = all.iter().position(|it| name.map_or(all.len() == 1, |name| it.name == name)) else {
            let names = Vec::from_iter(all.iter().map(|database| &database.name));
            return Err(Error::Refused(format!("the backup has the databases {names:?}: choose one with --database")));
        };
        let Database { stores, database_id, partitions, digest, .. } = &all[index];
        let damaged = |name: &str| Error::DamagedBackup(self.directory.join(name));
        let database = u64::from_str_radix(database_id, 16).map_err(|_| damaged(MANIFEST))?;
        let stores = stores.iter().map(|name| StoreName::new(name).map_err(|_| damaged(MANIFEST)));
        let stores = stores.collect::<Result<Vec<_>, _>>()?;
        if partitions.is_some_and(|count| !(1..=PARTITIONS_MAX).contains(&count)) {
            return Err(damaged(MANIFEST));
        }

        let mut image = Vec::new();
        let listed = Listed { file: self.directory.join(IMAGE), digest: self.manifest.image };
        listed.consume(|input| input.read_to_end(&mut image).map(drop).map_err(failed_to("read", &listed.file)))?;
        let SavedState { store: sequencer, published: state, .. } =
            SavedState::read(&image).map_err(|_| damaged(IMAGE))?;
        let batches = match partitions {
            None => Batches::of(&state, Some(database), &stores),
            Some(_) if Batches::wait_for_logged(&state, database, &stores) => {
                return Err(Error::Refused(
                    "the backup has an atomic batch that waits for a converted database: use `seriatim tables restore` \
                     and `seriatim replay --once` of release f4a505e4, whose result this release opens"
                        .into(),
                ));
            }
            Some(_) => Batches::default(),
        };

        let rows = Listed { file: self.directory.join(format!("{index}.rows")), digest: *digest };
        // The reserved rows are scattered over the file, and a direct database's kinds have the version 0.
        let mut reserved = Versions::new();
        rows.read_all(&mut |row, Version { pointer, value }| {
            if row.starts_with(&RESERVED) {
                reserved.insert(row.to_vec(), Version { pointer: pointer.max(BEFORE_ALL), value });
            }
            Ok(())
        })?;
        let found = Found {
            format: if partitions.is_some() { Format::LoggedBackup } else { Format::Direct },
            database,
            sequencer,
            partitions: partitions.unwrap_or(PARTITIONS_DEFAULT),
            position: position_of_its_own(state.csn()),
            reached: state.read_pointer(),
            stored: Box::new(rows),
            reserved,
            later: batches.writes,
            leftovers: Leftovers { foreign_batches: batches.foreign, ..Leftovers::default() },
        };
        OldDatabase::survey(found, progress)
    }
}

impl Listed {
    /// Lets `read` read the whole file, and then fails unless the file has its digest.
    fn consume(&self, read: impl FnOnce(&mut dyn BufRead) -> Result<(), Error>) -> Result<(), Error> {
        let damaged = || Error::DamagedBackup(self.file.clone());
        let file = match File::open(&self.file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(damaged()),
            file => file.map_err(failed_to("read", &self.file))?,
        };
        let bytes = file.metadata().map_err(failed_to("read", &self.file))?.len();
        let mut input = BufReader::new(Crc32cReader::new(file));
        read(&mut input)?;
        if (Digest { bytes, crc32c: input.get_ref().crc32c() }) == self.digest { Ok(()) } else { Err(damaged()) }
    }

    /// Reads a file of rows, the reserved ones included.
    fn read_all(&self, each: EachStored<'_>) -> Result<(), Error> {
        let unreadable = |error: io::Error| match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData => Error::DamagedBackup(self.file.clone()),
            _ => failed_to("read", &self.file)(error),
        };
        self.consume(|input| {
            while !input.fill_buf().map_err(unreadable)?.is_empty() {
                let (row, version) = take_version(input).map_err(unreadable)?;
                each(&row, version)?;
            }
            Ok(())
        })
    }
}

impl Stored for Listed {
    fn read(&self, each: EachStored<'_>) -> Result<(), Error> {
        self.read_all(&mut |row, version| if row.starts_with(&RESERVED) { Ok(()) } else { each(row, version) })
    }
}

fn take_version(input: &mut dyn BufRead) -> io::Result<(Vec<u8>, Version)> {
    let row_length = u32::from_be_bytes(take_array(input)?);
    let value_length = u32::from_be_bytes(take_array(input)?);
    let pointer = WritePointer(u64::from_be_bytes(take_array(input)?));
    let row = take_bytes(input, row_length)?;
    let value = (value_length != TOMBSTONE).then(|| take_bytes(input, value_length)).transpose()?;
    Ok((row, Version { pointer, value }))
}

fn take_array<const N: usize>(input: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes).map(|()| bytes)
}

fn take_bytes(input: &mut dyn Read, length: u32) -> io::Result<Vec<u8>> {
    if length as usize > TX_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut bytes = vec![0; length as usize];
    input.read_exact(&mut bytes).map(|()| bytes)
}
