//! Images: the serialized published state. Recovery loads an image and replays the log after it.
//!
//! Writes the lowest version that can hold the state: 3; 4, which ends with the feeds
//! (`feeds/image.rs`); or 5, which adds how they rely on their histories. Also reads version 2, which has no batches, and version 1, which also lacks checkpoints, stores
//! and the write deadlines of invalid transactions. Varints are as in [`crate::event`]; a list is its length followed
//! by its items. Invalid transactions are sorted and delta-encoded, about 4 bytes each; the pointers that snapshots
//! exclude are derived from them.
//!
//! The conflict index is not part of the image, because it may be ahead of the durable state. Recovery starts every
//! bucket at the image's commit number and replays later commits. A transaction with an older snapshot is refused as
//! too old, so no update is lost.

use crate::encoding::{EventError, put_name, put_varint, take_byte, take_name, take_varint};
use crate::event::take_pointer;
use crate::invalid::{InvalidTransaction, Invalids, WRITES_WITHOUT_DEADLINE_MS};
use crate::pointer::{CommitNumber, SequencerTime, WritePointer};
use crate::pointer_page::{CHUNK_POINTERS, ChunkWords};
use crate::pointer_set::PointerSet;
use crate::published::{Batches, FeedState, Owners, Published};
use crate::store::RegisteredStore;
use crate::transaction::{Kind, OpenTransaction};

/// First byte of an image.
const VERSION: u8 = 5;
const VERSION_WITHOUT_HISTORY: u8 = 4;
const VERSION_WITHOUT_FEEDS: u8 = 3;

const FLAG_LONG: u8 = 1;
const FLAG_DEFERRED: u8 = 2;
const FLAG_DETACHED: u8 = 4;
const FLAG_REFUSED: u8 = 8;

/// An error in decoding an image. A checksum covers the bytes, so the cause is a newer writer or a bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ImageError {
    /// Written by a newer version.
    #[error("image version {0} is not known to this version, which reads 1 to {VERSION}")]
    Version(u8),
    /// A field cannot be decoded.
    #[error("image is malformed: {0}")]
    Malformed(#[from] EventError),
    /// The image has trailing bytes.
    #[error("image has {0} trailing bytes")]
    TooLong(usize),
}

impl Published {
    /// Serializes the state. Equal states give equal bytes regardless of their history, so members can compare images.
    pub fn save_image(&self) -> Vec<u8> {
        let mut out =
            Vec::with_capacity(4096 + 12 * self.outcomes.len() + 24 * self.open.len() + self.feeds().size() as usize);
        let version = match self.feeds() {
            feeds if feeds.is_empty() => VERSION_WITHOUT_FEEDS,
            feeds if feeds.relies_on_history() => VERSION,
            _ => VERSION_WITHOUT_HISTORY,
        };
        out.push(version);
        for number in [
            self.boot,
            self.read_pointer.0,
            self.csn.0,
            self.window_end.0,
            self.floor.0,
            self.time.0,
            self.stopped_at.map_or(0, |next| next.0),
            self.known_to,
            self.named_to,
            self.invalid.set().version,
        ] {
            put_varint(&mut out, number);
        }
        put_pairs(&mut out, self.jumps.iter().copied());
        put_set(&mut out, &self.in_progress.to_set());
        put_varint(&mut out, self.invalid.intervals().len() as u64);
        for (first, end, until) in self.invalid.intervals() {
            [first, end, until.0].into_iter().for_each(|number| put_varint(&mut out, number));
        }
        put_varint(&mut out, self.invalid.transactions());
        self.invalid.words().fold((0, 0), |before, kept| put_invalid(&mut out, before, kept));
        put_varint(&mut out, self.open.len() as u64);
        let mut by_pointer: Vec<_> = self.open.iter().collect();
        by_pointer.sort_unstable_by_key(|open| open.tx);
        for open in by_pointer {
            let flags = [
                (open.kind == Kind::Long, FLAG_LONG),
                (open.deferred, FLAG_DEFERRED),
                (open.detached, FLAG_DETACHED),
                (open.refused, FLAG_REFUSED),
            ];
            out.push(flags.iter().filter(|(set, _)| *set).map(|(_, flag)| flag).sum());
            for number in [open.tx.0, open.deadline.0, open.snapshot.0, open.settled.0] {
                put_varint(&mut out, number);
            }
        }
        put_pairs(&mut out, self.outcomes.words());
        let mut further: Vec<_> = self.checkpoints.iter().chain(self.invalid.all_checkpoints()).collect();
        further.sort_unstable_by_key(|(tx, _)| *tx);
        put_varint(&mut out, further.len() as u64);
        for (tx, pointers) in further {
            put_varint(&mut out, *tx);
            put_varint(&mut out, pointers.len() as u64);
            pointers.iter().for_each(|pointer| put_varint(&mut out, pointer.0 - tx));
        }
        let (owner_entries, owner_entries_len) = self.encode_owners();
        put_varint(&mut out, (owner_entries_len + self.stores.bookmarks().len() + self.stores.len()) as u64);
        out.extend(owner_entries);
        for (name, store) in self.stores.bookmarks().chain(self.stores.iter()) {
            put_name(&mut out, name);
            for number in [store.bound.0, store.registered_ms, store.acknowledged_ms] {
                put_varint(&mut out, number);
            }
        }
        self.batches.encode(&mut out);
        if !self.feeds().is_empty() {
            self.feeds.encode(&mut out);
        }
        if version == VERSION {
            self.feeds().encode_history(&mut out);
        }
        out
    }

    /// Reads an image, keeping at least `outcomes_max` outcomes.
    ///
    /// # Errors
    /// If the bytes are not an image of a version up to this one.
    pub fn load_image(bytes: &[u8], outcomes_max: usize) -> Result<Published, ImageError> {
        let rest = &mut &bytes[..];
        let version = rest.split_off_first().copied().unwrap_or(0);
        if !(1..=VERSION).contains(&version) {
            return Err(ImageError::Version(version));
        }
        let mut state = Published::new(outcomes_max);
        state.boot = take_varint(rest)?;
        state.read_pointer = take_pointer(rest)?;
        state.csn = CommitNumber(take_varint(rest)?);
        state.window_end = take_pointer(rest)?;
        state.floor = take_pointer(rest)?;
        state.time = SequencerTime(take_varint(rest)?);
        state.stopped_at = Some(take_pointer(rest)?).filter(|next| next.0 != 0);
        state.known_to = take_pointer(rest)?.0;
        state.named_to = take_pointer(rest)?.0;
        let invalid_version = take_varint(rest)?;
        let mut before = 0;
        take_pairs(rest, |old_end, new_start| {
            if !(before..=new_start).contains(&old_end) {
                return Err(EventError::OutOfRange);
            }
            before = in_range(new_start)?;
            state.jumps.push_back((old_end, new_start));
            Ok(())
        })?;
        state.in_progress = take_set(rest)?.into();
        state.invalid = Invalids::load(invalid_version);
        match version {
            1 => state.take_invalid_of_version_1(rest)?,
            _ => state.take_invalid(rest)?,
        }
        for _ in 0..take_varint(rest)? {
            let flags = take_byte(rest)?;
            let is_new = state.open.insert(OpenTransaction {
                tx: take_pointer(rest)?,
                kind: if flags & FLAG_LONG != 0 { Kind::Long } else { Kind::Short },
                deferred: flags & FLAG_DEFERRED != 0,
                detached: flags & FLAG_DETACHED != 0,
                refused: flags & FLAG_REFUSED != 0,
                checkpoints: 0,
                deadline: SequencerTime(take_varint(rest)?),
                snapshot: CommitNumber(take_varint(rest)?),
                settled: take_pointer(rest)?,
            });
            if !is_new {
                return Err(EventError::OutOfRange.into());
            }
        }
        take_pairs(rest, |tx, word| {
            if word > crate::outcomes::WORD_MAX {
                return Err(EventError::OutOfRange);
            }
            state.outcomes.push(in_range(tx)?, word);
            Ok(())
        })?;
        state.outcomes.find_intervals();
        if version >= 2 {
            state.take_checkpoints(rest)?;
            let mut owner_notes = Vec::new();
            for _ in 0..take_varint(rest)? {
                let name = take_name(rest)?;
                let (bound, registered_ms) = (take_pointer(rest)?, take_varint(rest)?);
                let acknowledged_ms = take_varint(rest)?;
                let entry = RegisteredStore { bound, registered_ms, acknowledged_ms };
                if !Owners::collect_entry(&name, &entry, &mut owner_notes) {
                    state.stores.insert(name, entry);
                }
            }
            state.owners = Owners::of_notes(&owner_notes).ok_or(EventError::OutOfRange)?;
        }
        if version >= 3 {
            state.batches = Batches::decode(rest)?;
        }
        if version >= 4 {
            state.feeds = FeedState::decode(rest)?;
        }
        if version >= 5 {
            state.feeds.decode_history(rest)?;
        }
        if rest.is_empty() { Ok(state) } else { Err(ImageError::TooLong(rest.len())) }
    }

    fn take_invalid(&mut self, bytes: &mut &[u8]) -> Result<(), EventError> {
        for _ in 0..take_varint(bytes)? {
            let (first, end) = (take_pointer(bytes)?.0, take_pointer(bytes)?.0);
            self.invalid.load_interval(first, end, SequencerTime(take_varint(bytes)?));
        }
        let mut before = (0, 0);
        for _ in 0..take_varint(bytes)? {
            before = take_invalid(bytes, before)?;
            let kept = InvalidTransaction::of_word(before.1).ok_or(EventError::OutOfRange)?;
            self.invalid.load_transaction(WritePointer(before.0), kept);
        }
        Ok(())
    }

    /// Version 1 has no write deadlines, so every transaction is treated as one without a deadline.
    fn take_invalid_of_version_1(&mut self, bytes: &mut &[u8]) -> Result<(), EventError> {
        let writes_until = self.time.plus_ms(WRITES_WITHOUT_DEADLINE_MS);
        // Skip the pointer set: it is rebuilt from the transactions that follow.
        take_set(bytes)?;
        take_pairs(bytes, |first, end| {
            self.invalid.load_interval(in_range(first)?, in_range(end)?, writes_until);
            Ok(())
        })?;
        take_pairs(bytes, |tx, word| {
            let kept = InvalidTransaction::of_word(word).ok_or(EventError::OutOfRange)?;
            self.invalid.load_transaction(WritePointer(in_range(tx)?), InvalidTransaction { writes_until, ..kept });
            Ok(())
        })
    }

    fn take_checkpoints(&mut self, bytes: &mut &[u8]) -> Result<(), EventError> {
        for _ in 0..take_varint(bytes)? {
            let tx = take_pointer(bytes)?.0;
            let count = take_varint(bytes)?;
            let mut pointers = Vec::new();
            for _ in 0..count {
                let distance = take_varint(bytes)?;
                pointers.push(WritePointer(in_range(tx.saturating_add(distance))?));
            }
            if let Some(open) = self.open.get_mut(WritePointer(tx)) {
                open.checkpoints = u32::try_from(count).map_err(|_| EventError::OutOfRange)?;
                self.checkpoints.insert(tx, pointers);
            } else if !pointers.is_empty() && self.invalid.get(WritePointer(tx)).is_some() {
                self.invalid.load_checkpoints(WritePointer(tx), pointers);
            } else {
                return Err(EventError::OutOfRange);
            }
        }
        Ok(())
    }
}

/// Encodes an invalid transaction relative to the previous one: the pointer delta, then the write deadline's delta with
/// kind and cause in the low four bits.
fn put_invalid(out: &mut Vec<u8>, before: (u64, u64), (tx, word): (u64, u64)) -> (u64, u64) {
    let later = (word >> 4).wrapping_sub(before.1 >> 4) as i64;
    put_varint(out, tx - before.0);
    put_varint(out, (((later << 1) ^ (later >> 63)) as u64) << 4 | (word & 15));
    (tx, word)
}

fn take_invalid(bytes: &mut &[u8], before: (u64, u64)) -> Result<(u64, u64), EventError> {
    let tx = in_range(before.0 + take_pointer(bytes)?.0)?;
    let packed = take_varint(bytes)?;
    let zigzag = packed >> 4;
    let later = (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64);
    let until = (before.1 >> 4).wrapping_add(later as u64);
    if until >> 58 != 0 {
        return Err(EventError::OutOfRange);
    }
    Ok((tx, until << 4 | (packed & 15)))
}

fn put_pairs(out: &mut Vec<u8>, pairs: impl Iterator<Item = (u64, u64)> + Clone) {
    put_varint(out, pairs.clone().count() as u64);
    for (a, b) in pairs {
        put_varint(out, a);
        put_varint(out, b);
    }
}

fn take_pairs(bytes: &mut &[u8], mut each: impl FnMut(u64, u64) -> Result<(), EventError>) -> Result<(), EventError> {
    for _ in 0..take_varint(bytes)? {
        each(take_varint(bytes)?, take_varint(bytes)?)?;
    }
    Ok(())
}

fn put_set(out: &mut Vec<u8>, set: &PointerSet) {
    let mut chunks = 0;
    set.for_each_difference(&PointerSet::new(), |_, _| chunks += 1);
    put_varint(out, chunks);
    set.for_each_difference(&PointerSet::new(), |number, words| {
        put_varint(out, number);
        for word in words {
            out.extend_from_slice(&word.to_le_bytes());
        }
    });
}

fn in_range(pointer: u64) -> Result<u64, EventError> {
    if pointer > WritePointer::MAX.0 { Err(EventError::OutOfRange) } else { Ok(pointer) }
}

fn take_set(bytes: &mut &[u8]) -> Result<PointerSet, EventError> {
    let mut set = PointerSet::new();
    for _ in 0..take_varint(bytes)? {
        let number = take_varint(bytes)?;
        if number > WritePointer::MAX.0 / CHUNK_POINTERS {
            return Err(EventError::OutOfRange);
        }
        let mut words: ChunkWords = [0; 4];
        for word in &mut words {
            let (first, rest) = bytes.split_first_chunk::<8>().ok_or(EventError::TooShort)?;
            *word = u64::from_le_bytes(*first);
            *bytes = rest;
        }
        set.put_chunk(number, words);
    }
    Ok(set)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::{Begin, Event};
    use crate::harness::{apply, begin_record};
    use crate::store::StoreName;
    use crate::transaction::InvalidCause;

    fn state(with_checkpoints: bool) -> Published {
        let mut state = Published::new(4096);
        let begin = |first, count, kind| {
            Event::Begin(Begin {
                first: WritePointer(first),
                count,
                kind,
                deferred: first % 2 == 0,
                detached: first % 3 == 0,
                deadline: if kind == Kind::Long { SequencerTime::NEVER } else { SequencerTime(30_000) },
                snapshot: CommitNumber(3),
                settled: WritePointer(90),
            })
        };
        let mut events = vec![
            Event::Start { boot: 9, first: WritePointer(100), time: SequencerTime(1) },
            Event::Window { end: WritePointer(9_000) },
            begin(100, 600, Kind::Short),
            Event::Tick { old_end: WritePointer(700), new_start: WritePointer(2_000) },
            begin(2_000, 5, Kind::Long),
            Event::Tick { old_end: WritePointer(2_005), new_start: WritePointer(3_000) },
        ];
        events
            .extend((100..600).step_by(3).map(|tx| Event::Commit { tx: WritePointer(tx), stored: Default::default() }));
        events.extend((101..600).step_by(6).map(|tx| Event::Aborted { tx: WritePointer(tx) }));
        events.extend([605, 2_001].map(|tx| Event::Invalidated { tx: WritePointer(tx), cause: InvalidCause::Expired }));
        events.push(Event::Refused { tx: WritePointer(606) });
        // Version 1 cannot represent the following events.
        if with_checkpoints {
            let checkpoint = |tx, pointer| Event::Checkpoint { tx: WritePointer(tx), pointer: WritePointer(pointer) };
            events.extend([checkpoint(607, 3_000), checkpoint(608, 3_001), checkpoint(607, 3_002)]);
            events.push(Event::Invalidated { tx: WritePointer(608), cause: InvalidCause::Asked });
            events
                .extend([609, 604].map(|tx| Event::Invalidated { tx: WritePointer(tx), cause: InvalidCause::Settled }));
            events.push(Event::Start { boot: 10, first: WritePointer(9_000), time: SequencerTime(5) });
            let [a, b] = ["a", "b"].map(|name| StoreName::new(name).unwrap());
            events.extend([&a, &b].map(|name| Event::StoreRegistered { name: name.clone(), at_ms: 7 }));
            events.push(Event::StoreRegistered { name: StoreName::bookmark("c").unwrap(), at_ms: 7 });
            events.push(Event::StoreCleaned { name: b, bound: WritePointer(604), at_ms: 8 });
        }
        for event in events {
            apply(&mut state, event);
        }
        state
    }

    #[test]
    fn equal_states_have_equal_images() {
        let begin = |first, count| Event::Begin(Begin { deferred: true, ..begin_record(first, count) });
        let mut together = Published::new(64);
        let mut one_by_one = Published::new(64);
        apply(&mut together, begin(1, 1000));
        (1..=1000).for_each(|tx| _ = apply(&mut one_by_one, begin(tx, 1)));
        for tx in (1..=1000).step_by(3) {
            let checkpoint = |pointer| Event::Checkpoint { tx: WritePointer(tx), pointer: WritePointer(pointer) };
            apply(&mut together, checkpoint(1000 + tx));
            apply(&mut one_by_one, checkpoint(1000 + tx));
        }
        let image = together.save_image();
        assert!(image == one_by_one.save_image());
        assert!(image == Published::load_image(&image, 64).unwrap().save_image());
    }

    #[test]
    fn image_round_trips() {
        let mut state = state(true);
        assert_eq!((state.invalid().intervals.len(), state.stores().len()), (1, 2));
        let read = Published::load_image(&state.save_image(), 4096).unwrap();
        assert_same(&mut state, read);
    }

    #[test]
    fn version_1_image_loads() {
        let mut state = state(false);
        let read = Published::load_image(include_bytes!("../tests/golden/image-1.bin"), 4096).unwrap();
        // Version 1 has no write deadlines, so a day is assumed.
        let writes_until = state.time.plus_ms(WRITES_WITHOUT_DEADLINE_MS);
        for (tx, word) in state.invalid.words().collect::<Vec<_>>() {
            let kept = InvalidTransaction { writes_until, ..InvalidTransaction::of_word(word).unwrap() };
            state.invalid.load_transaction(WritePointer(tx), kept);
        }
        assert_same(&mut state, read);
    }

    fn assert_same(state: &mut Published, mut read: Published) {
        read.number = state.number;
        let (old, new) = (state.next_snapshot(), read.next_snapshot());
        assert_eq!(old.digest(), new.digest());
        assert_eq!((&old.in_progress, &old.invalid), (&new.in_progress, &new.invalid));
        assert!(state.invalid.intervals().eq(read.invalid.intervals()));
        assert_eq!(state.stores(), read.stores());
        for tx in (90..3_100).map(WritePointer) {
            assert_eq!(state.status(tx), read.status(tx));
            assert_eq!(state.open_transaction(tx), read.open_transaction(tx));
            assert_eq!(state.invalid_transaction(tx), read.invalid_transaction(tx));
            assert_eq!(state.checkpoints(tx), read.checkpoints(tx));
        }
        assert_eq!((state.first_free(), &state.jumps, state.known_to), (read.first_free(), &read.jumps, read.known_to));
    }

    #[test]
    fn out_of_range_pointer_is_rejected_in_every_list() {
        let beyond = WritePointer::MAX.0 + 1;
        // Header, jumps, in-progress set and, in version 1, invalid set. Then intervals, invalid and open transactions,
        // outcomes.
        let image = |version: u8, interval: &[u64], invalid: &[u64], outcome: &[u64]| {
            let mut image = vec![version];
            image.extend([0; 12]);
            image.extend(&[0][..usize::from(version == 1)]);
            for list in [interval, invalid, &[], outcome] {
                put_varint(&mut image, u64::from(!list.is_empty()));
                list.iter().for_each(|number| put_varint(&mut image, *number));
            }
            image.extend(&[0, 0][..if version == 1 { 0 } else { 2 }]);
            Published::load_image(&image, 16).map(|_| ())
        };
        let refused = Err(ImageError::Malformed(EventError::OutOfRange));
        for pointer in [WritePointer::MAX.0, beyond] {
            let expected = if pointer == beyond { refused } else { Ok(()) };
            for (version, interval) in [(1, &[3, pointer][..]), (2, &[3, pointer, 0])] {
                assert_eq!(image(version, interval, &[], &[]), expected, "version {version}, interval to {pointer}");
                assert_eq!(image(version, &[], &[pointer, 2], &[]), expected, "version {version}, invalid {pointer}");
                assert_eq!(
                    image(version, &[], &[], &[pointer, 1]),
                    expected,
                    "version {version}, outcome of {pointer}"
                );
            }
        }
    }

    #[test]
    fn truncated_extended_or_newer_image_is_rejected() {
        let mut bytes = state(true).save_image();
        for cut in (0..bytes.len()).step_by(7) {
            assert!(Published::load_image(&bytes[..cut], 4096).is_err(), "cut at {cut}");
        }
        bytes.push(0);
        assert!(matches!(Published::load_image(&bytes, 4096), Err(ImageError::TooLong(1))));
        bytes[0] = VERSION + 1;
        assert!(matches!(Published::load_image(&bytes, 4096), Err(ImageError::Version(6))));
    }
}
