//! Restores from a copy and the entries after it, to random moments, compared with a model of each moment.
//!
//! The test's sequencer hands out consecutive pointers, and a pointer counts as a nanosecond. So values expire after a
//! number of transactions, and no clock is involved.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::feed::{FeedId, FeedPiece, FeedPosition, FeedReply, FeedRequest, Follow};
use seriatim_core::{CommitNumber, WritePointer};
use seriatim_kv::backup::{self, BackupSource, Copier, EachEntry, EachRow, Extent, Restoration};
use seriatim_kv::transfer::{self, Keys, Selection};
use seriatim_kv::{BoxError, Coordinator, Db, FollowOptions, MemoryStore, Table, Version};

use crate::support::{Sequencer, name, version_count};

/// The number of transactions after which a session expires.
const SESSION_POINTERS: u64 = 40;
const KEYS: [&[u8]; 6] = [b"a", b"a\0", b"ab", b"b", b"b\xff", b"c"];

fn sessions() -> Table {
    Table::new("sessions").with_time_to_live(Duration::from_nanos(SESSION_POINTERS))
}

fn visits() -> Table {
    Table::new("visits").with_adds()
}

/// A value of the model. All tables hold numbers, so that a table can change its kind.
#[derive(Clone, Copy)]
struct Value {
    number: i64,
    version: WritePointer,
}

/// What the database has right after a commit.
#[derive(Clone)]
struct Model {
    commit: CommitNumber,
    /// The table that changes its kind is the last.
    tables: Vec<Table>,
    /// The values by the index of their table and by their key.
    values: BTreeMap<(usize, Vec<u8>), Value>,
}

/// Numbers by the name of their table and by their key.
type Contents = BTreeMap<(String, Vec<u8>), i64>;

impl Model {
    fn add(&mut self, table: usize, key: &[u8], amount: i64, version: WritePointer) {
        self.values.entry((table, key.to_vec())).or_insert(Value { number: 0, version }).number += amount;
    }

    /// What a reader sees if all transactions up to `now` have ended.
    fn contents(&self, now: WritePointer) -> Contents {
        let mut contents = Contents::new();
        for ((table, key), value) in &self.values {
            let table = &self.tables[*table];
            if table.time_to_live().is_none() || value.version.0 + SESSION_POINTERS >= now.0 {
                contents.insert((table.name().to_owned(), key.clone()), value.number);
            }
        }
        contents
    }
}

/// The rows of the original as `BackupSource::read_rows` describes them.
struct RowsCopy {
    start: CommitNumber,
    end: CommitNumber,
    newest: WritePointer,
    rows: Vec<(Vec<u8>, Version)>,
}

/// A database with one partition, and all that it has been.
struct Original {
    db: Db,
    sequencer: Arc<Sequencer>,
    start: FeedPosition,
    model: Model,
    moments: Vec<Model>,
    copies: Vec<RowsCopy>,
    clears_tables: bool,
}

impl Original {
    fn new(clears_tables: bool) -> Original {
        let sequencer = Arc::new(Sequencer::default());
        let db = Db::new(MemoryStore::new(), sequencer.clone()).independent();
        db.init_logged_with(1).unwrap();
        // This holder keeps all entries.
        let start = db.follow(FollowOptions { holder: Some(name("backup")), ..Default::default() }).unwrap().position();
        let tables = vec![Table::new("orders"), sessions(), visits(), Table::new("changing").with_adds()];
        tables.iter().for_each(|table| db.alter_table(table).unwrap());
        let model = Model { commit: CommitNumber(0), tables, values: BTreeMap::new() };
        Original { db, sequencer, start, model, moments: Vec::new(), copies: Vec::new(), clears_tables }
    }

    fn note_moment(&mut self) {
        self.model.commit = Coordinator::snapshot(&*self.sequencer).unwrap().csn;
        self.moments.push(self.model.clone());
    }

    /// Commits a few writes to one table.
    fn write(&mut self, random: &mut fastrand::Rng) {
        let index = random.usize(..self.model.tables.len());
        let table = self.model.tables[index].clone();
        // A deleted counter would become an empty value when its table becomes plain.
        let may_delete = !(table.name() == "changing" && table.is_counters());
        let model = &mut self.model;
        let written = self.db.run(|tx| {
            let version = tx.write_pointer();
            for _ in 0..random.usize(1..4) {
                let key = KEYS[random.usize(..KEYS.len())];
                let number = random.i64(1..100);
                match random.u8(..6) {
                    0 | 1 if may_delete => {
                        tx.delete(&table, key)?;
                        model.values.remove(&(index, key.to_vec()));
                    }
                    3.. if table.is_counters() => {
                        tx.add(&table, key, number)?;
                        model.add(index, key, number, version);
                    }
                    _ => {
                        // With a fixed deadline, the table's time counts from the version, however slow this machine is.
                        let far_end_ms = table.time_to_live().map(|_| u64::from(u32::MAX));
                        transfer::put(tx, &table, key, &number.to_be_bytes(), far_end_ms)?;
                        model.values.insert((index, key.to_vec()), Value { number, version });
                    }
                }
            }
            Ok(())
        });
        written.unwrap();
        self.note_moment();
    }

    /// Commits two adds to a counter, of which the add with the lower pointer commits last.
    fn add_concurrently(&mut self, key: &[u8]) {
        let db = self.db.clone();
        let index = self.model.tables.iter().position(|table| *table == visits()).unwrap();
        let outer = db.run(|tx| {
            tx.add(&visits(), key, 1_000)?;
            let inner = db.run(|tx| tx.add(&visits(), key, 20_000).map(|()| tx.write_pointer()))?;
            self.model.add(index, key, 20_000, inner);
            self.note_moment();
            Ok(tx.write_pointer())
        });
        self.model.add(index, key, 1_000, outer.unwrap());
        self.note_moment();
    }

    /// Empties a table, or drops it and creates it again.
    fn clear(&mut self, random: &mut fastrand::Rng) {
        let index = random.usize(..self.model.tables.len());
        let table = self.model.tables[index].clone();
        if random.bool() {
            assert!(self.db.empty_table(table.name()).unwrap());
        } else {
            assert!(self.db.drop_table(table.name()).unwrap() && self.db.create_table(&table).unwrap());
        }
        self.model.values.retain(|(of_table, _), _| *of_table != index);
        self.note_moment();
    }

    fn change_kind(&mut self, table: Table) {
        // A table stops having counters only once its adds are folded.
        collect(&self.db, 1);
        self.db.alter_table(&table).unwrap();
        *self.model.tables.last_mut().unwrap() = table;
        self.note_moment();
    }

    /// Takes a copy. Between its pages, others write, fold the copy's adds, and remove all that they may.
    fn take_copy(&mut self, random: &mut fastrand::Rng) {
        let mut copier = Copier::begin(&self.db).unwrap();
        let mut rows = Vec::new();
        while let Some(page) = copier.next_page().unwrap() {
            rows.extend(page.into_iter().map(|copied| (copied.row, copied.version)));
            (0..random.u8(..6)).for_each(|_| self.write(random));
            if self.clears_tables && random.u8(..4) == 0 {
                self.clear(random);
            }
            match random.u8(..3) {
                0 => collect(&self.db, 4),
                1 => drop(self.db.clean(&name("cleaner")).unwrap()),
                _ => {}
            }
        }
        let end = copier.end().unwrap();
        self.copies.push(RowsCopy { start: copier.start().csn, end: end.commit, newest: end.newest, rows });
        self.note_moment();
    }

    fn entries(&self) -> Vec<FeedPiece> {
        let feed = FeedId(self.db.verify().unwrap().database);
        let follow = Follow { feed, after: Some(self.start), skip: 0, needs: None, wait_ms: 0, bytes_max: 1 << 20 };
        let reply = Coordinator::feed(&*self.sequencer, FeedRequest::Follow(follow)).unwrap();
        let FeedReply::Page(page) = reply else { panic!("a page") };
        page.pieces
    }
}

struct Source<'a> {
    extent: Extent,
    copy: &'a RowsCopy,
    entries: Vec<&'a FeedPiece>,
}

impl<'a> Source<'a> {
    fn new(start: FeedPosition, copy: &'a RowsCopy, all: &'a [FeedPiece], end: CommitNumber) -> Source<'a> {
        let entries = Vec::from_iter(all.iter().filter(|entry| copy.start < entry.csn && entry.csn <= end));
        let extent = Extent {
            database: 1,
            partitions: 3,
            copied_at: FeedPosition { csn: copy.end, ..start },
            end: FeedPosition { csn: end, ..start },
            newest: entries.iter().map(|entry| entry.tx).fold(copy.newest, Ord::max),
        };
        Source { extent, copy, entries }
    }
}

impl BackupSource for Source<'_> {
    fn extent(&self) -> Extent {
        self.extent
    }

    fn read_rows(&mut self, each: EachRow<'_>) -> Result<(), BoxError> {
        self.copy.rows.iter().try_for_each(|(row, version)| each(row, version))
    }

    fn read_entries(&mut self, each: EachEntry<'_>) -> Result<(), BoxError> {
        self.entries.iter().try_for_each(|entry| each(entry))
    }
}

/// A database in two stores, with a sequencer of its own.
struct Restored {
    db: Db,
    stores: [Arc<MemoryStore>; 2],
}

impl Restored {
    fn new(source: &mut Source<'_>, selection: &Selection) -> Restored {
        let stores = [(); 2].map(|()| Arc::new(MemoryStore::new()));
        let sequencer = Sequencer::starting_at(WritePointer(source.extent.newest.0 + 1));
        let sequencer_id = seriatim_kv::Coordinator::id(&sequencer);
        let db = Db::sharded([name("left"), name("right")].into_iter().zip(stores.clone()), sequencer);
        let identity = backup::new_identity(&db, sequencer_id);
        let mut restore = Restoration::start(&db, identity, source.extent.partitions).unwrap();
        let loaded = restore.load_source(source, selection, &mut |_| Ok(())).unwrap();
        assert!(loaded.newest <= source.extent.newest);
        restore.finish().unwrap();
        // Snapshots see the restored pointers once a later transaction has ended.
        db.run(|_| Ok(())).unwrap();
        Restored { db, stores }
    }

    /// Asserts that the database has the values of `model` for which `is_selected` is true, and returns their number.
    fn assert_equals(&self, model: &Model, is_selected: impl Fn(&str, &[u8]) -> bool) -> usize {
        let mut tables = model.tables.clone();
        tables.sort_by(|left, right| left.name().cmp(right.name()));
        assert_eq!(transfer::all_tables(&self.db).unwrap(), tables);
        let view = self.db.snapshot().unwrap();
        let mut found = Contents::new();
        for table in &tables {
            for entry in view.scan(table, ..).unwrap().map(Result::unwrap) {
                found.insert((table.name().to_owned(), entry.key), i64::from_be_bytes(entry.value.try_into().unwrap()));
            }
        }
        let mut expected = model.contents(view.snapshot().settled());
        expected.retain(|(table, key), _| is_selected(table, key));
        assert_eq!(found, expected, "as of commit {}", model.commit);
        found.len()
    }
}

fn collect(db: &Db, rounds: usize) {
    for _ in 0..rounds {
        db.catch_up().unwrap();
        db.collect_due().unwrap();
    }
    db.catch_up().unwrap();
}

#[test]
fn restores_to_random_moments_equal_the_model() {
    compare_random_moments(Original::new(false));
}

#[test]
fn restores_around_drops_equal_the_model() {
    compare_random_moments(Original::new(true));
}

fn compare_random_moments(mut original: Original) {
    let mut random = fastrand::Rng::with_seed(61);
    for step in 0..240 {
        match step {
            _ if step % 50 == 0 => original.take_copy(&mut random),
            90 => original.change_kind(Table::new("changing")),
            170 => original.change_kind(Table::new("changing").with_adds()),
            _ if original.clears_tables && step % 13 == 0 => original.clear(&mut random),
            _ if step % 11 == 0 => collect(&original.db, 1),
            _ if step % 7 == 0 => original.add_concurrently(KEYS[random.usize(..KEYS.len())]),
            _ => original.write(&mut random),
        }
    }
    let entries = original.entries();

    for round in 0..60 {
        let copy = &original.copies[round % original.copies.len()];
        let moments = &original.moments[original.moments.partition_point(|model| model.commit < copy.end)..];
        // At the end of a copy, no later write can make up for a missing row.
        let model = if round < original.copies.len() { &moments[0] } else { &moments[random.usize(..moments.len())] };
        let mut source = Source::new(original.start, copy, &entries, model.commit);
        let restored = Restored::new(&mut source, &Selection::default());
        restored.assert_equals(model, |_, _| true);
        if round % 6 == 0 {
            // Once all sessions have expired, routine collection leaves one version of each key.
            (0..=SESSION_POINTERS).for_each(|_| restored.db.run(|_| Ok(())).unwrap());
            collect(&restored.db, 6);
            let keys = restored.assert_equals(model, |_, _| true);
            let versions: usize = restored.stores.iter().map(version_count).sum();
            assert_eq!(versions, keys, "as of commit {}", model.commit);

            let selection =
                Selection { tables: vec!["orders".into(), "visits".into()], keys: Keys::Prefix(b"a".into()) };
            let is_selected = |table: &str, key: &[u8]| matches!(table, "orders" | "visits") && key.starts_with(b"a");
            Restored::new(&mut source, &selection).assert_equals(model, is_selected);
        }
    }
}
