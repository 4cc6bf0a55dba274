//! The names of a backup's files. The number in a name is that of the step at which the file was begun.

use std::fmt;

/// The catalog of format 2. In format 3 the file only names the format, so that earlier releases leave the backup alone.
pub const FORMAT_FILE: &str = "backup.json";
/// The spare catalog of format 2.
pub const OLD_SPARE_CATALOG: &str = "backup-spare.json";
pub const CATALOG_PREFIX: &str = "catalog-";
pub const ENTRIES_PREFIX: &str = "entries-";
const COPY_PREFIX: &str = "copy-";
const MERGED_PREFIX: &str = "merged-";
/// Steps have enough digits to sort by their names for good.
const STEP_DIGITS: usize = 12;

/// Tells a catalog from all others. Two writers may each write a catalog for the same step, of which one counts.
#[derive(serde::Serialize, serde::Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CatalogId {
    pub step: u64,
    pub random: u32,
}

/// A file of a backup.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FileName {
    Catalog {
        id: CatalogId,
        is_spare: bool,
    },
    Step(u64),
    /// The blocks of consecutive steps.
    Merged(u64),
    Copy {
        number: u64,
        part: u64,
    },
    /// A file of entries of format 2.
    OldEntries(u64),
}

impl CatalogId {
    /// The catalog's file, and its spare.
    pub fn files(self) -> [FileName; 2] {
        [false, true].map(|is_spare| FileName::Catalog { id: self, is_spare })
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            FileName::Catalog { id: CatalogId { step, random }, is_spare } => {
                let spare = if is_spare { "-spare" } else { "" };
                write!(f, "{CATALOG_PREFIX}{step:0STEP_DIGITS$}-{random:08x}{spare}.json")
            }
            FileName::Step(number) => write!(f, "{ENTRIES_PREFIX}{number:0STEP_DIGITS$}"),
            FileName::Merged(number) => write!(f, "{MERGED_PREFIX}{number:0STEP_DIGITS$}"),
            FileName::Copy { number, part: 0 } => write!(f, "{COPY_PREFIX}{number:08}"),
            FileName::Copy { number, part } => write!(f, "{COPY_PREFIX}{number:08}.{part}"),
            FileName::OldEntries(number) => write!(f, "{ENTRIES_PREFIX}{number:08}"),
        }
    }
}

impl FileName {
    /// `None` if no writer gives this name to a file.
    pub fn parse(name: &str) -> Option<FileName> {
        let parsed = if let Some(rest) = name.strip_prefix(CATALOG_PREFIX) {
            let (step, rest) = rest.split_once('-')?;
            let id = CatalogId { step: step.parse().ok()?, random: u32::from_str_radix(rest.get(..8)?, 16).ok()? };
            FileName::Catalog { id, is_spare: rest.contains("spare") }
        } else if let Some(number) = name.strip_prefix(ENTRIES_PREFIX) {
            let kind = if number.len() == STEP_DIGITS { FileName::Step } else { FileName::OldEntries };
            kind(number.parse().ok()?)
        } else if let Some(number) = name.strip_prefix(MERGED_PREFIX) {
            FileName::Merged(number.parse().ok()?)
        } else {
            let rest = name.strip_prefix(COPY_PREFIX)?;
            let (number, part) = rest.split_once('.').unwrap_or((rest, "0"));
            FileName::Copy { number: number.parse().ok()?, part: part.parse().ok()? }
        };
        (parsed.to_string() == name).then_some(parsed)
    }

    pub fn number(self) -> u64 {
        match self {
            FileName::Catalog { id, .. } => id.step,
            FileName::Step(number) | FileName::Merged(number) | FileName::OldEntries(number) => number,
            FileName::Copy { number, .. } => number,
        }
    }
}
