//! Answers follows from the tail or, if they start before it, from the history.

use std::io;
use std::sync::Arc;

use seriatim_core::feed::{FeedError, FeedId, FeedPage, FeedPosition, Follow, PIECE_OVERHEAD_BYTES};
use seriatim_core::{BlockRange, CommitNumber, Feeds, Full, HistoryBlock};

use super::SharedHistory;
use super::catalog::Queued;
use super::file::{HistoryFile, Scanner};

/// The most files and queued blocks that one page is made of. A page that ends early is followed by the next.
const FILES_MAX: usize = 16;
const QUEUED_MAX: usize = 256;

/// Where the answer to a follow is.
pub(crate) enum Located {
    /// The tail had the entries, or the follow is refused.
    Answered(Result<FeedPage, FeedError>),
    InHistory(HistoryRead),
}

/// The number after which a follow gets every entry of a feed whose tail starts after `tail_start`.
pub(crate) fn earliest(history: Option<&Arc<SharedHistory>>, feed: FeedId, tail_start: CommitNumber) -> CommitNumber {
    history.map_or(tail_start, |history| history.catalog().start(feed, tail_start))
}

/// Answers a follow, unless that takes a read of the history. The last commit is `csn`. Does no I/O.
pub(crate) fn locate(
    history: Option<&Arc<SharedHistory>>,
    feeds: &Feeds,
    follow: &Follow,
    csn: CommitNumber,
) -> Located {
    match (feeds.follow(follow, csn), history, follow.after) {
        (Ok(page), ..) => Located::Answered(Ok(FeedPage { start: earliest(history, follow.feed, page.start), ..page })),
        (Err(FeedError::BeforeTail { start: tail_start }), Some(shared), Some(after)) => {
            let start = earliest(history, follow.feed, tail_start.csn);
            if after.csn < start {
                return Located::Answered(Err(FeedError::BeforeTail {
                    start: FeedPosition { csn: start, ..tail_start },
                }));
            }
            match feeds.follow(&Follow { after: None, ..*follow }, csn) {
                Ok(end) => Located::InHistory(HistoryRead {
                    history: Arc::clone(shared),
                    follow: *follow,
                    after: after.csn,
                    end,
                }),
                refused => Located::Answered(refused),
            }
        }
        (refused, ..) => Located::Answered(refused),
    }
}

impl Located {
    /// The answer. It may wait for the disk.
    pub fn answer(self) -> Result<FeedPage, FeedError> {
        match self {
            Located::Answered(answer) => answer,
            Located::InHistory(read) => read.run(),
        }
    }
}

/// A follow whose entries are in the history. Any thread may run it.
#[derive(Clone)]
pub struct HistoryRead {
    history: Arc<SharedHistory>,
    follow: Follow,
    after: CommitNumber,
    /// The page of a follow at the end of the feed, from the moment of the request.
    end: FeedPage,
}

/// Why a file has not given its blocks.
enum Unread {
    /// Its entries up to this number cannot be served.
    Damaged(CommitNumber),
    /// The process lacks descriptors or memory, or a permission. The file may be intact.
    Unavailable(io::Error),
}

/// The start of the history, and the first files and queued blocks after a position, all from one moment.
struct Sources {
    start: CommitNumber,
    files: Vec<HistoryFile>,
    queued: Vec<Arc<Queued>>,
}

impl HistoryRead {
    /// Whether [`HistoryRead::run`] may wait for a disk.
    pub fn blocks(&self) -> bool {
        self.history.files.blocks()
    }

    /// Reads the page.
    ///
    /// # Errors
    /// [`FeedError::BeforeTail`] if the entries have expired meanwhile, or are damaged.
    pub fn run(&self) -> Result<FeedPage, FeedError> {
        let Sources { start, files, queued } = self.sources()?;
        let mut page = PageBuilder::new(self, start);
        for file in files {
            match page.read_file(&file) {
                Ok(()) if page.is_full => return page.finish(),
                Ok(()) => {}
                Err(Unread::Damaged(last)) => {
                    // A file that has expired since is no damage: the history then starts after it already.
                    let path = self.history.files.display(&file.id.name());
                    self.history.catalog().note_damage(self.follow.feed, last, &path);
                    return Err(self.refusal(last));
                }
                Err(Unread::Unavailable(error)) => {
                    warn!("cannot read the history file {}: {error}", self.history.files.display(&file.id.name()));
                    return Err(Full::EventRing.into());
                }
            }
        }
        for Queued { block, .. } in queued.iter().map(Arc::as_ref) {
            if !page.is_full && page.push(block).is_none() {
                return Err(self.refusal(block.range.last));
            }
        }
        page.finish()
    }

    fn sources(&self) -> Result<Sources, FeedError> {
        let (catalog, feed) = (self.history.catalog(), self.follow.feed);
        let start = catalog.start(feed, self.end.start);
        if self.after < start {
            return Err(self.refusal(start));
        }
        let files: Vec<_> = catalog.files_after(feed, self.after).take(FILES_MAX).copied().collect();
        let queued = catalog.queue.iter().filter(|queued| queued.feed == feed && self.wants(&queued.block.range));
        let queued = queued.take(if files.len() < FILES_MAX { QUEUED_MAX } else { 0 });
        Ok(Sources { start, files, queued: queued.cloned().collect() })
    }

    /// Whether the caller lacks a piece of a block. An entry's last piece always counts, so that a wrong skip is noticed.
    fn wants(&self, range: &BlockRange) -> bool {
        let is_skipped = range.after <= self.after && range.index < self.follow.skip && !range.ends_entry();
        range.last > self.after && !is_skipped
    }

    fn refusal(&self, start: CommitNumber) -> FeedError {
        FeedError::BeforeTail { start: FeedPosition { timeline: self.end.timeline, csn: start.min(self.end.start) } }
    }
}

/// Collects pieces, with the limits that the tail applies to a page.
struct PageBuilder<'a> {
    read: &'a HistoryRead,
    page: FeedPage,
    size: usize,
    is_full: bool,
}

impl<'a> PageBuilder<'a> {
    fn new(read: &'a HistoryRead, start: CommitNumber) -> PageBuilder<'a> {
        PageBuilder { read, page: FeedPage { start, ..read.end.clone() }, size: 0, is_full: false }
    }

    fn read_file(&mut self, file: &HistoryFile) -> Result<(), Unread> {
        let unread = |error: io::Error| match is_passing(&error) {
            true => Unread::Unavailable(error),
            false => Unread::Damaged(file.last),
        };
        let mut scanner = Scanner::new(&*self.read.history.files, file.id, file.bytes);
        let (mut offset, mut before) = (0, BlockRange { after: file.after, last: file.after, index: 0, count: 1 });
        while offset < file.bytes && !self.is_full {
            // Without a header the next block cannot be found, so the rest of the file is lost.
            let header = scanner.header(offset).map_err(unread)?.filter(|header| header.follows(&before));
            let header = header.ok_or(Unread::Damaged(file.last))?;
            if !header.is_seal() && self.read.wants(&header.range) {
                let block = scanner.block(offset, &header).map_err(unread)?;
                block.and_then(|block| self.push(&block)).ok_or(Unread::Damaged(header.range.last))?;
            }
            offset += header.stored_bytes();
            before = header.range;
        }
        Ok(())
    }

    /// `None` if the block cannot be decoded.
    fn push(&mut self, block: &HistoryBlock) -> Option<()> {
        for piece in block.pieces().ok()?.into_iter().filter(|piece| piece.csn > self.read.after) {
            self.size += PIECE_OVERHEAD_BYTES + piece.bytes.len() + piece.label.as_deref().map_or(0, str::len);
            let is_too_large = self.size > self.read.follow.bytes_max as usize && !self.page.pieces.is_empty();
            // An embedded sequencer may have published more since the request.
            self.is_full = is_too_large || piece.csn > self.page.last;
            if self.is_full {
                break;
            }
            self.page.pieces.push(piece);
        }
        Some(())
    }

    fn finish(mut self) -> Result<FeedPage, FeedError> {
        let (Some(first), Some(last)) = (self.page.pieces.first(), self.page.pieces.last()) else {
            return Err(self.read.refusal(self.read.end.start));
        };
        if first.index != self.read.follow.skip {
            return Err(FeedError::Pieces { tx: first.tx, staged: first.count, named: self.read.follow.skip });
        }
        if last.index + 1 < last.count {
            self.page.complete_to = CommitNumber(last.csn.0 - 1);
        } else if last.csn < self.page.last {
            self.page.complete_to = last.csn;
        }
        Ok(self.page)
    }
}

/// Whether an error says nothing about the content of a file.
fn is_passing(error: &io::Error) -> bool {
    use rustix::io::Errno;
    let passing = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::ACCESS, Errno::PERM, Errno::AGAIN];
    Errno::from_io_error(error).is_some_and(|code| passing.contains(&code))
}
