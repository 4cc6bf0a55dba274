//! Lets one writer at a time advance a backup, in a location that has neither locks nor conditional writes.
//!
//! Each writer has a *term*, which ends at its first failure. The term is in the name of every file that the writer
//! creates, so no name ever gets two contents. Of all steps, the last one of the highest term counts. The location only
//! has to list the files whose creation it has acknowledged.
//!
//! 1. A new writer takes a term above the sequencer's count of terms, and above all terms in the location.
//! 2. It creates its *claim*, an empty file, and then raises the count.
//! 3. Only then does it load the state from which it goes on.
//! 4. After each step it *confirms* that no later term has a claim. Before that, it removes no file of a bucket, releases
//!    no entry of the feed, and reports no success. The highest claim is never removed.
//!
//! A list of the claims costs as much as an upload. So a writer that stays asks the sequencer instead, and lists the
//! claims only if the count has changed or cannot be read, after a step with a new catalog, and every [`LIST_EVERY`].
//!
//! **Interleavings.** A is the writer of an earlier term, and B that of a later one.
//!
//! - *A confirms a step.* Then B's claim or its raise comes later, and so does B's load, which finds that step or one
//!   that follows from it. So every later term continues each confirmed step.
//! - *A's step lands after B's load,* however late. Until B's first step it is the newest state, and is whole, because
//!   A has created its files before it, and B has removed none. From then on it is ignored. A cannot confirm it, so the
//!   sequencer still has its entries for B.
//! - *A's upload fails, and lands later.* A goes on in a new term, so this is the case before, with A as B.
//! - *A removes a file, however late.* A confirmed state has not needed that file, and the file's term is not after
//!   A's. A state needs only files of the state before it and new files, so no later state needs the file.
//! - *A repeated upload brings a removed file back.* The file is not the newest step, and the next sweep removes it.
//! - *A and B read the same count.* The random halves of their terms order them, and the lower one confirms nothing
//!   once the other has its claim.
//! - *B dies before its first step.* A gives way to the claim, and takes a further term when no step follows.
//! - *B has another sequencer,* because its database replaces A's. A's count stays, and A may make ignored steps for
//!   [`LIST_EVERY`]. But only a new catalog makes a file with blocks unneeded, and A lists the claims after each.
//!
//! In a directory a lock keeps B out while A lives, so B may clear away A's unfinished files before its first step. If
//! the lock does not reach B's machine, as with a mount of a bucket, the terms still keep the writers apart.

use std::error::Error;
use std::time::{Duration, Instant};

use seriatim_kv::backup::Tap;

use crate::location::{Location, LocationError, Names};
use crate::names::{CLAIM_PREFIX, FileName, Term};

/// The name of the count of terms. All backups of a database share it, since a needless list of the claims is cheap.
const COUNT: &str = "terms";
/// For how long a list of the claims serves while the count stays the same.
const LIST_EVERY: Duration = Duration::from_secs(5);

/// Another process writes a backup.
#[derive(Debug, thiserror::Error)]
#[error("another process is writing the backup in {0}: leave the backup to it, or stop it first")]
pub struct Locked(String);

impl Locked {
    pub fn of(location: &Location) -> Locked {
        Locked(location.to_string())
    }
}

/// A writer's term.
pub struct Claim {
    pub term: Term,
    location: Location,
    /// `None` for a writer without a sequencer, which lists the claims after each step.
    tap: Option<Tap>,
    is_announced: bool,
    /// The count before the last list of the claims, and the time of that list.
    listed: Option<(u64, Instant)>,
}

/// The highest term that has a claim.
pub fn newest(location: &Location) -> Result<Term, LocationError> {
    let files = location.list(Names { prefix: CLAIM_PREFIX, after: "" })?;
    Ok(files.iter().filter_map(|file| Some(FileName::parse(&file.name)?.term())).max().unwrap_or_default())
}

impl Claim {
    /// Chooses a term for the process with this ID. `after` is the term of the newest step.
    pub fn new(location: &Location, tap: Option<Tap>, process: u64, after: Term) -> Result<Claim, Box<dyn Error>> {
        let count = tap.as_ref().map_or(Ok(0), |tap| tap.requests(COUNT))?;
        let term = Term::new(count.max(newest(location)?.max(after).number()) + 1, process);
        Ok(Claim { term, location: location.clone(), tap, is_announced: false, listed: None })
    }

    /// Creates the claim's file and raises the count, unless that is done.
    pub fn announce(&mut self) -> Result<(), Box<dyn Error>> {
        if self.is_announced {
            return Ok(());
        }
        self.location.create(&FileName::Claim(self.term).to_string(), &[])?;
        if let Some(tap) = &self.tap {
            // The count must differ from any that a writer has read before the file was there.
            tap.raise_requests(COUNT, self.term.number().max(tap.requests(COUNT)? + 1))?;
        }
        self.is_announced = true;
        Ok(())
    }

    /// Confirms the step that was just made. The error is [`Locked`] if a later term has begun.
    pub fn confirm(&mut self, must_list: bool) -> Result<(), Box<dyn Error>> {
        debug_assert!(self.is_announced, "a step precedes its claim");
        let count = self.tap.as_ref().and_then(|tap| tap.requests(COUNT).ok());
        if !must_list && self.listed.is_some_and(|(listed, at)| Some(listed) == count && at.elapsed() < LIST_EVERY) {
            return Ok(());
        }
        let began = Instant::now();
        if newest(&self.location)? > self.term {
            return Err(Locked::of(&self.location).into());
        }
        self.listed = count.map(|count| (count, began));
        Ok(())
    }
}
