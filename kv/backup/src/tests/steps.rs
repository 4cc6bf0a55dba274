//! Steps, merged files and the parts of a copy; the feed's readers; and what a writer that stays finds by itself.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::time::{Duration, Instant, SystemTime};

use seriatim_core::feed::{FeedId, FeedPosition};
use seriatim_core::{CommitNumber, StoreName, WritePointer};
use seriatim_kv::backup::{BackupSource, Tap, database_id};
use seriatim_net::{Clock, SystemClock};

use super::{Site, contents, site_with_two_copies};
use crate::catalog::Stored;
use crate::copying::Copying;
use crate::follow::{Follower, LastWriter};
use crate::lead::Lead;
use crate::maintenance::Maintenance;
use crate::names::{FileName, StepId, Term};
use crate::observer::Unwatched;
use crate::retention::{Age, Reason};
use crate::settings::Settings;
use crate::writer::STEPS_PER_FILE;
use crate::{Backup, Location, Moment};

const DAY_MS: u64 = 86_400_000;

impl Site {
    /// The contents of all files, by name.
    pub(super) fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let entries = fs::read_dir(self.directory()).unwrap().map(Result::unwrap);
        entries.map(|entry| (entry.file_name().into_string().unwrap(), fs::read(entry.path()).unwrap())).collect()
    }

    /// Makes all files look as if they were written some minutes ago.
    fn age_files(&self) {
        for name in self.files().keys() {
            let file = File::options().write(true).open(self.directory().join(name)).unwrap();
            file.set_modified(SystemTime::now() - Duration::from_secs(300)).unwrap();
        }
    }

    /// Has the reader `name` release the entries up to a commit.
    fn release(&self, name: &str, commit: u64) {
        let tap = Tap::new(&self.db, database_id(&self.db).unwrap());
        let to = FeedPosition { csn: CommitNumber(commit), ..tap.end().unwrap() };
        tap.acknowledge(&StoreName::new(name).unwrap(), to).unwrap();
    }

    /// The commit after which the reader has its entries at a moment, and the entries that come back from there on.
    fn unprocessed_at(&self, moment: Moment) -> (u64, Vec<u64>) {
        let feed = self.at(moment).unwrap().feed().unwrap();
        let [(_, _, released)] = feed.continued_as(FeedId(1), vec![]).readers[..] else { panic!("not one reader") };
        let mut commits = Vec::new();
        feed.read(&mut |entry| commits.extend((entry.csn > released).then_some(entry.csn.0))).unwrap();
        (released.0, commits)
    }
}

#[test]
fn no_file_is_ever_changed() {
    let mut site = site_with_two_copies();
    let before = site.files();
    site.put(7, b"later");
    site.back_up();
    assert_eq!(site.files().len(), before.len() + 1, "a round is one file, and its claim and mark replace others");
    site.take_copy();
    let after = site.files();
    assert!(before.iter().all(|(name, bytes)| bytes.is_empty() || after[name] == *bytes));
}

#[test]
fn backup_without_its_newest_steps_has_no_end() {
    let mut site = site_with_two_copies();
    let kept = *site.model.keys().next_back().unwrap();
    let mut appender = site.appender();
    let lost = [5, 6].map(|key| {
        site.put(key, b"later");
        appender.catch_up(&|| false).unwrap();
        FileName::Step(appender.writer.step())
    });
    drop(appender);
    for file in lost {
        fs::remove_file(site.path(file)).unwrap();
    }
    assert_eq!(site.verify(), [lost[1].to_string()]);
    assert!(site.refusal(Moment::End).contains(&lost[1].to_string()));
    site.assert_restores(kept);

    site.back_up();
    assert_eq!(site.verify(), [""; 0]);
    assert_eq!(Some(&contents(&mut site.at(Moment::End).unwrap())), site.model.values().next_back());
}

#[test]
fn small_steps_are_merged_and_removed_after_a_while() {
    let mut site = Site::new();
    site.put(0, b"first");
    site.back_up();
    let mut appender = site.appender();
    let mut stale = None;
    for round in 0..STEPS_PER_FILE + 5 {
        site.put(1, &round.to_be_bytes());
        appender.catch_up(&|| false).unwrap();
        if round == 100 {
            // A writer that has not made the first steps of a file reads them back.
            drop(appender);
            appender = site.appender();
            stale = Some(Backup::open(&site.location()).unwrap());
        }
    }
    drop(appender);
    let stored = Vec::from_iter(site.catalog().stretches[0].entries.iter().map(|file| file.blocks.stored));
    assert_eq!(stored, [Stored::Merged, Stored::Steps(5)]);
    site.back_up();
    assert!(site.files().len() as u64 > STEPS_PER_FILE, "a mount may not have uploaded the merged file yet");

    site.age_files();
    (0..2).for_each(|_| drop(site.back_up()));
    assert!(site.files().len() < 20 && site.verify().is_empty(), "{:?}", site.files().keys());
    site.model.keys().step_by(37).for_each(|commit| site.assert_restores(*commit));
    let mut source = stale.unwrap().at(&Moment::End, &mut Unwatched).unwrap();
    assert_eq!(contents(&mut source)[&vec![1]], 100_u64.to_be_bytes());
}

#[test]
fn large_copy_and_large_round_have_several_files() {
    let mut site = Site::new();
    let mut random = fastrand::Rng::with_seed(1);
    let mut value = vec![0; 1 << 20];
    let mut put_10_mib = |site: &mut Site| {
        for key in 0..10 {
            random.fill(&mut value);
            site.put(key, &value);
            // The model would otherwise take hundreds of MiB.
            site.model.retain(|_, contents| contents.get(&vec![key]) == Some(&value));
        }
    };
    put_10_mib(&mut site);
    site.back_up();
    put_10_mib(&mut site);
    site.appender().catch_up(&|| false).unwrap();
    let stored = Vec::from_iter(site.catalog().chains().map(|blocks| blocks.stored));
    assert!(matches!(stored[..], [Stored::Copy(2), Stored::Steps(2..)]), "{stored:?}");
    site.assert_restores(*site.model.keys().next_back().unwrap());
    let second_part = site.catalog().stretches[0].copies[0].blocks.file(1);
    fs::remove_file(site.path(second_part)).unwrap();
    assert_eq!(site.verify(), [second_part.to_string()]);
}

#[test]
fn lagging_reader_keeps_its_entries_through_pruning() {
    let mut site = Site::new();
    let processed = site.put(0, b"processed");
    site.release("mailer", processed);
    let before_backup = site.put(1, b"before the backup");
    site.back_up();
    let between = site.put(2, b"between the copies");
    let pruning = Settings { keep: Some(Age { ms: 0 }), wants_copy: true, ..site.settings() };
    assert!(site.back_up_with(&pruning).pruned_bytes > 0);
    assert_eq!(site.unprocessed_at(Moment::End), (processed, vec![before_backup, between]));

    site.release("mailer", before_backup);
    site.back_up();
    let [first, second] = [3, 4].map(|key| site.put(key, b"later"));
    site.back_up();
    site.release("mailer", second);
    site.back_up();
    assert_eq!(site.unprocessed_at(Moment::Commit(first)), (before_backup, vec![between, first]));
    assert_eq!(site.unprocessed_at(Moment::End), (second, vec![]));
    site.back_up_with(&pruning);
    assert_eq!(site.catalog().stretches[0].entries, []);
}

#[test]
fn reader_whose_entries_are_damaged_is_named() {
    let mut site = Site::new();
    site.release("mailer", 0);
    site.put(0, b"unprocessed");
    site.back_up();
    fs::write(site.path(site.catalog().stretches[0].entries[0].blocks.file(0)), b"damaged").unwrap();
    let feed = site.at(Moment::End).unwrap().feed().unwrap();
    assert_eq!(feed.kept_and_lost_holders(&[]), (vec![], vec!["mailer".to_owned()]));
}

#[test]
fn reader_with_the_name_of_a_new_store_is_named() {
    let site = Site::new();
    site.release("mailer", 0);
    site.back_up();
    let feed = site.at(Moment::End).unwrap().feed().unwrap();
    assert_eq!(feed.kept_and_lost_holders(&[]), (vec!["mailer".to_owned()], vec![]));
    assert_eq!(feed.kept_and_lost_holders(&[StoreName::new("mailer").unwrap()]), (vec![], vec!["mailer".to_owned()]));
}

#[test]
fn clock_far_ahead_prunes_nothing() {
    let site = site_with_two_copies();
    // To the next writer, a backup that is dated a month ago looks like a clock that is a month ahead.
    let mut appender = site.appender();
    let stretch = appender.writer.stretch_mut();
    stretch.end.at_ms -= 30 * DAY_MS;
    stretch.copies.iter_mut().for_each(|copy| copy.of.at_ms -= 30 * DAY_MS);
    appender.writer.save().unwrap();
    drop(appender);
    let week = Settings { keep: Some(Age { ms: 7 * DAY_MS }), ..site.settings() };
    assert_eq!([(); 2].map(|()| site.back_up_with(&week).pruned_bytes), [0, 0]);
    site.model.keys().for_each(|commit| site.assert_restores(*commit));
}

#[test]
fn follower_finds_a_flipped_bit_and_heals() {
    let mut site = site_with_two_copies();
    let mut follower = Follower::new(site.db.clone(), site.settings(), None);
    follower.turn(&|| false);
    let copy = site.directory().join(site.catalog().stretches[0].copies[1].name());
    let mut bytes = fs::read(&copy).unwrap();
    bytes[20] ^= 1;
    fs::write(&copy, bytes).unwrap();
    assert!(!follower.health().state().is_damaged);

    follower.read_all_files_next();
    seriatim_kit::wait_until("there is a third copy", || {
        follower.turn(&|| false);
        site.catalog().stretches[0].copies.len() == 3
    });
    let state = follower.health().state();
    assert!(state.is_damaged && !state.is_failing && site.catalog().is_whole());
    let last = site.put(5, b"later");
    follower.run(&|| true).unwrap();
    site.assert_restores(last);
}

#[test]
fn second_follower_stands_by_and_takes_over() {
    let mut site = Site::new();
    site.put(0, b"first");
    let hasty = Settings { lag_max: Duration::from_millis(1), ..site.settings() };
    let [mut first, mut second] = [(); 2].map(|()| Follower::new(site.db.clone(), hasty.clone(), None));
    first.turn(&|| false);
    second.turn(&|| false);
    assert!(!second.health().state().is_failing);
    assert_eq!(Follower::new(site.db.clone(), hasty, None).run(&|| true).unwrap(), LastWriter::Another);
    drop(first);
    let last = site.put(1, b"after the first has died");
    seriatim_kit::wait_until("the second has appended", || {
        second.turn(&|| false);
        site.catalog().stretches[0].end.commit == last
    });
    site.assert_restores(last);
}

#[test]
fn follower_that_stops_without_a_whole_backup_fails() {
    let site = site_with_two_copies();
    let stop_at_once = || Follower::new(site.db.clone(), site.settings(), None).run(&|| true);
    stop_at_once().unwrap();
    fs::remove_file(site.path(site.catalog().stretches[0].copies[1].blocks.file(0))).unwrap();
    assert!(stop_at_once().unwrap_err().to_string().contains("run the backup again"));
    site.back_up();
    stop_at_once().unwrap();
}

#[test]
fn older_snapshot_with_other_commits_is_refused() {
    let mut site = site_with_two_copies();
    let mut appender = site.appender();
    appender.writer.stretch_mut().last_entry.as_mut().unwrap().1 += 1;
    appender.writer.save().unwrap();
    drop(appender);
    let last = site.put(5, b"of the snapshot");
    let mut follower = Follower::new(site.db.clone(), site.settings(), None);
    follower.turn(&|| false);
    assert!(follower.health().state().is_failing && site.catalog().stretches[0].end.commit < last);
    site.back_up_with(&Settings { takes_over: true, ..site.settings() });
    follower.turn(&|| false);
    assert!(!follower.health().state().is_failing);
    assert_eq!(contents(&mut site.at(Moment::End).unwrap()), site.model[&last]);
}

#[test]
fn unreadable_newest_step_costs_no_earlier_moment() {
    let mut site = site_with_two_copies();
    let earlier = *site.model.keys().next().unwrap();
    // Reading a directory fails, as reading a bad sector does.
    let newest = site.path(FileName::Step(site.head().step));
    fs::remove_file(&newest).unwrap();
    fs::create_dir(&newest).unwrap();
    site.assert_restores(earlier);
    site.put(5, b"later");
    site.back_up();
    site.model.keys().for_each(|commit| site.assert_restores(*commit));
}

#[test]
fn catalogs_of_a_failed_step_do_not_pile_up() {
    let mut site = site_with_two_copies();
    let mut appender = site.appender();
    let next = StepId { term: appender.writer.term(), number: appender.writer.step().number + 1 };
    let blocked = site.directory().join(format!("{}.new", FileName::Step(next)));
    fs::create_dir(&blocked).unwrap();
    site.put(5, b"later");
    appender.writer.forget_saved_catalog();
    let catalogs = || {
        fs::read_dir(site.directory())
            .unwrap()
            .filter(|file| file.as_ref().unwrap().file_name().to_string_lossy().starts_with("catalog-"))
            .count()
    };
    let before = catalogs();
    appender.catch_up(&|| false).unwrap_err();
    assert_eq!(catalogs(), before + 2);
    drop(appender);
    fs::remove_dir(blocked).unwrap();
    drop(site.appender());
    assert_eq!(catalogs(), before);
}

#[test]
fn merge_that_fails_leaves_the_steps() {
    let mut site = site_with_two_copies();
    let mut appender = site.appender();
    let open = site.catalog().stretches[0].entries[1].blocks.clone();
    fs::create_dir(site.directory().join(format!("{}.new", open.merged_in(appender.writer.term()).file(0)))).unwrap();
    appender.writer.close_file().unwrap();
    let last = site.put(5, b"later");
    appender.catch_up(&|| false).unwrap();
    assert_eq!(site.catalog().stretches[0].entries[1].blocks, open);
    site.assert_restores(last);
}

#[test]
fn damaged_entries_of_a_lagging_reader_are_fetched_again() {
    let mut site = Site::new();
    site.release("mailer", 0);
    let unprocessed = site.put(0, b"unprocessed");
    site.back_up();
    fs::remove_file(site.path(site.catalog().stretches[0].entries[0].blocks.file(0))).unwrap();
    site.back_up();
    assert_eq!(site.unprocessed_at(Moment::End), (0, vec![unprocessed]));
}

#[test]
fn commits_stay_safe_during_a_copy_for_a_reader() {
    let mut site = Site::new();
    site.release("mailer", 0);
    let unprocessed = site.put(0, b"unprocessed");
    site.back_up();
    site.take_copy();
    fs::remove_file(site.path(site.catalog().stretches[0].entries[0].blocks.file(0))).unwrap();
    let mut appender = site.appender();
    assert_eq!(appender.copy_due(), Some(Reason::DamageForReader));
    let during = site.put(1, b"during the copy");
    // The machine is lost after the copy's first round.
    let is_stopping = || site.catalog().stretches.last().unwrap().end.commit == during;
    let mut copying = Copying { db: &site.db, is_stopping: &is_stopping, observer: &mut Unwatched };
    copying.take(&mut appender, Reason::DamageForReader).unwrap_err();
    site.assert_restores(during);

    drop(appender);
    site.back_up();
    site.assert_restores(during);
    assert_eq!(site.unprocessed_at(Moment::End), (0, vec![unprocessed, during]));
}

#[test]
fn failing_removal_does_not_stop_the_search_for_damage() {
    let site = site_with_two_copies();
    let mut appender = site.appender();
    appender.catch_up(&|| false).unwrap();
    let copy = site.directory().join(site.catalog().stretches[0].copies[1].name());
    fs::write(&copy, vec![0; fs::read(&copy).unwrap().len()]).unwrap();
    let unremovable = FileName::Merged { number: 0, term: Term::NONE };
    fs::create_dir(site.path(unremovable)).unwrap();
    let mut maintenance = Maintenance::new(&site.location());
    maintenance.begin_pass(&mut appender).unwrap();
    seriatim_kit::wait_until("the damage is found", || {
        appender.sweeper.discard([unremovable].into_iter());
        maintenance.work(&mut appender).unwrap_err();
        appender.claimant.health.state().is_damaged
    });
}

#[test]
fn lag_after_a_start_counts_from_the_last_backup() {
    let site = site_with_two_copies();
    let backed_up_at = Instant::now();
    seriatim_kit::wait_until("time has passed", || backed_up_at.elapsed() > Duration::from_millis(300));
    let unusable = Location::Directory(site.directory().join("lock/backup"));
    let follower = Follower::new(site.db.clone(), Settings::of(&unusable), None);
    let health = follower.health();
    follower.run(&|| true).unwrap_err();
    assert!(health.state().lag >= Duration::from_millis(290));
}

#[test]
fn lead_is_measured_again_when_the_clock_jumps() {
    let site = site_with_two_copies();
    let mut appender = site.appender();
    appender.catch_up(&|| false).unwrap();
    let stretch = appender.writer.stretch_mut();
    let slow_ms = stretch.end.at_ms - DAY_MS;
    stretch.leads.note(slow_ms, Lead::between(WritePointer::at_ms(stretch.end.at_ms), slow_ms));
    appender.pretend_clock_jump(DAY_MS);
    appender.catch_up(&|| false).unwrap();
    assert_eq!(site.at(Moment::End).unwrap().lead(), Lead::default());
}

#[test]
fn corrected_slow_clock_hides_and_drops_no_moment() {
    let mut site = Site::new();
    let before = site.put(0, b"before");
    let true_ms = site.back_up().restorable.unwrap().to_ms;
    site.put(0, b"after");
    // A run with a clock that is an hour behind has begun a second stretch.
    let mut appender = site.appender();
    Copying { db: &site.db, is_stopping: &|| false, observer: &mut Unwatched }
        .take(&mut appender, Reason::Clock)
        .unwrap();
    let slow = appender.writer.stretch_mut();
    slow.end.at_ms -= 3_600_000;
    slow.copies[0].of.at_ms -= 3_600_000;
    appender.writer.save().unwrap();
    drop(appender);
    seriatim_kit::wait_until("the clock has moved", || SystemClock::default().wall_ms() > true_ms + 1);
    let [pending, _] = [1, 2].map(|key| site.put(key, b"not yet in the backup"));
    site.back_up();
    assert_eq!(site.at(Moment::Time(true_ms)).unwrap().extent().end.csn.0, before);
    site.assert_restores(pending);
}
