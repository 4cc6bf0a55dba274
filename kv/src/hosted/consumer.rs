//! A consumer of the feed whose effects happen exactly once, because its position commits with them.
//!
//! Each request begins a transaction, reads the consumer's [`Record`], takes the next commits up to the transaction's
//! snapshot, and writes the record with the new position. The client adds its effects and commits. Processes that
//! consume under one name write the same record, so all but one lose a conflict. A kill or a failover leaves either the
//! old record without the effects, or the new record with them. The record's write also marks the consumer's own
//! commits, which it never gets.
//!
//! **The first copy** holds no snapshot, and so may take any time and survive any restart. A transaction that has
//! caught up with its snapshot also copies the next rows at that snapshot. Changes of keys that are already copied come
//! from the feed. For any other key, the pointer of the consumer's first transaction decides: the copy delivers what
//! older transactions have written, and the feed what newer ones write. Writers of one key commit in the order of their
//! pointers, so no change is delivered twice, and the copy has no own rows. A counter is always copied, without the
//! consumer's own part of its sum (`own_sums.rs`).
//!
//! **Earlier messages** are in no table. So before its first copy, a new consumer gets the messages that the history still
//! has. Its record then starts at the beginning of the feed, while its holder starts at the end, as that of any other consumer.
//!
//! **The holder** keeps the feed's entries for the consumer. It is acknowledged only up to a committed record, or past
//! entries that hold nothing for the consumer. Writing the record for such entries would add a further entry, without
//! end. So a finished copy resumes at the holder if that is further than the record. The holder has a name of its own,
//! which [`Db::follow`] refuses, so that no plain follower moves the holder.
//!
//! **The size of the work** follows what the function has needed so far (`pace.rs`, `assignment.rs`). A commit that is too
//! much for one transaction is a failure, or comes in pieces if the consumer has asked for that (`take/split.rs`).
//!
//! **A restart** (`restart.rs`) empties the tables of the consumer's effects, and begins another first copy. The consumer
//! owns these tables from its start (`claim.rs`), so they have no rows of other programs.

mod assignment;
mod claim;
mod copy;
mod lost;
mod own_sums;
mod pace;
mod record;
mod restart;
mod take;

use std::time::{SystemTime, UNIX_EPOCH};

use seriatim_core::feed::{FeedError, FeedPosition};
use seriatim_core::text::quote;
use seriatim_core::{ChangeId, Isolation, StoreName, WritePointer};
use seriatim_wire::tables::replies::Piece;
use seriatim_wire::tables::{Filter, ITEMS_MAX};

pub(super) use self::assignment::Assignment;
use self::copy::CopiedRows;
use self::own_sums::OwnSums;
use self::pace::{Paces, Unit};
use self::record::{Record, UncopiedTable};
use self::take::SplitCommits;
use self::take::{Taken, take_commits};
use super::audience::Audience;
use super::rebuilt::RebuiltTables;
use super::{Held, Host, Run, Start};
use crate::db::Db;
use crate::error::Error;
use crate::follower::{Change, Committed, Follower};
use crate::rows::internal::CONSUMERS;
use crate::rows::row::Table;
use crate::tx::Tx;
use crate::tx::options::RunOptions;

/// The end of the name of a consumer's holder.
pub const HOLDER_SUFFIX: &str = "@consumer";
/// The label of the commits with which the server prepares a consumer's start.
const START_LABEL: &str = "seriatim.consumer_start";
/// The longest name of a consumer.
const NAME_BYTES_MAX: usize = seriatim_core::STORE_NAME_BYTES_MAX - HOLDER_SUFFIX.len();

/// What a table server keeps in memory for its consumers. Losing it costs only time.
#[derive(Default)]
pub(super) struct Consumers {
    paces: Paces,
    split_commits: SplitCommits,
}

impl Consumers {
    pub fn forget_unused(&self) {
        self.paces.forget_unused();
        self.split_commits.forget_unused();
    }
}

/// A consumer's request for work.
pub struct WorkRequest<'a> {
    /// The consumer's name.
    pub name: &'a str,
    /// The part of the feed that the consumer gets.
    pub audience: Audience<'a>,
    /// The options of the consumer's transaction.
    pub start: &'a Start,
    /// The most commits, and the most rows of the first copy.
    pub batch: u64,
    /// The tables that hold only the consumer's effects. If there are any, a consumer that cannot go on starts over.
    pub rebuilt: &'a [&'a str],
    /// The position up to which an earlier call for the same request has found no work.
    pub idle_at: Option<FeedPosition>,
    /// A [ticket](ConsumerWork::ticket) says that the effects of that work were too large, and any other bytes say nothing.
    pub cursor: &'a [u8],
}

impl WorkRequest<'_> {
    fn batch(&self) -> usize {
        self.batch.min(ITEMS_MAX as u64) as usize
    }

    /// The failure of a consumer that does not accept pieces, at a commit that is too much for one transaction.
    fn needs_pieces(&self, position: FeedPosition) -> Error {
        Error::argument(format!(
            "the commit at {position} is too much for one transaction of consumer {}, and none of its effects were \
             committed: raise the lifetime if the function was too slow, or pass the option `pieces` if the function can \
             handle a commit in several transactions",
            quote(self.name)
        ))
    }
}

/// The result of [`Host::consume`].
pub struct ConsumerWork<'h> {
    /// The transaction that has the consumer's new record. `None` if there is no work.
    pub held: Option<Held<'h>>,
    /// The next commits of the feed.
    pub commits: Vec<Committed>,
    /// Set if `commits` has only a piece of one commit.
    pub piece: Option<Piece>,
    /// The next rows of the first copy, as puts. They come after `commits`.
    pub copied: Option<Committed>,
    /// The position up to which the consumer has had every commit, once this work has committed.
    pub position: FeedPosition,
    /// Set if the consumer gets smaller work after this work was too slow or too large.
    pub ticket: Option<String>,
}

impl<'h> ConsumerWork<'h> {
    /// Work that has nothing for the consumer's function.
    fn empty(held: Option<Held<'h>>, position: FeedPosition) -> ConsumerWork<'h> {
        ConsumerWork { held, commits: Vec::new(), piece: None, copied: None, position, ticket: None }
    }

    fn unit(&self, place: u64) -> Unit {
        let rows = self.copied.as_ref().map_or(0, Committed::items);
        let mut unit = Unit { place, commits: self.commits.len(), rows, ..Unit::default() };
        match &self.commits[..] {
            [piece] if self.piece.is_some() => (unit.commits, unit.of_piece) = (0, piece.items()),
            [whole] if rows == 0 && whole.items() > 1 => unit.splittable = Some(whole.position.csn),
            _ => {}
        }
        unit
    }
}

impl Host {
    /// Finds a consumer's next work. May wait for the sequencer and the stores, but not for new commits. The caller keeps
    /// `run` exactly as long as the work's transaction is open or committing.
    pub fn consume(&self, request: &WorkRequest<'_>, run: &mut Run) -> Result<ConsumerWork<'_>, Error> {
        let holder = holder_of(request.name)?;
        request.check_rebuilt()?;
        loop {
            let mut held = self.begin_unqueued(request.start)?;
            match read_record(&held, request.name)? {
                None => {
                    // The checks come first, so that a refusal leaves no holder behind.
                    held.internal_table(Table::new(CONSUMERS))?;
                    if request.rebuilt.is_empty() {
                        drop(held);
                        return self.start_without_record(request, holder);
                    }
                    // A consumer gives up its tables together with its record, so an owner has lost its record.
                    let owned = held.tx.tables_of(request.name)?;
                    if owned.is_empty() {
                        self.record_claim(request, held)?;
                    } else {
                        drop(held);
                        tracing::warn!(
                            consumer = request.name,
                            "a consumer has lost its position, and rebuilds its tables: check why, unless you have accepted a loss"
                        );
                        self.record_restart(request, None, owned)?;
                    }
                }
                Some(lost) if lost.is_lost() => {
                    drop(held);
                    if request.rebuilt.is_empty() {
                        return Err(FeedError::Restored { holder, at: lost.position }.into());
                    }
                    let name = request.name;
                    self.while_record_is(name, Some(&lost), |tx| tx.delete(&Table::new(CONSUMERS), name.as_bytes()))?;
                }
                Some(stored) if stored.selectors != hash_of_selectors(request.audience.filter) => {
                    return Err(Error::argument(format!(
                        "consumer {} has started with other tables or topics, and has not seen the earlier commits of \
                         these: give this consumer another name, or call remove_holder to start over",
                        quote(request.name)
                    )));
                }
                Some(claim) if claim.is_claim() => {
                    drop(held);
                    if self.claim_tables(request.name, &claim, request.start)? {
                        Follower::ensure_holder(&self.db, holder)?;
                        return self.start_consumer(request, Some(&claim));
                    }
                }
                Some(restart) if restart.is_restart() => {
                    drop(held);
                    if self.prepare_restart(request, &holder, &restart)? {
                        return self.start_consumer(request, Some(&restart));
                    }
                }
                Some(stored) => match self.next_work(request, holder.clone(), held, &stored, run) {
                    Err(cause) if request.restarts_after(&cause) => {
                        tracing::warn!(consumer = request.name, %cause, "a consumer cannot go on, and rebuilds its tables: check why, unless you have caused that");
                        // The request may name only some of the tables. The first copy repeats the effects in all.
                        let tables = self.db.run(|tx| tx.tables_of(request.name))?;
                        self.record_restart(request, Some(&stored), tables)?;
                    }
                    work => return work,
                },
            }
        }
    }

    /// Takes the work that follows the record `stored`, which the transaction has read.
    fn next_work<'h>(
        &'h self,
        request: &WorkRequest<'_>,
        holder: StoreName,
        mut held: Held<'h>,
        stored: &Record,
        run: &mut Run,
    ) -> Result<ConsumerWork<'h>, Error> {
        self.check_named_tables(request, &held.tx)?;
        let filter = request.audience.filter;
        let is_copying = !stored.uncopied.is_empty();
        let is_starting = is_copying || stored.earlier_messages_to.is_some();
        let held_from =
            FeedPosition { csn: stored.earlier_messages_to.unwrap_or(stored.position.csn), ..stored.position };
        let mut follower = Follower::resume(self.db.clone(), holder, held_from, !is_starting)?;
        if stored.earlier_messages_to.is_some() {
            follower.move_to(FeedPosition { csn: stored.position.csn, ..follower.position() });
        } else if let Some(idle_at) = request.idle_at.filter(|_| !is_copying) {
            follower.skip_to(idle_at);
        }
        let pace = self.consumers.paces.of(stored.started);
        let place = ChangeId::of(&stored.encode()).0;
        let allowance = pace.lock().allow(place, request.start.timeout_ms, assignment::unit_of(request.cursor));
        let mut record = stored.clone();
        let Taken { commits, piece, of_uncopied_counters, .. } =
            take_commits(&mut follower, &held, request, &mut record, allowance)?;
        if piece.is_some() && !filter.accepts_pieces {
            // The next call may come from a function that needs less.
            pace.lock().forget_split();
            return Err(request.needs_pieces(commits[0].position));
        }
        record.earlier_messages_to.take_if(|end| record.position.csn >= *end);
        let own_sums = OwnSums { consumer: request.name, started: record.started };
        own_sums.follow(&mut held, &of_uncopied_counters)?;
        let mut copied = None;
        let rows_max = request.batch().min(allowance.items - commits.len());
        if is_copying && record.position.csn == held.csn() && piece.is_none() && rows_max > 0 {
            let may_read = |table: &str| request.audience.may_read(table);
            let rows = CopiedRows::read(&held, &mut record, filter, may_read, rows_max)?.rows;
            let rows = own_sums.subtract(&mut held, stored, rows)?;
            copied = (!rows.is_empty()).then(|| copied_rows(unused_position(record.position, &commits), rows));
        }
        if is_copying && record.uncopied.is_empty() {
            // Parts are left over only from a table that was dropped during the copy, or that may no longer be read.
            own_sums::forget(&mut held.tx, request.name)?;
        }
        // A consumer that has only passed over a part of a long backlog must not take the reply for the end of the feed.
        let is_at_end = follower.is_at_end() && record.position.csn >= follower.position().csn;
        let has_caught_up = record.position.csn >= held.csn() || is_at_end;
        let is_idle = commits.is_empty() && !is_starting && has_caught_up;
        let position = record.position;
        // The stored record may name a timeline that a restore has made the feed forget.
        let committed = FeedPosition { csn: stored.position.csn, ..position };
        follower.acknowledge_if_lagging(if is_idle { position } else { committed }, is_idle)?;
        if is_idle {
            return Ok(ConsumerWork::empty(None, position));
        }
        write_record(&mut held, request.name, &record)?;
        held.is_of_consumer = true;
        held.rebuilt = RebuiltTables::of(request.rebuilt);
        let mut work = ConsumerWork { commits, piece, copied, ..ConsumerWork::empty(None, position) };
        let unit = work.unit(place);
        if unit.items() > 0 {
            let assignment = Assignment::new(pace, unit, allowance.round, &held);
            work.ticket = assignment.ticket();
            run.assignment = Some(Box::new(assignment));
        }
        Ok(ConsumerWork { held: Some(held), ..work })
    }

    /// Returns the transaction that gives a consumer its first record, and has no other work. `replaced` is the claim or
    /// restart record that the new record replaces. The consumer's holder must exist.
    fn start_consumer(&self, request: &WorkRequest<'_>, replaced: Option<&Record>) -> Result<ConsumerWork<'_>, Error> {
        // The position comes first, so that the feed has the commit of every transaction with a higher pointer after it.
        let position = self.end_of_feed()?;
        let mut held = self.begin_unqueued(request.start)?;
        let filter = request.audience.filter;
        // The list is newer than the snapshot. A table that is newer than the list has only later commits.
        let tables = if filter.skips_copy && replaced.is_none() { Vec::new() } else { self.tables()? };
        let mut uncopied = Vec::new();
        for table in tables {
            if filter.selects_table(table.name()) && request.audience.may_read(table.name()) {
                uncopied.push(UncopiedTable { name: table.name().to_owned(), is_counters: table.is_counters() });
            }
        }
        if read_record(&held, request.name)?.as_ref() != replaced {
            // Another process has just started the consumer.
            return Ok(ConsumerWork::empty(Some(held), position));
        }
        let mut record = Record::of_start(position, hash_of_selectors(filter), held.tx(), uncopied);
        if filter.selects_messages() && !filter.skips_copy {
            record = record.with_earlier_messages();
        }
        write_record(&mut held, request.name, &record)?;
        Ok(ConsumerWork::empty(Some(held), position))
    }

    /// Commits the writes of `write`, but only if the consumer's record is `expected` at the time of the commit.
    fn while_record_is(
        &self,
        consumer: &str,
        expected: Option<&Record>,
        write: impl Fn(&mut Tx<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let options = RunOptions { isolation: Isolation::Serializable, ..RunOptions::default() };
        let expected = expected.map(Record::encode);
        let done = self.db.with_label(START_LABEL).run_with(options, |tx| {
            if tx.get(&Table::new(CONSUMERS), consumer.as_bytes())? == expected { write(tx) } else { Ok(()) }
        });
        done.map(drop)
    }
}

impl Db {
    /// Removes the table server's consumer of this name. The consumer loses its stored position, and other programs may
    /// write again to the tables that the consumer rebuilds. A plain follower's holder of the same name stays.
    ///
    /// # Errors
    /// As for [`Db::remove_holder`], or if a transaction fails.
    pub fn remove_consumer(&self, name: &StoreName) -> Result<(), Error> {
        let Ok(holder) = holder_of(name.as_str()) else { return Ok(()) };
        let Err(error) = self.forget_consumer(name.as_str()) else { return self.remove_holder(&holder) };
        let is_owner = self.backend().existing("remove a consumer")?.is_known_owner(name.as_str());
        // A client removes a plain follower's holder with the same request, which must work while a store is down.
        if is_owner || Follower::held_from(self, &holder)?.is_some() { Err(error) } else { Ok(()) }
    }

    /// Whether [`Db::remove_consumer`] would find anything to remove.
    ///
    /// # Errors
    /// As for [`Db::remove_consumer`].
    pub fn has_consumer(&self, name: &StoreName) -> Result<bool, Error> {
        let Ok(holder) = holder_of(name.as_str()) else { return Ok(false) };
        if Follower::held_from(self, &holder)?.is_some() {
            return Ok(true);
        }
        let name = name.as_str();
        self.run(|tx| Ok(tx.get(&Table::new(CONSUMERS), name.as_bytes())?.is_some() || !tx.tables_of(name)?.is_empty()))
    }

    /// Fails if this is the holder of a consumer that stores its position in the tables. That consumer would skip the
    /// commits which a plain follower acknowledges.
    pub(crate) fn check_plain_holder(&self, holder: &StoreName) -> Result<(), Error> {
        let Some(consumer) = holder.as_str().strip_suffix(HOLDER_SUFFIX) else { return Ok(()) };
        if self.snapshot()?.get(&Table::new(CONSUMERS), consumer.as_bytes())?.is_none() {
            return Ok(());
        }
        Err(Error::argument(format!(
            "holder {} belongs to the consumer {}, which would miss commits: follow with another holder, or with none",
            quote(holder.as_str()),
            quote(consumer)
        )))
    }
}

fn holder_of(name: &str) -> Result<StoreName, Error> {
    match StoreName::new(&format!("{name}{HOLDER_SUFFIX}")) {
        Ok(holder) if !name.is_empty() => Ok(holder),
        _ => Err(Error::argument(format!(
            "a consumer's name must have 1 to {NAME_BYTES_MAX} bytes, not {}: choose another name",
            name.len()
        ))),
    }
}

fn read_record(held: &Held<'_>, name: &str) -> Result<Option<Record>, Error> {
    let known = held.table(CONSUMERS)?;
    let value = held.tx.get(&known.table, name.as_bytes())?;
    value.map(|bytes| Record::decode(&bytes)).transpose()
}

fn write_record(held: &mut Held<'_>, name: &str, record: &Record) -> Result<(), Error> {
    let known = held.internal_table(Table::new(CONSUMERS))?;
    held.tx.put(&known.table, name.as_bytes(), &record.encode())
}

/// A hash of a filter's selectors that does not depend on their order.
fn hash_of_selectors(filter: &Filter<'_>) -> u64 {
    let mut selectors = filter.selectors.clone();
    selectors.sort_unstable();
    selectors.dedup();
    let mut bytes = Vec::new();
    Filter { selectors, ..Filter::default() }.put(&mut bytes);
    ChangeId::of(&bytes).0
}

/// The latest position up to `end` that none of these commits has. A function may file its effects under each commit's
/// position, so the rows of a first copy need a position of their own. The consumer's previous transaction has committed after
/// all earlier work, and is not among the commits, so the result is later than every position of earlier work.
fn unused_position(end: FeedPosition, commits: &[Committed]) -> FeedPosition {
    let mut position = end;
    for commit in commits.iter().rev() {
        if commit.position.csn == position.csn {
            position.csn.0 -= 1;
        }
    }
    position
}

/// Rows of a first copy in the form of a commit.
fn copied_rows(position: FeedPosition, rows: Vec<Change>) -> Committed {
    let at_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64);
    Committed { changes: rows, ..Committed::empty(position, WritePointer(0), at_ms) }
}

/// Whether an error of [`Host::consume`] says that the feed cannot go on from the consumer's stored position.
pub fn has_lost_position(error: &Error) -> bool {
    use FeedError::{Ahead, BeforeTail, Dropped, Forked, Restored, UnknownTimeline};
    matches!(
        error,
        Error::Feed(
            Dropped { .. } | BeforeTail { .. } | Ahead { .. } | Forked { .. } | Restored { .. } | UnknownTimeline(_)
        )
    )
}
