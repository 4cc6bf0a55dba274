//! When a backup needs a new copy, and which files it no longer needs.
//!
//! To restore every moment within an age, a backup keeps the newest copy that is older than that age, and all that
//! follows it. A new copy is taken once the newest copy has that age, so no file stays for much more than twice the age.
//! Entries from before that copy stay only if a reader of the feed had not processed them.

use std::str::FromStr;
use std::time::Duration;

use serde::Serialize;
use seriatim_values::time_arg::span_ms;

use crate::catalog::{Blocks, Catalog, Cause, CopyFile, Stretch};
use crate::holders::Holders;

/// Entries of less than this size never call for a new copy, however small the tables are: 4 MiB.
const ENTRIES_BYTES_MIN: u64 = 4 << 20;
/// Each copy in a backup delays the next one by this much. A small and busy database would otherwise get a copy every
/// second, and a catalog of many megabytes. This way a week has about a thousand.
const PAUSE_PER_COPY_MS: u64 = 1_000;

/// A time in the settings of a backup, such as for how long its moments stay restorable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Age {
    pub ms: u64,
}

impl Age {
    pub fn duration(self) -> Duration {
        Duration::from_millis(self.ms)
    }
}

impl FromStr for Age {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Age, &'static str> {
        match span_ms(text) {
            Ok(ms @ 1..) => Ok(Age { ms }),
            _ => Err("write a time of at least one second with its unit, such as 7d, 12h, 30m or 5s"),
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
    #[serde(rename = "damage")]
    DamageForReader,
    Size,
    Age,
    Asked,
}

impl Reason {
    /// The cause of the new stretch that the copy begins. `None` if the copy begins in the last stretch.
    pub fn cause(self) -> Option<Cause> {
        match self {
            Reason::First => Some(Cause::First),
            Reason::Gap | Reason::Clock => Some(Cause::Gap),
            Reason::Branch => Some(Cause::Branch),
            Reason::Damage | Reason::DamageForReader | Reason::Size | Reason::Age | Reason::Asked => None,
        }
    }

    /// The words after "because".
    pub fn explain(self) -> &'static str {
        match self {
            Reason::First => "the backup is new",
            Reason::Gap => "the feed's history no longer reaches back to the end of the backup, which leaves a gap",
            Reason::Branch => "the database was restored or replaced, and is on another timeline",
            Reason::Clock => "the sequencer's clock has gone back",
            Reason::Damage => "a file of the backup is damaged or missing",
            Reason::DamageForReader => "a file with commits that a reader has not processed is damaged or missing",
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

/// Takes out of the catalog what no moment from `oldest_ms` on needs, and returns it. The last moment always stays. A copy
/// replaces older copies and older stretches only if it is not known to be damaged.
pub fn prune(catalog: &mut Catalog, oldest_ms: u64) -> Vec<Blocks> {
    let Catalog { stretches, damage, .. } = catalog;
    let has_whole_copy = |stretch: &Stretch| stretch.copies.iter().any(|copy| stretch.has_whole(copy, damage));
    let Some(newest) = stretches.iter().rposition(has_whole_copy) else { return Vec::new() };
    let expired = stretches[..newest].iter().take_while(|stretch| stretch.end.at_ms < oldest_ms).count();
    let mut pruned = Vec::from_iter(stretches[..expired].iter().flat_map(Stretch::chains).cloned());
    stretches.drain(..expired);
    for stretch in stretches {
        let is_base = |copy: &CopyFile| copy.of.at_ms <= oldest_ms && stretch.has_whole(copy, damage);
        let Some(base) = stretch.copies.iter().rposition(is_base) else { continue };
        stretch.leads.forget_before(stretch.copies[base].of.at_ms);
        stretch.date_leads.forget_before(stretch.copies[base].of.at_ms);
        pruned.extend(stretch.copies.drain(..base).map(|copy| copy.blocks));
        let of_copies = stretch.copies.iter().map(CopyFile::needs_after);
        let needed_after = of_copies.chain(stretch.holders.as_ref().map(Holders::needed_after)).min().unwrap_or(0);
        let unneeded = stretch.entries.partition_point(|file| file.last.commit <= needed_after);
        for file in stretch.entries.drain(..unneeded) {
            stretch.start = file.last.commit;
            pruned.push(file.blocks);
        }
    }
    pruned
}
