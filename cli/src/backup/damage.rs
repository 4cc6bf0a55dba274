//! The damage in an archive. `backup verify` reports it, and `backup restore` refuses it.

use std::error::Error;
use std::fmt;
use std::path::Path;

use serde::Serialize;
use seriatim_console::output::chain;
use seriatim_net::SavedState;
use seriatim_wal::{Inspection, LogRange};

#[derive(Serialize)]
pub struct Damage {
    /// The damaged file, or the archive as a whole.
    file: String,
    /// Byte offset of the damage. `None` for an image, which has one checksum.
    offset: Option<u64>,
    what: String,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = self.offset.map_or(String::new(), |offset| format!(" at byte {offset}"));
        write!(f, "{}{at}: {}", self.file, self.what)
    }
}

/// Reads the whole archive. `newest` is the result of replaying the log to its end.
pub fn find(
    inspection: &mut Inspection,
    stretches: &[LogRange],
    archive: &Path,
    newest: &Result<SavedState, Box<dyn Error>>,
) -> Result<Vec<Damage>, Box<dyn Error>> {
    let faults = inspection.faults(stretches)?.into_iter();
    let mut damaged: Vec<Damage> =
        faults.map(|(file, offset, fault)| Damage { file, offset: Some(offset), what: fault.to_string() }).collect();
    for image in inspection.images()? {
        if let Err(error) = image.checked {
            damaged.push(Damage { file: image.path, offset: None, what: error.to_string() });
        }
    }
    damaged.extend(lost_end(inspection, stretches, archive)?);
    // Valid checksums are not enough: the log must also replay.
    if let Err(error) = newest
        && damaged.is_empty()
        && !stretches.is_empty()
    {
        damaged.push(Damage { file: archive.display().to_string(), offset: None, what: chain(error.as_ref()) });
    }
    Ok(damaged)
}

/// The damage of an archive that lacks its newest records. Finding it reads little.
pub fn lost_end(
    inspection: &mut Inspection,
    stretches: &[LogRange],
    archive: &Path,
) -> Result<Option<Damage>, Box<dyn Error>> {
    Ok(inspection.lost_end(stretches)?.map(|what| Damage { file: archive.display().to_string(), offset: None, what }))
}
