//! One page of a pointer set: a run of chunks of 256 pointers each, in the smaller of two representations.
//!
//! A **dense** page is a bitmap of 40 bytes per chunk, and suits the pointers of a busy sequencer. A **sparse** page
//! lists pointers at 8 bytes each, and suits occasional expiries that each fall into a different chunk. A page starts
//! dense. It becomes sparse when it fills with nearly empty chunks, and dense again when it fills with well-used ones.

use std::sync::Arc;

/// Pointers in one chunk.
pub const CHUNK_POINTERS: u64 = 256;
/// Chunks in one dense page at most: the unit of copying, 1.3 kB.
const CHUNKS_MAX: usize = 32;
/// Pointers in one sparse page at most: 1 kB.
const POINTERS_MAX: usize = 128;

/// The bits of one chunk: bit `i` of word `w` stands for the chunk's pointer `64 * w + i`.
pub type ChunkWords = [u64; 4];

/// The first pointer of the chunk with this number; chunks are numbered from the start of the pointer space.
#[inline]
pub fn chunk_start(chunk: u64) -> u64 {
    chunk * CHUNK_POINTERS
}

/// The numbers of the bits that are set in a word, ascending.
#[inline]
pub fn bits(mut word: u64) -> impl Iterator<Item = u64> {
    std::iter::from_fn(move || {
        (word != 0).then(|| {
            let bit = u64::from(word.trailing_zeros());
            word &= word - 1;
            bit
        })
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Chunk {
    pub number: u64,
    pub words: ChunkWords,
}

impl Chunk {
    /// Its pointers, ascending.
    #[inline]
    pub fn pointers(self) -> impl Iterator<Item = u64> {
        let start = chunk_start(self.number);
        let words = self.words.into_iter().enumerate();
        words.flat_map(move |(index, word)| bits(word).map(move |bit| start + 64 * index as u64 + bit))
    }
}

/// Word and bit of a pointer in its chunk.
#[inline]
pub(crate) fn place(pointer: u64) -> (usize, u64) {
    let within = pointer % CHUNK_POINTERS;
    ((within / 64) as usize, 1 << (within % 64))
}

/// The contents of a page: sorted and never empty. One allocation, shared by clones and copied on write.
#[derive(Clone, Debug)]
enum Content {
    /// Chunks, none of them empty.
    Dense(Arc<[Chunk]>),
    /// Pointers.
    Sparse(Arc<[u64]>),
}

/// A copy-on-write page.
#[derive(Clone, Debug)]
pub(crate) struct Page {
    /// Number of the first chunk, kept here so that a search reads one array.
    pub first: u64,
    content: Content,
}

impl Page {
    pub fn of_chunk(chunk: Chunk) -> Page {
        Page { first: chunk.number, content: Content::Dense(Arc::new([chunk])) }
    }

    fn of_content(content: Content) -> Page {
        let first = match &content {
            Content::Dense(chunks) => chunks[0].number,
            Content::Sparse(pointers) => pointers[0] / CHUNK_POINTERS,
        };
        Page { first, content }
    }

    /// True if the two are the same memory, and so have the same content.
    pub fn is_shared_with(&self, other: &Page) -> bool {
        match (&self.content, &other.content) {
            (Content::Dense(mine), Content::Dense(theirs)) => Arc::ptr_eq(mine, theirs),
            (Content::Sparse(mine), Content::Sparse(theirs)) => Arc::ptr_eq(mine, theirs),
            _ => false,
        }
    }

    pub fn first_pointer(&self) -> Option<u64> {
        match &self.content {
            Content::Dense(chunks) => {
                let (at, word) = chunks.first()?.words.iter().enumerate().find(|(_, word)| **word != 0)?;
                Some(chunk_start(self.first) + 64 * at as u64 + u64::from(word.trailing_zeros()))
            }
            Content::Sparse(pointers) => pointers.first().copied(),
        }
    }

    /// Number of the last chunk.
    pub fn last(&self) -> u64 {
        match &self.content {
            Content::Dense(chunks) => chunks.last().map(|chunk| chunk.number),
            Content::Sparse(pointers) => pointers.last().map(|pointer| pointer / CHUNK_POINTERS),
        }
        .expect("a page is never empty")
    }

    pub fn contains(&self, pointer: u64) -> bool {
        match &self.content {
            Content::Dense(chunks) => {
                let (word, bit) = place(pointer);
                find(chunks, pointer / CHUNK_POINTERS).is_ok_and(|at| chunks[at].words[word] & bit != 0)
            }
            Content::Sparse(pointers) => pointers.binary_search(&pointer).is_ok(),
        }
    }

    /// The bits of a chunk; all zero if it holds no member.
    pub fn words(&self, number: u64) -> ChunkWords {
        match &self.content {
            Content::Dense(chunks) => find(chunks, number).map_or([0; 4], |at| chunks[at].words),
            Content::Sparse(pointers) => {
                let (from, to) = range(pointers, number);
                words_of(&pointers[from..to])
            }
        }
    }

    /// The chunks, ascending.
    #[inline]
    pub fn chunks(&self) -> Chunks<'_> {
        Chunks { content: &self.content, at: 0 }
    }

    /// Removes sorted pointers and calls `removed` with each one found. Returns true if the page shrank.
    pub fn remove(&mut self, ascending: &[u64], mut removed: impl FnMut(u64)) -> bool {
        let is_shorter = match &mut self.content {
            Content::Dense(shared) => {
                let chunks = Arc::make_mut(shared);
                let (mut at, mut is_shorter) = (0, false);
                for pointer in ascending {
                    let number = pointer / CHUNK_POINTERS;
                    at += chunks[at..].iter().take_while(|chunk| chunk.number < number).count();
                    let (word, bit) = place(*pointer);
                    match chunks.get_mut(at) {
                        Some(chunk) if chunk.number == number && chunk.words[word] & bit != 0 => {
                            chunk.words[word] &= !bit;
                            is_shorter |= chunk.words == [0; 4];
                            removed(*pointer);
                        }
                        _ => {}
                    }
                }
                if is_shorter {
                    *shared = shared.iter().filter(|chunk| chunk.words != [0; 4]).copied().collect();
                }
                is_shorter
            }
            Content::Sparse(pointers) => {
                let is_removed = |pointer: &u64| ascending.binary_search(pointer).is_ok();
                let is_shorter = pointers.iter().any(is_removed);
                if is_shorter {
                    pointers.iter().copied().filter(is_removed).for_each(&mut removed);
                    *pointers = pointers.iter().copied().filter(|pointer| !is_removed(pointer)).collect();
                }
                is_shorter
            }
        };
        self.update_first();
        is_shorter
    }

    /// True if nothing is left. The caller must then drop the page.
    pub fn is_empty(&self) -> bool {
        self.content.len() == 0
    }

    /// Changes the bits of a chunk. Returns the result of `change` and, if this page overflowed, the page to insert
    /// after it.
    pub fn change<R>(&mut self, number: u64, change: impl FnOnce(&mut ChunkWords) -> R) -> (R, Option<Page>) {
        if let Content::Dense(chunks) = &self.content
            && chunks.len() >= CHUNKS_MAX
            && find(chunks, number).is_err()
        {
            // The page is full: make it sparse if possible. Otherwise an append starts a new page, and an insert splits
            // it below.
            if !self.become_sparse() && number > self.last() {
                let mut words = [0; 4];
                let answer = change(&mut words);
                return (answer, (words != [0; 4]).then(|| Page::of_chunk(Chunk { number, words })));
            }
        }
        let answer = match &mut self.content {
            Content::Dense(chunks) => match find(chunks, number) {
                Ok(at) => {
                    let chunk = &mut Arc::make_mut(chunks)[at];
                    let answer = change(&mut chunk.words);
                    if chunk.words == [0; 4] {
                        *chunks = [&chunks[..at], &chunks[at + 1..]].concat().into();
                    }
                    answer
                }
                Err(at) => {
                    let mut words = [0; 4];
                    let answer = change(&mut words);
                    if words != [0; 4] {
                        *chunks = [&chunks[..at], &[Chunk { number, words }], &chunks[at..]].concat().into();
                    }
                    answer
                }
            },
            Content::Sparse(pointers) => {
                let (from, to) = range(pointers, number);
                let mut words = words_of(&pointers[from..to]);
                let answer = change(&mut words);
                let changed: Vec<u64> = Chunk { number, words }.pointers().collect();
                *pointers = [&pointers[..from], &changed, &pointers[to..]].concat().into();
                answer
            }
        };
        self.update_first();
        (answer, self.split(number))
    }

    /// Splits an oversized page so that ascending inserts from `number` on leave a full page behind.
    fn split(&mut self, number: u64) -> Option<Page> {
        let upper = match &mut self.content {
            Content::Dense(chunks) if chunks.len() > CHUNKS_MAX => {
                let at = chunks.partition_point(|chunk| chunk.number <= number).clamp(CHUNKS_MAX / 2, CHUNKS_MAX);
                let (lower, upper) = chunks.split_at(at);
                let (lower, upper) = (lower.into(), upper.into());
                *chunks = lower;
                Content::Dense(upper)
            }
            Content::Sparse(pointers) if pointers.len() > POINTERS_MAX => {
                let chunks: Vec<Chunk> = self.chunks().collect();
                if chunks.len() <= CHUNKS_MAX {
                    self.content = Content::Dense(chunks.into());
                    return None;
                }
                let Content::Sparse(pointers) = &mut self.content else { unreachable!("matched as sparse above") };
                let wanted = pointers.partition_point(|at| at / CHUNK_POINTERS <= number);
                let wanted = wanted.clamp(POINTERS_MAX / 2, POINTERS_MAX);
                // Split at a chunk boundary: a chunk never spans pages. There are over 32 chunks of at most 256
                // pointers.
                let (from, to) = range(pointers, pointers[wanted] / CHUNK_POINTERS);
                let at = if from > 0 { from } else { to };
                let (lower, upper) = pointers.split_at(at);
                let (lower, upper) = (lower.into(), upper.into());
                *pointers = lower;
                Content::Sparse(upper)
            }
            _ => return None,
        };
        Some(Page::of_content(upper))
    }

    /// Makes a dense page sparse where that is shorter by half.
    fn become_sparse(&mut self) -> bool {
        let Content::Dense(chunks) = &self.content else { return true };
        let count: u32 = chunks.iter().flat_map(|chunk| chunk.words).map(u64::count_ones).sum();
        let is_thin = count as usize <= 2 * chunks.len();
        if is_thin {
            let pointers = chunks.iter().copied().flat_map(Chunk::pointers).collect();
            self.content = Content::Sparse(pointers);
        }
        is_thin
    }

    /// Merges the next page into this one if together they fill at most half a page.
    pub fn merge(&mut self, next: &Page) -> bool {
        self.content = match (&self.content, &next.content) {
            (Content::Sparse(mine), Content::Sparse(theirs)) if mine.len() + theirs.len() <= POINTERS_MAX / 2 => {
                Content::Sparse([&mine[..], &theirs[..]].concat().into())
            }
            (Content::Sparse(_), Content::Sparse(_)) => return false,
            // A sparse page has at most one chunk for each pointer.
            (mine, theirs) if mine.len() + theirs.len() <= CHUNKS_MAX / 2 => {
                Content::Dense(self.chunks().chain(next.chunks()).collect())
            }
            _ => return false,
        };
        true
    }

    /// Checks the page's invariants.
    #[cfg(test)]
    pub fn is_sound(&self) -> bool {
        let is_short = match &self.content {
            Content::Dense(chunks) => chunks.len() <= CHUNKS_MAX,
            Content::Sparse(pointers) => pointers.len() <= POINTERS_MAX + CHUNK_POINTERS as usize,
        };
        let numbers: Vec<u64> = self.chunks().map(|chunk| chunk.number).collect();
        let is_full = self.chunks().all(|chunk| chunk.words != [0; 4]);
        is_short && is_full && numbers.is_sorted_by(|a, b| a < b) && numbers.first() == Some(&self.first)
    }

    #[cfg(test)]
    pub fn is_sparse(&self) -> bool {
        matches!(self.content, Content::Sparse(_))
    }

    /// Updates [`Page::first`] after a change, unless the page is empty.
    fn update_first(&mut self) {
        let first = match &self.content {
            Content::Dense(chunks) => chunks.first().map(|chunk| chunk.number),
            Content::Sparse(pointers) => pointers.first().map(|pointer| pointer / CHUNK_POINTERS),
        };
        self.first = first.unwrap_or(self.first);
    }
}

/// The chunks of a page, ascending.
#[derive(Clone)]
pub(crate) struct Chunks<'a> {
    content: &'a Content,
    /// Index of the next chunk or, in a sparse page, of that chunk's first pointer.
    at: usize,
}

impl Iterator for Chunks<'_> {
    type Item = Chunk;

    #[inline]
    fn next(&mut self) -> Option<Chunk> {
        match self.content {
            Content::Dense(chunks) => {
                let chunk = chunks.get(self.at).copied()?;
                self.at += 1;
                Some(chunk)
            }
            Content::Sparse(pointers) => {
                let number = pointers.get(self.at)? / CHUNK_POINTERS;
                let mut words = [0; 4];
                while let Some(pointer) = pointers.get(self.at).filter(|at| **at / CHUNK_POINTERS == number) {
                    let (word, bit) = place(*pointer);
                    words[word] |= bit;
                    self.at += 1;
                }
                Some(Chunk { number, words })
            }
        }
    }
}

fn find(chunks: &[Chunk], number: u64) -> Result<usize, usize> {
    chunks.binary_search_by_key(&number, |chunk| chunk.number)
}

/// The index range of a chunk's pointers.
fn range(pointers: &[u64], number: u64) -> (usize, usize) {
    let from = pointers.partition_point(|pointer| pointer / CHUNK_POINTERS < number);
    let count = pointers[from..].iter().take_while(|pointer| **pointer / CHUNK_POINTERS == number).count();
    (from, from + count)
}

impl Content {
    /// Chunks of a dense page, pointers of a sparse one.
    fn len(&self) -> usize {
        match self {
            Content::Dense(chunks) => chunks.len(),
            Content::Sparse(pointers) => pointers.len(),
        }
    }
}

/// The bits of pointers of one chunk.
fn words_of(pointers: &[u64]) -> ChunkWords {
    let mut words = [0; 4];
    for pointer in pointers {
        let (word, bit) = place(*pointer);
        words[word] |= bit;
    }
    words
}
