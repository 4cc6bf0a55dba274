//! `seriatim tables clean`.

use std::io::{BufRead, BufReader};
use std::sync::Mutex;
use std::sync::mpsc::channel;

use super::moves::last;
use super::*;

#[test]
fn single_passes_remove_versions_and_let_the_sequencer_prune() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    // An unnamed store, which the file has to give a name.
    let db = Db::new(site.store(0), served.connect());
    site.list("bank.toml", "redis", &[("any", 0)]);
    (1..=3).for_each(|round| write(&db, round));
    leave_invalid(&served);
    let before = contents(&db);
    // The database would otherwise collect the garbage itself.
    drop(db);
    // Of 12 accounts, four are deleted, and the others were overwritten.
    until("everything obsolete is removed", || {
        last(site.run(&format!("clean --once --stores bank.toml --addr {}", served.address)));
        (site.versions(0, "accounts") == 8 && served.connect().state().unwrap().invalid == 0).then_some(())
    });
    assert_eq!(contents(&Db::new(site.store(0), served.connect())), before);
}

#[test]
fn cleaner_survives_outages_and_ends_at_a_mismatch() {
    let mut site = Site::start();
    let socket = site.path("sequencer");
    let settings = [&QUICK[..], &["--unix", socket.to_str().unwrap()]].concat();
    let served = Served::start(&settings);
    write(&site.db(BANK, &served), 1);
    site.list("bank.toml", "redis", BANK);
    let line = format!("clean --pause-secs 1 --stores bank.toml --addr unix:{}", socket.display());
    let mut cleaner = site.spawn(&line);
    let mut passes = BufReader::new(cleaner.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut warnings = BufReader::new(cleaner.stderr.take().unwrap()).lines().map(Result::unwrap);
    let mut wait_for_pass_after = |served: &Served| {
        let now = served.connect().timestamp().unwrap().0;
        let is_later = |pass: Value| pass["done"] == true && pass["clean_bound"].as_u64().unwrap() > now;
        assert!(passes.any(|pass| is_later(serde_json::from_str(&pass).unwrap())));
    };
    wait_for_pass_after(&served);

    site.redis.kill();
    assert!(warnings.any(|line| line.contains("will be tried again") && line.contains("store")));
    site.redis.restart().unwrap();
    wait_for_pass_after(&served);

    served.signal(Signal::TERM);
    assert!(warnings.any(|line| line.contains("will be tried again") && !line.contains("store")));
    let directory = served.kill();
    drop(std::fs::remove_file(&socket));
    let served = Served::start_in(directory, &settings);
    wait_for_pass_after(&served);

    let mut second = site.spawn(&line);
    assert!(BufReader::new(second.stdout.as_mut().unwrap()).lines().next().is_some());
    signal(second.id(), Signal::TERM).unwrap();
    assert_eq!(second.wait().unwrap().code(), Some(0));

    drop(served);
    drop(std::fs::remove_file(&socket));
    let _another = Served::start(&settings);
    assert!(warnings.last().unwrap().contains("belongs to sequencer"));
    assert_eq!(cleaner.wait().unwrap().code(), Some(3));
}

#[test]
fn signal_ends_a_pass_without_a_report_to_the_sequencer() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    let db = site.db(BANK, &served);
    db.run(|tx| (0..1_000u32).try_for_each(|key| tx.put(&tables()[0], &key.to_be_bytes(), b"1"))).unwrap();
    let (started, cleaner) = channel::<u32>();
    let cleaner = Mutex::new(cleaner);
    site.proxy(move || {
        let pid = cleaner.lock().unwrap().recv();
        if let Ok(pid) = pid {
            let _ = signal(pid, Signal::INT);
        }
    });
    site.list("bank.toml", "proxy", BANK);
    let cleaner = site.spawn(&format!("clean --once --stores bank.toml --addr {}", served.address));
    started.send(cleaner.id()).unwrap();
    drop(started);
    assert_eq!(Ended::of(cleaner).code, 130);
    assert!(served.connect().pruning().unwrap().stores.iter().all(|(_, store)| store.bound.0 == 0));
}

#[test]
fn embedded_database_is_cleaned_and_never_created() {
    let site = Site::start();
    site.run("clean --once --data bank").fails(1, "there is no embedded database in bank");
    assert!(!site.path("bank").exists());
    write(&Db::open(site.path("bank")).unwrap(), 1);
    last(site.run("clean --once --data bank"));
    assert_eq!(site.run("status --data bank").ok()["tables"].as_array().unwrap().len(), 3);
    site.run("clean --data bank --store a=redis://b").fails(2, "cannot be used with");
}
