//! Fills a member's history from those of the other members.
//!
//! A member that is new, or far behind, gets the state as an image, and so lacks the entries before the image's tails. A damaged
//! file leaves the same kind of gap. Such a member asks the others for the blocks before the start of its history, newest first, and
//! stores each of their files once it has all of it. So its history only ever grows at the front, and has no gap at any moment.
//!
//! Any member may answer, because histories have only committed entries. Messages may be lost or repeated: a request names the
//! place before which it wants blocks, and a reply counts only if it names the current place.
//!
//! | bytes | message | fields, little-endian |
//! |---|---|---|
//! | 72, 16 | request | the place: feed u64, entry u64, piece u32 |
//! | 72, 17 | reply | the place; u8, 1 if the first block starts a file; then for each block, oldest first: time, entry before it and its last entry, u64 each; index, count and length, u32 each; payload |

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use seriatim_core::feed::FeedId;
use seriatim_core::{BlockRange, CommitNumber, Feeds, HistoryBlock, SequencerTime};
use seriatim_quorum::raft::MemberId;

use super::SharedHistory;
use super::catalog::Older;
use super::file::{Header, Scanner};

/// The first byte of these messages. Raft's have another.
const MARK: u8 = 72;
const REQUEST: u8 = 16;
const REPLY: u8 = 17;

/// A reply ends once it has this many bytes, and the next request follows after a pause. Together they allow about 50 MB a second,
/// which leaves the network and the disks to the commits.
const REPLY_BYTES: usize = 1 << 20;
const PAUSE: Duration = Duration::from_millis(20);
/// The wait for a reply, after which the next member is asked.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two looks for a gap, and after no member has had anything for one.
const LOOK_EVERY: Duration = Duration::from_millis(500);
const REST: Duration = Duration::from_secs(30);
/// The requests of other members that are answered at once.
const ANSWERS_MAX: usize = 2;

/// The blocks of a feed before a piece of an entry are wanted. With [`WHOLE_ENTRY`], all of that entry is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Place {
    feed: FeedId,
    entry: CommitNumber,
    piece: u32,
}

const WHOLE_ENTRY: u32 = u32::MAX;

impl Place {
    /// The place at which a block starts.
    fn of(feed: FeedId, range: &BlockRange) -> Place {
        match range.index {
            0 => Place { feed, entry: range.after, piece: WHOLE_ENTRY },
            piece => Place { feed, entry: range.last, piece },
        }
    }

    /// The place at which a block ends.
    fn after(feed: FeedId, range: &BlockRange) -> Place {
        Place { feed, entry: range.last, piece: if range.ends_entry() { WHOLE_ENTRY } else { range.index + 1 } }
    }

    fn message(self, kind: u8) -> Vec<u8> {
        [&[MARK, kind][..], &self.feed.0.to_le_bytes(), &self.entry.0.to_le_bytes(), &self.piece.to_le_bytes()].concat()
    }
}

/// A file that is being fetched.
struct Fetch {
    /// What has arrived. It starts at `place`.
    older: Older,
    place: Place,
    /// The last entry that this history lacks. The source's files may have other boundaries, so one of them may not reach it.
    lacking: CommitNumber,
    /// The members that have not been asked in vain.
    sources: Vec<MemberId>,
    /// When the first of them is asked, or given up if `is_asked`.
    due: Duration,
    is_asked: bool,
}

/// One member's side of the transfers.
#[derive(Default)]
pub(crate) struct Transfers {
    fetch: Option<Fetch>,
    look_due: Duration,
    /// The feeds for which no member had anything, and when that is tried again.
    resting: BTreeMap<FeedId, Duration>,
    answers: Vec<(MemberId, JoinHandle<Vec<u8>>)>,
    outgoing: Vec<(MemberId, Vec<u8>)>,
}

impl Transfers {
    /// Whether a message between members is for [`Transfers::receive`].
    pub fn takes(message: &[u8]) -> bool {
        message.first() == Some(&MARK)
    }

    /// Takes a message. A malformed one is dropped.
    pub fn receive(&mut self, history: &Arc<SharedHistory>, from: MemberId, mut message: &[u8], now: Duration) {
        let rest = &mut message;
        let (Some([_, kind]), Some(place)) = (take::<2>(rest), take_place(rest)) else { return };
        if kind == REQUEST {
            self.start_answer(history, from, place);
        } else if let Some(fetch) =
            self.fetch.as_mut().filter(|fetch| kind == REPLY && fetch.is_asked && fetch.place == place)
        {
            match take_reply(rest, place) {
                Some((starts_file, blocks)) if !blocks.is_empty() => {
                    fetch.prepend(blocks, now);
                    if let Some(whole) = self.fetch.take_if(|fetch| starts_file && fetch.extends_history()) {
                        history.catalog().older = Some(Arc::new(whole.older));
                        history.has_work.notify_one();
                        self.look_due = now + PAUSE;
                    }
                }
                _ if fetch.sources.first() == Some(&from) => fetch.due = now,
                _ => {}
            }
        }
    }

    /// Whether [`Transfers::advance`] has anything to do.
    #[inline]
    pub fn is_due(&self, now: Duration) -> bool {
        let due = self.fetch.as_ref().map_or(self.look_due, |fetch| fetch.due);
        due <= now || !self.answers.is_empty() || !self.outgoing.is_empty()
    }

    /// Returns the messages that are due. `sources` are the other members that know these messages.
    pub fn advance(
        &mut self,
        history: &SharedHistory,
        feeds: &Feeds,
        sources: &[MemberId],
        now: Duration,
    ) -> Vec<(MemberId, Vec<u8>)> {
        for (to, thread) in self.answers.extract_if(.., |(_, thread)| thread.is_finished()) {
            self.outgoing.extend(thread.join().ok().map(|reply| (to, reply)));
        }
        if self.fetch.is_none() && self.look_due <= now {
            self.look_due = now + LOOK_EVERY;
            self.resting.retain(|_, until| now < *until);
            self.fetch = self.find_gap(history, feeds, sources, now);
        }
        if let Some(fetch) = self.fetch.as_mut().filter(|fetch| fetch.due <= now) {
            if fetch.is_asked {
                fetch.sources.remove(0);
            }
            if let Some(source) = fetch.sources.first() {
                self.outgoing.push((*source, fetch.place.message(REQUEST)));
                fetch.is_asked = true;
                fetch.due = now + TIMEOUT;
            } else {
                self.resting.insert(fetch.place.feed, now + REST);
                self.fetch = None;
            }
        }
        std::mem::take(&mut self.outgoing)
    }

    fn find_gap(
        &mut self,
        history: &SharedHistory,
        feeds: &Feeds,
        sources: &[MemberId],
        now: Duration,
    ) -> Option<Fetch> {
        let mut catalog = history.catalog();
        if catalog.older.is_some() {
            // The writer has not stored the last file yet.
            self.look_due = now + PAUSE;
            return None;
        }
        let ids = feeds.ids().filter(|feed| !sources.is_empty() && !self.resting.contains_key(feed));
        ids.filter_map(|feed| feeds.list(Some(feed), 0).pop()).find_map(|info| {
            let (lacking, entry) = catalog.wanted(info.feed, info.start)?.into_inner();
            let place = Place { feed: info.feed, entry, piece: WHOLE_ENTRY };
            let older = Older { feed: info.feed, timeline: info.timeline, blocks: VecDeque::new() };
            Some(Fetch { older, place, lacking, sources: sources.to_vec(), due: now, is_asked: false })
        })
    }

    fn start_answer(&mut self, history: &Arc<SharedHistory>, to: MemberId, place: Place) {
        if !history.files.blocks() {
            return self.outgoing.push((to, answer(history, place)));
        }
        // Without an answer the other member asks somebody else.
        if self.answers.len() < ANSWERS_MAX {
            let history = Arc::clone(history);
            let started = thread::Builder::new().name("history".to_owned()).spawn(move || answer(&history, place));
            self.answers.extend(started.ok().map(|thread| (to, thread)));
        }
    }
}

impl Fetch {
    fn extends_history(&self) -> bool {
        self.place.piece == WHOLE_ENTRY && self.place.entry < self.lacking
    }

    fn prepend(&mut self, blocks: Vec<(SequencerTime, HistoryBlock)>, now: Duration) {
        for (time, block) in blocks.into_iter().rev() {
            self.place = Place::of(self.place.feed, &block.range);
            self.older.blocks.push_front((time, block));
        }
        self.is_asked = false;
        self.due = now + PAUSE;
    }
}

/// The reply to a request. It has no block if this member lacks them, or cannot read them.
fn answer(history: &SharedHistory, place: Place) -> Vec<u8> {
    let (starts_file, blocks) = blocks_before(history, place).ok().flatten().unwrap_or_default();
    let mut reply = place.message(REPLY);
    reply.push(starts_file.into());
    for (time, HistoryBlock { range, payload }) in blocks {
        reply.extend([time.0, range.after.0, range.last.0].into_iter().flat_map(u64::to_le_bytes));
        reply.extend([range.index, range.count, payload.len() as u32].into_iter().flat_map(u32::to_le_bytes));
        reply.extend(payload);
    }
    reply
}

/// Whether the first block starts a file, and the blocks, oldest first.
type Blocks = (bool, Vec<(SequencerTime, HistoryBlock)>);

fn blocks_before(history: &SharedHistory, place: Place) -> io::Result<Option<Blocks>> {
    let Some((file, start)) = history.catalog().file_with(place.feed, place.entry) else { return Ok(None) };
    let mut scanner = Scanner::new(&*history.files, file.id, file.bytes);
    let is_wanted = |Header { range, .. }: &Header| {
        range.after >= start && range.after < place.entry && (range.last != place.entry || range.index < place.piece)
    };
    let mut wanted = scanner.headers()?;
    wanted.retain(|(_, header)| !header.is_seal() && is_wanted(header));
    let (mut blocks, mut bytes) = (Vec::new(), 0);
    while bytes < REPLY_BYTES
        && let Some((offset, header)) = wanted.pop()
    {
        // The other member's history may start within a block of this one.
        let block = scanner.block(offset, &header)?.and_then(|block| match block.range.last > place.entry {
            true => block.up_to(place.entry).ok()?,
            false => Some(block),
        });
        let Some(block) = block else {
            history.catalog().note_damage(place.feed, header.range.last, &history.files.display(&file.id.name()));
            return Ok(None);
        };
        bytes += block.payload.len();
        blocks.push((header.time, block));
    }
    blocks.reverse();
    Ok(Some((wanted.is_empty(), blocks)))
}

/// `None` unless the blocks follow each other, and end at the place.
fn take_reply(rest: &mut &[u8], place: Place) -> Option<Blocks> {
    let ([starts_file], mut blocks, mut end) = (take(rest)?, Vec::new(), None);
    while !rest.is_empty() {
        let (time, after, last) = (take_u64(rest)?, take_u64(rest)?, take_u64(rest)?);
        let (index, count, len) = (take_u32(rest)?, take_u32(rest)?, take_u32(rest)?);
        let range = BlockRange { after: CommitNumber(after), last: CommitNumber(last), index, count };
        if after >= last || index >= count || len == 0 || end.is_some_and(|end| end != Place::of(place.feed, &range)) {
            return None;
        }
        end = Some(Place::after(place.feed, &range));
        blocks.push((SequencerTime(time), HistoryBlock { range, payload: rest.split_off(..len as usize)?.to_vec() }));
    }
    (end == Some(place)).then_some((starts_file == 1, blocks))
}

fn take_place(rest: &mut &[u8]) -> Option<Place> {
    Some(Place { feed: FeedId(take_u64(rest)?), entry: CommitNumber(take_u64(rest)?), piece: take_u32(rest)? })
}

fn take_u64(rest: &mut &[u8]) -> Option<u64> {
    take(rest).map(u64::from_le_bytes)
}

fn take_u32(rest: &mut &[u8]) -> Option<u32> {
    take(rest).map(u32::from_le_bytes)
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}
