//! The form in which a process keeps an entry in memory, where each write is found without parsing.

use std::sync::Arc;
use std::{iter, slice};

use seriatim_core::{CommitNumber, WritePointer};
use smallvec::SmallVec;

use super::{COUNTER, EXPIRING, FOLD, Item, Kind, NOTE_VERSION, Write, corrupt, items};
use crate::error::Error;
use crate::replication::feed::row_hash::RowHash;
use crate::replication::setup::manifest::{Manifest, Placement};
use crate::store::is_reserved;

/// An estimate of the memory that an entry takes in the mirror besides its own bytes: its place in the queue, and the
/// bookkeeping of its allocation.
const ENTRY_OVERHEAD_BYTES: usize = 72;
/// An estimate of the memory that each write takes in the mirror's index.
const WRITE_OVERHEAD_BYTES: usize = 56;

/// The size of a write's *slot* in a [`Decoded`]. The numbers are in the processor's byte order.
///
/// ```text
/// start of the row u32 · end of the row u32 · end of the value u32 · partition u16 · tag u8 · flags u8 · hash of the row u32
/// ```
const SLOT_BYTES: usize = 20;
const HAS_VALUE: u8 = 1;
const HAS_PARTITION: u8 = 2;

/// Allocates shared bytes. Collecting them from an iterator would take seconds for megabytes in a debug build.
fn zeroed(size: usize) -> Arc<[u8]> {
    static ZEROS: [u8; 4 << 10] = [0; _];
    ZEROS.get(..size).map_or_else(|| vec![0; size].into(), Arc::from)
}

/// The bytes that a write takes in a [`Decoded`], besides its slot.
fn packed_bytes(write: &Write<'_>) -> usize {
    let own_version = if matches!(write.kind, Kind::Fold(_)) { size_of::<u64>() } else { 0 };
    own_version + write.bytes()
}

type HashedWrites<'a> = SmallVec<(Write<'a>, RowHash), 4>;

/// The writes of an entry, which still borrow its encoded bytes.
pub(crate) struct Parsed<'a> {
    csn: CommitNumber,
    tx: WritePointer,
    writes: HashedWrites<'a>,
    /// The bytes that the entry takes in a block.
    size: u32,
}

impl<'a> Parsed<'a> {
    #[inline]
    pub fn new(manifest: &Manifest, csn: CommitNumber, tx: WritePointer, bytes: &'a [u8]) -> Result<Parsed<'a>, Error> {
        let mut writes = SmallVec::new();
        for item in items(bytes)? {
            let Item { kind, row, value } = item?;
            let version = match kind {
                Kind::Message => continue,
                Kind::Fold(NOTE_VERSION) if value.is_none() => continue,
                Kind::Fold(version) => version,
                _ => tx,
            };
            let placement = Placement::of(row);
            let partition = (!is_reserved(row)).then(|| manifest.partition_at(placement));
            writes.push((Write { kind, row, version, value, partition }, placement.into()));
        }
        Parsed::of(csn, tx, writes).ok_or_else(|| corrupt(bytes))
    }

    /// Returns `None` if the writes take 4 GiB, which no transaction may write.
    #[inline]
    fn of(csn: CommitNumber, tx: WritePointer, writes: HashedWrites<'a>) -> Option<Parsed<'a>> {
        let size = SLOT_BYTES * writes.len() + writes.iter().map(|(write, _)| packed_bytes(write)).sum::<usize>();
        Some(Parsed { csn, tx, writes, size: size.try_into().ok()? })
    }

    /// Writes a slot for each write, and then each write's row and value. The row of a fold is preceded by its version.
    fn pack(&self, out: &mut [u8]) {
        let mut end = SLOT_BYTES * self.writes.len();
        for (place, (write, hash)) in self.writes.iter().enumerate() {
            let mut append = |bytes: &[u8]| {
                out[end..end + bytes.len()].copy_from_slice(bytes);
                end += bytes.len();
                end as u32
            };
            let tag = match write.kind {
                Kind::Plain | Kind::Message => 0,
                Kind::Counter => COUNTER,
                Kind::Expiring => EXPIRING,
                Kind::Fold(version) => {
                    append(&version.0.to_ne_bytes());
                    FOLD
                }
            };
            let row_end = append(write.row);
            let value_end = append(write.value.unwrap_or_default());
            let slot = &mut out[SLOT_BYTES * place..][..SLOT_BYTES];
            slot[..4].copy_from_slice(&(row_end - write.row.len() as u32).to_ne_bytes());
            slot[4..8].copy_from_slice(&row_end.to_ne_bytes());
            slot[8..12].copy_from_slice(&value_end.to_ne_bytes());
            slot[12..14].copy_from_slice(&write.partition.unwrap_or(0).to_ne_bytes());
            slot[14] = tag;
            slot[15] = write.value.map_or(0, |_| HAS_VALUE) | write.partition.map_or(0, |_| HAS_PARTITION);
            slot[16..].copy_from_slice(&hash.0.to_ne_bytes());
        }
    }
}

/// A decoded entry of the feed, without its messages. Clones share their bytes. A partition that has applied only a
/// part of a large entry records its progress as a count of the entry's [writes](Decoded::writes).
///
/// The mirror holds seconds of entries, and passes over them several times. So the entries of a batch of commits share one
/// allocation, their *block*, which the processor reads ahead by itself. The block is freed with its last entry.
#[derive(Clone)]
pub(crate) struct Decoded {
    pub csn: CommitNumber,
    pub tx: WritePointer,
    block: Arc<[u8]>,
    /// The entry's place in the block.
    start: u32,
    size: u32,
    write_count: u32,
    has_reserved_row: bool,
}

impl Decoded {
    pub fn new(manifest: &Manifest, csn: CommitNumber, tx: WritePointer, bytes: &[u8]) -> Result<Decoded, Error> {
        Ok(Decoded::alone(&Parsed::new(manifest, csn, tx, bytes)?))
    }

    fn alone(parsed: &Parsed<'_>) -> Decoded {
        Decoded::in_one_block(slice::from_ref(parsed)).next().expect("the block has one entry")
    }

    /// Packs entries that take less than 4 GiB together.
    pub fn in_one_block(all: &[Parsed<'_>]) -> impl Iterator<Item = Decoded> {
        let size = all.iter().try_fold(0, |size: u32, parsed| size.checked_add(parsed.size));
        let mut block = zeroed(size.expect("the entries of a batch are small") as usize);
        let mut unwritten = Arc::get_mut(&mut block).expect("it has no clone yet");
        for parsed in all {
            parsed.pack(unwritten.split_off_mut(..parsed.size as usize).expect("the block has room for all"));
        }
        let mut end = 0;
        all.iter().zip(iter::repeat_n(block, all.len())).map(move |(&Parsed { csn, tx, ref writes, size }, block)| {
            let has_reserved_row = writes.iter().any(|(write, _)| write.partition.is_none());
            end += size;
            Decoded { csn, tx, block, start: end - size, size, write_count: writes.len() as u32, has_reserved_row }
        })
    }

    /// Whether the entry writes some of the database's own data.
    pub fn has_reserved_row(&self) -> bool {
        self.has_reserved_row
    }

    #[inline(always)]
    fn packed(&self) -> &[u8] {
        &self.block[self.start as usize..]
    }

    /// The hashes of the rows of the entry's [writes](Decoded::writes).
    #[inline]
    pub fn hashes(&self) -> impl Iterator<Item = RowHash> + Clone {
        let (slots, _) = self.packed()[..SLOT_BYTES * self.write_count()].as_chunks::<SLOT_BYTES>();
        slots.iter().map(|&[.., a, b, c, d]| RowHash(u32::from_ne_bytes([a, b, c, d])))
    }

    pub fn write_count(&self) -> usize {
        self.write_count as usize
    }

    /// The write at this place among the entry's writes.
    #[inline(always)]
    pub fn write(&self, place: usize) -> Write<'_> {
        let packed = self.packed();
        let slot: &[u8; SLOT_BYTES] = packed[SLOT_BYTES * place..].first_chunk().expect("each write has a slot");
        let offset = |at: usize| u32::from_ne_bytes([slot[at], slot[at + 1], slot[at + 2], slot[at + 3]]) as usize;
        let [row_start, row_end, value_end] = [offset(0), offset(4), offset(8)];
        let (kind, version) = match slot[14] {
            COUNTER => (Kind::Counter, self.tx),
            EXPIRING => (Kind::Expiring, self.tx),
            FOLD => {
                let bytes = packed[..row_start].last_chunk().expect("a fold has its version");
                let version = WritePointer(u64::from_ne_bytes(*bytes));
                (Kind::Fold(version), version)
            }
            _ => (Kind::Plain, self.tx),
        };
        let flags = slot[15];
        Write {
            kind,
            row: &packed[row_start..row_end],
            version,
            value: (flags & HAS_VALUE != 0).then(|| &packed[row_end..value_end]),
            partition: (flags & HAS_PARTITION != 0).then_some(u16::from_ne_bytes([slot[12], slot[13]])),
        }
    }

    pub fn writes(&self) -> impl Iterator<Item = Write<'_>> + Clone {
        (0..self.write_count()).map(move |place| self.write(place))
    }

    /// The bytes of all rows and values, and of the version of each fold.
    pub fn written_bytes(&self) -> usize {
        self.size as usize - SLOT_BYTES * self.write_count()
    }

    /// An estimate of the memory that this entry takes in the mirror, the in-memory copy of the feed.
    pub fn bytes(&self) -> usize {
        Decoded::bytes_of(self.size as usize, self.write_count())
    }

    /// The same estimate for an entry of this length, with this many writes.
    pub fn bytes_of(entry_bytes: usize, write_count: usize) -> usize {
        ENTRY_OVERHEAD_BYTES + entry_bytes + WRITE_OVERHEAD_BYTES * write_count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TX: WritePointer = WritePointer(9);

    fn hashed<'a>(writes: &[Write<'a>]) -> HashedWrites<'a> {
        writes.iter().map(|write| (*write, RowHash::of(write.row))).collect()
    }

    impl Decoded {
        pub fn of(csn: CommitNumber, tx: WritePointer, writes: &[Write<'_>]) -> Option<Decoded> {
            Some(Decoded::alone(&Parsed::of(csn, tx, hashed(writes))?))
        }
    }

    #[test]
    fn decoded_entry_returns_the_writes_that_it_was_given() {
        let write = |kind, value, partition| Write { kind, row: b"row", version: TX, value, partition };
        let folded = WritePointer(3);
        let writes = [
            write(Kind::Plain, None, Some(0)),
            write(Kind::Plain, Some(&b""[..]), None),
            Write { version: folded, ..write(Kind::Fold(folded), Some(&b"sum"[..]), Some(300)) },
            write(Kind::Counter, Some(&b"counter"[..]), Some(1)),
            write(Kind::Expiring, Some(&b"expiring"[..]), Some(2)),
        ];
        let parts = [&writes[..], &[], &writes[2..4]];
        let parsed = parts.map(|writes| Parsed::of(CommitNumber(1), TX, hashed(writes)).unwrap());
        let entries = Vec::from_iter(Decoded::in_one_block(&parsed));
        assert_eq!(Vec::from_iter(entries.iter().map(|entry| Vec::from_iter(entry.writes()))), parts);
        assert_eq!(Vec::from_iter(entries.iter().map(Decoded::has_reserved_row)), [true, false, false]);
        assert_eq!(Vec::from_iter(entries[2].hashes()), [RowHash::of(b"row"); 2]);
    }

    #[test]
    fn mirror_holds_two_seconds_of_a_fast_load() {
        let bytes_of = |writes, value: &[u8]| {
            let write = Write { kind: Kind::Plain, row: &[1; 32], version: TX, value: Some(value), partition: Some(0) };
            Decoded::of(CommitNumber(1), TX, &vec![write; writes]).unwrap().bytes()
        };
        let mirror_bytes = crate::replication::Settings::default().mirror_bytes;
        assert!(2 * 100_000 * bytes_of(2, &[0; 8]) <= mirror_bytes);
        assert!(2 * 40_000 * bytes_of(1, &[0; 400]) <= mirror_bytes);
    }
}
