//! The names of a backup's files. A name has the number of the step at which the file was begun, and its writer's term.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The catalog of format 2. Later formats only have their number there, so that a release that lacks the format leaves
/// the backup alone.
pub const FORMAT_FILE: &str = "backup.json";
/// The spare catalog of format 2.
pub const OLD_SPARE_CATALOG: &str = "backup-spare.json";
pub const CATALOG_PREFIX: &str = "catalog-";
pub const CLAIM_PREFIX: &str = "claim-";
/// It sorts before the entries, so a tool that copies the files by name and is interrupted has copied it.
pub const END_PREFIX: &str = "end-";
pub const ENTRIES_PREFIX: &str = "entries-";
const COPY_PREFIX: &str = "copy-";
const MERGED_PREFIX: &str = "merged-";
/// Steps have enough digits to sort by their names for good.
const STEP_DIGITS: usize = 12;

/// The time of one writer, as `claim.rs` explains: a rising number, and below it 32 bits of the process's random ID.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Term(u64);

/// Tells a step from all others. Of two steps, the greater one counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct StepId {
    pub term: Term,
    pub number: u64,
}

/// Tells a catalog from all others.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CatalogId {
    pub step: u64,
    pub random: u32,
    #[serde(default, skip_serializing_if = "Term::is_none")]
    pub term: Term,
}

/// A file of a backup.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FileName {
    Claim(Term),
    Catalog {
        id: CatalogId,
        is_spare: bool,
    },
    Step(StepId),
    /// An empty file that says that this step was made. Nothing else would show the loss of the newest steps.
    End(StepId),
    /// The blocks of consecutive steps.
    Merged {
        number: u64,
        term: Term,
    },
    Copy {
        number: u64,
        term: Term,
        part: u64,
    },
    /// A file of entries of format 2.
    OldEntries(u64),
}

impl Term {
    /// The term of the files of formats 2 and 3.
    pub const NONE: Term = Term(0);

    pub fn new(number: u64, process: u64) -> Term {
        Term(number << 32 | u64::from(process as u32))
    }

    pub fn number(self) -> u64 {
        self.0 >> 32
    }

    pub fn is_of(self, process: u64) -> bool {
        self == Term::new(self.number(), process)
    }

    pub fn is_none(&self) -> bool {
        *self == Term::NONE
    }

    /// The term as it follows the number in a name.
    fn suffix(self) -> String {
        if self.is_none() { String::new() } else { format!("-{:016x}", self.0) }
    }

    fn parse(text: &str) -> Option<Term> {
        u64::from_str_radix(text, 16).ok().map(Term)
    }

    /// Splits off the term that may end a text.
    fn split_off(text: &str) -> Option<(&str, Term)> {
        text.split_once('-').map_or(Some((text, Term::NONE)), |(start, term)| Some((start, Term::parse(term)?)))
    }
}

impl CatalogId {
    /// The catalog's file, and its spare.
    pub fn files(self) -> [FileName; 2] {
        [false, true].map(|is_spare| FileName::Catalog { id: self, is_spare })
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (number, term) = (self.number(), self.term().suffix());
        match *self {
            FileName::Claim(Term(term)) => write!(f, "{CLAIM_PREFIX}{term:016x}"),
            FileName::Catalog { id: CatalogId { random, .. }, is_spare } => {
                let spare = if is_spare { "-spare" } else { "" };
                write!(f, "{CATALOG_PREFIX}{number:0STEP_DIGITS$}-{random:08x}{term}{spare}.json")
            }
            FileName::Step(_) => write!(f, "{ENTRIES_PREFIX}{number:0STEP_DIGITS$}{term}"),
            FileName::End(_) => write!(f, "{END_PREFIX}{number:0STEP_DIGITS$}{term}"),
            FileName::Merged { .. } => write!(f, "{MERGED_PREFIX}{number:0STEP_DIGITS$}{term}"),
            FileName::Copy { part: 0, .. } => write!(f, "{COPY_PREFIX}{number:08}{term}"),
            FileName::Copy { part, .. } => write!(f, "{COPY_PREFIX}{number:08}{term}.{part}"),
            FileName::OldEntries(_) => write!(f, "{ENTRIES_PREFIX}{number:08}"),
        }
    }
}

impl FileName {
    /// `None` if no writer gives this name to a file.
    pub fn parse(name: &str) -> Option<FileName> {
        let parsed = if let Some(term) = name.strip_prefix(CLAIM_PREFIX) {
            FileName::Claim(Term::parse(term)?)
        } else if let Some(rest) = name.strip_prefix(CATALOG_PREFIX) {
            let (step, rest) = rest.strip_suffix(".json")?.split_once('-')?;
            let (random, term) = Term::split_off(rest.trim_end_matches("-spare"))?;
            let id = CatalogId { step: step.parse().ok()?, random: u32::from_str_radix(random, 16).ok()?, term };
            FileName::Catalog { id, is_spare: rest.ends_with("-spare") }
        } else if let Some(rest) = name.strip_prefix(ENTRIES_PREFIX) {
            let (digits, term) = Term::split_off(rest)?;
            let number = digits.parse().ok()?;
            if digits.len() == STEP_DIGITS {
                FileName::Step(StepId { term, number })
            } else {
                FileName::OldEntries(number)
            }
        } else if let Some(rest) = name.strip_prefix(END_PREFIX) {
            let (number, term) = Term::split_off(rest)?;
            FileName::End(StepId { term, number: number.parse().ok()? })
        } else if let Some(rest) = name.strip_prefix(MERGED_PREFIX) {
            let (number, term) = Term::split_off(rest)?;
            FileName::Merged { number: number.parse().ok()?, term }
        } else {
            let rest = name.strip_prefix(COPY_PREFIX)?;
            let (rest, part) = rest.split_once('.').unwrap_or((rest, "0"));
            let (number, term) = Term::split_off(rest)?;
            FileName::Copy { number: number.parse().ok()?, term, part: part.parse().ok()? }
        };
        (parsed.to_string() == name).then_some(parsed)
    }

    /// A claim belongs to no step, and has the number 0.
    pub fn number(self) -> u64 {
        match self {
            FileName::Claim(_) => 0,
            FileName::Catalog { id, .. } => id.step,
            FileName::Step(step) | FileName::End(step) => step.number,
            FileName::Merged { number, .. } | FileName::Copy { number, .. } | FileName::OldEntries(number) => number,
        }
    }

    pub fn term(self) -> Term {
        match self {
            FileName::Catalog { id, .. } => id.term,
            FileName::Step(step) | FileName::End(step) => step.term,
            FileName::Claim(term) | FileName::Merged { term, .. } | FileName::Copy { term, .. } => term,
            FileName::OldEntries(_) => Term::NONE,
        }
    }
}
