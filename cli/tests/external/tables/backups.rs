//! `seriatim tables backup` and `restore`.

use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Mutex, mpsc};
use std::time::Instant;
use std::{fs, io};

use seriatim_client::Client;
use seriatim_core::WritePointer;
use seriatim_core::feed::FeedError;
use seriatim_kit::{Link, Unit, connect, frames};
use seriatim_kv::store::partitions::{Query, Read};
use seriatim_kv::testing::{Intercepted, Interceptor, StoreCall};
use seriatim_kv::{FollowOptions, PageLimits, RedisStore, RunOptions, Store, StoreError};
use seriatim_wire::{ImagePage, Op, reply};

use super::*;

pub const RESTORED: List<'_> = &[("bern", 2), ("rome", 3)];

/// Starts a backup whose requests crawl from its image on, until the returned function is called.
fn slow_backup(site: &Site, served: &Served) -> impl FnOnce() -> Ended + use<> {
    let (image, is_released) = (site.path("backup/sequencer.img"), Arc::new(AtomicBool::new(false)));
    let (seen, released) = (image.clone(), Arc::clone(&is_released));
    site.proxy(move || {
        // Within the timeout of a store.
        let give_up = Instant::now() + Duration::from_secs(3);
        let goes_on = || !seen.exists() || released.load(Ordering::SeqCst) || Instant::now() > give_up;
        until("the request may go on", || goes_on().then_some(()));
    });
    site.list("bank.toml", "proxy", BANK);
    let backup = site.spawn(&format!("backup --stores bank.toml --to backup --addr {}", served.address));
    until("the backup has its image", || image.exists().then_some(()));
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
    let (before, finish) = (contents(&db), slow_backup(&site, &served));
    write(&db, 3);
    // Beyond the snapshot age and its margin, only the backup's transaction keeps the old versions.
    let written = Instant::now();
    until("a pass has begun after the snapshot age", || {
        let is_late = written.elapsed() > Duration::from_millis(2_500);
        clean(&db);
        is_late.then_some(())
    });
    let copied = finish().ok();
    assert_eq!((&copied["commit"], &copied["not_copied"]), (&2.into(), &serde_json::json!([])));

    let restored = restore(&site);
    let new = site.db(RESTORED, &restored);
    assert_eq!((contents(&new), new.tables().unwrap()), (before, tables().to_vec()));
    write(&new, 3);
    assert_eq!(contents(&new), contents(&db));
    assert_refused(&site.db(BANK, &restored));
    assert_refused(&site.db(RESTORED, &served));
    assert_refused(&site.db(&[BANK[0], RESTORED[1]], &restored));
    // Neither the original's registration nor the backup's transaction is left to block cleaning.
    let (client, registration) = (restored.connect(), new.verify().unwrap().registration);
    let stores = client.pruning().unwrap().stores;
    assert_eq!(stores.iter().map(|(name, _)| name).collect::<Vec<_>>(), [&registration]);
    assert!(client.snapshot().unwrap().get().unwrap().invalid.pointers.is_empty());
    let holder = client.pruning().unwrap().holder;
    assert!(!matches!(holder, seriatim_wire::CleanHolder::Writing { remaining_ms: 600_000.., .. }), "{holder:?}");
}

#[test]
fn logged_backup_has_one_snapshot_and_gets_a_new_feed() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    let (db, _) = logged::bank(&site, &served);
    let follow = |holder, after| FollowOptions { holder: StoreName::new(holder).ok(), after, limits: None };
    let old = db.follow(follow("audit", None)).unwrap().position();
    (1..=2).for_each(|round| write(&db, round));
    let (before, finish) = (contents(&db), slow_backup(&site, &served));
    write(&db, 3);
    clean(&db);
    assert_eq!(finish().ok()["databases"][0]["partitions"], 16);
    db.follow(follow("late", None)).unwrap();
    assert_eq!(site.run("restore backup --dry-run").ok()["consumers"], serde_json::json!(["audit"]));

    let restored = restore(&site);
    let new = site.db(RESTORED, &restored);
    assert_eq!((contents(&new), new.tables().unwrap()), (before, tables().to_vec()));
    // A consumer that knows only its name learns of the gap, also before the first commit.
    for holder in ["audit", "late"] {
        let run = |more: &str| {
            let line =
                format!("feed follow --stores new.toml --holder {holder} --once --addr {}{more}", restored.address);
            Ended::after(command(&line).current_dir(&site.directory))
        };
        run("").fails(3, "the feed was restored");
        let told = new.follow(follow(holder, None)).unwrap().poll(Duration::ZERO);
        let Err(seriatim_kv::Error::Feed(FeedError::Restored { at, .. })) = told else { panic!("{holder}: {told:?}") };
        assert_eq!([run(&format!(" --from {at}")).code, run("").code], [0, 0]);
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
fn killed_logged_restore_is_refused_and_starts_over() {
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
    let has_rows = || {
        let store = RedisStore::connect(&site.address("redis", 3), Durability::Sync).unwrap();
        let (start, end, limits) = (Vec::new(), vec![0xff], PageLimits::default());
        let query = Query::Range { start, end, at_most: WritePointer::MAX, limits, share: None };
        let reads: Vec<_> = (0..16).map(|partition| Read { partition, query: query.clone() }).collect();
        store.partitions().unwrap().read(&reads).unwrap().iter().any(|answer| !answer.page.rows.is_empty())
    };
    for requests in (10..).step_by(9) {
        assert_eq!(attempt(requests).code, -1, "no attempt was killed after it had loaded rows");
        let left = site.db(RESTORED, &served);
        if left.identities().unwrap().iter().any(|(_, record)| record.is_some()) {
            assert_refused(&left);
        }
        if has_rows() {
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

/// Invalidates the backup's transaction.
fn end_holder(served: &Served) {
    let listed = || served.json(&["tx", "ls"]).1["transactions"][0]["tx_str"].as_str()?.parse().ok();
    assert!(served.connect().invalidate(WritePointer(until("it is listed", listed))).unwrap());
}

#[test]
fn backup_fails_if_its_transaction_was_ended() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    write(&site.db(BANK, &served), 1);
    let finish = slow_backup(&site, &served);
    end_holder(&served);
    finish().fails(1, "has ended before the backup");
    assert_eq!(fs::read_dir(site.path("backup")).unwrap().count(), 0);
}

/// Forwards connections to the server. `on_image` gets the ID of each request for an image, and may answer in its place.
fn relay(server: &str, on_image: impl FnMut(u64) -> Option<Vec<u8>> + Send + 'static) -> SocketAddr {
    let (server, on_image) = (server.to_owned(), Arc::new(Mutex::new(on_image)));
    let route = move || {
        let on_image = Arc::clone(&on_image);
        Ok((connect(&server)?, move |link: &Link, way, bytes: &[u8]| {
            frames(bytes).try_for_each(|(frame, bytes)| {
                match (frame.op == Op::Image as u8).then(|| on_image.lock().unwrap()(frame.id)).flatten() {
                    Some(answer) => link.send(Way::Reply, &answer),
                    None => link.send(way, bytes),
                }
            })
        }))
    };
    Proxy::routing(Unit::Frames, route).unwrap().address()
}

/// Checks that a backup outlasts two losses at its start, and reports the third. Each loss comes with a commit.
fn starts_over_twice(lose: fn(&Served, u64) -> Option<Vec<u8>>, why: &str) {
    let site = Site::start();
    let served = Arc::new(Served::start(&["--conflict-index-mb", "4"]));
    let db = Arc::new(site.db(BANK, &served));
    write(&db, 0);
    site.list("bank.toml", "redis", BANK);
    let back_up = |losses: u8| {
        let (server, db, mut rounds) = (Arc::downgrade(&served), Arc::clone(&db), 1..=losses);
        let address = relay(&served.address, move |id| {
            write(&db, rounds.next()?);
            lose(&*server.upgrade()?, id)
        });
        site.run(&format!("backup --stores bank.toml --to backup --timeout-secs 60 --addr {address}"))
    };
    back_up(3).fails(1, why);
    back_up(2).ok();
    let restored = restore(&site);
    assert_eq!(contents(&site.db(RESTORED, &restored)), contents(&db));
}

#[test]
fn backup_starts_over_without_its_transaction() {
    let lose = |served: &Served, _| {
        end_holder(served);
        None
    };
    starts_over_twice(lose, "has ended before the backup");
}

#[test]
fn backup_starts_over_without_its_image() {
    let lose = |_: &Served, id| {
        let mut answer = Vec::new();
        reply::image(&mut answer, id, ImagePage { number: 1, total: 1, bytes: &[] });
        Some(answer)
    };
    starts_over_twice(lose, "the image is gone");
}

/// Refuses writes while it is true.
struct Outage(Arc<AtomicBool>);

impl Interceptor for Outage {
    fn intercept<T>(&self, call: StoreCall, forward: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        match call {
            StoreCall::Put(_) if self.0.load(Ordering::SeqCst) => {
                Err(StoreError::Refused { action: "write", source: "injected".into() })
            }
            _ => forward(),
        }
    }
}

/// Records a batch, of which only the store `bern` gets its part.
fn leave_half_applied_batch(site: &Site, client: &Client) {
    let is_down = Arc::new(AtomicBool::new(false));
    let rome = RedisStore::connect(&site.address("redis", 1), Durability::Sync).unwrap();
    let stores = [site.store(0), AnyStore::from(Intercepted::<_, Outage>::new(rome, Outage(Arc::clone(&is_down))))];
    let db =
        Db::sharded(["bern", "rome"].map(|name| StoreName::new(name).unwrap()).into_iter().zip(stores), client.clone());
    db.verify().unwrap();
    is_down.store(true, Ordering::SeqCst);
    let [accounts, _, visits] = &tables();
    let batch = db.run_with(RunOptions { recorded: true, ..RunOptions::default() }, |tx| {
        (0..12)
            .try_for_each(|key| tx.put(accounts, &[100 + key], b"batch").and_then(|()| tx.add(visits, &[key], 1_000)))
    });
    assert_eq!(client.batch_applied(batch.unwrap().tx, 0b01).unwrap(), None);
}

#[test]
fn half_applied_batch_is_whole_after_the_restore() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    let db = site.db(BANK, &served);
    write(&db, 1);
    leave_half_applied_batch(&site, &served.connect());
    // These adds are visible, and lie above those of the batch.
    write(&db, 2);
    let before = contents(&db);
    back_up(&site, &served, "backup");
    let restored = restore(&site);
    let new = site.db(RESTORED, &restored);
    assert_eq!(contents(&new), before);
    for db in [&db, &new] {
        until("the batch is applied", || (db.replay().unwrap().committed == 1).then_some(()));
    }
    assert_eq!(new.run(|tx| tx.counter(&tables()[2], &[0])).unwrap(), 1_003);
    assert_eq!(contents(&new), contents(&db));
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
    site.run(&format!("backup --stores bank.toml --to backup --addr {}", served.address)).fails(1, "is not empty");
    let restore = |stores: List<'_>, more: &str| {
        site.list("new.toml", "redis", stores);
        site.run(&format!("restore backup --stores new.toml --to restored{more}"))
    };
    for file in ["sequencer.img", "0.rows"] {
        let path = site.path("backup").join(file);
        let intact = fs::read(&path).unwrap();
        let flip = |at: usize| [&intact[..at], &[!intact[at]], &intact[at + 1..]].concat();
        let foreign = fs::read(site.path("earlier").join(file)).unwrap();
        for wrong in [foreign, intact[1..].to_vec(), flip(0), flip(6), flip(intact.len() - 1)] {
            fs::write(&path, wrong).unwrap();
            restore(RESTORED, "").fails(1, &format!("{file} is damaged, or belongs to another backup"));
        }
        site.run("restore backup --dry-run").fails(3, "is damaged");
        fs::write(&path, intact).unwrap();
    }
    fs::remove_file(site.path("earlier/manifest.json")).unwrap();
    site.run("restore earlier --dry-run").fails(1, "has no manifest.json");
    restore(&RESTORED[..1], "").fails(1, "under their original names");
    restore(&[("bern", 2), ("oslo", 3)], "").fails(1, "under their original names");
    restore(&[("bern", 2), ("rome", 1)], "").fails(1, "store rome belongs to the database");
    restore(RESTORED, " --stores bank.toml").fails(1, "give one file for each");
    let foreign = RedisStore::connect(&site.address("redis", 4), Durability::Sync).unwrap();
    foreign.put(b"t\0\x01k\0\x01", WritePointer(1), Some(b"1")).unwrap();
    restore(&[("bern", 2), ("rome", 4)], " --dry-run").fails(1, "store rome has rows");
    assert_eq!(restore(RESTORED, " --dry-run").ok()["written"], false);
    assert!(!site.path("restored").exists());
    assert!(site.db(RESTORED, &served).identities().unwrap().iter().all(|(_, record)| record.is_none()));

    restore(&[("bern", 2), ("rome", 2)], "").fails(1, "is listed twice");
    restore(RESTORED, "").ok();
    restore(RESTORED, "").fails(1, "restored is not empty");
    let restored = serve_restored(&site);
    restore(RESTORED, "").fails(1, "store bern belongs to the database");
    assert_eq!((contents(&site.db(RESTORED, &restored)), contents(&db)), (before.clone(), before));
}

#[test]
fn databases_of_one_backup_are_matched_by_name() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    for (file, number) in [("bank.toml", 0), ("shop.toml", 1)] {
        site.list(file, "redis", &[("main", number)]);
        write(&site.db(&[("main", number)], &served), number + 1);
    }
    let backup = |line: &str| site.run(&format!("backup --stores bank.toml {line} --addr {}", served.address));
    assert_eq!(backup("--to half").ok()["not_copied"].as_array().unwrap().len(), 1);
    backup("--stores shop.toml --to backup").ok();
    site.list("bank.toml", "redis", &[("main", 2)]);
    site.list("shop.toml", "redis", &[("main", 3)]);
    site.run("restore backup --stores bank.toml --to restored").fails(1, "give one file for each");
    site.run("restore backup --stores shop.toml --stores bank.toml --to restored").ok();
    let restored = serve_restored(&site);
    for number in [0, 1] {
        let (old, new) = (site.db(&[("main", number)], &served), site.db(&[("main", number + 2)], &restored));
        assert_eq!(contents(&new), contents(&old));
    }
}

#[test]
fn killed_restore_leaves_refused_stores_and_is_repeated() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    let db = site.db(BANK, &served);
    write(&db, 1);
    let before = contents(&db);
    back_up(&site, &served, "backup");
    std::os::unix::fs::symlink(site.path("backup"), site.path("later")).unwrap();
    link_journal(&site);
    let attempt = killing_proxy(&site);
    // Each attempt gets further, until one has attached the stores.
    for requests in (1..).step_by(7) {
        // The number of requests varies, so an attempt may end before the request at which it is to be killed.
        match attempt(requests).code {
            0 => take_back_last_step(&site),
            code => assert_eq!(code, -1),
        }
        let left = site.db(RESTORED, &served);
        let records: Vec<_> = left.identities().unwrap().into_iter().filter_map(|(_, record)| record).collect();
        match records.is_empty() {
            true => assert!(RESTORED.iter().all(|(_, number)| site.store(*number).is_empty().unwrap())),
            false => assert_refused(&left),
        }
        if records.iter().any(|record| record.is_complete) {
            break;
        }
    }
    let restored = restore(&site);
    assert_eq!(contents(&site.db(RESTORED, &restored)), before);
    let copied = site.run("restore backup --dry-run").ok()["databases"][0]["rows"].as_u64().unwrap();
    let versions_in = |(_, number): &(&str, u8)| {
        let store = RedisStore::connect(&site.address("redis", *number), Durability::Sync).unwrap();
        let page = store.scan(&[], &[0xff], WritePointer::MAX, PageLimits::default()).unwrap();
        page.rows.iter().map(|row| row.versions.newest.len() as u64).sum::<u64>()
    };
    assert_eq!(RESTORED.iter().map(versions_in).sum::<u64>() + 3, copied, "the rows and three kinds of tables");
}

/// An attempt that is killed before its last step leaves full stores and its journal.
fn leave_unfinished_restore(site: &Site) {
    site.list("new.toml", "redis", RESTORED);
    link_journal(site);
    site.run("restore backup --stores new.toml --to restored").ok();
    take_back_last_step(site);
}

/// Gives the journal in `restored` a second link, which outlasts a complete restore.
fn link_journal(site: &Site) {
    fs::File::options().append(true).create(true).open(site.path("journal")).unwrap();
    fs::create_dir(site.path("restored")).unwrap();
    fs::hard_link(site.path("journal"), site.path("restored/restoring")).unwrap();
}

/// Replaces the sequencer of a complete restore by the journal that [`link_journal`] has kept.
fn take_back_last_step(site: &Site) {
    fs::remove_dir_all(site.path("restored")).unwrap();
    link_journal(site);
}

/// The driver sends a removal again after a lost connection, and the first copy may still arrive afterwards.
#[test]
fn repeated_direct_restore_survives_late_removals() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    let db = site.db(BANK, &served);
    write(&db, 1);
    let before = contents(&db);
    back_up(&site, &served, "backup");
    leave_unfinished_restore(&site);

    let (record_removal, removals) = mpsc::channel();
    let proxy = Proxy::unix(site.path("proxy"), &site.path("redis"), move |link, way, bytes| {
        if String::from_utf8_lossy(bytes).contains("'ZREM'") {
            record_removal.send(bytes.to_vec()).unwrap();
        }
        link.send(way, bytes)
    });
    proxy.unwrap();
    let stores = format!("bern = {:?}\nrome = {:?}", site.address("proxy", 2), site.address("redis", 3));
    fs::write(site.path("new.toml"), stores).unwrap();
    site.run("restore backup --stores new.toml --to restored").ok();

    let removals = Vec::from_iter(removals.try_iter().flatten());
    assert!(!removals.is_empty(), "the old records of the store's identity are always removed");
    let mut late = UnixStream::connect(site.path("redis")).unwrap();
    io::Write::write_all(&mut late, &[b"SELECT 2\r\n", &removals[..], b"QUIT\r\n"].concat()).unwrap();
    io::copy(&mut late, &mut io::sink()).unwrap();
    assert_eq!(contents(&site.db(RESTORED, &serve_restored(&site))), before);
}

/// Rows of the first attempt may still be on their way, and would bring back what was deleted before the later backup.
#[test]
fn direct_restore_cannot_change_its_backup() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    let db = site.db(BANK, &served);
    write(&db, 1);
    let before = contents(&db);
    back_up(&site, &served, "backup");
    write(&db, 2);
    back_up(&site, &served, "later");
    leave_unfinished_restore(&site);

    site.run("restore later --stores new.toml --to restored").fails(1, "repeat that attempt");
    site.run("restore later --stores new.toml --to restored --dry-run").fails(1, "repeat that attempt");
    site.list("new.toml", "redis", &[("bern", 3), ("rome", 2)]);
    site.run("restore backup --stores new.toml --to restored").fails(1, "repeat that attempt");

    site.list("new.toml", "redis", &[("bern", 4), ("rome", 5)]);
    site.run("restore later --stores new.toml --to elsewhere").ok();
    assert_eq!(contents(&site.db(RESTORED, &restore(&site))), before);
}

#[test]
fn direct_restore_refuses_rows_of_an_unknown_backup() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    write(&site.db(BANK, &served), 1);
    back_up(&site, &served, "backup");
    leave_unfinished_restore(&site);
    // The journal of an earlier release has only the database's ID.
    let journal = fs::read_to_string(site.path("journal")).unwrap();
    fs::write(site.path("journal"), journal.trim().lines().next().unwrap()).unwrap();

    site.run("restore backup --stores new.toml --to restored").fails(1, "unknown backup");
    site.run("restore backup --stores new.toml --to restored --dry-run").fails(1, "unknown backup");
    site.list("new.toml", "redis", &[("bern", 4), ("rome", 5)]);
    site.run("restore backup --stores new.toml --to elsewhere").ok();
}

#[test]
fn direct_databases_cannot_swap_their_stores() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    for (file, number) in [("bank.toml", 0), ("shop.toml", 1)] {
        site.list(file, "redis", &[("main", number)]);
        write(&site.db(&[("main", number)], &served), number + 1);
    }
    site.run(&format!("backup --stores bank.toml --stores shop.toml --to backup --addr {}", served.address)).ok();
    link_journal(&site);
    let attempt = |bank, shop| {
        site.list("bank.toml", "redis", &[("main", bank)]);
        site.list("shop.toml", "redis", &[("main", shop)]);
        let ended = site.run("restore backup --stores bank.toml --stores shop.toml --to restored");
        take_back_last_step(&site);
        ended
    };
    attempt(2, 3).ok();
    attempt(3, 2).fails(1, "repeat that attempt");
    attempt(2, 3).ok();
}
