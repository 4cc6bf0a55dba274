//! Applies the records of a durable group.
//!
//! Most records end the transaction after that of the record before. Such neighbours are applied as one range, which
//! leaves the same state as [`Published::apply`] of each; `core/tests/bulk.rs` compares the two.
//!
//! Logged events are published from their written bytes, by the code that also replays them. So publishing and recovery
//! cannot diverge, and no second copy of an event is kept. Because of the ranges, the log needs no record for a bulk.

use std::ops::Range;

use super::{Applied, ApplyError, Published};
use crate::bulk::Decided;
use crate::event::{Event, EventError, EventKind, IdBytes, PointerContext};
use crate::feed_record::FeedRecord;
use crate::history_record::HistoryRecord;
use crate::open_set::WORD_POINTERS;
use crate::outcomes::ABORTED;
use crate::owner_note::OwnerNote;
use crate::pointer::WritePointer;
use crate::slice_record::SliceRecord;

/// The update that the decided state needs after records are published.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// The transactions with these pointers were open, and committed or aborted.
    Ended(Range<u64>),
    /// The update for one event.
    Applied(Applied),
}

/// Consecutive records of one kind that end consecutive pointers of one word.
#[derive(Clone, Copy, Default)]
struct Ends {
    kind: u8,
    first: u64,
    end: u64,
}

impl Ends {
    #[inline]
    fn of(kind: u8, tx: u64) -> Ends {
        Ends { kind, first: tx, end: tx + 1 }
    }

    #[inline]
    fn is_continued_by(self, kind: u8, tx: u64) -> bool {
        kind == self.kind && tx == self.end && !tx.is_multiple_of(WORD_POINTERS)
    }
}

impl Published {
    /// Applies all records of a group, given as kinds and payloads, and passes their effects to `each`.
    ///
    /// # Errors
    /// If a record cannot be decoded or cannot follow the ones before it; with its index. The state is then of no
    /// further use.
    #[inline]
    pub fn apply_records<'r, E: From<EventError> + From<ApplyError>>(
        &mut self,
        records: impl Iterator<Item = (u8, &'r [u8])>,
        each: &mut dyn FnMut(Effect),
    ) -> Result<(), (u64, E)> {
        let (mut context, mut ends, mut index) = (PointerContext::default(), Ends::default(), 0);
        let widen = |(index, error): (u64, ApplyError)| (index, error.into());
        for (kind, payload) in records {
            match context.take_end(kind, payload) {
                Some(tx) if ends.is_continued_by(kind, tx) => ends.end += 1,
                Some(tx) => {
                    self.apply_ends(ends, index, each).map_err(widen)?;
                    ends = Ends::of(kind, tx);
                }
                None => {
                    self.apply_ends(std::mem::take(&mut ends), index, each).map_err(widen)?;
                    // A copy, so that the context can stay in a register.
                    let mut next = context;
                    each(Effect::Applied(self.apply_record(kind, payload, &mut next).map_err(|error| (index, error))?));
                    context = next;
                }
            }
            index += 1;
        }
        self.apply_ends(ends, index, each).map_err(widen)
    }

    /// Leaves the same state as the records of these events would. Without `in_ranges`, each end has an effect of its own.
    ///
    /// # Errors
    /// As [`Published::apply_records`].
    #[inline]
    pub fn apply_decided<E: From<EventError> + From<ApplyError>>(
        &mut self,
        decided: &Decided,
        in_ranges: bool,
        each: &mut dyn FnMut(Effect),
    ) -> Result<(), E> {
        let apply = |state: &mut Published, ends: Ends, each: &mut dyn FnMut(Effect)| {
            let apply = if in_ranges { Published::apply_ends } else { Published::apply_singly };
            apply(state, ends, ends.end, each).map_err(|(_, error)| error)
        };
        match decided {
            Decided::One(Event::Begin(begin)) => drop(self.begin(begin)?),
            Decided::One(Event::Commit { tx, .. }) => apply(self, Ends::of(EventKind::Commit as u8, tx.0), each)?,
            Decided::One(event) => each(Effect::Applied(self.apply_event(event)?)),
            Decided::Bulk(bulk) => {
                if let Some(record) = bulk.feed_record() {
                    self.apply_record::<E>(record.kind, &record.payload, &mut PointerContext::default())?;
                }
                let (kind, mut ends) = (bulk.kind() as u8, Ends::default());
                for (tx, _) in bulk.iter() {
                    match ends.is_continued_by(kind, tx.0) {
                        true => ends.end += 1,
                        false => apply(self, std::mem::replace(&mut ends, Ends::of(kind, tx.0)), each)?,
                    }
                }
                apply(self, ends, each)?;
            }
        }
        Ok(())
    }

    /// Decodes one record and applies it.
    ///
    /// # Errors
    /// As [`Published::apply_records`].
    #[inline(never)]
    pub fn apply_record<E: From<EventError> + From<ApplyError>>(
        &mut self,
        kind: u8,
        payload: &[u8],
        context: &mut PointerContext,
    ) -> Result<Applied, E> {
        if FeedRecord::has_kind(kind) {
            return self.apply_feed_record(&FeedRecord::decode(kind, payload)?).map(|()| Applied::Nothing);
        }
        if HistoryRecord::has_kind(kind) {
            self.apply_history_record(&HistoryRecord::decode(kind, payload)?);
            return Ok(Applied::Nothing);
        }
        if let Some(note) = OwnerNote::decode(kind, payload) {
            self.apply_owner_note(note);
            return Ok(Applied::Nothing);
        }
        let event = match SliceRecord::has_kind(kind) {
            true => SliceRecord::decode(kind, payload)?.published_event(),
            false => Some(Event::decode(kind, payload, context)?),
        };
        event.map_or(Ok(Applied::Nothing), |event| Ok(self.apply(&event)?))
    }

    /// Applies ends whose records precede the record `next`.
    #[inline]
    fn apply_ends(&mut self, ends: Ends, next: u64, each: &mut dyn FnMut(Effect)) -> Result<(), (u64, ApplyError)> {
        if ends.first == ends.end { Ok(()) } else { self.apply_range(ends, next, each) }
    }

    fn apply_range(&mut self, ends: Ends, next: u64, each: &mut dyn FnMut(Effect)) -> Result<(), (u64, ApplyError)> {
        let Ends { kind, first, end } = ends;
        let has_checkpoints = !self.checkpoints.is_empty() && (first..end).any(|tx| self.checkpoints.contains_key(&tx));
        if has_checkpoints || !self.open.remove_range(first..end) {
            return self.apply_singly(ends, next, each);
        }
        self.account_for(first, end);
        self.feeds.unstage(WritePointer(first)..WritePointer(end));
        self.read_pointer = self.read_pointer.max(WritePointer(end - 1));
        let is_commit = kind == EventKind::Commit as u8;
        self.outcomes.push_range(first..end, if is_commit { self.csn.0 + 1 } else { ABORTED });
        self.csn.0 += if is_commit { end - first } else { 0 };
        each(Effect::Ended(first..end));
        Ok(())
    }

    /// For ends that include an atomic batch, an invalid transaction or one with checkpoints.
    #[inline(never)]
    fn apply_singly(&mut self, ends: Ends, next: u64, each: &mut dyn FnMut(Effect)) -> Result<(), (u64, ApplyError)> {
        for tx in (ends.first..ends.end).map(WritePointer) {
            let event = match ends.kind == EventKind::Commit as u8 {
                true => Event::Commit { tx, stored: IdBytes::new(&[]) },
                false => Event::Aborted { tx },
            };
            each(Effect::Applied(self.apply(&event).map_err(|error| (next - (ends.end - tx.0), error))?));
        }
        Ok(())
    }
}
