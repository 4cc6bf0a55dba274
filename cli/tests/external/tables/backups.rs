//! `seriatim tables backup` and `restore`.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Instant;

use seriatim_core::feed::FeedError;
use seriatim_kv::FollowOptions;

use super::*;

pub const RESTORED: List<'_> = &[("bern", 2), ("rome", 3)];

/// Whether a new backup has begun to copy the tables.
fn has_catalog(backup: &Path) -> bool {
    let mut files = fs::read_dir(backup).into_iter().flatten().flatten();
    files.any(|file| file.file_name().to_string_lossy().starts_with("catalog-"))
}

/// Starts a backup whose requests crawl from the start of its copy on, until the returned function is called.
fn slow_backup(site: &Site, served: &Served) -> impl FnOnce() -> Ended + use<> {
    let (directory, is_released) = (site.path("backup"), Arc::new(AtomicBool::new(false)));
    let released = Arc::clone(&is_released);
    site.proxy(move || {
        // Within the timeout of a store.
        let give_up = Instant::now() + Duration::from_secs(3);
        let goes_on = || !has_catalog(&directory) || released.load(Ordering::SeqCst) || Instant::now() > give_up;
        until("the request may go on", || goes_on().then_some(()));
    });
    site.list("bank.toml", "proxy", BANK);
    let backup = site.spawn(&format!("backup --stores bank.toml --to backup --addr {}", served.address));
    until("the copy has begun", || has_catalog(&site.path("backup")).then_some(()));
    move || {
        is_released.store(true, Ordering::SeqCst);
        Ended::of(backup)
    }
}

fn back_up(site: &Site, served: &Served, to: &str) -> Value {
    site.list("bank.toml", "redis", BANK);
    site.run(&format!("backup --stores bank.toml --to {to} --addr {}", served.address)).ok()
}

/// Starts a server on the directory `restored`.
pub fn serve_restored(site: &Site) -> Served {
    let directory = tempfile::tempdir().unwrap();
    fs::rename(site.path("restored"), directory.path().join("data")).unwrap();
    Served::start_in(directory, &QUICK)
}

fn restore(site: &Site) -> Served {
    site.list("new.toml", "redis", RESTORED);
    site.run("restore backup --stores new.toml --to restored").ok();
    serve_restored(site)
}

fn clean(db: &Db) -> seriatim_kv::Cleaned {
    db.clean_pass(&mut |_| std::ops::ControlFlow::Continue(())).unwrap()
}

#[track_caller]
fn assert_refused(db: &Db) {
    let refused = db.snapshot().map(drop).unwrap_err();
    assert!(refused.mismatch().is_some(), "{refused}");
}

#[test]
fn backup_outlasts_writes_cleaning_and_the_snapshot_age() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    let db = site.db(BANK, &served);
    (1..=2).for_each(|round| write(&db, round));
    let finish = slow_backup(&site, &served);
    write(&db, 3);
    // Beyond the snapshot age and its margin, the versions that were current at the copy's start are gone.
    let written = Instant::now();
    until("a pass has begun after the snapshot age", || {
        let is_late = written.elapsed() > Duration::from_millis(2_500);
        clean(&db);
        is_late.then_some(())
    });
    finish().ok();

    let restored = restore(&site);
    let new = site.db(RESTORED, &restored);
    assert_eq!((contents(&new), new.tables().unwrap()), (contents(&db), tables().to_vec()));
    for db in [&db, &new] {
        write(db, 4);
    }
    assert_eq!(contents(&new), contents(&db));
    assert_refused(&site.db(BANK, &restored));
    assert_refused(&site.db(RESTORED, &served));
    assert_refused(&site.db(&[BANK[0], RESTORED[1]], &restored));
    // Nothing of the original is left to block cleaning.
    let (client, registration) = (restored.connect(), new.verify().unwrap().registration);
    let stores = client.pruning().unwrap().stores;
    assert_eq!(stores.iter().map(|(name, _)| name).collect::<Vec<_>>(), [&registration]);
    assert!(client.snapshot().unwrap().get().unwrap().invalid.pointers.is_empty());
}

#[test]
fn restored_copy_keeps_its_readers_and_gets_a_new_feed() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    let (db, _) = logged::bank(&site, &served);
    let follow = |holder, after| FollowOptions { holder: StoreName::new(holder).ok(), after, limits: None };
    let old = db.follow(follow("audit", None)).unwrap().position();
    (1..=2).for_each(|round| write(&db, round));
    let before = contents(&db);
    back_up(&site, &served, "backup");
    write(&db, 3);
    db.follow(follow("late", None)).unwrap();
    assert_eq!(site.run("restore backup --dry-run").ok()["holders"], serde_json::json!(["audit"]));

    let restored = restore(&site);
    let new = site.db(RESTORED, &restored);
    assert_eq!((contents(&new), new.tables().unwrap()), (before, tables().to_vec()));
    let run = |flags: &str| {
        let line = format!("feed follow --stores new.toml --once --addr {} {flags}", restored.address);
        Ended::after(command(&line).current_dir(&site.directory))
    };
    // A reader that knows only its name is told of the restore, also before the first commit.
    for (holder, unread) in [("audit", 2), ("late", 0)] {
        run(&format!("--holder {holder}")).fails(3, "the feed was restored");
        let told = new.follow(follow(holder, None)).unwrap().poll(Duration::ZERO);
        let Err(seriatim_kv::Error::Feed(FeedError::Restored { at, .. })) = told else { panic!("{holder}: {told:?}") };
        let lines = run(&format!("--holder {holder} --from {at}")).prints(0, "");
        assert_eq!(lines.lines().filter(|line| line.contains("accounts")).count(), unread, "{holder}");
        run(&format!("--holder {holder}")).prints(0, "");
    }
    let mut follower = new.follow(follow("search", None)).unwrap();
    follower.first_copy().unwrap();
    write(&new, 3);
    clean(&new);
    assert_eq!((contents(&new), follower.poll(Duration::ZERO).unwrap().len()), (contents(&db), 1));
    assert!(new.follow(follow("", Some(old))).and_then(|mut late| late.poll(Duration::ZERO)).is_err());
    assert_eq!(restored.json(&["feed", "ls"]).1["feeds"].as_array().unwrap().len(), 1);
    site.run(&format!("verify --stores new.toml --addr {}", restored.address)).ok();
    site.run("restore backup --stores bank.toml --to other").fails(1, "a restore overwrites nothing");
    assert_refused(&site.db(BANK, &restored));
    assert_refused(&site.db(RESTORED, &served));
}

#[test]
fn killed_restore_is_refused_and_starts_over() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    let (db, _) = logged::bank(&site, &served);
    write(&db, 1);
    let before = contents(&db);
    back_up(&site, &served, "backup");
    write(&db, 2);
    back_up(&site, &served, "later");
    let attempt = killing_proxy(&site);
    // Each attempt gets further, until one has loaded rows that the last attempt must not keep.
    for requests in (10..).step_by(9) {
        assert_eq!(attempt(requests).code, -1, "no attempt was killed after it had loaded rows");
        let left = site.db(RESTORED, &served);
        if left.identities().unwrap().iter().any(|(_, record)| record.is_some()) {
            assert_refused(&left);
        }
        if site.versions(3, "visits") > 0 {
            break;
        }
    }
    let restored = restore(&site);
    assert_eq!(contents(&site.db(RESTORED, &restored)), before);
}

/// Lists the restored stores behind a proxy. The result restores the backup `later`, and is killed at that request to a store.
pub fn killing_proxy(site: &Site) -> impl Fn(u32) -> Ended {
    // The process to kill, and the requests that it may still make.
    let victim = Arc::new([0, 0].map(AtomicU32::new));
    let shared = Arc::clone(&victim);
    site.proxy(move || {
        let [pid, requests] = &*shared;
        if requests.fetch_sub(1, Ordering::SeqCst) == 1 {
            let pid = until("the restore has started", || Some(pid.load(Ordering::SeqCst)).filter(|pid| *pid != 0));
            let _ = signal(pid, Signal::KILL);
        }
    });
    site.list("new.toml", "proxy", RESTORED);
    move |requests| {
        victim[0].store(0, Ordering::SeqCst);
        victim[1].store(requests, Ordering::SeqCst);
        let attempt = site.spawn("restore later --stores new.toml --to restored");
        victim[0].store(attempt.id(), Ordering::SeqCst);
        Ended::of(attempt)
    }
}

#[test]
fn restore_refuses_parts_that_do_not_belong_together() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    let db = site.db(BANK, &served);
    write(&db, 1);
    back_up(&site, &served, "earlier");
    write(&db, 2);
    back_up(&site, &served, "backup");
    let before = contents(&db);
    let restore = |stores: List<'_>, more: &str| {
        site.list("new.toml", "redis", stores);
        site.run(&format!("restore backup --stores new.toml --to restored{more}"))
    };
    let copy_in = |backup: &str| {
        let mut files = fs::read_dir(site.path(backup)).unwrap().map(Result::unwrap);
        files.find(|file| file.file_name().to_string_lossy().starts_with("copy-")).unwrap().path()
    };
    let path = copy_in("backup");
    let (intact, foreign) = (fs::read(&path).unwrap(), fs::read(copy_in("earlier")).unwrap());
    let flip = |at: usize| [&intact[..at], &[!intact[at]], &intact[at + 1..]].concat();
    for wrong in [foreign, intact[1..].to_vec(), flip(0), flip(6), flip(intact.len() - 1)] {
        fs::write(&path, wrong).unwrap();
        restore(RESTORED, "").fails(1, "is damaged");
    }
    site.run("restore backup --dry-run").fails(3, "is damaged");
    fs::write(&path, intact).unwrap();
    restore(&[("bern", 2), ("rome", 1)], "").fails(1, "store rome belongs to the database");
    assert_eq!(restore(RESTORED, " --dry-run").ok()["written"], false);
    assert!(!site.path("restored").exists() && site.is_empty(2) && site.is_empty(3));

    restore(&[("bern", 4), ("rome", 4)], "").fails(1, "a store of its own");
    restore(RESTORED, "").ok();
    restore(RESTORED, "").fails(1, "restored is not empty");
    let restored = serve_restored(&site);
    restore(RESTORED, "").fails(1, "store bern belongs to the database");
    assert_eq!((contents(&site.db(RESTORED, &restored)), contents(&db)), (before.clone(), before));
}

/// Such an attempt leaves full stores and its journal. None of its rows may get among those of the next attempt.
#[test]
fn restore_that_is_killed_before_its_last_step_starts_over() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    let db = site.db(BANK, &served);
    write(&db, 1);
    let before = contents(&db);
    back_up(&site, &served, "backup");
    write(&db, 2);
    back_up(&site, &served, "later");

    // A second link to the journal outlasts the complete restore, whose sequencer is then replaced by the journal.
    let link_journal = || {
        fs::create_dir(site.path("restored")).unwrap();
        fs::hard_link(site.path("journal"), site.path("restored/restoring")).unwrap();
    };
    fs::write(site.path("journal"), "").unwrap();
    link_journal();
    site.list("new.toml", "redis", RESTORED);
    site.run("restore later --stores new.toml --to restored").ok();
    fs::remove_dir_all(site.path("restored")).unwrap();
    link_journal();

    assert_refused(&site.db(RESTORED, &served));
    assert_eq!(contents(&site.db(RESTORED, &restore(&site))), before);
}
