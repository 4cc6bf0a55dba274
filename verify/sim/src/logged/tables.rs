//! The tables of the logged database. Their keys are numbered after those of the direct store, so that the reference model and
//! the history checker treat both alike.

use std::ops::Range;
use std::time::Duration;

use seriatim_kv::Table;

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
pub(crate) const TABLES: [Range<Key>; 4] = [ACCOUNTS, ITEMS, EXPIRING, COUNTERS];

/// The model's value of a deletion.
pub(crate) const DELETED: i64 = i64::MIN;
pub(crate) const TIME_TO_LIVE: Duration = Duration::from_millis(400);
/// The stores, sorted. A run has the first one to three, and maybe one more to add.
pub(crate) const STORE_NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// The keys of a table that can be read.
pub(crate) fn readable(table: Range<Key>) -> impl Iterator<Item = Key> {
    table.filter(|key| !is_adds(*key))
}

pub(crate) fn is_adds(key: Key) -> bool {
    COUNTERS.contains(&key) && (key - COUNTERS.start) % 2 == 1
}

pub(crate) fn table_of(key: Key) -> Table {
    match key {
        _ if ACCOUNTS.contains(&key) => Table::new("accounts"),
        _ if ITEMS.contains(&key) => Table::new("items"),
        _ if EXPIRING.contains(&key) => Table::new("expiring").with_time_to_live(TIME_TO_LIVE),
        _ => Table::new("counters").with_adds(),
    }
}

pub(crate) fn key_bytes(key: Key) -> Vec<u8> {
    vec![(key - usize::from(is_adds(key))) as u8]
}

/// The bytes of a value. Those of an item are repeated up to 16 times, so that entries differ in size.
pub(crate) fn value_bytes(key: Key, value: i64) -> Option<Vec<u8>> {
    let times = if ITEMS.contains(&key) { 1 + value as usize % 16 } else { 1 };
    (value != DELETED).then(|| value.to_be_bytes().repeat(times))
}
