//! The conversion of a direct database, with a stop, a rival or a program after each of its calls.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use seriatim_core::{BeginOptions, ChangeSet, WritePointer};
use seriatim_kv::convert::{self, ConvertError, Options, Stage};
use seriatim_kv::logged::{add_row, row};
use seriatim_kv::testing::InterceptedCoordinator;
use seriatim_kv::{Coordinator, Db, Error, MemoryStore, Mismatch, PageLimits, RunOptions, Store, Table};

use crate::shared::conversion::{
    Contents, OPTIONS, Site, Trap, contents, contents_of, run, shared, tables, visits, write,
};
use crate::support::accounts::assert_mismatch;
use crate::support::{name, once};

#[test]
fn conversion_that_dies_after_any_call_is_repeated() {
    let mut stages = Vec::new();
    for nth in 1.. {
        let site = Site::in_memory();
        let expected = contents(&site.open());
        if !site.kill_after(nth) {
            break;
        }
        stages.push(site.stage());
        site.assert_whole_or_refused(&expected);
        run(&site.open()).unwrap();
        site.assert_converted(&expected);
    }
    stages.dedup();
    assert_eq!(stages, [Stage::Copying, Stage::Sealed, Stage::Logged]);
}

#[test]
fn cancellation_that_dies_after_any_call_is_repeated() {
    let site = Site::in_memory();
    for nth in 1.. {
        let expected = contents(&site.open());
        site.kill_after(20);
        assert_eq!(site.stage(), Stage::Copying);
        let (trap, was_reached) = Trap::after(nth, || ControlFlow::Break(()));
        assert_eq!(convert::cancel(&site.open_with(&trap)).is_err(), was_reached());
        site.assert_whole_or_refused(&expected);
        convert::cancel(&site.open()).unwrap();
        assert_eq!((site.stage(), contents(&site.open())), (Stage::Direct, expected));
        write(&site.open(), nth as u8, once()).unwrap();
        if !was_reached() {
            break;
        }
    }
}

/// The first stalls while a rival runs to its end and a program commits, and then goes on.
#[test]
fn stalled_conversion_harms_no_later_one_or_cancellation() {
    for (first_cancels, rival_cancels) in [(false, false), (false, true), (true, false)] {
        for nth in 1.. {
            let site = Site::in_memory();
            let (rival, expected) = (site.clone(), Arc::new(Mutex::new(Contents::new())));
            let seen = Arc::clone(&expected);
            let (trap, was_reached) = Trap::after(nth, move || {
                if !rival_cancels || convert::cancel(&rival.open()).is_err() {
                    run(&rival.open()).unwrap();
                }
                write(&rival.open(), 3, once()).unwrap();
                *seen.lock().unwrap() = contents(&rival.open());
                ControlFlow::Continue(())
            });
            let result = match first_cancels && site.kill_after(20) {
                true => convert::cancel(&site.open_with(&trap)).map(drop),
                false => run(&site.open_with(&trap)).map(drop),
            };
            if !was_reached() {
                break;
            }
            assert!(
                matches!(result, Ok(()) | Err(ConvertError::Interrupted { .. } | ConvertError::Sealed)),
                "{nth}: {result:?}"
            );
            run(&site.open()).unwrap();
            site.assert_converted(&expected.lock().unwrap());
        }
    }
}

#[test]
fn running_program_loses_no_commit_and_goes_on() {
    let site = Site::in_memory();
    let (program, added) = (site.open(), Arc::new(Mutex::new((3, 0))));
    let before = program.snapshot().unwrap();
    let (db, counts) = (program.clone(), Arc::clone(&added));
    let trap = Trap::new(move |_| {
        match write(&db, 1, once()) {
            Ok(_) => counts.lock().unwrap().0 += 1,
            refused => {
                assert_mismatch!(refused, Mismatch::Converting);
                counts.lock().unwrap().1 += 1;
            }
        }
        ControlFlow::Continue(())
    });
    run(&site.open_with(&trap)).unwrap();
    let (added, refused) = *added.lock().unwrap();
    assert!(added > 3 && refused > 0, "{added} {refused}");
    assert_eq!((visits(&program), program.is_logged().unwrap()), (added, true));
    // The copy has no version for an earlier snapshot.
    assert_mismatch!(before.get(&tables()[0], &[0]), Mismatch::Converting);
}

#[test]
fn idle_program_goes_on_without_an_error() {
    let site = Site::in_memory();
    let program = site.open();
    write(&program, 1, once()).unwrap();
    run(&site.open()).unwrap();
    write(&program, 1, RunOptions::default()).unwrap();
    assert_eq!((visits(&site.open()), program.is_logged().unwrap()), (5, true));
}

/// A client that has put its versions before the fence may still commit.
#[test]
fn commit_after_the_fence_is_waited_for_and_copied() {
    let (store, late) = (Arc::new(MemoryStore::new()), Table::new("late"));
    let site = Site::new(vec![shared(Arc::clone(&store))]);
    let (sequencer, row, mut open) = (site.sequencer.clone(), row(&late, b"key").unwrap(), None);
    let earlier = sequencer.begin(&BeginOptions::default()).unwrap().first;
    let impatient = Options { wait: Duration::ZERO, ..OPTIONS };
    let refused = convert::convert(&site.open(), &impatient, &mut |_, _, _| ());
    assert!(matches!(refused, Err(ConvertError::StillOpen { tx, .. }) if tx == earlier), "{refused:?}");
    assert_eq!(site.stage(), Stage::Direct);
    let at_each_wait = &mut |phase, _, _| match open {
        _ if phase != convert::Phase::Waiting => {}
        Some(tx) => drop(Coordinator::commit(&sequencer, tx, ChangeSet::default()).unwrap()),
        None => {
            let tx = *open.insert(sequencer.begin(&BeginOptions::default()).unwrap().first);
            store.put(&row, tx, Some(b"value")).unwrap();
            sequencer.abort_after_rollback(earlier).unwrap();
        }
    };
    convert::convert(&site.open(), &OPTIONS, at_each_wait).unwrap();
    assert_eq!(site.open().snapshot().unwrap().get(&late, b"key").unwrap().as_deref(), Some(&b"value"[..]));
}

/// A blind write is recorded without a call to a store, as long as the program has not noticed the conversion.
#[test]
fn batch_that_is_recorded_after_any_call_is_applied_once() {
    let mut pending = 0;
    for nth in 1.. {
        let site = Site::in_memory();
        let (program, releaser, done) = (site.open(), site.clone(), Arc::new(Mutex::new(None)));
        write(&program, 1, once()).unwrap();
        let result = Arc::clone(&done);
        let (trap, was_reached) = Trap::after(nth, move || {
            *result.lock().unwrap() = write(&program, 10, RunOptions { recorded: true, ..once() }).ok();
            releaser.release();
            ControlFlow::Continue(())
        });
        convert::convert(&site.open_with(&trap), &OPTIONS, &mut |_, _, _| site.release()).unwrap();
        if !was_reached() {
            break;
        }
        let (db, done) = (site.open(), done.lock().unwrap().take());
        site.release();
        db.replay().unwrap();
        pending += usize::from(done.is_some_and(|done| done.pending));
        let (sum, round) = if done.is_some() { (14, 10) } else { (4, 1) };
        assert_eq!(
            (visits(&db), db.snapshot().unwrap().get(&tables()[0], &[0]).unwrap()),
            (sum, Some(vec![round])),
            "{nth}"
        );
        assert_eq!(site.batches(), []);
    }
    assert!(pending > 20, "{pending}");
}

#[test]
fn late_batch_whose_report_is_lost_is_not_applied_twice() {
    let site = Site::in_memory();
    let program = site.open();
    write(&program, 1, once()).unwrap();
    run(&site.open()).unwrap();
    // A slow machine lets the program notice the conversion first.
    let done = write(&program, 10, RunOptions { recorded: true, ..RunOptions::default() }).unwrap();
    let trap = Trap::default();
    trap.0.lock().unwrap().1 = true;
    let applier = Db::sharded(site.named(&Trap::default()), InterceptedCoordinator::new(site.sequencer.clone(), trap));
    site.release();
    assert_eq!((applier.replay().is_err(), visits(&site.open())), (done.pending, 14));
    site.release();
    assert_eq!((site.open().replay().unwrap().committed, visits(&site.open())), (done.pending.into(), 14));
}

/// The rows of an earlier release: no identity, no kinds, and versions that never committed.
#[test]
fn tables_without_a_kind_come_over_with_committed_rows_only() {
    let store = Arc::new(MemoryStore::new());
    let site = Site::empty(vec![shared(Arc::clone(&store))]);
    assert!(matches!(run(&site.open()), Err(ConvertError::Empty)));
    let [plain, sessions, visits] = &tables();
    let folded = Table::new("folded").with_adds();
    for (value, commits) in [(1_i64, true), (2, true), (4, false)] {
        let tx = site.sequencer.begin(&BeginOptions::default()).unwrap().first;
        let rows = [plain, sessions, &folded].map(|table| row(table, &[0]).unwrap());
        for row in rows.into_iter().chain([add_row(visits, &[0], tx).unwrap()]) {
            store.put(&row, tx, Some(&value.to_be_bytes())).unwrap();
        }
        match commits {
            true => drop(Coordinator::commit(&site.sequencer, tx, ChangeSet::default()).unwrap()),
            false => assert!(site.sequencer.invalidate(tx).unwrap()),
        }
    }
    let plan = convert::plan(&site.open(), &OPTIONS, &mut |_, _, _| ()).unwrap();
    assert_eq!(plan.tables.iter().map(|(_, size)| size.rows).collect::<Vec<_>>(), [1; 4]);
    assert_eq!(site.open().identities().unwrap()[0].1, None, "a dry run adopts nothing");
    let all = [plain.clone(), sessions.clone(), visits.clone(), folded.clone()];
    let expected = contents_of(&site.open(), &all).unwrap();

    store.put(b"own", WritePointer(1), Some(b"no table has it")).unwrap();
    assert!(matches!(run(&site.open()), Err(ConvertError::Refused(why)) if why[0].contains("no table")));
    let registration = convert::convert(&site.open(), &Options { force: true, ..OPTIONS }, &mut |_, _, _| ())
        .unwrap()
        .identity
        .registration;
    let db = site.open();
    assert_eq!((contents_of(&db, &all).unwrap(), store.version_count()), (expected, 4));
    let mut copied = 0;
    let count = |row: &[u8], _: &_| {
        copied += usize::from(row[0] != 0xff);
        Ok::<(), Error>(())
    };
    seriatim_kv::backup::copy(&db, db.snapshot().unwrap().snapshot(), count).unwrap();
    assert_eq!(copied, 4, "a backup has the tables without a kind");
    db.run(|tx| tx.add(&folded, &[0], 5).and_then(|()| tx.put(sessions, &[1], b""))).unwrap();
    assert_eq!(db.snapshot().unwrap().counter(&folded, &[0]).unwrap(), 7);
    let registered =
        site.sequencer.registry().unwrap().into_iter().filter(|(name, _)| name.as_str().starts_with("tables/"));
    assert_eq!(registered.map(|(name, _)| name).collect::<Vec<_>>(), [registration]);
}

#[test]
fn late_batch_is_whole_although_a_store_was_removed() {
    let site = Site::in_memory();
    let program = site.open();
    write(&program, 1, once()).unwrap();
    run(&site.open()).unwrap();
    write(&program, 10, RunOptions { recorded: true, ..RunOptions::default() }).unwrap();
    site.open().remove_store(&name("b")).unwrap();
    let db = Db::sharded(site.named(&Trap::default()).take(1), site.sequencer.clone());
    site.release();
    db.replay().unwrap();
    let view = db.snapshot().unwrap();
    assert_eq!([0, 1, 2, 3].map(|key| view.counter(&tables()[2], &[key]).unwrap()), [14; 4]);
    assert_eq!(site.batches(), []);
}

#[test]
fn drafts_of_a_move_are_no_conversion() {
    let site = Site::in_memory();
    let expected = contents(&site.open());
    run(&site.open()).unwrap();
    site.open().remove_store(&name("b")).unwrap();
    assert_eq!(site.stage(), Stage::Logged);
    run(&site.open()).unwrap();
    site.assert_converted(&expected);
}

#[test]
fn move_compares_tables_without_a_kind() {
    let store = Arc::new(MemoryStore::new());
    let mut site = Site::empty(vec![shared(Arc::clone(&store))]);
    let tx = site.sequencer.begin(&BeginOptions::default()).unwrap().first;
    (0..9).for_each(|key| store.put(&row(&tables()[0], &[key]).unwrap(), tx, Some(b"old")).unwrap());
    Coordinator::commit(&site.sequencer, tx, ChangeSet::default()).unwrap();
    run(&site.open()).unwrap();
    site.stores.push(shared(MemoryStore::new()));
    let added = site.open().add_store(&name("b")).unwrap();
    assert_eq!(added.compared + site.open().remove_store(&name("a")).unwrap().compared, 9);
}

#[test]
fn copy_from_before_a_conversion_is_attached_as_a_new_database() {
    let (store, copy) = (Arc::new(MemoryStore::new()), MemoryStore::new());
    let mut site = Site::new(vec![shared(Arc::clone(&store))]);
    let expected = contents(&site.open());
    let limits = PageLimits { rows: 1 << 10, versions: 1 << 10 };
    for found in store.scan(b"", &[0xff; 16], WritePointer::MAX, limits).unwrap().rows {
        found.versions.newest.iter().for_each(|it| copy.put(&found.row, it.pointer, it.value.as_deref()).unwrap());
    }
    let converted = run(&site.open()).unwrap().identity;
    site.stores = vec![shared(copy)];
    assert_ne!(site.open().attach().unwrap().database, converted.database, "that number has a used feed");
    assert_eq!(contents(&site.open()), expected);
}

#[test]
fn copy_that_differs_is_not_sealed() {
    let store = Arc::new(MemoryStore::new());
    let site = Site::new(vec![shared(Arc::clone(&store))]);
    let (expected, mut is_changed) = (contents(&site.open()), false);
    let (value, version) = expected[&("r".to_owned(), vec![0])].clone();
    let put = |value: &[u8]| {
        let aside = store.partitions().unwrap().convertible().unwrap();
        aside.put_aside(version.unwrap(), &[(&row(&tables()[0], &[0]).unwrap(), Some(value))]).unwrap();
    };
    let change = &mut |phase, _, _| {
        if phase == convert::Phase::Rereading && !std::mem::replace(&mut is_changed, true) {
            put(b"other");
        }
    };
    assert!(matches!(convert::convert(&site.open(), &OPTIONS, change), Err(ConvertError::Differs { .. })));
    put(&value);
    assert!(convert::cancel(&site.open()).unwrap());
    assert_eq!(contents(&site.open()), expected);
}
