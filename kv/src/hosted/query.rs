//! A remote client's query, which reads keys and ranges of several tables, or deletes ranges, in one request.
//!
//! The parts of a query share one [`Budget`], so that neither the reply nor the work of one request is without a limit.
//! The client asks again for what the budget has left out.
//!
//! A query is first tried from memory, where its single keys take the path of a plain get. Otherwise it gets a thread,
//! which reads several parts from the stores together (`query/ahead.rs`), and then answers the parts in their order.

mod ahead;

use std::ops::Bound;

use seriatim_wire::tables::{EncodedItems, ITEMS_MAX, Keys, PAGE_BYTES, PARTS_MAX, Part, PartResult, Selection, Write};

use super::held::bounds_of;
use super::memory::{PageSink, ValueSink};
use super::part_ahead::PartAhead;
use super::{Held, Misses, ReadContext, Recalled, cursor};
use crate::error::Error;
use crate::rows::Entry;
use crate::rows::key_range::end_of_prefix;
use crate::store::partitions::Order;
use crate::tx::Tx;

/// The most keys that one request counts. Counting keeps nothing, so this only limits how long a thread is taken.
const COUNTED_MAX: usize = 1 << 16;

/// The most bytes of values that one request passes over while it counts, lists or deletes keys.
const PASSED_BYTES_MAX: usize = 32 << 20;

/// The most single keys of a query that is answered from memory. That is enough for a get in each part.
const RECALLED_KEYS_MAX: usize = PARTS_MAX;

/// How much the remaining parts of a request may do.
struct Budget {
    /// The bytes of keys and values that may still be returned or deleted.
    bytes: usize,
    /// The keys of ranges that may still be returned or deleted.
    entries: usize,
    /// The keys that may still be counted.
    counted: usize,
    /// The bytes of values that may still be read without being returned.
    passed_bytes: usize,
    /// Whether a scan looks for one more key than it takes, to tell whether its result needs a cursor.
    looks_ahead: bool,
}

impl Budget {
    /// The most keys that the scan of this part may take.
    fn keys_for(&self, part: &Part<'_>) -> usize {
        if matches!(part, Part::Size(_)) { self.counted } else { self.entries }
    }

    fn is_spent(&self) -> bool {
        self.bytes == 0 || self.entries == 0 || self.counted == 0 || self.passed_bytes == 0
    }
}

/// The part of each entry that a scan keeps.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keep {
    Entries,
    Keys,
    Nothing,
}

/// The first keys of a selection.
#[derive(Default)]
struct Taken {
    entries: Vec<(Vec<u8>, Vec<u8>)>,
    count: usize,
    bytes: usize,
    passed_bytes: usize,
    /// Empty if the scan has found the end of the selection's range.
    cursor: String,
}

impl Taken {
    fn into_keys(self) -> (Vec<Vec<u8>>, String) {
        (self.entries.into_iter().map(|(key, _)| key).collect(), self.cursor)
    }
}

/// The entries of one part, as a scan finds them in memory.
struct Recollection {
    order: Order,
    keep: Keep,
    /// The most entries that the result gets.
    limit: usize,
    /// Whether the scan may pass one more.
    looks_ahead: bool,
    items: EncodedItems,
    /// The bytes of the entries of this part and of all earlier parts.
    bytes: usize,
}

impl PageSink for Recollection {
    fn order(&self) -> Order {
        self.order
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn reserve_entries(&mut self, count: usize, bytes: usize) {
        if self.keep == Keep::Entries {
            self.items.reserve(count, bytes);
        }
    }

    fn looks_ahead(&self) -> bool {
        self.looks_ahead
    }

    fn entry(&mut self, key: &[u8], value: &[u8]) {
        let value = (self.keep == Keep::Entries).then_some(value);
        self.bytes += key.len() + value.map_or(0, <[u8]>::len);
        if self.items.count() < self.limit {
            self.items.push(key, value);
        }
    }
}

/// The values of one part, as they are found in memory.
struct RecalledValues {
    values: Vec<Option<Vec<u8>>>,
    /// The bytes of the values of this part and of all earlier parts.
    bytes: usize,
}

impl ValueSink for RecalledValues {
    fn bytes(&self) -> usize {
        self.bytes
    }

    fn value(&mut self, value: Option<&[u8]>) {
        self.bytes += value.map_or(0, <[u8]>::len);
        self.values.push(value.map(<[u8]>::to_vec));
    }
}

impl Held<'_> {
    /// Tries to finish all parts of a query without waiting. That succeeds if no part deletes,
    /// the cache has their ranges and counters, and the reply is short. Otherwise the result says how the request has to go on. The
    /// single rows that the cache lacks are noted in `misses`, for all parts together.
    pub fn query_from_memory(
        &self,
        parts: &[Part<'_>],
        misses: &mut Misses,
        context: &mut ReadContext,
    ) -> Result<Result<Vec<PartResult>, Recalled>, Error> {
        let needs_store = |part: &Part<'_>| match part {
            Part::Counters(keys) => !self.knows_as_counters(keys.table),
            _ => matches!(part, Part::Delete(_)),
        };
        let needs_thread =
            parts.iter().any(needs_store) || parts.iter().map(Part::key_count).sum::<usize>() > RECALLED_KEYS_MAX;
        let Some(memory) = self.memory.as_ref().filter(|_| !needs_thread) else {
            return Ok(Err(Recalled::NeedsThread));
        };
        let (parts, mut results, looks_ahead) = answer_limit_mark(parts);
        let mut affordable = ITEMS_MAX;
        let mut bytes = 0;
        for part in parts {
            let (selection, keep) = match part {
                Part::Entries(selection) => (selection, Keep::Entries),
                Part::Keys(selection) => (selection, Keep::Keys),
                Part::Size(selection) => (selection, Keep::Nothing),
                Part::Values(Keys { table, keys }) => {
                    let Some(known) = self.table_in_memory(table) else { return Ok(Err(Recalled::NeedsThread)) };
                    let mut found = RecalledValues { values: Vec::with_capacity(keys.len()), bytes };
                    match memory.look_up(&known, keys, Some(&self.tx), misses, context, &mut found)? {
                        Recalled::Answered { .. } => bytes = found.bytes,
                        unanswered => return Ok(Err(unanswered)),
                    }
                    results.push(PartResult::Values(found.values));
                    continue;
                }
                Part::Counters(keys) => {
                    match self.count_from_memory(keys, context)? {
                        Ok(numbers) => results.push(PartResult::Counters(numbers)),
                        Err(unanswered) => return Ok(Err(unanswered)),
                    }
                    continue;
                }
                Part::Delete(_) => unreachable!("such a part needs a thread"),
            };
            let Selection { range, is_reverse, .. } = *selection;
            let after = key_of_cursor(selection)?;
            let prefix_end = end_of_prefix(range.prefix);
            let bounds = narrow(bounds_of(&range, prefix_end.as_deref()), after.as_deref(), is_reverse);
            let limit = limit_within(selection, affordable);
            let order = if is_reverse { Order::Descending } else { Order::Ascending };
            let mut found = Recollection { order, keep, limit, looks_ahead, items: EncodedItems::default(), bytes };
            let scanned = limit + usize::from(looks_ahead);
            let has_more = match self.page_from_memory(range.table, bounds, scanned, context, &mut found)? {
                Recalled::Answered { has_more: true } if range.limit == 0 || range.limit > limit as u64 => {
                    return Ok(Err(Recalled::NeedsThread));
                }
                Recalled::Answered { has_more } => has_more,
                unanswered => return Ok(Err(unanswered)),
            };
            let last_key = found.items.last_key().filter(|_| has_more);
            let cursor = last_key.map(|key| cursor::encode(range.table, is_reverse, key)).unwrap_or_default();
            affordable -= found.items.count();
            bytes = found.bytes + cursor.len();
            results.push(match keep {
                Keep::Nothing => PartResult::Count(found.items.count() as u64, cursor),
                Keep::Entries | Keep::Keys => PartResult::Encoded(found.items, cursor),
            });
        }
        Ok(match self.unless_old(memory.next_store(misses)) {
            Recalled::Answered { .. } => Ok(results),
            unanswered => Err(unanswered),
        })
    }

    /// Estimates what the reads of a query can add to [`Held::bytes`]. The keys that a range delete finds are counted
    /// only with the reply, and its budget limits them to about 2 MiB.
    pub(super) fn overhead_of_query(parts: &[Part<'_>]) -> usize {
        parts.iter().map(|part| 2 * part.key_count().max(1) * (Tx::ITEM_BYTES + part.table().len())).sum()
    }

    /// Does the first parts of a query, as far as they fit into one reply. May wait for the stores.
    pub fn query(&mut self, parts: &[Part<'_>]) -> Result<Vec<PartResult>, Error> {
        let (parts, mut results, looks_ahead) = answer_limit_mark(parts);
        let mut budget = Budget {
            bytes: PAGE_BYTES,
            entries: ITEMS_MAX,
            counted: COUNTED_MAX,
            passed_bytes: PASSED_BYTES_MAX,
            looks_ahead,
        };
        let mut window = Vec::new().into_iter();
        for (at, part) in parts.iter().enumerate() {
            if window.as_slice().is_empty() {
                window = self.read_window(&parts[at..], &budget)?.into_iter();
            }
            let result = self.answer_part(part, &window.next().unwrap_or_default(), &mut budget)?;
            // A later part may read what an unfinished delete has yet to delete, so parts finish in their order.
            let is_finished = part.is_finished_by(&result);
            results.push(result);
            if !is_finished || budget.is_spent() {
                break;
            }
        }
        Ok(results)
    }

    fn answer_part(&mut self, part: &Part<'_>, ahead: &PartAhead, budget: &mut Budget) -> Result<PartResult, Error> {
        Ok(match part {
            Part::Values(keys) => {
                let values = self.values(keys, budget.bytes, ahead)?;
                let bytes = values.iter().flatten().map(Vec::len).sum();
                budget.bytes = budget.bytes.saturating_sub(bytes);
                PartResult::Values(values)
            }
            Part::Counters(keys) => PartResult::Counters(self.counters(keys, ahead)?),
            Part::Entries(selection) => {
                let Taken { entries, cursor, .. } = self.take(selection, Keep::Entries, ahead, budget)?;
                PartResult::Entries(entries, cursor)
            }
            Part::Keys(selection) => {
                let (keys, cursor) = self.take(selection, Keep::Keys, ahead, budget)?.into_keys();
                PartResult::Keys(keys, cursor)
            }
            Part::Size(selection) => {
                let Taken { count, cursor, .. } = self.take(selection, Keep::Nothing, ahead, budget)?;
                PartResult::Count(count as u64, cursor)
            }
            Part::Delete(selection) => {
                let table = selection.range.table;
                Held::check_writable(table)?;
                let (keys, cursor) = self.take(selection, Keep::Keys, ahead, budget)?.into_keys();
                for key in &keys {
                    self.write_one(Write::Delete(table, key))?;
                }
                PartResult::Count(keys.len() as u64, cursor)
            }
        })
    }

    /// Scans the first keys of a selection, up to its limit and the budget, but at least one.
    fn take(
        &self,
        selection: &Selection<'_>,
        keep: Keep,
        ahead: &PartAhead,
        budget: &mut Budget,
    ) -> Result<Taken, Error> {
        let Selection { range, is_reverse, .. } = *selection;
        let after = key_of_cursor(selection)?;
        let prefix_end = end_of_prefix(range.prefix);
        let bounds = narrow(bounds_of(&range, prefix_end.as_deref()), after.as_deref(), is_reverse);
        let affordable = if keep == Keep::Nothing { budget.counted } else { budget.entries };
        let limit = limit_within(selection, affordable);
        let taken = self.read(range.table, |tx, known| {
            if !known.is_stored {
                tx.note_counters_in(&known.table, &bounds)?;
            }
            let scan = if is_reverse { tx.scan_reverse(&known.table, bounds)? } else { tx.scan(&known.table, bounds)? };
            let scan = if keep == Keep::Entries { scan } else { scan.with_wide_sums() };
            let mut scan =
                scan.starting_with(ahead.take_page(known)).expecting(limit + usize::from(budget.looks_ahead));
            let mut taken = Taken::default();
            let mut last_key = Vec::new();
            while taken.count < limit && taken.bytes < budget.bytes && taken.passed_bytes < budget.passed_bytes {
                let Some(Entry { key, value, .. }) = scan.next().transpose()? else { return Ok(taken) };
                known.note_value(value.len());
                taken.count += 1;
                if keep != Keep::Entries {
                    taken.passed_bytes += value.len();
                }
                if keep == Keep::Nothing {
                    last_key = key;
                    continue;
                }
                let value = if keep == Keep::Entries { value } else { Vec::new() };
                taken.bytes += key.len() + value.len();
                taken.entries.push((key, value));
            }
            if !budget.looks_ahead || scan.has_more()? {
                let last_key = taken.entries.last().map_or(&last_key, |(key, _)| key);
                taken.cursor = cursor::encode(range.table, is_reverse, last_key);
            }
            Ok(taken)
        })?;
        budget.bytes = budget.bytes.saturating_sub(taken.bytes + taken.cursor.len());
        budget.passed_bytes = budget.passed_bytes.saturating_sub(taken.passed_bytes);
        if keep == Keep::Nothing {
            budget.counted -= taken.count;
        } else {
            budget.entries -= taken.count;
        }
        Ok(taken)
    }
}

/// Takes the limit mark off a query that has one. Returns the other parts, the results so far, and whether the scans have to
/// look ahead. A serializable transaction has read what its scans have looked at, and so could lose over it for nothing.
fn answer_limit_mark<'p, 'a>(parts: &'p [Part<'a>]) -> (&'p [Part<'a>], Vec<PartResult>, bool) {
    let mut results = Vec::with_capacity(parts.len());
    match parts {
        [first, others @ ..] if first.is_limit_mark() && !others.is_empty() => {
            results.push(PartResult::Values(Vec::new()));
            (others, results, false)
        }
        _ => (parts, results, true),
    }
}

/// The key after which a selection's cursor continues the scan, if the selection has a cursor.
fn key_of_cursor(selection: &Selection<'_>) -> Result<Option<Vec<u8>>, Error> {
    if selection.cursor.is_empty() {
        return Ok(None);
    }
    let key = cursor::decode(selection.range.table, selection.is_reverse, selection.cursor)?;
    // The cursor of another list would give an empty page, or the first page again. A start or an end is not checked,
    // because such a bound may move between two pages, for example with the clock.
    if !key.starts_with(selection.range.prefix) {
        let remedy = "pass the prefix of its page, or start without a cursor";
        return Err(Error::argument(format!("the cursor is from a scan of another prefix: {remedy}")));
    }
    Ok(Some(key))
}

/// The most keys that a selection gets from a request that can afford `affordable` keys.
fn limit_within(selection: &Selection<'_>, affordable: usize) -> usize {
    match selection.range.limit {
        0 => affordable,
        limit => limit.min(affordable as u64) as usize,
    }
}

type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The part of `bounds` that a scan in this direction reaches after the key `after`. The end of `bounds` is never
/// included.
fn narrow<'a>((start, end): Bounds<'a>, after: Option<&'a [u8]>, is_reverse: bool) -> Bounds<'a> {
    debug_assert!(!matches!(end, Bound::Included(_)), "the end of a range is included");
    let Some(after) = after else { return (start, end) };
    if is_reverse {
        let is_below_end = !matches!(end, Bound::Excluded(end) if end <= after);
        (start, if is_below_end { Bound::Excluded(after) } else { end })
    } else {
        let is_before_start = matches!(start, Bound::Included(start) | Bound::Excluded(start) if after < start);
        (if is_before_start { start } else { Bound::Excluded(after) }, end)
    }
}
