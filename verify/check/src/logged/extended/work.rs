//! The transactions that a client makes between its transfers. They use few keys, so that they often meet.
//!
//! | kind | does | would show |
//! |---|---|---|
//! | fill | puts many events, some with a time to live | late and early expiry |
//! | page | scans events in either direction, over several pages or up to a limit; in a transaction or a view | missing, extra and misplaced keys |
//! | trim | deletes a range, and may scan the range and put a key there | keys that survive, lost conflicts |
//! | comment | serializable: scans the comments of an article, and inserts a comment | phantoms |
//! | lease | serializable: renews a lease that is alive, or acts on its absence | late and early expiry, write skew over an expiry |
//! | clear | empties or drops a table, also while a writer is open | rows that survive or return, a write that commits into the ended table |

use std::ops::Range;
use std::thread;
use std::time::Duration;

use fastrand::Rng;
use seriatim_history::{self as history, Outcome, Row};
use seriatim_kv::tuple::pack;
use seriatim_kv::{Error, Isolation, transfer};

use super::recording::{Direction, Keys, Recording, scan_view};
use crate::clients::{Message, Worker, record};

/// The labels of the rows that the check counts.
pub mod label {
    pub const EMPTY: &str = "empty";
    pub const DROP: &str = "drop";
    pub const RENEW: &str = "renew";
    pub const FOUND_FREE: &str = "found free";
    pub const INSERT_TEXT: &str = "insert by text";
    pub const INSERT_TUPLE: &str = "insert by tuple";
}

/// Events that are cleared often, so that a clear meets writers.
const EVENTS: &str = "events";
/// Events that are cleared seldom, so that they reach the stores and live through failovers.
const ARCHIVE: &str = "archive";
/// Comments with keys such as `comments/12345/7`.
const COMMENTS: &str = "comments";
/// Comments with keys such as `("comments", 12345, 7)`.
const REPLIES: &str = "replies";
const LEASES: &str = "leases";
pub const TABLES: [&str; 5] = [EVENTS, ARCHIVE, COMMENTS, REPLIES, LEASES];

/// The keys of a table of events: more than fit into the first page of a scan.
const EVENT_KEYS: u32 = 96;
/// The articles. Their keys differ only after the first 8 bytes, and before the 16th.
const ARTICLES: Range<u32> = 12345..12347;
const COMMENTS_OF_ARTICLE: u32 = 20;
const LEASE_KEYS: u32 = 2;
/// How long a transaction stays open after its reads, in ms, so that transactions overlap.
const THINK_MS: Range<u64> = 0..25;
/// The time to live of a lease, in ms. Leases often expire while a transaction that has read them is open.
const LEASE_MS: Range<u64> = 20..300;
/// The time to live of an event, in ms. Some events expire only in the stores, after a failover.
const EVENT_MS: Range<u64> = 10..5_000;

/// Runs one random transaction, and reports it.
pub fn run_one(worker: &Worker, random: &mut Rng) -> Result<(), Error> {
    let either = if random.bool() { Isolation::Serializable } else { Isolation::Snapshot };
    let done = match random.u8(..100) {
        0..15 => transact(worker, either, "fill", |tx| fill(tx, random)),
        15..25 => transact(worker, either, "page", |tx| page(tx, random)),
        25..30 => page_in_view(worker, random),
        30..40 => transact(worker, either, "trim", |tx| trim(tx, random)),
        40..75 => transact(worker, Isolation::Serializable, label::INSERT_TEXT, |tx| comment(tx, random)),
        75..95 => transact(worker, Isolation::Serializable, label::RENEW, |tx| lease(tx, random)),
        _ => clear(worker, either, random),
    };
    match done {
        // The check finds out the outcome at its end.
        Err(Error::Unknown { .. }) => Ok(()),
        done => done,
    }
}

/// Runs `calls` in a transaction, and reports every attempt.
fn transact(
    worker: &Worker,
    isolation: Isolation,
    label: &str,
    mut calls: impl FnMut(&mut Recording<'_, '_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let done = worker.db.run_with(worker.options_for(isolation), |tx| {
        let pointer = tx.write_pointer();
        let mut recording = Recording::new(tx, label);
        calls(&mut recording)?;
        let mut row = recording.into_row();
        if isolation == Isolation::Serializable {
            row.isolation = history::Isolation::Serializable;
        }
        worker.recorder.moves(pointer, || row);
        Ok(())
    })?;
    if done.csn.is_none() {
        worker.recorder.ended_without_writes(done.tx);
    }
    Ok(())
}

fn think(random: &mut Rng) {
    thread::sleep(Duration::from_millis(random.u64(THINK_MS)));
}

fn any_direction(random: &mut Rng) -> Direction {
    if random.bool() { Direction::Forward } else { Direction::Reverse }
}

/// A limit that is below `keys` in one of three scans.
fn any_limit(random: &mut Rng, keys: u32) -> usize {
    if random.u8(..3) == 0 { random.usize(1..keys as usize / 2) } else { usize::MAX }
}

fn table_of_events(random: &mut Rng) -> &'static str {
    if random.bool() { EVENTS } else { ARCHIVE }
}

fn event_key(number: u32) -> Vec<u8> {
    format!("{number:02}").into_bytes()
}

/// A range of events that leaves out a few keys at each end of its table, or none.
fn most_events(random: &mut Rng) -> Keys {
    let to = random.bool().then(|| event_key(EVENT_KEYS - random.u32(..10)));
    Keys { table: table_of_events(random), from: event_key(random.u32(..10)), to }
}

fn fill(tx: &mut Recording<'_, '_>, random: &mut Rng) -> Result<(), Error> {
    let (table, first) = (table_of_events(random), random.u32(..EVENT_KEYS));
    for step in 0..random.u32(1..40) {
        let time_to_live = (random.u8(..4) == 0).then(|| Duration::from_millis(random.u64(EVENT_MS)));
        tx.put(table, &event_key((first + step) % EVENT_KEYS), time_to_live)?;
    }
    think(random);
    Ok(())
}

fn page(tx: &mut Recording<'_, '_>, random: &mut Rng) -> Result<(), Error> {
    let keys = most_events(random);
    tx.scan(&keys, any_direction(random), any_limit(random, EVENT_KEYS))?;
    // The second scan has to find the same snapshot, whatever has expired or was dropped meanwhile.
    think(random);
    tx.scan(&keys, Direction::Reverse, any_limit(random, EVENT_KEYS))?;
    tx.get(keys.table, &event_key(random.u32(..EVENT_KEYS))).map(drop)
}

fn page_in_view(worker: &Worker, random: &mut Rng) -> Result<(), Error> {
    let sent = record::now();
    let view = worker.db.snapshot()?;
    let (begin, snapshot) = (record::since(sent), Some(record::point(view.snapshot())));
    let mut row = Row { label: Some("view".into()), begin, snapshot, outcome: Outcome::Committed, ..Row::default() };
    row.time = Some(transfer::expiry_time(view.snapshot(), view.snapshot().read_pointer).0);
    think(random);
    row.scans.push(scan_view(&view, &most_events(random), any_direction(random), any_limit(random, EVENT_KEYS))?);
    Message::Closed(Box::new(row)).send();
    Ok(())
}

fn trim(tx: &mut Recording<'_, '_>, random: &mut Rng) -> Result<(), Error> {
    let (keys, key_in_range) = if random.bool() {
        let first = random.u32(..EVENT_KEYS);
        let to = event_key(EVENT_KEYS.min(first + random.u32(1..20)));
        (Keys { table: table_of_events(random), from: event_key(first), to: Some(to) }, event_key(first))
    } else {
        let Article { comments, new_comment } = Article::draw(random);
        (comments, new_comment)
    };
    tx.delete_range(&keys)?;
    if random.bool() {
        tx.put(keys.table, &key_in_range, None)?;
        tx.scan(&keys, any_direction(random), usize::MAX)?;
    }
    think(random);
    Ok(())
}

/// The range of an article's comments, and a random key in that range.
struct Article {
    comments: Keys,
    new_comment: Vec<u8>,
}

impl Article {
    fn draw(random: &mut Rng) -> Article {
        let (article, comment) = (random.u32(ARTICLES), random.u32(..COMMENTS_OF_ARTICLE));
        if random.bool() {
            let from = pack(("comments", article));
            let to = Some([&from[..], &[0xff]].concat());
            return Article {
                comments: Keys { table: REPLIES, from, to },
                new_comment: pack(("comments", article, comment)),
            };
        }
        // A zero is the character after a slash.
        let (from, to) = (format!("comments/{article}/"), format!("comments/{article}0"));
        let new_comment = format!("{from}{comment}").into_bytes();
        Article { comments: Keys { table: COMMENTS, from: from.into_bytes(), to: Some(to.into_bytes()) }, new_comment }
    }
}

fn comment(tx: &mut Recording<'_, '_>, random: &mut Rng) -> Result<(), Error> {
    let Article { comments, new_comment } = Article::draw(random);
    if comments.table == REPLIES {
        tx.relabel(label::INSERT_TUPLE);
    }
    // A short scan leaves much of its range unread, where an insert must not conflict.
    let limit = if random.bool() { random.usize(1..3) } else { any_limit(random, COMMENTS_OF_ARTICLE) };
    tx.scan(&comments, any_direction(random), limit)?;
    think(random);
    tx.put(comments.table, &new_comment, None)
}

fn lease(tx: &mut Recording<'_, '_>, random: &mut Rng) -> Result<(), Error> {
    let number = random.u32(..LEASE_KEYS);
    let key = format!("lease/{number}/holder").into_bytes();
    let is_alive = if random.bool() {
        tx.get(LEASES, &key)?
    } else {
        let (from, to) = (format!("lease/{number}/").into_bytes(), format!("lease/{number}0").into_bytes());
        tx.scan(&Keys { table: LEASES, from, to: Some(to) }, any_direction(random), usize::MAX)? > 0
    };
    if is_alive {
        // A slow holder gives another transaction the time to find the lease expired.
        thread::sleep(Duration::from_millis(random.u64(..LEASE_MS.end / 3)));
    } else {
        tx.relabel(label::FOUND_FREE);
    }
    if is_alive || random.bool() {
        return tx.put(LEASES, &key, Some(Duration::from_millis(random.u64(LEASE_MS))));
    }
    // The transaction acts on the expiry and leaves the lease alone, so no write conflicts with a renewal.
    tx.put(LEASES, format!("notice/{number}").as_bytes(), None)
}

/// Empties or drops a table. In half of the calls, a transaction that writes to the table is open meanwhile.
fn clear(worker: &Worker, isolation: Isolation, random: &mut Rng) -> Result<(), Error> {
    let drops = random.bool();
    if random.bool() {
        let table = if random.u8(..3) == 0 { TABLES[random.usize(..TABLES.len())] } else { EVENTS };
        return clear_table(worker, table, drops);
    }
    let mut is_first_attempt = true;
    transact(worker, isolation, "put across a clear", |tx| {
        tx.put(EVENTS, &event_key(random.u32(..EVENT_KEYS)), None)?;
        if std::mem::take(&mut is_first_attempt) { clear_table(worker, EVENTS, drops) } else { Ok(()) }
    })
}

fn clear_table(worker: &Worker, table: &'static str, drops: bool) -> Result<(), Error> {
    let label = Some(if drops { label::DROP } else { label::EMPTY }.into());
    let mut row = Row { label, isolation: history::Isolation::Serializable, ..Row::default() };
    row.clears.push(Keys::all(table).in_history());
    let db = worker.db.independent();
    let call = || if drops { db.drop_table(table) } else { db.empty_table(table) };
    worker.recorder.records_commits_as(row, call).map(drop)
}
