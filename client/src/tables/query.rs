//! The requests that read several parts, or delete a range. A reply may cover only some of a request, so this file keeps
//! track of what each part still lacks.

use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{self as wire, Action, ITEMS_MAX, Keys, PARTS_MAX, PartResult};

use crate::connection::table_calls::other_reply;
use crate::error::Error;
use crate::tables::attempt::{State, check_keys, check_size};
use crate::tables::selection::Selection;

/// More than the cursor for the longest key.
const CURSOR_BYTES_MAX: usize = 32 << 10;
/// More than a part takes in a request beside its names and keys, and than a key takes beside its bytes.
const PART_OVERHEAD_BYTES: usize = 32;
const KEY_OVERHEAD_BYTES: usize = 3;

/// One read of a query, or the deletion of a range.
#[derive(Clone, Debug)]
pub enum Part {
    Values {
        table: String,
        keys: Vec<Vec<u8>>,
    },
    Counters {
        table: String,
        keys: Vec<Vec<u8>>,
    },
    Entries(Selection),
    /// Entries after a cursor, which is empty for the first page.
    Page(Selection, String),
    Keys(Selection),
    Size(Selection),
    Delete(Selection),
}

impl Part {
    fn check(&self) -> Result<(), Error> {
        match self {
            Part::Values { table, keys } | Part::Counters { table, keys } => check_keys(table, keys),
            Part::Page(Selection { limit: None | Some(0), .. }, _) => {
                Err(Error::InvalidCall("a page needs a size: give its selection a limit of at least 1"))
            }
            Part::Page(selection, cursor) => {
                check_size("a cursor", cursor.len(), CURSOR_BYTES_MAX)?;
                selection.check()
            }
            Part::Delete(selection) => selection.check_for_delete(),
            Part::Entries(selection) | Part::Keys(selection) | Part::Size(selection) => selection.check(),
        }
    }
}

/// A part with its result so far.
struct Progress<'p> {
    part: &'p Part,
    result: PartResult,
    /// The keys that the part may still get. It is 0 once the part is finished.
    keys_left: usize,
}

/// What further parts may take of one request.
struct Room {
    keys: usize,
    bytes: usize,
}

impl<'p> Progress<'p> {
    fn new(part: &'p Part) -> Progress<'p> {
        let limit = |selection: &Selection| selection.limit.unwrap_or(usize::MAX);
        let (result, keys_left) = match part {
            Part::Values { keys, .. } => (PartResult::Values(Vec::new()), keys.len()),
            Part::Counters { keys, .. } => (PartResult::Counters(Vec::new()), keys.len()),
            Part::Entries(selection) => (PartResult::Entries(Vec::new(), String::new()), limit(selection)),
            Part::Page(selection, cursor) => (PartResult::Entries(Vec::new(), cursor.clone()), limit(selection)),
            Part::Keys(selection) => (PartResult::Keys(Vec::new(), String::new()), limit(selection)),
            Part::Size(selection) | Part::Delete(selection) => (PartResult::Count(0, String::new()), limit(selection)),
        };
        Progress { part, result, keys_left }
    }

    /// As much of the part's remainder as fits into `room`, but at least one key.
    fn next_request(&self, room: &mut Room) -> wire::Part<'_> {
        match self.part {
            Part::Values { table, keys } => wire::Part::Values(self.next_keys(table, keys, room)),
            Part::Counters { table, keys } => wire::Part::Counters(self.next_keys(table, keys, room)),
            Part::Entries(selection) | Part::Page(selection, _) => wire::Part::Entries(self.rest(selection, room)),
            Part::Keys(selection) => wire::Part::Keys(self.rest(selection, room)),
            Part::Size(selection) => wire::Part::Size(self.rest(selection, room)),
            Part::Delete(selection) => wire::Part::Delete(self.rest(selection, room)),
        }
    }

    fn next_keys(&self, table: &'p str, all: &'p [Vec<u8>], room: &mut Room) -> Keys<'p> {
        room.take(0, table.len() + PART_OVERHEAD_BYTES);
        let mut keys = Vec::new();
        for key in &all[all.len() - self.keys_left..] {
            keys.push(&key[..]);
            room.take(1, key.len() + KEY_OVERHEAD_BYTES);
            if room.is_used_up() {
                break;
            }
        }
        Keys { table, keys }
    }

    fn rest(&self, selection: &'p Selection, room: &mut Room) -> wire::Selection<'_> {
        let range = selection.range(selection.limit.map_or(0, |_| self.keys_left));
        let cursor = self.result.cursor();
        let lengths = [range.table.len(), range.prefix.len(), range.start.len(), range.end.map_or(0, <[u8]>::len)];
        room.take(0, lengths.iter().sum::<usize>() + cursor.len() + PART_OVERHEAD_BYTES);
        wire::Selection { range, is_reverse: selection.is_reverse, cursor }
    }

    /// Appends the next piece of the result.
    fn add(&mut self, piece: PartResult) {
        let has_single_keys = matches!(piece, PartResult::Values(_) | PartResult::Counters(_));
        let has_ended = !has_single_keys && piece.cursor().is_empty();
        self.keys_left = if has_ended { 0 } else { self.keys_left.saturating_sub(piece.count() as usize) };
        match (&mut self.result, piece) {
            (PartResult::Values(values), PartResult::Values(more)) => values.extend(more),
            (PartResult::Counters(counters), PartResult::Counters(more)) => counters.extend(more),
            (PartResult::Entries(entries, cursor), PartResult::Entries(more, next)) => {
                entries.extend(more);
                *cursor = next;
            }
            (PartResult::Keys(keys, cursor), PartResult::Keys(more, next)) => {
                keys.extend(more);
                *cursor = next;
            }
            (PartResult::Count(count, cursor), PartResult::Count(more, next)) => {
                *count = count.saturating_add(more);
                *cursor = next;
            }
            _ => other_reply(),
        }
    }

    fn is_covered_by(&self, request: &wire::Part<'_>) -> bool {
        !matches!(self.part, Part::Values { .. } | Part::Counters { .. }) || request.key_count() == self.keys_left
    }
}

impl Room {
    fn take(&mut self, keys: usize, bytes: usize) {
        self.keys = self.keys.saturating_sub(keys);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    fn is_used_up(&self) -> bool {
        self.keys == 0 || self.bytes == 0
    }
}

impl State {
    /// The complete result of each part, with as few requests as the protocol's limits allow.
    pub fn query(&mut self, parts: &[&Part]) -> Result<Vec<PartResult>, Error> {
        parts.iter().try_for_each(|part| part.check())?;
        let mut all: Vec<Progress<'_>> = parts.iter().map(|part| Progress::new(part)).collect();
        let mut requests = 0;
        loop {
            let mut unfinished: Vec<&mut Progress<'_>> = all.iter_mut().filter(|part| part.keys_left > 0).collect();
            if unfinished.is_empty() {
                break;
            }
            let results = self.ask_for_next_pieces(&unfinished)?;
            for (progress, piece) in unfinished.iter_mut().zip(results) {
                progress.add(piece);
            }
            requests += 1;
        }
        if requests == 1 {
            self.forget_if_once();
        }
        Ok(all.into_iter().map(|progress| progress.result).collect())
    }

    fn ask_for_next_pieces(&mut self, unfinished: &[&mut Progress<'_>]) -> Result<Vec<PartResult>, Error> {
        // The part that uses up the room may exceed it, and the request also carries writes.
        let mut room = Room { keys: ITEMS_MAX, bytes: self.page_bytes() / 2 };
        let mut request = Vec::from_iter(limit_mark(unfinished));
        let marks = request.len();
        for progress in unfinished.iter().take(PARTS_MAX - marks) {
            request.push(progress.next_request(&mut room));
            if room.is_used_up() {
                break;
            }
        }
        let asked = &request[marks..];
        let last = asked.len() - 1;
        if asked.len() < unfinished.len() || !unfinished[last].is_covered_by(&asked[last]) {
            self.keep_open();
        }
        let Found::Parts(mut results) = self.act(Action::Query(request))? else { other_reply() };
        results.drain(..marks);
        Ok(results)
    }
}

/// The limit mark for these parts, if one of them has a limit. Only a page has to know whether further keys follow.
fn limit_mark<'p>(parts: &[&mut Progress<'p>]) -> Option<wire::Part<'p>> {
    let mut mark = None;
    for progress in parts {
        match progress.part {
            Part::Page(..) => return None,
            Part::Entries(selection) | Part::Keys(selection) | Part::Size(selection) | Part::Delete(selection)
                if selection.limit.is_some() =>
            {
                mark = mark.or_else(|| Some(wire::Part::limit_mark(selection.range(0).table)));
            }
            _ => {}
        }
    }
    mark
}
