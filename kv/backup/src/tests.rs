//! Backups of a database in memory: their moments, damaged files, killed writers, gaps and pruning.

mod steps;
mod writers;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use seriatim_core::StoreName;
use seriatim_core::feed::{FeedId, FeedPiece, FeedRequest, HolderKind};
use seriatim_kv::backup::{BackupSource, HOLDER_PREFIX, database_id};
use seriatim_kv::replication::{Change, changes};
use seriatim_kv::{Db, MemoryStore, RunOptions, Table};
use seriatim_net::{Embedded, Options};

use crate::appender::{Appender, Claimant, Opened};
use crate::catalog::{Blocks, Catalog, Cause, CopyFile, EntriesFile, Origin, Point, Stored, Stretch};
use crate::follow::Follower;
use crate::head::Head;
use crate::names::{FileName, Term};
use crate::observer::Unwatched;
use crate::ranges::ranges_of;
use crate::report::Report;
use crate::retention::{self, Age, Reason};
use crate::settings::Settings;
use crate::update;
use crate::{Backup, Damaged, Location, Moment, Source, bring_up_to_date};

type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

fn table() -> Table {
    Table::new("t")
}

/// A database, the directory of its backup, and what the database had after each commit.
struct Site {
    sequencer: Embedded,
    db: Db,
    home: tempfile::TempDir,
    /// The bucket, if the backup is not in the directory.
    bucket: Option<Location>,
    model: BTreeMap<u64, Contents>,
}

impl Site {
    fn new() -> Site {
        let mut options = Options::default();
        options.limits.conflict_index_bytes = 1 << 20;
        let sequencer = Embedded::in_memory(&options).unwrap();
        let db = Db::new(MemoryStore::new(), sequencer.clone());
        db.init_logged().unwrap();
        Site { sequencer, db, home: tempfile::tempdir().unwrap(), bucket: None, model: BTreeMap::new() }
    }

    fn directory(&self) -> PathBuf {
        self.home.path().join("backup")
    }

    fn location(&self) -> Location {
        self.bucket.clone().unwrap_or_else(|| Location::Directory(self.directory()))
    }

    fn path(&self, file: FileName) -> PathBuf {
        self.directory().join(file.to_string())
    }

    fn settings(&self) -> Settings {
        Settings::of(&self.location())
    }

    /// Commits a value, and returns the commit's number.
    fn put(&mut self, key: u8, value: &[u8]) -> u64 {
        let done = self.db.run_with(RunOptions::default(), |tx| tx.put(&table(), &[key], value)).unwrap();
        let mut contents = self.model.values().next_back().cloned().unwrap_or_default();
        contents.insert(vec![key], value.to_vec());
        let commit = done.csn.unwrap().0;
        self.model.insert(commit, contents);
        commit
    }

    fn back_up_with(&self, settings: &Settings) -> Report {
        update::run(&self.db, settings, &|| false, &mut Unwatched).unwrap()
    }

    fn back_up(&self) -> Report {
        self.back_up_with(&self.settings())
    }

    fn take_copy(&self) -> Report {
        self.back_up_with(&Settings { wants_copy: true, ..self.settings() })
    }

    fn at(&self, moment: Moment) -> Result<Source, Box<dyn std::error::Error>> {
        Backup::open(&self.location())?.at(&moment, &mut Unwatched)
    }

    #[track_caller]
    fn assert_restores(&self, commit: u64) {
        assert!(contents(&mut self.at(Moment::Commit(commit)).unwrap()) == self.model[&commit], "commit {commit}");
    }

    #[track_caller]
    fn refusal(&self, moment: Moment) -> String {
        self.at(moment).map(drop).unwrap_err().to_string()
    }

    fn head(&self) -> Head {
        Head::load(&self.location()).unwrap().unwrap()
    }

    fn catalog(&self) -> Catalog {
        self.head().catalog
    }

    /// The names of the damaged files.
    fn verify(&self) -> Vec<String> {
        Backup::open(&self.location()).unwrap().inspect(true, &mut Unwatched).unwrap().1.into_keys().collect()
    }

    fn appender(&self) -> Appender {
        let (settings, database) = (self.settings(), database_id(&self.db).unwrap());
        match Appender::open(&self.db, database, &settings, &Claimant::new(&settings, false)).unwrap() {
            Opened::Own(appender) => *appender,
            Opened::Locked(_) => panic!("the backup is locked"),
        }
    }
}

fn entries(source: &mut Source) -> Vec<FeedPiece> {
    let mut all = Vec::new();
    let read = source.read_entries(&mut |entry| {
        all.push(entry.clone());
        Ok(())
    });
    read.unwrap();
    all
}

fn contents(source: &mut Source) -> Contents {
    let mut contents = Contents::new();
    let read = source.read_rows(&mut |row, version| {
        contents.extend(table().key_of(row).zip(version.value.clone()));
        Ok(())
    });
    read.unwrap();
    for change in entries(source).iter().flat_map(|entry| changes(&entry.bytes).unwrap()) {
        let Change::Put { key, value, .. } = change else { panic!("{change:?}") };
        contents.insert(key, value);
    }
    contents
}

/// Two copies, each followed by entries in two blocks.
fn site_with_two_copies() -> Site {
    let mut site = Site::new();
    for round in 0..2 {
        site.put(0, &[round]);
        site.take_copy();
        for key in 1..3 {
            site.put(key, &[round]);
            site.back_up();
        }
    }
    site
}

#[test]
fn every_commit_and_time_has_its_state() {
    let mut site = site_with_two_copies();
    // This entry has several pieces, and fills more than a block.
    let last = site.put(9, &vec![7; 1_200_000]);
    assert_eq!(site.back_up().entries, 1);
    site.model.keys().for_each(|commit| site.assert_restores(*commit));

    let stretch = site.catalog().stretches.remove(0);
    let newest_entry = entries(&mut site.at(Moment::End).unwrap()).pop().unwrap();
    assert_eq!(
        site.at(Moment::Time(newest_entry.at_ms.max(stretch.copies[1].of.at_ms))).unwrap().extent().end.csn.0,
        last
    );
    assert_eq!(site.at(Moment::Position(stretch.position(last - 1))).unwrap().extent().end.csn.0, last - 1);
    assert!(site.refusal(Moment::Time(stretch.copies[0].of.at_ms - 1)).contains("choose a later moment"));
    assert!(site.refusal(Moment::Time(stretch.end.at_ms + 1)).contains("seriatim tables backup --to"));
    assert!(site.refusal(Moment::Commit(last + 1)).contains("ends at"));
    assert_eq!(site.db.last_backup_ms().unwrap(), Some(stretch.end.at_ms));

    // An idle database's backup reaches later times without growing.
    let bytes = site.catalog().bytes();
    seriatim_kit::wait_until("the clock has moved", || site.back_up().restorable.unwrap().to_ms > stretch.end.at_ms);
    assert_eq!(site.at(Moment::Time(stretch.end.at_ms + 1)).unwrap().extent().end.csn.0, last);
    assert_eq!(site.catalog().bytes(), bytes);
}

#[test]
fn any_flip_cut_loss_or_swap_is_noticed() {
    let site = site_with_two_copies();
    let foreign = site_with_two_copies();
    let files_of = |site: &Site| {
        let of_catalog = site.head().catalog_id.unwrap().files();
        Vec::from_iter(site.catalog().chains().flat_map(Blocks::files).chain(of_catalog))
    };
    let (files, newest) = (files_of(&site), FileName::Step(site.head().step));
    for (file, foreign_file) in files.iter().zip(files_of(&foreign)) {
        let path = site.path(*file);
        let intact = fs::read(&path).unwrap();
        let step = if let FileName::Catalog { .. } = file { 29 } else { 3 };
        let mut variants = Vec::new();
        for at in (0..intact.len()).step_by(step) {
            let mut flipped = intact.clone();
            flipped[at] ^= 1 << (at % 8);
            variants.extend([Some(flipped), Some(intact[..at].to_vec())]);
        }
        variants.push(None);
        variants.push(fs::read(foreign.path(foreign_file)).ok());
        let others = files.iter().map(|other| fs::read(site.path(*other)).ok());
        variants.extend(others.filter(|other| other.as_ref() != Some(&intact)));
        for (index, variant) in variants.into_iter().enumerate() {
            let _ = fs::remove_file(&path);
            variant.iter().for_each(|bytes| fs::write(&path, bytes).unwrap());
            // The newest step of another backup names a catalog that is missing.
            let damaged = site.verify();
            let is_noticed = damaged.contains(&file.to_string()) || (*file == newest && !damaged.is_empty());
            assert!(is_noticed, "{file}, variant {index}: {damaged:?}");
        }
        fs::write(&path, intact).unwrap();
    }
    assert!(site.verify().is_empty());
}

#[test]
fn damage_costs_only_the_moments_that_need_the_file() {
    let mut site = site_with_two_copies();
    let stretch = site.catalog().stretches.remove(0);
    let last = stretch.end.commit;
    fs::write(site.directory().join(stretch.copies[1].name()), b"damaged").unwrap();
    site.assert_restores(last);

    let path = site.path(stretch.entries[1].blocks.files().last().unwrap());
    let bytes = fs::read(&path).unwrap();
    fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
    let error = site.at(Moment::End).map(drop).unwrap_err();
    let remaining = format!("({})", stretch.position(last - 1));
    assert!(error.is::<Damaged>() && error.to_string().ends_with(&remaining), "{error}");
    site.assert_restores(last - 1);

    let next = site.put(5, b"later");
    assert_eq!(site.back_up().copy.unwrap().reason, Reason::Damage);
    site.assert_restores(next);
}

#[test]
fn either_catalog_is_enough_and_mends_the_other() {
    let mut site = site_with_two_copies();
    for index in 0..2 {
        let file = site.head().catalog_id.unwrap().files()[index];
        fs::remove_file(site.path(file)).unwrap();
        assert_eq!(site.verify(), [file.to_string()]);
        site.model.keys().for_each(|commit| site.assert_restores(*commit));
        site.put(5, &[index as u8]);
        assert!(site.back_up().copy.is_none() && site.verify().is_empty());
    }
    // Without both, the steps of the catalog before are left, and the next writer fetches the later entries again.
    let last = site.put(6, b"last");
    site.back_up();
    for file in site.head().catalog_id.unwrap().files() {
        fs::write(site.path(file), b"damaged").unwrap();
    }
    assert!(site.at(Moment::End).map(drop).unwrap_err().is::<Damaged>());
    site.back_up();
    assert_eq!((site.at(Moment::End).unwrap().extent().end.csn.0, site.verify()), (last, vec![]));
    site.model.keys().for_each(|commit| site.assert_restores(*commit));
}

#[test]
fn backup_without_its_copy_does_not_count_as_recent() {
    let mut site = Site::new();
    site.put(0, b"first");
    site.back_up();
    let reported_ms = site.db.last_backup_ms().unwrap().unwrap();
    fs::remove_file(site.directory().join(site.catalog().stretches[0].copies[0].name())).unwrap();
    seriatim_kit::wait_until("the clock has moved", || {
        bring_up_to_date(&site.db, &site.location()).unwrap();
        site.catalog().stretches[0].end.at_ms > reported_ms
    });
    assert_eq!(site.db.last_backup_ms().unwrap(), Some(reported_ms));
    site.back_up();
    assert!(site.db.last_backup_ms().unwrap() > Some(reported_ms));
}

#[test]
fn clock_that_goes_back_costs_one_copy_and_no_moment() {
    const DAY_MS: u64 = 86_400_000;
    let mut site = site_with_two_copies();
    let mut appender = site.appender();
    appender.writer.stretch_mut().end.at_ms += 30 * DAY_MS;
    appender.save_and_report().unwrap();
    drop(appender);

    let week = Settings { keep: Some(Age { ms: 7 * DAY_MS }), ..site.settings() };
    site.put(5, b"after the correction");
    assert_eq!(site.back_up_with(&week).copy.unwrap().reason, Reason::Clock);
    let last = site.put(5, b"later");
    let report = site.back_up_with(&week);
    assert!(report.copy.is_none());
    site.model.keys().for_each(|commit| site.assert_restores(*commit));
    let end_ms = report.restorable.unwrap().to_ms;
    assert_eq!(site.at(Moment::Time(end_ms)).unwrap().extent().end.csn.0, last);
    assert!(site.refusal(Moment::Time(end_ms + 1)).contains("ends at"));
    assert!(site.db.last_backup_ms().unwrap() < Some(end_ms + DAY_MS));
}

#[test]
fn next_writer_clears_away_what_a_killed_one_left() {
    let mut site = site_with_two_copies();
    let mut appender = site.appender();
    let number = appender.writer.step().number + 1;
    let term = appender.writer.term();
    appender.writer.catalog.copying = Some(number);
    appender.writer.save().unwrap();
    drop(appender);
    let unfinished =
        [site.path(FileName::Copy { number, term, part: 0 }), site.directory().join("entries-000000000099.new")];
    unfinished.iter().for_each(|file| fs::write(file, b"half").unwrap());
    assert!(site.verify().is_empty());

    site.put(5, b"later");
    assert!(site.back_up().copy.is_none() && !unfinished.iter().any(|file| file.exists()));
    site.model.keys().for_each(|commit| site.assert_restores(*commit));
    assert_eq!(site.catalog().copying, None);
}

#[test]
fn copy_holds_no_overwrite_back_and_needs_its_entries() {
    let mut site = Site::new();
    site.put(0, b"stays");
    let start = site.put(1, b"is overwritten before it is copied");
    let (db, settings) = (site.db.clone(), Settings { keep: Some(Age { ms: 0 }), ..site.settings() });
    let shared = RefCell::new(site);
    let overwrite_once = || {
        let mut site = shared.borrow_mut();
        if site.model.len() == 2
            && Head::load(&site.location()).unwrap().is_some_and(|head| head.catalog.copying.is_some())
        {
            site.put(1, b"new");
            let written = seriatim_kv::Coordinator::snapshot(&site.sequencer).unwrap().read_pointer;
            seriatim_kit::wait_until("the stores may overwrite", || db.short_bound().unwrap() >= written);
            db.catch_up().unwrap();
        }
        false
    };
    update::run(&db, &settings, &overwrite_once, &mut Unwatched).unwrap();

    let site = shared.into_inner();
    site.assert_restores(start + 1);
    assert!(site.refusal(Moment::Commit(start)).contains("choose a later moment"));
    let stretch = site.catalog().stretches.remove(0);
    fs::remove_file(site.path(stretch.entries[0].blocks.file(0))).unwrap();
    assert!(site.refusal(Moment::End).contains("every moment needs it"));
    let (_, damage) = Backup::open(&site.location()).unwrap().inspect(false, &mut Unwatched).unwrap();
    assert_eq!(ranges_of(&stretch, &damage), []);
    assert_eq!(site.back_up().copy.unwrap().reason, Reason::Damage);
    site.assert_restores(start + 1);
}

#[test]
fn copy_that_passes_its_deadline_can_be_repeated() {
    let mut site = Site::new();
    let commit = site.put(0, b"a");
    let hasty = Settings { copy_time_max: Some(Duration::ZERO), ..site.settings() };
    let error = update::run(&site.db, &hasty, &|| false, &mut Unwatched).unwrap_err();
    assert!(error.to_string().contains("--deadline-secs"), "{error}");
    site.back_up();
    site.assert_restores(commit);
}

#[test]
fn lost_history_leaves_a_gap_and_a_new_copy() {
    let mut site = Site::new();
    let before = site.put(0, b"before");
    site.back_up();
    let feed = FeedId(database_id(&site.db).unwrap());
    let holder = StoreName::new(&site.catalog().holder).unwrap();
    site.sequencer.feed(FeedRequest::RemoveHolder { feed, holder }).unwrap();
    let lost = site.put(1, b"lost");
    let after = site.put(1, b"after");
    site.db.catch_up().unwrap();

    assert!(bring_up_to_date(&site.db, &site.location()).unwrap_err().to_string().contains("leaves a gap"));
    assert_eq!(update::plan(&site.db, &site.settings(), &mut Unwatched).unwrap().copy_due, Some(Reason::Gap));
    assert_eq!(site.back_up().copy.unwrap().reason, Reason::Gap);
    let refusal = site.refusal(Moment::Commit(lost));
    assert!([":1)", ":3)", "has a gap"].iter().all(|words| refusal.contains(words)), "{refusal}");
    let next = site.put(2, b"next");
    bring_up_to_date(&site.db, &site.location()).unwrap();
    [before, after, next].into_iter().for_each(|commit| site.assert_restores(commit));
}

#[test]
fn reader_outlasts_pruning() {
    let site = site_with_two_copies();
    let first = *site.model.keys().next().unwrap();
    let (mut open, stale) = (site.at(Moment::Commit(first + 1)).unwrap(), Backup::open(&site.location()).unwrap());
    let pruning = Settings { keep: Some(Age { ms: 0 }), ..site.settings() };
    assert!(site.back_up_with(&pruning).pruned_bytes > 0);
    assert_eq!(contents(&mut open), site.model[&(first + 1)]);
    drop(open);
    site.back_up_with(&pruning);
    let refusal = stale.at(&Moment::Commit(first + 1), &mut Unwatched).map(drop).unwrap_err();
    assert!(refusal.to_string().contains("choose a later moment"), "{refusal}");
    assert!(stale.inspect(true, &mut Unwatched).unwrap().1.is_empty());
    site.assert_restores(*site.model.keys().next_back().unwrap());
}

#[test]
fn follower_resumes_when_its_directory_is_back() {
    let mut site = Site::new();
    site.put(0, b"first");
    let mut follower = Follower::new(site.db.clone(), site.settings(), None);
    follower.turn(&|| false);
    let away = site.home.path().join("away");
    fs::rename(site.directory(), &away).unwrap();
    let meanwhile = site.put(1, b"meanwhile");
    (0..2).for_each(|_| follower.turn(&|| false));
    assert!(!site.directory().exists());
    fs::rename(&away, site.directory()).unwrap();
    follower.turn(&|| false);
    site.assert_restores(meanwhile);
    let last = site.put(2, b"last");
    follower.run(&|| true).unwrap();
    site.assert_restores(last);
}

#[test]
fn thrown_away_backups_do_not_use_up_the_holders() {
    let site = Site::new();
    let tap = seriatim_kv::backup::Tap::new(&site.db, database_id(&site.db).unwrap());
    for number in 0..40 {
        tap.acknowledge(&StoreName::new(&format!("{HOLDER_PREFIX}{number}")).unwrap(), tap.end().unwrap()).unwrap();
    }
    let holders = site.db.feed_report().unwrap().feed.holders;
    assert_eq!(holders.iter().filter(|holder| matches!(holder.kind, HolderKind::Consumer(_))).count(), 16);
}

/// A stretch with a copy of 10 MB at each of these times, and entries of `entries_mb` after each. A time is also the
/// number of its commit.
fn stretch(copied_at: &[u64], end: u64, entries_mb: u64) -> Stretch {
    let point = |at| Point { commit: at, at_ms: at };
    let blocks = |number, stored, mb: u64| Blocks { raw_bytes: mb << 20, ..Blocks::empty(number, stored, Term::NONE) };
    let copies = copied_at
        .iter()
        .map(|at| CopyFile {
            blocks: blocks(*at, Stored::Copy(1), 10),
            start_commit: *at,
            of: point(*at),
            newest: 0,
            holders: None,
        })
        .collect();
    let ends = copied_at.iter().skip(1).chain([&end]);
    let entries = copied_at.iter().zip(ends).map(|(copy, end)| EntriesFile {
        blocks: blocks(*copy, Stored::Merged, entries_mb),
        first: point(copy + 1),
        last: point(*end),
    });
    Stretch { copies, entries: entries.collect(), ..Stretch::new(Cause::Gap, Origin::new(1, 1, None), 1, point(end)) }
}

#[test]
fn copy_is_due_by_size_or_age_but_not_when_idle() {
    let keep = Some(Age { ms: 100 });
    assert_eq!(retention::copy_due(&stretch(&[10], 20, 10), keep, 110), None);
    assert_eq!(retention::copy_due(&stretch(&[10], 20, 11), None, 20), Some(Reason::Size));
    assert_eq!(retention::copy_due(&stretch(&[10], 20, 1), keep, 111), Some(Reason::Age));
    assert_eq!(retention::copy_due(&stretch(&[10], 20, 0), keep, 9_999), None);
}

#[test]
fn pruning_keeps_every_moment_within_the_age() {
    let kept = |now_ms: u64, damaged_from: u64| {
        let mut catalog = Catalog::new(String::new());
        catalog.stretches = vec![stretch(&[10], 20, 1), stretch(&[30, 40, 50], 60, 1)];
        let damaged = [30, 40, 50].into_iter().filter(|number| *number >= damaged_from);
        catalog.damage =
            damaged.map(|number| (FileName::Copy { number, term: Term::NONE, part: 0 }.to_string(), None)).collect();
        retention::prune(&mut catalog, now_ms - 100);
        assert!(catalog.stretches.iter().all(|stretch| stretch.entries.len() == stretch.copies.len()));
        Vec::from_iter(catalog.stretches.iter().flat_map(|stretch| &stretch.copies).map(|copy| copy.of.at_ms))
    };
    assert_eq!(kept(120, u64::MAX), [10, 30, 40, 50]);
    assert_eq!(kept(139, u64::MAX), [30, 40, 50]);
    assert_eq!(kept(140, u64::MAX), [40, 50]);
    assert_eq!(kept(9_999, u64::MAX), [50]);
    assert_eq!(kept(9_999, 50), [40, 50]);
    assert_eq!(kept(9_999, 30), [10, 30, 40, 50]);
}
