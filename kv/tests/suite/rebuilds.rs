//! Stores and partitions that are lost and rebuilt, with and without a loss of commits.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_core::feed::{FeedError, FeedPiece, FeedReply, FeedRequest, Follow, Timeline};
use seriatim_kit::wait_until;
use seriatim_kv::backup::{BackupSource, EachEntry, EachRow, Extent};
use seriatim_kv::rebuild::{self, Base, Damage, Outcome, RebuildError, Request, Stage};
use seriatim_kv::store::partitions::{Header, Query, Read, Store};
use seriatim_kv::{BoxError, Coordinator, Db, Error, FeedPosition, FollowOptions, Mismatch, Version};
use seriatim_net::Embedded;
use tempfile::TempDir;

use super::history::with_damaged_history;
use crate::shared::bank::{Bank, Node, tail_bytes};
use crate::shared::rebuilds::{contents, run, tables, write};
use crate::shared::rows::copy_rows;
use crate::support::accounts::{accounts, assert_mismatch, set, sharded, sum};
use crate::support::name;
use crate::support::serving::small;

/// A database whose sequencer keeps a history. That of [`Bank::new`] drops each entry once the stores have it.
fn with_history() -> (Bank, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    (Bank::on(Embedded::open(directory.path(), &small()).unwrap()), directory)
}

fn accepting_loss() -> Request<'static> {
    Request { accepts_loss: true, ..Request::default() }
}

fn from(backup: &mut Backup) -> Request<'_> {
    Request { backup: Some(backup), ..Request::default() }
}

fn outlasting(db: Db) -> Db {
    rebuild::outlast_losses(&db);
    db
}

fn wipe(node: &Node) {
    node.replace(Arc::default());
}

/// A backup in memory. The database must be quiet while it is taken or extended.
#[derive(Clone)]
pub(super) struct Backup {
    extent: Extent,
    pub rows: Vec<(Vec<u8>, Version)>,
    entries: Vec<FeedPiece>,
    is_damaged: bool,
}

impl Backup {
    pub fn of(db: &Db) -> Backup {
        let feed = db.feed_report().unwrap().feed;
        let view = db.snapshot().unwrap();
        let mut rows = copy_rows(db);
        rows.sort_by_key(|(row, _)| row[0] != 0xff);
        let at = FeedPosition { timeline: feed.timeline, csn: view.snapshot().csn };
        let newest = view.snapshot().read_pointer;
        let extent = Extent { database: feed.feed.0, partitions: 16, copied_at: at, end: at, newest };
        Backup { extent, rows, entries: Vec::new(), is_damaged: false }
    }

    /// Appends the entries that the sequencer has after the backup's end.
    fn extend(&mut self, sequencer: &Embedded) {
        let feed = seriatim_core::feed::FeedId(self.extent.database);
        let follow =
            Follow { feed, after: Some(self.extent.end), skip: 0, needs: None, wait_ms: 0, bytes_max: 1 << 20 };
        let Ok(FeedReply::Page(page)) = Coordinator::feed(sequencer, FeedRequest::Follow(follow)) else { panic!() };
        self.extent.end.csn = page.complete_to;
        self.entries.extend(page.pieces);
    }
}

impl BackupSource for Backup {
    fn extent(&self) -> Extent {
        self.extent
    }

    fn read_rows(&mut self, each: EachRow<'_>) -> Result<(), BoxError> {
        self.rows.iter().try_for_each(|(row, version)| each(row, version))
    }

    fn read_entries(&mut self, each: EachEntry<'_>) -> Result<(), BoxError> {
        if self.is_damaged { Err("damaged".into()) } else { self.entries.iter().try_for_each(each) }
    }
}

#[test]
fn wiped_store_is_rebuilt_from_the_history_under_commits() {
    let (bank, _directory) = with_history();
    let model = Bank::new().open();
    let both = |db: &Db, round| [db, &model].into_iter().for_each(|db| write(db, round));
    let db = bank.open();
    (1..4).for_each(|round| both(&db, round));
    set(&db, 1).and_then(|()| db.catch_up()).unwrap();
    drop(db);
    wipe(&bank.a);

    assert_mismatch!(sum(&bank.open()), Mismatch::Missing { .. });
    let serving = outlasting(bank.open());
    both(&serving, 4);
    assert_mismatch!(serving.catch_up(), Mismatch::PartitionMissing { .. });
    both(&serving, 5);
    let reads = Vec::from_iter((0..6).map(|key| serving.run(|tx| tx.get(&accounts(), &[key]))));
    assert!(reads.iter().flatten().all(|coins| *coins == Some(vec![1])) && reads.iter().any(Result::is_ok));
    assert!(reads.iter().any(|read| read.as_ref().is_err_and(|error| error.to_string().contains("tables rebuild"))));
    assert_mismatch!(serving.verify(), Mismatch::Missing { .. });

    let plan = rebuild::plan(&serving, &Request::default()).unwrap();
    assert_eq!((plan.lost.len(), plan.empty_stores, plan.gap), (8, vec![name("a")], None));
    let unattended = run(&serving, Request { is_unattended: true, ..Request::default() });
    assert_eq!((unattended.outcome, bank.a.manifest().unwrap()), (Outcome::NeedsOperator, None));

    let mut round = 5;
    let mut commit_meanwhile = |_: &_| {
        round += 1;
        both(&serving, round.min(9));
        ControlFlow::Continue(())
    };
    let rebuilt = rebuild::run(&bank.open(), Request::default(), &mut commit_meanwhile).unwrap();
    assert_eq!((rebuilt.outcome, rebuilt.has_changed_rows), (Outcome::Done, false));
    for db in [&serving, &bank.open()] {
        assert_eq!((contents(db).unwrap(), sum(db).unwrap()), (contents(&model).unwrap(), 60));
    }
    assert!(run(&serving, Request::default()).plan.is_whole());
}

#[test]
fn only_store_is_rebuilt_at_its_old_address_or_a_new_one() {
    let directory = tempfile::tempdir().unwrap();
    let (sequencer, old, new) = (Embedded::open(directory.path(), &small()).unwrap(), Node::default(), Node::default());
    let open = |node: &Node| sharded(&sequencer, &[("only", node)]);
    open(&old).init_logged_with(5).unwrap();
    write(&open(&old), 1);
    let (expected, manifest) = (contents(&open(&old)).unwrap(), old.manifest().unwrap());
    for node in [&old, &new, &new] {
        wipe(node);
        assert_eq!(run(&open(node), Request::default()).plan.lost.len(), 5);
        assert_eq!((contents(&open(node)).unwrap(), node.manifest().unwrap()), (expected.clone(), manifest.clone()));
        wipe(node);
        assert_mismatch!(open(node).init_logged(), Mismatch::Missing { .. });
        assert!(outlasting(open(node)).exists().unwrap());
        assert_mismatch!(contents(&outlasting(open(node))), Mismatch::PartitionMissing { .. });
    }
    let strangers = sharded(&sequencer, &[("x", &Node::default()), ("y", &Node::default())]);
    assert!(matches!(rebuild::plan(&strangers, &Request::default()), Err(RebuildError::NoDatabase)));
}

#[test]
fn lost_partition_leaves_the_rest_of_its_store_in_service() {
    let (bank, _directory) = with_history();
    set(&bank.open(), 1).unwrap();
    let header_of = |node: &Node, partition| node.read(&[Read { partition, query: Query::Header }]).unwrap()[0].header;
    // A rebuild that was killed leaves such drafts, with rows.
    for (node, partition) in [(&bank.a, 0), (&bank.b, 1)] {
        node.replace_header(partition, header_of(node, partition).unwrap(), Header::draft(Timeline(7))).unwrap();
    }
    let serving = outlasting(bank.open());
    assert_eq!(serving.tables().unwrap(), [accounts()]);
    let before = header_of(&bank.a, 2).unwrap().position;
    set(&serving, 2).unwrap();
    assert_mismatch!(serving.catch_up(), Mismatch::PartitionMissing { .. });
    assert!(header_of(&bank.a, 2).unwrap().position > before && rebuild::take_suspicion(&serving));

    // Two rebuilds at once, of which one is stopped and repeated.
    let unattended = || Request { is_unattended: true, ..Request::default() };
    let stopped = rebuild::run(&serving, unattended(), &mut |_| ControlFlow::Break(())).unwrap();
    assert_eq!((stopped.outcome, stopped.plan.lost[0].damage), (Outcome::Stopped, Damage::Unfinished));
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| assert_eq!(run(&bank.open(), unattended()).outcome, Outcome::Done));
        }
    });
    assert_eq!((sum(&serving).unwrap(), sum(&bank.open()).unwrap()), (120, 120));
}

#[test]
fn backup_covers_what_the_history_lacks() {
    let bank = Bank::new();
    let db = bank.open();
    write(&db, 1);
    let (mut stale, mut backup) = (Backup::of(&db), Backup::of(&db));
    db.catch_up().unwrap();
    let older_copy = bank.b.replica();
    bank.stop_appliers();
    write(&db, 2);
    backup.extend(&bank.sequencer);
    db.catch_up().unwrap();
    write(&db, 3);
    let expected = contents(&db).unwrap();
    drop(db);
    bank.b.replace(older_copy);

    let db = bank.open();
    for request in [Request::default(), from(&mut stale)] {
        assert_eq!(run(&db, request).outcome, Outcome::Incomplete);
    }
    stale.extent.copied_at.timeline = Timeline(9);
    assert!(matches!(rebuild::plan(&db, &from(&mut stale)), Err(RebuildError::OtherTimeline(_))));
    stale.extent.database += 1;
    assert!(matches!(rebuild::plan(&db, &from(&mut stale)), Err(RebuildError::OtherDatabase { .. })));
    backup.is_damaged = true;
    let failed = rebuild::run(&db, from(&mut backup), &mut |_| ControlFlow::Continue(()));
    assert!(matches!(failed, Err(RebuildError::Backup(_))));
    assert_mismatch!(contents(&db), Mismatch::PartitionBehind { .. });

    backup.is_damaged = false;
    let rebuilt = run(&db, from(&mut backup));
    assert_eq!((rebuilt.outcome, rebuilt.plan.gap), (Outcome::Done, None));
    assert_eq!(contents(&bank.open()).unwrap(), expected);
}

#[test]
fn rebuild_waits_for_a_transaction_older_than_the_backup() {
    let bank = Bank::new();
    let db = bank.open();
    set(&db, 1).unwrap();
    let mut backup = None;
    let old = db.run(|old| {
        set(&db, 2)?;
        let backup = backup.insert(Backup::of(&db));
        wipe(&bank.b);
        let mut looks = 0;
        let mut give_up = |at: &rebuild::Progress| {
            assert_eq!(at.stage, Stage::Waiting);
            looks += 1;
            if looks < 15 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        assert_eq!(rebuild::run(&db, from(backup), &mut give_up).unwrap().outcome, Outcome::Stopped);
        old.scan(&accounts(), ..)?.collect::<Result<Vec<_>, _>>()
    });
    assert_mismatch!(old, Mismatch::PartitionMissing { .. });
    let mut backup = backup.unwrap();
    assert_eq!(run(&db, from(&mut backup)).outcome, Outcome::Done);
    assert_eq!(sum(&bank.open()).unwrap(), 120);
    // The bound tells a snapshot from before the backup that its values are gone.
    let header = bank.b.read(&[Read { partition: 1, query: Query::Header }]).unwrap()[0].header.unwrap();
    assert!(backup.rows.iter().all(|(_, version)| version.pointer <= header.bound) && header.bound < WritePointer::MAX);
}

#[test]
fn rebuild_ends_older_views_instead_of_waiting_a_day() {
    let mut options = small();
    options.snapshot_age_ms = 86_400_000;
    let bank = Bank::on(Embedded::in_memory(&options).unwrap());
    bank.stop_appliers();
    let db = outlasting(bank.open());
    db.set_cache_bytes(0);
    set(&db, 1).unwrap();
    let older = db.snapshot().unwrap();
    set(&db, 2).and_then(|()| db.catch_up()).unwrap();
    let mut backup = Backup::of(&db);
    let newer = db.snapshot().unwrap();
    wipe(&bank.b);
    set(&db, 3).unwrap();

    let mut looks = 0;
    let mut give_up = |at: &rebuild::Progress| {
        looks += u32::from(at.stage == Stage::Waiting);
        if looks < 50 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    assert_eq!(rebuild::run(&db, from(&mut backup), &mut give_up).unwrap().outcome, Outcome::Done);
    let reads = Vec::from_iter((0..60).map(|key| older.get(&accounts(), &[key])));
    assert!(reads.iter().flatten().all(|coins| *coins == Some(vec![1])), "{reads:?}");
    assert!(reads.iter().any(|read| matches!(read, Err(Error::SnapshotTooOld { .. }))), "{reads:?}");
    assert!((0..60).all(|key| newer.get(&accounts(), &[key]).unwrap() == Some(vec![2])));
    assert_eq!(sum(&bank.open()).unwrap(), 180);
}

#[test]
fn plan_finds_damage_in_the_history() {
    let (bank, _directory) = with_damaged_history();
    wipe(&bank.b);
    assert!(rebuild::plan(&bank.open(), &Request::default()).unwrap().gap.is_some());
}

#[test]
fn damaged_history_costs_no_older_copy() {
    let (bank, _directory) = with_damaged_history();
    assert_eq!(run(&bank.open(), Request::default()).outcome, Outcome::Incomplete);
    let rebuilt = run(&bank.open(), accepting_loss());
    assert_eq!((rebuilt.outcome, rebuilt.plan.lost.len()), (Outcome::Done, 8));
    assert!(rebuilt.plan.lost.iter().all(|lost| matches!(lost.base, Base::OlderCopy(_))));
}

#[test]
fn whole_history_is_no_proof_without_the_record_of_creation() {
    let (bank, _directory) = with_history();
    set(&bank.open(), 1).unwrap();
    // A restored database has no such record.
    let database = bank.open().verify().unwrap().database;
    let record = seriatim_core::StoreName::bookmark(&format!("tables/{database:016x}/began-empty")).unwrap();
    bank.sequencer.remove_store(&record).unwrap();
    wipe(&bank.b);
    let refused = run(&bank.open(), Request::default());
    let gap = refused.plan.gap.unwrap();
    assert_eq!((refused.outcome, gap.up_to.0, gap.may_lack_first_rows), (Outcome::Incomplete, 0, true));
    assert_eq!((gap.tables, bank.b.manifest().unwrap()), (Some(vec![accounts()]), None));
}

#[test]
fn accepted_loss_reaches_caches_totals_and_consumers() {
    let bank = Bank::new();
    bank.stop_appliers();
    let [_, _, visits] = &tables();
    let (serving, held) = (outlasting(bank.open()), FollowOptions { holder: Some(name("copy")), ..Default::default() });
    let add = || serving.run(|tx| (0..8).try_for_each(|key| tx.add(visits, &[key], 1))).unwrap();
    let counters = |db: &Db| Vec::from_iter((0..8).map(|key| db.run(|tx| tx.counter(visits, &[key])).unwrap()));
    (0..40).for_each(|_| add());
    set(&serving, 1).and_then(|()| serving.catch_up()).unwrap();
    assert_eq!((sum(&serving).unwrap(), counters(&serving)), (60, vec![40; 8]));
    let mut consumer = serving.follow(held).unwrap();
    wipe(&bank.b);
    add();
    serving.run(|tx| (0..10).try_for_each(|key| tx.put(&accounts(), &[key], &[1]))).unwrap();

    assert!(run(&bank.open(), accepting_loss()).has_changed_rows);
    let (fresh, view) = (bank.open(), serving.snapshot().unwrap());
    let kept = Vec::from_iter((0..60).map(|key| view.get(&accounts(), &[key]).unwrap().is_some()));
    assert_eq!(kept.iter().filter(|is_kept| **is_kept).count() as u32, sum(&fresh).unwrap());
    assert!(kept[..10].iter().all(|is_kept| *is_kept) && kept.contains(&false));
    let counted = counters(&serving);
    assert!(counted == counters(&fresh) && counted.contains(&1) && counted.iter().all(|it| [1, 41].contains(it)));
    let stores_of_kinds = |node: &Node| {
        node.set_down(true);
        let tables = bank.open().tables().unwrap();
        node.set_down(false);
        tables
    };
    assert_eq!(stores_of_kinds(&bank.a), stores_of_kinds(&bank.b));

    set(&serving, 2).unwrap();
    assert_eq!(consumer.poll(Duration::ZERO).unwrap().len(), 2);
    assert!(consumer.poll(Duration::ZERO).is_err());
    let Err(Error::Feed(FeedError::Restored { at, .. })) = consumer.poll(Duration::ZERO) else { panic!("not told") };
    consumer.acknowledge(at).unwrap();
    assert_eq!(consumer.poll(Duration::ZERO).unwrap()[0].changes.len(), 60);
    assert!(!run(&fresh, Request::default()).has_changed_rows);
}

#[test]
fn backup_that_undoes_an_accepted_loss_reaches_caches() {
    let bank = Bank::new();
    bank.stop_appliers();
    let (serving, operator) = (outlasting(bank.open()), bank.open());
    let get = |key| serving.run(|tx| tx.get(&accounts(), &[key])).unwrap();
    let present_count = || (0..60).filter_map(get).count();
    set(&serving, 1).unwrap();
    let mut backup = Backup::of(&serving);
    serving.catch_up().unwrap();
    wipe(&bank.b);
    assert!(run(&operator, accepting_loss()).has_changed_rows);
    assert!(present_count() < 60);

    // The notice of the loss is in the sequencer's tail, and not in the backup.
    wipe(&bank.b);
    let rebuilt = run(&operator, from(&mut backup));
    assert_eq!((rebuilt.outcome, present_count(), rebuilt.has_changed_rows), (Outcome::Done, 60, true));
}

#[test]
fn accepted_loss_keeps_an_older_copy() {
    let bank = Bank::new();
    set(&bank.open(), 1).unwrap();
    let older_copy = bank.b.replica();
    set(&bank.open(), 2).unwrap();
    wait_until("the tail is empty", || tail_bytes(&bank.open()) == 0);
    bank.b.replace(older_copy);
    let rebuilt = run(&bank.open(), accepting_loss());
    assert!(rebuilt.plan.lost.iter().all(|lost| matches!(lost.base, Base::OlderCopy(_))));
    let view = bank.open().snapshot().unwrap();
    let mut coins = Vec::from_iter(view.scan(&accounts(), ..).unwrap().map(|entry| entry.unwrap().value[0]));
    coins.sort_unstable();
    assert_eq!((coins.len(), coins[0], coins[59]), (60, 1, 2));
}

#[test]
fn accepted_loss_keeps_a_copy_without_its_undone_commits() {
    let bank = super::restores::bank_keeping_versions();
    set(&bank.open(), 1).unwrap();
    let image = super::failures::image_of(&bank.sequencer);
    set(&bank.open(), 2).unwrap();
    let older_copy = bank.b.replica();
    let (bank, _directory) = super::restores::restore(bank, &image);
    let mut without_history = seriatim_net::FeedSettings::default();
    without_history.history.bytes_max = 0;
    bank.sequencer.set_feed_settings(without_history).unwrap();
    set(&bank.open(), 3).unwrap();
    wait_until("the tail is empty", || bank.open().catch_up().is_ok() && tail_bytes(&bank.open()) == 0);
    bank.b.replace(older_copy);
    assert!(run(&bank.open(), accepting_loss()).has_changed_rows);
    let view = bank.open().snapshot().unwrap();
    let mut coins = Vec::from_iter(view.scan(&accounts(), ..).unwrap().map(|entry| entry.unwrap().value[0]));
    assert_eq!(coins.len(), 60);
    coins.sort_unstable();
    coins.dedup();
    assert_eq!(coins, [1, 3]);
}

#[test]
fn next_rebuild_commits_the_notice_that_a_killed_one_owes() {
    let bank = Bank::new();
    bank.stop_appliers();
    let db = bank.open();
    let mut consumer = db.follow(FollowOptions::default()).unwrap();
    let database = db.verify().unwrap().database;
    let record = seriatim_core::StoreName::bookmark(&format!("tables/{database:016x}/untold-loss")).unwrap();
    Coordinator::register_store(&bank.sequencer, &record).unwrap();
    assert_eq!([(); 2].map(|()| run(&db, Request::default()).has_changed_rows), [true, false]);
    let Err(Error::Feed(FeedError::Forked { at, .. })) = consumer.poll(Duration::ZERO) else { panic!("not told") };
    let mut resumed = db.follow(FollowOptions { after: Some(at), ..FollowOptions::default() }).unwrap();
    assert_eq!(resumed.poll(Duration::ZERO).unwrap(), []);
}

#[test]
fn accepted_loss_of_all_stores_infers_the_kinds() {
    let bank = Bank::new();
    bank.stop_appliers();
    let (db, model) = (bank.open(), Bank::new().open());
    write(&db, 1);
    db.catch_up().unwrap();
    [&db, &model].into_iter().for_each(|db| write(db, 2));
    drop(db);
    [&bank.a, &bank.b].into_iter().for_each(wipe);
    let rebuilt = run(&bank.open(), accepting_loss());
    assert_eq!(rebuilt.without_time_to_live, ["sessions"]);
    let [plain, _, visits] = tables();
    assert_eq!(bank.open().tables().unwrap(), [plain, visits]);
    assert_eq!(contents(&bank.open()).unwrap(), contents(&model).unwrap());
}

#[test]
fn rebuilt_store_has_no_rows_of_an_emptied_table() {
    let (bank, _directory) = with_history();
    let db = bank.open();
    write(&db, 1);
    assert!(db.empty_table("visits").unwrap() && db.drop_table("plain").unwrap());
    write(&db, 2);
    let expected = contents(&db).unwrap();
    db.catch_up().unwrap();
    drop(db);
    [&bank.a, &bank.b].into_iter().for_each(wipe);
    assert_eq!(run(&bank.open(), Request::default()).outcome, Outcome::Done);
    assert_eq!(contents(&bank.open()).unwrap(), expected);
}

/// The backup is from before the drop, and the sequencer has only the commits after the drop.
#[test]
fn accepted_loss_of_a_drop_keeps_the_later_rows() {
    for are_all_lost in [false, true] {
        let bank = Bank::new();
        bank.stop_appliers();
        let (db, model) = (bank.open(), Bank::new().open());
        write(&db, 1);
        let mut backup = Backup::of(&db);
        tables().iter().for_each(|table| assert!(db.empty_table(table.name()).unwrap()));
        db.catch_up().unwrap();
        [&db, &model].into_iter().for_each(|db| write(db, 2));
        drop(db);
        wipe(&bank.a);
        if are_all_lost {
            wipe(&bank.b);
        }
        run(&bank.open(), Request { accepts_loss: true, ..from(&mut backup) });
        assert_eq!(contents(&bank.open()).unwrap(), contents(&model).unwrap());
        let listed = bank.open().tables().unwrap();
        assert!(listed.len() == if are_all_lost { 2 } else { 3 }, "{listed:?}");
    }
}
