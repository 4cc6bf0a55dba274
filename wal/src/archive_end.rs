//! The file `end` in an archive, with the last record that a backup has copied.
//!
//! An archived segment ends with its last group, so an archive that has lost whole groups or its newest segments looks like an
//! older one. The file is replaced atomically after the segments are durable. An interrupted backup leaves a lower record.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use crate::error::OpenError;
use crate::field::{is_sealed, put_u64, seal, u64_at};
use crate::inspection::Inspection;
use crate::log_range::LogRange;
use crate::lsn::Lsn;
use crate::storage::directory::make_file;

pub(crate) const NAME: &str = "end";
/// A record's number and a checksum.
const BYTES: usize = 12;

enum Recorded {
    Absent,
    Damaged,
    End(Lsn),
}

fn read(archive: &Path) -> io::Result<Recorded> {
    match fs::read(archive.join(NAME)) {
        Ok(bytes) if bytes.len() == BYTES && is_sealed(&bytes) => Ok(Recorded::End(Lsn(u64_at(&bytes, 0)))),
        Ok(_) => Ok(Recorded::Damaged),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Recorded::Absent),
        Err(error) => Err(error),
    }
}

/// Records the end. An unchanged end leaves the directory as it is, because a restore relies on the time of its last change.
pub(crate) fn write(archive: &Path, end: Lsn) -> io::Result<()> {
    if matches!(read(archive)?, Recorded::End(recorded) if recorded == end) {
        return Ok(());
    }
    let mut bytes = [0; BYTES];
    put_u64(&mut bytes, 0, end.0);
    seal(&mut bytes);
    make_file(archive, NAME, |file| file.write_all(&bytes)).map(drop)
}

impl Inspection {
    /// Describes what shows that an archive with these ranges has lost its end; `None` if nothing does.
    ///
    /// # Errors
    /// If a file cannot be read.
    pub fn lost_end(&mut self, stretches: &[LogRange]) -> Result<Option<String>, OpenError> {
        let file = self.files.0.path().join(NAME).display().to_string();
        let recorded = read(self.files.0.path()).map_err(|source| OpenError::Io { action: "read", file, source })?;
        let copied = match recorded {
            Recorded::End(end) => end,
            Recorded::Damaged => return Ok(Some(format!("its file `{NAME}` is damaged"))),
            // Only segments that do not give their length are archived without the file.
            Recorded::Absent if self.used()?.last().is_some_and(|header| header.prepared_bytes.is_some()) => {
                return Ok(Some(format!("its file `{NAME}` is missing")));
            }
            Recorded::Absent => Lsn::ZERO,
        };
        // Images are copied after the records that they cover.
        let end = self.listing.images().map(|(covers, _)| covers).fold(copied, Lsn::max);
        let last = stretches.last().map_or(Lsn::ZERO, |stretch| stretch.last);
        Ok((last < end).then(|| format!("its last records, {} to {}, are missing or unreadable", last.0 + 1, end.0)))
    }
}
