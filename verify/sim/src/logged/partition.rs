//! One partition of a logged store, written from the contract of `seriatim_kv::store::partitions` alone.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;

use seriatim_core::WritePointer;
use seriatim_core::feed::Timeline;
use seriatim_kv::store::partitions::{Answer, Header, Order, Partition, Position, Put, Query, Reach, Step};
use seriatim_kv::store::{Page, PageLimits, Row, Version, Versions};

use super::bugs::LoggedBug;

/// A read of one row that asks for no more versions than this may get just the newest.
const VERSIONS_FIRST: usize = 4;

pub(crate) type Bytes = Rc<[u8]>;
pub(crate) type RowVersions = BTreeMap<WritePointer, Option<Bytes>>;

/// A partition at one moment. Clones share their rows until one changes.
#[derive(Clone)]
pub(crate) struct Contents {
    pub header: Header,
    pub rows: Rc<BTreeMap<Bytes, RowVersions>>,
}

/// A [`Step`] that outlives its caller, as a request in a network does.
#[derive(Clone, Debug)]
pub(crate) struct SentStep {
    pub partition: Partition,
    pub timeline: Timeline,
    pub from: Position,
    pub to: Position,
    puts: Vec<(Bytes, WritePointer, Option<Bytes>)>,
    overwrites: Vec<(Bytes, WritePointer, Option<Bytes>)>,
    removals: Vec<(Bytes, WritePointer, Reach)>,
    pub bound: WritePointer,
}

impl SentStep {
    pub fn of(step: &Step<'_>) -> SentStep {
        let Step { partition, timeline, from, to, bound, .. } = *step;
        let owned = |put: &Put<'_>| (Bytes::from(put.row), put.version, put.value.map(Bytes::from));
        let puts = step.puts.iter().map(owned).collect();
        let overwrites = step.overwrites.iter().map(owned).collect();
        let removals = step.removals.iter().map(|gone| (gone.row.into(), gone.version, gone.reach)).collect();
        SentStep { partition, timeline, from, to, puts, overwrites, removals, bound }
    }

    pub fn has_puts(&self) -> bool {
        !self.puts.is_empty()
    }

    /// Whether it has a list of the adds that it leaves out.
    pub fn leaves_out_adds(&self) -> bool {
        self.from < self.to && self.puts.iter().any(|(row, ..)| row.starts_with(b"\xff\xff\xff\xff\xff\xff\xff\xffk"))
    }

    pub fn has_overwrites(&self) -> bool {
        !self.overwrites.is_empty()
    }

    /// Whether the overwrites are as the contract asks: in a step that advances, of distinct rows of tables, and of no row that is also put.
    pub fn has_valid_overwrites(&self) -> bool {
        let rows = BTreeSet::from_iter(self.overwrites.iter().map(|(row, ..)| row));
        let are_distinct = rows.len() == self.overwrites.len() && self.puts.iter().all(|(row, ..)| !rows.contains(row));
        self.from < self.to && are_distinct && rows.iter().all(|row| row[0] < 0xff)
    }

    /// Whether a full store refuses it.
    pub fn needs_room(&self) -> bool {
        self.from < self.to && (self.has_puts() || self.has_overwrites())
    }
}

impl Contents {
    /// All rows but the reserved ones.
    pub fn table_rows(&self) -> impl Iterator<Item = (&Bytes, &RowVersions)> {
        self.rows.iter().filter(|(row, _)| row[0] < 0xff)
    }

    /// Returns false if the step is refused.
    pub fn apply(&mut self, step: &SentStep) -> bool {
        let leaves_gap = self.header.position < step.from && !LoggedBug::FromUnchecked.is_injected();
        if self.header.timeline != step.timeline || leaves_gap {
            return false;
        }
        if self.header.position < step.to || (LoggedBug::ToUnchecked.is_injected() && step.from < step.to) {
            self.put_all(step);
            self.overwrite_all(step);
            self.header.position = step.to;
        } else if step.from == step.to {
            self.put_all(step);
        } else if LoggedBug::LateOverwrite.is_injected() {
            self.overwrite_all(step);
        }
        step.removals.iter().for_each(|(row, version, reach)| self.remove(row, *version, *reach));
        self.header.bound = self.header.bound.max(step.bound);
        true
    }

    fn put_all(&mut self, step: &SentStep) {
        for (row, version, value) in &step.puts {
            Rc::make_mut(&mut self.rows).entry(row.clone()).or_default().insert(*version, value.clone());
        }
    }

    fn overwrite_all(&mut self, step: &SentStep) {
        for (row, version, value) in &step.overwrites {
            let rows = Rc::make_mut(&mut self.rows);
            let versions = rows.entry(row.clone()).or_default();
            versions.pop_last();
            if value.is_some() {
                versions.insert(*version, value.clone());
            } else if versions.is_empty() || !LoggedBug::DeleteKeepsOlder.is_injected() {
                rows.remove(row);
            }
        }
    }

    fn remove(&mut self, row: &[u8], version: WritePointer, reach: Reach) {
        let rows = Rc::make_mut(&mut self.rows);
        let Some(versions) = rows.get_mut(row) else { return };
        let is_present = versions.contains_key(&version);
        versions.retain(|pointer, value| match reach {
            Reach::Only => *pointer != version,
            Reach::UpTo => *pointer > version,
            Reach::Below => *pointer >= version,
            Reach::Hidden if *pointer == version => value.is_some(),
            Reach::Hidden => *pointer > version || !is_present,
        });
        if versions.is_empty() {
            rows.remove(row);
        }
    }

    /// Answers with at most `most` rows, and as many versions of each: a store may end a page early.
    pub fn read(&self, query: &Query, most: usize) -> Answer {
        let page = match query {
            Query::Header => Page::default(),
            Query::Row { row, at_most, limit } => {
                let newest = self.rows.get(&row[..]).and_then(|versions| versions.keys().next_back());
                let is_brief = *limit <= VERSIONS_FIRST && newest <= Some(at_most);
                let limits = PageLimits { rows: 1, versions: if is_brief { 1 } else { most.min(*limit) } };
                self.page(row, &[row, &[0][..]].concat(), Order::Ascending, *at_most, limits)
            }
            Query::Range { start, end, at_most, limits, .. }
            | Query::ReverseRange { start, end, at_most, limits, .. } => {
                let limits = PageLimits { rows: most.min(limits.rows), versions: most.min(limits.versions) };
                self.page(start, end, query.order(), *at_most, limits)
            }
        };
        Answer { header: Some(self.header), page }
    }

    fn page(&self, start: &[u8], end: &[u8], order: Order, at_most: WritePointer, limits: PageLimits) -> Page {
        let range = self.rows.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end.max(start))));
        let mut rows = order.arrange(range).filter_map(|(row, versions)| {
            let mut older = versions.range(..=at_most).rev();
            let newest = older.by_ref().take(limits.versions.max(1));
            let newest: Vec<_> = newest
                .map(|(pointer, value)| Version { pointer: *pointer, value: value.as_deref().map(<[u8]>::to_vec) })
                .collect();
            let more = older.next().is_some();
            (!newest.is_empty()).then(|| Row { row: row.to_vec(), versions: Versions { newest, more } })
        });
        let taken = rows.by_ref().take(limits.rows.max(1)).collect();
        Page { rows: taken, next: rows.next().map(|next| order.bound_before(next.row)) }
    }
}
