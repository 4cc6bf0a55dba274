//! The tables of the logged database. Their keys are numbered after those of the clients' own store, so that the reference model and
//! the history checker treat both alike.

use std::ops::Range;
use std::time::Duration;

use seriatim_kv::{Table, tuple};

use crate::store::{KEYS, Key};

/// Accounts, whose sum is constant.
pub(crate) const ACCOUNTS: Range<Key> = KEYS..KEYS + 5;
/// Keys that are put and deleted. The first few are hot; large transactions write all.
pub(crate) const ITEMS: Range<Key> = ACCOUNTS.end..ACCOUNTS.end + 10;
pub(crate) const HOT_ITEMS: Range<Key> = ITEMS.start..ITEMS.start + 3;
/// Keys with a time to live.
pub(crate) const EXPIRING: Range<Key> = ITEMS.end..ITEMS.end + 3;
/// Two counters. Each has a key for its plain versions, and the next one for its adds.
pub(crate) const COUNTERS: Range<Key> = EXPIRING.end..EXPIRING.end + 4;
/// The comments of four articles. The keys of the first two articles are
/// tuples, and the others are text. The keys of each pair of articles share their marked prefixes.
pub(crate) const COMMENTS: Range<Key> = COUNTERS.end..COUNTERS.end + 4 * COMMENTS_OF_AN_ARTICLE;
const COMMENTS_OF_AN_ARTICLE: usize = 2;
/// Keys whose values mostly have deadlines of their own.
pub(crate) const SESSIONS: Range<Key> = COMMENTS.end..COMMENTS.end + 6;

/// The tables that every run uses.
pub(crate) const FIRST_TABLES: [Range<Key>; 4] = [ACCOUNTS, ITEMS, EXPIRING, COUNTERS];
pub(crate) const TABLES: [Range<Key>; 6] = [ACCOUNTS, ITEMS, EXPIRING, COUNTERS, COMMENTS, SESSIONS];
pub(crate) const ALL_KEYS: Range<Key> = ACCOUNTS.start..SESSIONS.end;
/// The table in which the database keeps its reminders of expiries.
pub(crate) const INDEX_OF_EXPIRIES: &str = "seriatim.expiry";

/// The model's value of a deletion.
pub(crate) const DELETED: i64 = i64::MIN;
pub(crate) const TIME_TO_LIVE: Duration = Duration::from_millis(400);
/// The stores, sorted. A run has the first one to three, and maybe one more to add.
pub(crate) const STORE_NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// The keys of a table that can be read.
pub(crate) fn readable(table: Range<Key>) -> impl Iterator<Item = Key> {
    table.filter(|key| !is_adds(*key))
}

pub(crate) fn some_counter(rng: &mut fastrand::Rng) -> Key {
    COUNTERS.start + 2 * rng.usize(..COUNTERS.len() / 2)
}

pub(crate) fn is_adds(key: Key) -> bool {
    COUNTERS.contains(&key) && (key - COUNTERS.start) % 2 == 1
}

pub(crate) fn table_of(key: Key) -> Table {
    match key {
        _ if ACCOUNTS.contains(&key) => Table::new("accounts"),
        _ if ITEMS.contains(&key) => Table::new("items"),
        _ if EXPIRING.contains(&key) => Table::new("expiring").with_time_to_live(TIME_TO_LIVE),
        _ if COUNTERS.contains(&key) => Table::new("counters").with_adds(),
        _ if COMMENTS.contains(&key) => Table::new("comments"),
        _ => Table::new("sessions"),
    }
}

/// All keys of the table that has `key`.
pub(crate) fn keys_beside(key: Key) -> Range<Key> {
    TABLES.into_iter().find(|table| table.contains(&key)).expect("a key of the logged database")
}

/// All comments of the article that has `comment`.
pub(crate) fn article_of(comment: Key) -> Range<Key> {
    let first = comment - (comment - COMMENTS.start) % COMMENTS_OF_AN_ARTICLE;
    first..first + COMMENTS_OF_AN_ARTICLE
}

/// The comments of the other article whose keys have the same marked prefixes as `comment`.
pub(crate) fn twin_article_of(comment: Key) -> Range<Key> {
    article_of(COMMENTS.start + ((comment - COMMENTS.start) ^ COMMENTS_OF_AN_ARTICLE))
}

/// The range of all byte strings with the prefix of a comment's article, as an application would write that range.
fn article_bounds(comment: Key) -> Range<Vec<u8>> {
    match (comment - COMMENTS.start) / COMMENTS_OF_AN_ARTICLE {
        article @ 0..2 => {
            let prefix = tuple::pack(("comments", 12_340 + article as i64));
            prefix.clone()..[prefix, vec![0xff]].concat()
        }
        article => format!("comments/1234{article}/").into_bytes()..format!("comments/1234{article}0").into_bytes(),
    }
}

/// The bounds of a scan that finds exactly these keys of one table.
pub(crate) fn scan_bounds(keys: &Range<Key>) -> Range<Vec<u8>> {
    if !COMMENTS.contains(&keys.start) {
        return vec![keys.start as u8]..vec![keys.end as u8];
    }
    let starts_with_article = article_of(keys.start).start == keys.start;
    let start = if starts_with_article { article_bounds(keys.start).start } else { key_bytes(keys.start) };
    start..article_bounds(keys.end - 1).end
}

pub(crate) fn key_bytes(key: Key) -> Vec<u8> {
    if COMMENTS.contains(&key) {
        // The key ends with a number of one byte, which the tuple encoding has after the code 0x15.
        return [article_bounds(key).start, vec![0x15, key as u8]].concat();
    }
    vec![(key - usize::from(is_adds(key))) as u8]
}

/// The number of the key with these bytes. Every key ends with its number.
pub(crate) fn key_number(bytes: &[u8]) -> Key {
    bytes.last().copied().unwrap_or_default().into()
}

/// Decodes a row of a store into its key and its table's generation, as `kv/FORMAT.md` describes them. `None` for the
/// row of an add, and for a row of another table.
pub(crate) fn key_and_generation(row: &[u8]) -> Option<(Key, usize)> {
    let numbered = row.strip_prefix(&[0xf5]).unwrap_or(row);
    let (digits, named) = numbered.split_at(numbered.iter().take_while(|byte| **byte >= 0x80).count());
    let generation = digits.iter().fold(0, |number, digit| 64 * number + usize::from(digit & 0x3f));
    let key = TABLES.iter().find_map(|keys| table_of(keys.start).key_of(named))?;
    Some((key_number(&key), generation))
}

/// The bytes of a value. Those of an item are repeated up to 16 times, so that entries differ in size.
pub(crate) fn value_bytes(key: Key, value: i64) -> Option<Vec<u8>> {
    let times = if ITEMS.contains(&key) { 1 + value as usize % 16 } else { 1 };
    (value != DELETED).then(|| value.to_be_bytes().repeat(times))
}
