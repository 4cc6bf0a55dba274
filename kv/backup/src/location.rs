//! Where a backup is kept: a directory, or a prefix in a bucket.
//!
//! A backup asks of its location only what every object store and every mount of one can do: to list files, to read
//! one, to create one whole, and to remove one. No file is ever changed. A list may come in any order.
//!
//! | file | job |
//! |---|---|
//! | `location/directory.rs` | the files of a directory, and the locks of its writer and its readers |
//! | `location/bucket.rs` | the requests to S3, and their retries |
//! | `location/access.rs` | the endpoint, the credentials and the trusted authorities, from the `AWS_` variables |
//! | `location/imitation.rs` | for tests, a store that has no conditional writes, and lists in any order |

mod access;
mod bucket;
mod directory;
#[cfg(test)]
pub mod imitation;

use std::error::Error;
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::SystemTime;

use seriatim_files::path::local_path;

use self::bucket::Bucket;
pub use self::directory::{ReadersLock, WritersLock};
use crate::files::Damaged;

/// A store counts as one that lists in the order of the names once this many have come in that order.
const ORDERED_NAMES_MIN: usize = 100;

/// The location of a backup. Clones share their connections.
#[derive(Clone)]
pub enum Location {
    Directory(PathBuf),
    Bucket(Arc<Bucket>),
}

/// A location has failed a call. The text names the operation and the file.
#[derive(Debug, thiserror::Error)]
pub enum LocationError {
    /// The disk of a directory is full, or its quota is used up.
    #[error("{0}: free some space there, or keep the backup for less long")]
    Full(String),
    #[error("{0}")]
    Failed(String),
}

impl LocationError {
    pub fn is_lack_of_space(error: &(dyn Error + 'static)) -> bool {
        matches!(error.downcast_ref(), Some(LocationError::Full(_)))
    }
}

/// A file in a list.
#[derive(Clone, Debug)]
pub struct Listed {
    pub name: String,
    pub bytes: u64,
    /// When the file was written, by the clock of the location.
    pub written_at: SystemTime,
}

/// A part of a list. A store may list in any order.
pub struct Page {
    pub files: Vec<Listed>,
    /// The token with which the list goes on, unless it is complete.
    pub next: Option<String>,
}

/// The files that a list is to have: those whose names start with `prefix`, and sort after `after`.
#[derive(Clone, Copy, Default)]
pub struct Names<'a> {
    pub prefix: &'a str,
    pub after: &'a str,
}

impl FromStr for Location {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Location, &'static str> {
        match text.strip_prefix(bucket::SCHEME) {
            Some(address) => Ok(Location::Bucket(Arc::new(Bucket::parse(address)?))),
            None => Location::of_path(text.into()),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(directory) => directory.display().fmt(f),
            Location::Bucket(bucket) => bucket.fmt(f),
        }
    }
}

#[cfg(feature = "clap")]
impl clap::builder::ValueParserFactory for Location {
    type Parser = clap::builder::ValueParser;

    /// The name of a directory need not be UTF-8.
    fn value_parser() -> Self::Parser {
        use clap::builder::{PathBufValueParser, TypedValueParser};
        let parse = |path: PathBuf| path.to_str().map_or_else(|| Location::of_path(path.clone()), str::parse);
        PathBufValueParser::new().try_map(parse).into()
    }
}

impl Location {
    fn of_path(path: PathBuf) -> Result<Location, &'static str> {
        local_path(path).map(Location::Directory)
    }

    /// The directory, unless the location is a bucket.
    pub fn directory(&self) -> Option<&Path> {
        match self {
            Location::Directory(directory) => Some(directory),
            Location::Bucket(_) => None,
        }
    }

    /// Whether requests cost money and time, so that the backup should send few.
    pub fn is_bucket(&self) -> bool {
        self.directory().is_none()
    }

    /// The last part of the location's path.
    pub fn last_name(&self) -> String {
        let path = match self {
            Location::Directory(directory) => directory.canonicalize().unwrap_or_else(|_| directory.clone()),
            Location::Bucket(bucket) => bucket.to_string().into(),
        };
        path.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// The error for a file that is damaged or missing.
    pub fn damaged(&self, name: &str) -> Damaged {
        Damaged::file(&PathBuf::from(self.to_string()).join(name))
    }

    /// Lists some files. `next` is the token of the page before. A missing directory has no files.
    pub fn list_page(&self, names: Names<'_>, next: Option<&str>) -> Result<Page, LocationError> {
        match self {
            Location::Directory(directory) => Ok(Page { files: directory::list(directory, names)?, next: None }),
            Location::Bucket(bucket) => bucket.list_page(names, next),
        }
    }

    /// Lists all files with these names, in any order.
    pub fn list(&self, names: Names<'_>) -> Result<Vec<Listed>, LocationError> {
        // A store that lists in another order may take `after` for a place in that order, and leave later names out.
        let mut can_skip = false;
        let mut files = self.list_until(Names { after: "", ..names }, |files| {
            let is_before = files.last().is_some_and(|last| last.name.as_str() <= names.after);
            can_skip = is_before && files.len() >= ORDERED_NAMES_MIN && files.is_sorted_by_key(|file| &file.name);
            can_skip
        })?;
        if can_skip {
            files = self.list_until(names, |_| false)?;
        }
        files.retain(|file| file.name.as_str() > names.after);
        Ok(files)
    }

    /// Lists page after page. Before each further page, `is_enough` sees the files so far, and may end the list.
    pub fn list_until(
        &self,
        names: Names<'_>,
        mut is_enough: impl FnMut(&[Listed]) -> bool,
    ) -> Result<Vec<Listed>, LocationError> {
        let mut all = self.list_page(names, None)?;
        while let Some(next) = all.next.take().filter(|_| !is_enough(&all.files)) {
            let page = self.list_page(names, Some(&next))?;
            all.files.extend(page.files);
            all.next = page.next;
        }
        Ok(all.files)
    }

    /// Reads `bytes_max` bytes from an offset on, or fewer at the end of the file. `None` if there is no such file.
    pub fn read(&self, name: &str, offset: u64, bytes_max: usize) -> Result<Option<Vec<u8>>, LocationError> {
        match self {
            Location::Directory(directory) => directory::read(&directory.join(name), offset, bytes_max),
            Location::Bucket(bucket) => bucket.read(name, offset, bytes_max),
        }
    }

    /// Creates a file durably, and so that no reader sees only a part of it. Returns false if another file has the
    /// name, and the location can tell. After an error the file may exist, or appear at any later time.
    pub fn create(&self, name: &str, content: &[u8]) -> Result<bool, LocationError> {
        match self {
            Location::Directory(directory) => directory::create(directory, name, content),
            Location::Bucket(bucket) => bucket.create(name, content),
        }
    }

    /// Removes a file, if it exists.
    pub fn remove(&self, name: &str) -> Result<(), LocationError> {
        match self {
            Location::Directory(directory) => directory::remove(&directory.join(name)),
            Location::Bucket(bucket) => bucket.remove(name),
        }
    }
}
