//! Reads of a database, which combine the rows in the stores with the commits that the stores still lack.
//!
//! A commit reaches the stores only some time after it is acknowledged, so a store alone cannot answer a read. Each
//! process therefore keeps the recent entries of the feed in memory, in its *mirror* (see `feed/`). A read at a
//! snapshot goes through these stages:
//!
//! 1. The mirror fetches any entries that the snapshot includes and the mirror lacks.
//! 2. The read is answered from the cache where possible. The cache has single rows, counters, and ranges that scans have read.
//! 3. The other rows are read from their partitions in the stores. Each answer says how far the partition has applied
//!    the feed.
//! 4. If the mirror has every entry between that position and the snapshot, the mirror's versions are merged into the
//!    answer.
//! 5. Otherwise the read closes the gap first. It fetches older entries into the mirror, or applies the missing entries
//!    to the store. If the store refuses them, as a full store does, the read searches the feed itself.
//!
//! Change this folder to alter how a get or a scan finds its versions, the size of a scan's pages, or what a process
//! caches. The choice of the visible version among a row's versions is in
//! `kv/src/rows/`. Fetching and keeping entries belongs to `feed/`, and checking a partition that looks wrong to
//! `applier/`.
//!
//! | file | contents |
//! |---|---|
//! | `merged.rs` | the path of a read, through all the stages above |
//! | `rounds.rs`, `merged/together.rs` | many reads of one snapshot that run side by side, and share their calls to the stores |
//! | `merged/unstored.rs` | the sums and folds of many counters whose adds are only in the mirror |
//! | `stores.rs` | the division of reads and scans among the stores |
//! | `pages.rs` | the merging of the stores' pages with each other and with the feed's versions |
//! | `gather.rs` | the reading of many readers' rows with one call to each store |
//! | `cache.rs` | the cache, which the mirror keeps up to date; its single rows, and its memory limit |
//! | `spans.rs` | the ranges of rows in the cache, which answer scans |
//! | `counters.rs`, `sums.rs` | the counters in the cache, and the latest sums of each |
//! | `catalog.rs` | a table server's copy of the kinds of all tables, which the mirror also keeps up to date |
//! | `overflow.rs` | the search of the feed for a store that lacks more entries than the mirror can hold |
//! | `overwritten.rs` | the check that a store has not overwritten the values of a snapshot |
//! | `totals.rs` | a cache of the running totals of counters |

pub(crate) mod cache;
pub(crate) mod catalog;
mod counters;
pub(crate) mod gather;
pub(crate) mod merged;
pub(crate) mod overflow;
mod overwritten;
pub(crate) mod pages;
mod rounds;
pub(crate) mod spans;
mod stores;
mod sums;
pub(crate) mod totals;

/// One page of a scan takes at most this many bytes from all partitions together, apart from a single larger value.
const SCAN_BYTES_MAX: usize = 16 << 20;
