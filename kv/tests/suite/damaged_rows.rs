//! Damaged rows of the embedded store during a conversion, an upgrade and a repair, and the ways out.

use std::fs;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;

use seriatim_kv::convert::{self, ConvertError};
use seriatim_kv::core::feed::{FeedReply, FeedRequest};
use seriatim_kv::hosted::Host;
use seriatim_kv::logged::rebuild::{self, Outcome, Request, Stage};
use seriatim_kv::store::partitions::Layout;
use seriatim_kv::{Db, Durability, Error, FjallStore, upgrade};
use seriatim_net::Embedded;
use seriatim_stores::calls::encoding::Encode;
use seriatim_stores::calls::{FORMAT, Operation};

const ROWS: u64 = 400;
const DAMAGED_KEY: u64 = 200;

fn value(key: u64) -> Vec<u8> {
    let mut value = vec![0; 100];
    fastrand::Rng::with_seed(key).fill(&mut value);
    value
}

fn fill(db: &Db) {
    db.run(|tx| (0..ROWS).try_for_each(|key| tx.put(&db.table("rows"), &key.to_be_bytes(), &value(key)))).unwrap();
}

/// Returns the number of rows, after asserting that each row has its value.
fn count_rows(db: &Db) -> u64 {
    let view = db.snapshot().unwrap();
    let entries = Vec::from_iter(view.scan(&db.table("rows"), ..).unwrap().map(Result::unwrap));
    assert!(entries.iter().all(|entry| entry.value == value(u64::from_be_bytes(entry.key[..].try_into().unwrap()))));
    entries.len() as u64
}

/// Flips a bit in each copy of one row's value.
fn damage(directory: &Path) {
    let needle = value(DAMAGED_KEY);
    for path in directory.join("store/keyspaces/1/tables").read_dir().unwrap().map(|entry| entry.unwrap().path()) {
        let mut content = fs::read(&path).unwrap();
        while let Some(offset) = content.windows(needle.len()).position(|bytes| bytes == needle) {
            content[offset] ^= 1;
        }
        fs::write(path, content).unwrap();
    }
}

/// Opens the database as `seriatim tables rebuild` does.
fn open_as_command(directory: &Path) -> Db {
    let outlasts_losses = true;
    match Db::open_embedded(directory, &Default::default(), None, outlasts_losses) {
        Err(error) if error.mismatch().is_some() => {
            let store = FjallStore::open(directory.join("store"), Durability::Sync).unwrap();
            Db::new(store, Embedded::open(directory.join("log"), &Default::default()).unwrap())
        }
        opened => opened.unwrap(),
    }
}

/// Runs a command, and ends it as a kill would once it calls the given function with `true`.
fn cut_off<T>(command: impl FnOnce(fn(bool)) -> T) {
    let end_if = |is_due: bool| {
        if is_due {
            resume_unwind(Box::new(()));
        }
    };
    assert!(catch_unwind(AssertUnwindSafe(|| command(end_if))).is_err());
}

fn run_rebuild(db: &Db, accepts_loss: bool) -> Result<Outcome, rebuild::RebuildError> {
    rebuild::verify_files(db)?;
    let request = Request { accepts_loss, ..Request::default() };
    Ok(rebuild::run(db, request, &mut |_| ControlFlow::Continue(()))?.outcome)
}

fn create_logged(directory: &Path, layout: Layout) -> Db {
    let db = Db::open(directory).unwrap();
    match layout {
        Layout::One => db.init_logged_in_first_layout(4).unwrap(),
        Layout::Two => db.init_logged_with(4).unwrap(),
    };
    fill(&db);
    db.catch_up().unwrap();
    db
}

#[test]
fn conversion_waits_until_its_loss_is_accepted() {
    for cancels in [true, false] {
        let directory = tempfile::tempdir().unwrap();
        let (db, options) = (Db::open(&directory).unwrap(), convert::Options::default());
        fill(&db);
        cut_off(|end_if| convert::convert(&db, &options, &mut |at, _, _| end_if(at == convert::Phase::Rereading)));
        drop(db);
        damage(directory.path());

        let db = open_as_command(directory.path());
        let go_on = || match cancels {
            true => convert::cancel(&db).map(drop),
            false => convert::convert(&db, &options, &mut |_, _, _| ()).map(drop),
        };
        let refused = go_on();
        assert!(matches!(refused, Err(ConvertError::Database(Error::Damaged(_)))), "{refused:?}");
        assert!(rebuild::plan(&db, &Request::default()).unwrap().may_lack_damaged_rows);
        let advice = run_rebuild(&db, false).unwrap_err().to_string();
        assert!(advice.contains("--accept-loss"), "{advice}");
        assert_eq!(run_rebuild(&db, true).unwrap(), Outcome::Done);
        go_on().unwrap();
        drop(db);
        let count = count_rows(&Db::open(&directory).unwrap());
        assert!((ROWS - 50..ROWS).contains(&count), "{count} rows");
    }
}

#[test]
fn upgrade_passes_a_loss_on_to_the_rebuild() {
    let directory = tempfile::tempdir().unwrap();
    let db = create_logged(directory.path(), Layout::One);
    let options = upgrade::Options { patience: Default::default(), ..Default::default() };
    cut_off(|end_if| upgrade::upgrade(&db, &options, &mut |at| end_if(at.phase == upgrade::Phase::Copying)));
    drop(db);
    damage(directory.path());

    let db = open_as_command(directory.path());
    let upgraded = upgrade::upgrade(&db, &options, &mut |_| ());
    assert!(matches!(upgraded, Err(Error::Damaged(_))), "{upgraded:?}");
    assert_eq!(upgrade::fenced(&db), []);
    drop(db);
    let db = open_as_command(directory.path());
    let read = db.snapshot().unwrap().get(&db.table("rows"), &DAMAGED_KEY.to_be_bytes());
    assert!(matches!(read, Err(Error::Damaged(_))), "{read:?}");
    assert_eq!(run_rebuild(&db, false).unwrap(), Outcome::Done);
    db.upgrade_stores().unwrap();
    assert_eq!(count_rows(&db), ROWS);
}

#[test]
fn repair_keeps_the_history_while_it_reads() {
    let directory = tempfile::tempdir().unwrap();
    let feed = create_logged(directory.path(), Layout::Two).verify().unwrap().feed.unwrap();
    damage(directory.path());
    let db = Db::open(&directory).unwrap();
    assert!(!rebuild::verify_files(&db).unwrap().is_empty());
    let sequencer = db.embedded_sequencer().unwrap();
    let is_kept = || match sequencer.feed(FeedRequest::History(feed)).unwrap() {
        FeedReply::History(history) => history.stores[0].repaired_to.is_some(),
        reply => panic!("{reply:?}"),
    };
    let mut was_kept = None;
    let rebuilt = rebuild::run(&db, Request::default(), &mut |at| {
        if at.stage == Stage::History {
            was_kept.get_or_insert_with(is_kept);
        }
        ControlFlow::Continue(())
    });
    assert_eq!((rebuilt.unwrap().outcome, was_kept, is_kept()), (Outcome::Done, Some(true), false));
}

#[test]
fn command_may_not_repair_while_the_server_heals() {
    let directory = tempfile::tempdir().unwrap();
    let db = create_logged(directory.path(), Layout::Two);
    let host = Host::new(db.clone()).unwrap();
    for operation in [Operation::Restore, Operation::RemoveUnrestored, Operation::EndLoss] {
        for is_healing in [true, false] {
            rebuild::expect_healing(&db, is_healing);
            // The call has no arguments, so it is unreadable unless the server refuses it first.
            let (mut call, mut answer) = (vec![FORMAT], Vec::new());
            operation.encode_to(&mut call);
            host.call_store(&call, None, &|| false, &mut answer).ok();
            assert_eq!(String::from_utf8_lossy(&answer).contains("repairing them itself"), is_healing);
        }
    }
}
