//! Sixty accounts, for tests of which stores and sequencers belong together.

use seriatim_kv::store::partitions::Store;
use seriatim_kv::{Db, Error, Table};
use seriatim_net::Embedded;

use super::name;

pub fn sharded(sequencer: &Embedded, stores: &[(&str, &(impl Store + Clone))]) -> Db {
    Db::sharded(stores.iter().map(|&(listed, store)| (name(listed), store.clone())), sequencer.clone()).independent()
}

pub fn accounts() -> Table {
    Table::new("accounts")
}

/// Gives each account this many coins.
pub fn set(db: &Db, coins: u8) -> Result<(), Error> {
    db.run(|tx| (0..60).try_for_each(|key| tx.put(&accounts(), &[key], &[coins])))
}

/// The sum of all accounts, on which the cache of a database and the stores must agree. Leaves the cache filled.
pub fn sum(db: &Db) -> Result<u32, Error> {
    let (cached, cached_at) = sum_in_time(db)?;
    // Setting the size empties the cache.
    db.set_cache_bytes(64 << 20);
    let (stored, stored_at) = sum_in_time(db)?;
    assert!(stored == cached || stored_at != cached_at, "{cached} in the cache, {stored} in the stores");
    Ok(stored)
}

/// The sum with the commit number of its snapshot.
fn sum_in_time(db: &Db) -> Result<(u32, u64), Error> {
    in_time(|| db.snapshot().and_then(|view| Ok((sum_in(&view)?, view.snapshot().csn.0))))
}

/// Repeats a read whose snapshot has become too old. Some tests keep snapshots so briefly that a busy machine needs several tries.
pub fn in_time<T>(read: impl Fn() -> Result<T, Error> + Copy) -> Result<T, Error> {
    let mut tries = std::iter::repeat_with(read).take(20);
    tries.find(|result| !matches!(result, Err(Error::SnapshotTooOld { .. }))).unwrap_or_else(read)
}

/// The sum of all accounts, which gets and a scan must agree on.
fn sum_in(view: &seriatim_kv::View) -> Result<u32, Error> {
    let got = (0..60).map(|key| Ok(view.get(&accounts(), &[key])?.map_or(0, |coins| u32::from(coins[0]))));
    let got = got.sum::<Result<u32, Error>>()?;
    let scanned = view.scan(&accounts(), ..)?.map(|entry| Ok(u32::from(entry?.value[0])));
    assert_eq!(scanned.sum::<Result<u32, Error>>()?, got);
    Ok(got)
}

/// The call must fail with this mismatch.
macro_rules! assert_mismatch {
    ($result:expr, $mismatch:pat) => {{
        let result = $result.map(drop);
        assert!(matches!(result.as_ref().map_err(seriatim_kv::Error::mismatch), Err(Some($mismatch))), "{result:?}");
    }};
}
pub(crate) use assert_mismatch;

/// Reads, writes and every check must fail with this mismatch.
macro_rules! assert_refused {
    ($db:expr, $mismatch:pat) => {{
        use $crate::support::accounts::{assert_mismatch, set, sum};

        let db = &$db;
        assert_mismatch!(sum(db), $mismatch);
        assert_mismatch!(set(db, 9), $mismatch);
        assert_mismatch!(db.verify(), $mismatch);
        assert_mismatch!(db.clean(&$crate::support::name("bank")), $mismatch);
    }};
}
pub(crate) use assert_refused;
