//! Data directories that are put back from a copy of their files.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use seriatim_core::feed::FeedError;
use seriatim_core::{BeginOptions, ChangeSet};
use seriatim_kv::{Db, Error, FeedPosition, FollowOptions, Mismatch};
use seriatim_net::Embedded;

use super::failures::image_of;
use super::restores::restore;
use crate::shared::bank::Bank;
use crate::support::accounts::{assert_mismatch, set, sum};
use crate::support::name;
use crate::support::serving::small;

/// Copies a directory as an operator does, with all attributes, and over the files that are there.
pub(super) fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-aT").args([from, to]).status().unwrap().success());
}

/// The number of transactions that the consumer gets, and its position after them.
fn consume(db: &Db, after: Option<FeedPosition>) -> Result<(usize, FeedPosition), Error> {
    let mut follower = db.follow(FollowOptions { holder: Some(name("search")), after, limits: None })?;
    Ok((follower.poll(Duration::ZERO)?.len(), follower.position()))
}

#[test]
fn consumer_is_told_however_a_copy_is_put_back() {
    let ways: [fn(&Path, &Path); 3] = [
        |backup, data| fs::remove_dir_all(data).map(|()| copy(backup, data)).unwrap(),
        |backup, data| fs::remove_dir_all(data).and_then(|()| fs::rename(backup, data)).unwrap(),
        |backup, data| {
            // The segments that only the original has would be taken for the rest of the log, and its history for a loss.
            fs::remove_dir_all(data.join("log/history")).unwrap();
            let is_segment = |file: &fs::DirEntry| file.file_name().to_string_lossy().starts_with("segment");
            let files = fs::read_dir(data.join("log")).unwrap().map(Result::unwrap);
            files.filter(is_segment).for_each(|file| fs::remove_file(file.path()).unwrap());
            fs::remove_dir_all(data.join("store")).unwrap();
            copy(backup, data);
        },
    ];
    for put_back in ways {
        let home = tempfile::tempdir().unwrap();
        let [data, backup] = ["data", "backup"].map(|name| home.path().join(name));
        let commit = |coins: &[u8]| {
            let db = Db::open(&data).unwrap();
            db.init_logged().unwrap();
            coins.iter().for_each(|coins| set(&db, *coins).unwrap());
            db
        };
        let (_, kept) = consume(&commit(&[1]), None).unwrap();
        copy(&data, &backup);
        let (_, undone) = consume(&commit(&[2]), Some(kept)).unwrap();
        put_back(&backup, &data);
        drop(commit(&[3, 4]));

        let db = commit(&[]);
        let told = consume(&db, Some(undone));
        assert!(matches!(told, Err(Error::Feed(FeedError::Forked { at, .. })) if at.csn == kept.csn), "{told:?}");
        assert!(matches!(consume(&db, None), Err(Error::Feed(FeedError::Restored { .. }))));
        assert_eq!(consume(&db, Some(kept)).unwrap().0, 2);
        assert_eq!(sum(&db).unwrap(), 240);
    }
}

#[test]
fn restart_or_rename_keeps_the_timeline() {
    let home = tempfile::tempdir().unwrap();
    let [first, second, third] = ["first", "second", "third"].map(|name| home.path().join(name));
    let timeline = |directory: &Path| {
        let db = Db::open(directory).unwrap();
        db.init_logged().and_then(|_| db.feed_report()).unwrap().feed.timeline
    };
    let original = timeline(&first);
    fs::rename(&first, &second).unwrap();
    assert_eq!(timeline(&second), original);
    copy(&second, &third);
    let of_copy = timeline(&third);
    assert_ne!(of_copy, original);
    assert_eq!([timeline(&second), timeline(&third)], [original, of_copy]);
}

#[test]
fn stores_undo_nothing_for_an_older_copy_until_a_restore() {
    let home = tempfile::tempdir().unwrap();
    let [data, backup] = ["data", "backup"].map(|name| home.path().join(name));
    let Bank { sequencer, a, b } = Bank::on(Embedded::open(&data, &small()).unwrap());
    drop(sequencer);
    let on = |path: &Path| Bank { sequencer: Embedded::open(path, &small()).unwrap(), a: a.clone(), b: b.clone() };
    let commit = |coins| {
        let db = on(&data).open();
        set(&db, coins).and_then(|()| db.catch_up()).unwrap();
    };
    commit(1);
    copy(&data, &backup);
    commit(2);

    let older = on(&backup);
    // The copy passes the position of the stores.
    for _ in 0..5 {
        let tx = older.sequencer.begin(&BeginOptions::default()).unwrap().first;
        older.sequencer.commit(tx, &ChangeSet::of_writes([b"key".as_slice()])).unwrap();
    }
    assert_mismatch!(sum(&older.open()), Mismatch::PartitionAhead { .. });
    assert_mismatch!(set(&older.open(), 3), Mismatch::PartitionAhead { .. });
    assert_eq!(sum(&on(&data).open()).unwrap(), 120);

    let image = image_of(&older.sequencer);
    let (restored, _directory) = restore(older, &image);
    assert_eq!(sum(&restored.open()).unwrap(), 60);
}

/// The snapshot of a volume keeps the file `origin`, as a hard link does.
#[test]
fn follower_notices_that_the_volume_went_back_to_a_snapshot() {
    let home = tempfile::tempdir().unwrap();
    let [data, snapshot] = ["data", "snapshot"].map(|name| home.path().join(name));
    let commit = |db: &Db, count| (0..count).for_each(|value| set(db, value).unwrap());
    let db = Db::open(&data).unwrap();
    db.init_logged().unwrap();
    let (_, start) = consume(&db, None).unwrap();
    commit(&db, 1);
    let (_, shared) = consume(&db, Some(start)).unwrap();
    drop(db);
    copy(&data, &snapshot);
    let [origin, of_snapshot] = [&data, &snapshot].map(|directory| directory.join("log/origin"));
    fs::remove_file(&of_snapshot).and_then(|()| fs::hard_link(origin, &of_snapshot)).unwrap();

    let db = Db::open(&data).unwrap();
    commit(&db, 2);
    let (count, undone) = consume(&db, Some(shared)).unwrap();
    assert_eq!(count, 2);
    drop(db);
    assert_eq!(consume(&Db::open(&data).unwrap(), Some(undone)).unwrap().0, 0, "a restart is no loss");

    let db = Db::open(&snapshot).unwrap();
    commit(&db, 9);
    let refused = consume(&db, Some(undone));
    assert!(matches!(refused, Err(Error::Feed(FeedError::UnknownTimeline(_)))), "{refused:?}");
    assert_eq!(consume(&db, Some(shared)).unwrap().0, 9);
}
