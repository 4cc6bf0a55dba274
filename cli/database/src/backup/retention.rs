//! When a backup needs a new copy, and which files it no longer needs.
//!
//! To restore every moment within an age, a backup keeps the newest copy that is older than that age, and all that
//! follows it. A new copy is taken once the newest copy has that age, so no file stays for much more than twice the age.

use std::str::FromStr;

use serde::Serialize;
use seriatim_values::time_arg::span_ms;

use super::catalog::{Catalog, Cause, CopyFile, Stretch};

/// Entries of less than this size never call for a new copy, however small the tables are: 4 MiB.
const ENTRIES_BYTES_MIN: u64 = 4 << 20;
/// Each copy in a backup delays the next one by this much. A small and busy database would otherwise get a copy every
/// second, and a catalog of many megabytes. This way a week has about a thousand.
const PAUSE_PER_COPY_MS: u64 = 1_000;

/// For how long the moments of a backup stay restorable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Age {
    pub ms: u64,
}

impl FromStr for Age {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Age, &'static str> {
        match span_ms(text) {
            Ok(ms @ 1..) => Ok(Age { ms }),
            _ => Err("write an age above zero with its unit, such as 7d, 12h or 30m"),
        }
    }
}

/// Why a copy is taken.
#[derive(Serialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    First,
    Gap,
    Branch,
    Clock,
    Damage,
    Size,
    Age,
    Asked,
}

impl Reason {
    /// The cause of the new stretch that the copy begins. `None` if the copy belongs to the last stretch.
    pub fn cause(self) -> Option<Cause> {
        match self {
            Reason::First => Some(Cause::First),
            Reason::Gap | Reason::Clock => Some(Cause::Gap),
            Reason::Branch => Some(Cause::Branch),
            Reason::Damage | Reason::Size | Reason::Age | Reason::Asked => None,
        }
    }

    /// The words after "because".
    pub fn explain(self) -> &'static str {
        match self {
            Reason::First => "the backup is new",
            Reason::Gap => "the feed's history no longer reaches back to the end of the backup, which leaves a gap",
            Reason::Branch => "the sequencer was restored, and is on another timeline",
            Reason::Clock => "the sequencer's clock has gone back, and dates new commits before older ones",
            Reason::Damage => "a file of the backup is missing or cut off",
            Reason::Size => "the commits since the last copy outweigh it",
            Reason::Age => "the last copy is older than the age that is kept",
            Reason::Asked => "it was asked for",
        }
    }
}

/// Why a stretch that the feed continues needs a new copy at `now_ms`, if it does.
pub fn copy_due(stretch: &Stretch, keep: Option<Age>, now_ms: u64) -> Option<Reason> {
    let newest = stretch.copies.last()?;
    let entries_bytes: u64 = stretch.entries_after(newest).iter().map(|file| file.blocks.raw_bytes).sum();
    let age_ms = now_ms.saturating_sub(newest.of.at_ms);
    let pause_ms = PAUSE_PER_COPY_MS * (stretch.copies.len() as u64 - 1);
    if entries_bytes > newest.blocks.raw_bytes.max(ENTRIES_BYTES_MIN) && age_ms >= pause_ms {
        Some(Reason::Size)
    } else if entries_bytes > 0 && keep.is_some_and(|keep| age_ms > keep.ms) {
        Some(Reason::Age)
    } else {
        None
    }
}

/// Takes out of the catalog what no moment within the age needs. The last moment always stays. A copy replaces older
/// copies and older stretches only if it `is_whole`.
pub fn prune(catalog: &mut Catalog, keep: Age, now_ms: u64, is_whole: impl Fn(&Stretch, &CopyFile) -> bool) {
    let oldest_ms = now_ms.saturating_sub(keep.ms);
    let has_whole_copy = |stretch: &Stretch| stretch.copies.iter().any(|copy| is_whole(stretch, copy));
    let Some(newest) = catalog.stretches.iter().rposition(has_whole_copy) else { return };
    let expired = catalog.stretches[..newest].iter().take_while(|stretch| stretch.end.at_ms < oldest_ms).count();
    catalog.stretches.drain(..expired);
    for stretch in &mut catalog.stretches {
        let Some(base) = stretch.copies.iter().rposition(|copy| copy.of.at_ms <= oldest_ms && is_whole(stretch, copy))
        else {
            continue;
        };
        let base_commit = stretch.copies[base].start_commit;
        stretch.leads.forget_before(stretch.copies[base].of.at_ms);
        stretch.date_leads.forget_before(stretch.copies[base].of.at_ms);
        stretch.copies.drain(..base);
        stretch.entries.retain(|file| file.last.commit > base_commit);
    }
}
