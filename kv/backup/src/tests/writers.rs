//! Several writers, late uploads and unordered lists, in a store without conditional writes.

use std::fs;

use serde_json::Value;
use seriatim_kv::backup::{BackupSource, Tap, database_id};

use super::{Site, contents, site_with_two_copies};
use crate::appender::{Appender, Claimant, Opened};
use crate::catalog::{decode_line, encode_line};
use crate::claim::{Claim, Locked};
use crate::location::Names;
use crate::location::imitation::Imitation;
use crate::names::{FileName, StepId};
use crate::retention::Age;
use crate::settings::Settings;
use crate::sweep::Sweeper;
use crate::{Damaged, Location, Moment, check_location};

/// A database whose backup is in the imitation, and has a copy.
fn site_in(store: &Imitation) -> Site {
    let mut site = Site { bucket: Some(store.location()), ..Site::new() };
    site.put(0, b"first");
    site.back_up();
    site
}

impl Site {
    fn open_as(&self, claimant: &Claimant) -> Option<Appender> {
        match Appender::open(&self.db, database_id(&self.db).unwrap(), &self.settings(), claimant).unwrap() {
            Opened::Own(appender) => Some(*appender),
            Opened::Locked(_) => None,
        }
    }

    /// A writer that stays, and takes any other writer for dead.
    fn displacing_writer(&self) -> Appender {
        self.open_as(&Claimant { displaces: Some(self.head().step), ..Claimant::new(&self.settings(), true) }).unwrap()
    }

    /// Commits a value, and has the writer append it.
    fn append_with(&mut self, writer: &mut Appender, value: &str) -> Result<(), Box<dyn std::error::Error>> {
        self.put(1, value.as_bytes());
        writer.catch_up(&|| false).map(drop)
    }

    #[track_caller]
    fn assert_whole(&self) {
        assert_eq!(self.verify(), [""; 0]);
        assert_eq!(Some(&contents(&mut self.at(Moment::End).unwrap())), self.model.values().next_back());
    }
}

#[test]
fn step_that_lands_late_replaces_no_other() {
    for steps_before_landing in 0..3 {
        let store = Imitation::start();
        let mut site = site_in(&store);
        let mut slow = site.displacing_writer();
        site.append_with(&mut slow, "confirmed").unwrap();
        store.state().delays = Some("entries-");
        site.append_with(&mut slow, "in doubt").unwrap_err();

        let mut next = site.displacing_writer();
        for step in 0..3 {
            if step == steps_before_landing {
                store.land_uploads();
                site.assert_whole();
            }
            site.append_with(&mut next, "of the next writer").unwrap();
        }
        site.assert_whole();
        site.model.keys().for_each(|commit| site.assert_restores(*commit));
    }
}

#[test]
fn displaced_writer_releases_and_replaces_nothing() {
    let store = Imitation::start();
    let mut site = site_in(&store);
    let mut paused = site.displacing_writer();
    site.append_with(&mut paused, "confirmed").unwrap();
    let mut next = site.displacing_writer();
    let holders = |site: &Site| site.db.feed_report().unwrap().feed.holders;
    let released =
        |site: &Site| holders(site).iter().find(|it| it.name.as_str() == site.catalog().holder).unwrap().released;
    let before = released(&site);
    assert!(site.append_with(&mut paused, "too late").unwrap_err().is::<Locked>());
    assert_eq!(released(&site), before);
    site.append_with(&mut next, "of the next writer").unwrap();
    site.assert_whole();
}

#[test]
fn writer_that_another_sequencer_displaces_prunes_nothing() {
    let store = Imitation::start();
    let mut site = site_in(&store);
    site.put(1, b"second");
    site.take_copy();
    let mut original = site.displacing_writer();
    site.append_with(&mut original, "confirmed").unwrap();
    Claim::new(&site.location(), None, 1, site.head().step.term).unwrap().announce().unwrap();
    let before = store.state().objects.clone();
    original.settings.keep = Some(Age { ms: 0 });
    assert!(original.prune(u64::MAX / 2).unwrap_err().is::<Locked>());
    assert!(before.keys().all(|name| store.state().objects.contains_key(name)));
}

#[test]
fn writer_leaves_a_later_claim_its_time() {
    let store = Imitation::start();
    let site = site_in(&store);
    let own = Claimant::new(&site.settings(), true);
    site.open_as(&own).unwrap().catch_up(&|| false).unwrap();
    drop(site.displacing_writer());
    assert!(site.open_as(&own).is_none());
    site.open_as(&Claimant { displaces: Some(site.head().step), ..own }).unwrap().catch_up(&|| false).unwrap();
}

#[test]
fn terms_rise_at_the_sequencer_and_leave_one_claim() {
    let store = Imitation::start();
    let site = site_in(&store);
    site.back_up();
    let claims = Vec::from_iter(store.state().objects.keys().filter(|name| name.starts_with("claim-")).cloned());
    let term = site.head().step.term;
    assert_eq!(claims, [FileName::Claim(term).to_string()]);
    store.state().objects.clear();
    let tap = Tap::new(&site.db, database_id(&site.db).unwrap());
    assert!(Claim::new(&site.location(), Some(tap), 0, Default::default()).unwrap().term > term);
}

#[test]
fn list_in_another_order_loses_no_commit() {
    let store = Imitation::start();
    let mut site = site_in(&store);
    for round in 0..8 {
        site.put(round, b"later");
        site.back_up_with(&Settings { wants_copy: round == 3, ..site.settings() });
    }
    site.assert_whole();
    // The first page has only other objects.
    store.state().objects.extend((0..5).map(|number| (format!("notes-{number}"), Vec::new())));
    check_location(&site.location()).unwrap();
}

#[test]
fn only_an_ordered_list_skips_the_earlier_names() {
    for (lists_in_order, lists) in [(true, 2), (false, 5)] {
        let store = Imitation::start();
        let mut state = store.state();
        state.objects.extend((0..500).map(|number| (format!("{number:03}"), Vec::new())));
        (state.lists_in_order, state.page_size) = (lists_in_order, 100);
        drop(state);
        assert_eq!(store.location().list(Names { prefix: "", after: "449" }).unwrap().len(), 50);
        assert_eq!(store.state().lists, lists);
    }
}

#[test]
fn catalog_shows_that_the_newest_steps_are_lost() {
    let site = site_with_two_copies();
    site.take_copy();
    let mut steps = Vec::from_iter(site.files().into_keys().filter(|name| name.starts_with("entries-")));
    let remove = |name: String| fs::remove_file(site.directory().join(name)).unwrap();
    steps.split_off(steps.len() - 2).into_iter().for_each(remove);
    assert!(site.at(Moment::End).map(|source| source.extent()).unwrap_err().is::<Damaged>());
    steps.into_iter().for_each(remove);
    assert!(site.at(Moment::End).map(|source| source.extent()).unwrap_err().is::<Damaged>());
}

#[test]
fn catalog_of_a_later_term_shows_that_all_its_steps_are_lost() {
    let mut site = site_with_two_copies();
    let (earlier, first) = (site.head().step.term, *site.model.keys().next().unwrap());
    site.put(5, b"lost");
    site.take_copy();
    for file in site.files().into_keys().filter_map(|name| FileName::parse(&name)) {
        if matches!(file, FileName::Step(step) if step.term > earlier) {
            fs::remove_file(site.path(file)).unwrap();
        }
    }
    assert!(site.at(Moment::End).map(|source| source.extent()).unwrap_err().is::<Damaged>());
    assert_eq!(site.verify().len(), 1);
    site.assert_restores(first);
}

#[test]
fn backup_inside_a_data_directory_is_refused() {
    let home = tempfile::tempdir().unwrap();
    drop(seriatim_kv::Db::open(home.path().join("data")).unwrap());
    std::os::unix::fs::symlink("data", home.path().join("link")).unwrap();
    let check = |path: &str| check_location(&Location::Directory(home.path().join(path)));
    for inside in ["data/backup", "link/new/backup", "missing/../data/log/backup"] {
        assert!(check(inside).unwrap_err().to_string().contains("inside the data directory"), "{inside}");
    }
    check("data/../backup").unwrap();
}

/// Takes the terms out of a backup in which no writer was displaced, which leaves format 3.
fn rewrite_in_format_3(store: &Imitation) {
    fn strip(json: &mut Value) {
        match json {
            Value::Object(fields) => {
                fields.retain(|name, _| !name.starts_with("term"));
                fields.entry("format").and_modify(|format| *format = 3.into());
                fields.values_mut().for_each(strip);
            }
            Value::Array(items) => items.iter_mut().for_each(strip),
            _ => {}
        }
    }
    let objects = &mut store.state().objects;
    for (name, mut content) in std::mem::take(objects).into_iter().filter(|(_, content)| !content.is_empty()) {
        if let Some((mut json, length)) = decode_line::<Value>(&content) {
            strip(&mut json);
            content.splice(..length, encode_line(&json).into_bytes());
        }
        let term = FileName::parse(&name).map(|file| FileName::Claim(file.term()).to_string().replace("claim", ""));
        objects.insert(term.map_or(name.clone(), |term| name.replace(&term, "")), content);
    }
}

#[test]
fn format_3_goes_on_behind_a_fence() {
    let store = Imitation::start();
    let mut site = site_in(&store);
    site.put(1, b"in format 3");
    site.back_up();
    rewrite_in_format_3(&store);
    site.assert_whole();
    let last = site.head().step;
    let next = FileName::Step(StepId { number: last.number + 1, ..last }).to_string();

    // A writer of format 3 takes the next step first.
    let mut overtaken = site.displacing_writer();
    store.state().objects.insert(next.clone(), b"a step".to_vec());
    assert!(overtaken.catch_up(&|| false).unwrap_err().is::<Locked>());
    store.state().objects.remove(&next);
    site.put(2, b"later");
    site.back_up();
    assert!(store.state().objects.contains_key(&next));
    site.assert_whole();

    // Without its own files, the backup is that of a writer which has died right after the fence.
    store.state().objects.retain(|name, _| FileName::parse(name).is_none_or(|file| file.term().is_none()));
    assert_eq!((site.head().step, site.verify()), (last, vec![]));
    assert!(site.back_up().copy.is_none());
    site.assert_whole();
    site.model.keys().for_each(|commit| site.assert_restores(*commit));
}

#[test]
fn sweep_leaves_the_fence_of_format_3() {
    let store = Imitation::start();
    let mut site = site_in(&store);
    rewrite_in_format_3(&store);
    let last = site.head().step;
    let fence = FileName::Step(StepId { number: last.number + 1, ..last }).to_string();
    site.put(1, b"in format 4");
    site.take_copy();
    let mut appender = site.displacing_writer();
    site.append_with(&mut appender, "later").unwrap();
    store.state().newest = Some("claim");
    Sweeper::default().sweep_all(&appender.writer).unwrap();
    let names = Vec::from_iter(store.state().objects.keys().filter_map(|name| FileName::parse(name)));
    assert!(!names.iter().any(|file| matches!(file, FileName::Catalog { .. }) && file.term().is_none()), "{names:?}");
    assert!(store.state().objects.contains_key(&fence));
    site.assert_whole();
}
