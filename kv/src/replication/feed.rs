//! The feed as one process sees it: the format of its entries, and the *mirror* that keeps the recent entries in
//! memory.
//!
//! A commit to a database sends its writes to the sequencer, which appends them to the database's *feed* as one
//! *entry*. The stores receive these writes only later. A reader must see every commit in its snapshot at once, so each
//! process keeps its own copy of the recent entries, called the mirror.
//!
//! Before a read, [`Replicator::cover`](super::Replicator::cover) checks that the mirror has every entry of the read's
//! snapshot. If entries are missing, it asks the sequencer for them with a *follow* request, decodes them, and appends
//! them to the mirror. The process's own commits enter the mirror without a request. The read then searches the mirror
//! for the versions of its rows. The mirror drops an entry soon after all stores have applied it, or earlier if the
//! mirror's memory is full.
//!
//! A restore of the sequencer undoes the last commits and uses their commit numbers again. It therefore starts a new
//! *timeline* of the feed. The mirror holds entries of one timeline only, and starts empty when the timeline changes.
//!
//! Change this folder to alter the bytes of an entry, when and how a process fetches entries, or how long it keeps
//! them. Merging the mirror with the stores, and the row cache, belong to `reads/`. Copying entries to the stores
//! belongs to `applier/`. The public API with which an application consumes the feed is in `follower.rs`, beside this
//! folder.
//!
//! | file | contents |
//! |---|---|
//! | `entry.rs` | encoding and decoding an entry, and joining the pieces of a large entry |
//! | `entry/decoded.rs` | the form of an entry in memory |
//! | `follow.rs` | the requests to the sequencer that fill the mirror |
//! | `hashed_queue.rs`, `row_hash.rs` | the queue with an index in which writes and cached counters are found, and its hash |
//! | `holdback.rs` | which entries wait in the mirror, so that a store can later take them as overwrites |
//! | `loss.rs` | the entry which says that an operator has accepted the loss of rows |
//! | `mirror.rs` | the mirror's state: which entries it has, its memory limit, and when it drops entries |
//! | `recent.rs` | the queue of entries inside the mirror, and the search for a row's versions in that queue |

pub(crate) mod entry;
pub(crate) mod follow;
pub(crate) mod hashed_queue;
pub(crate) mod holdback;
pub(crate) mod loss;
pub(crate) mod mirror;
pub(crate) mod recent;
pub(crate) mod row_hash;
