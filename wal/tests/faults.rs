//! Fault injection: full disks and I/O errors.

use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::common::{Records, Writer, payload, records, small};
use seriatim_wal::{
    AppendError, Buffer, FileBytes, FileName, Files, Finished, Job, Listing, LockError, Log, Lsn, MemoryStorage,
    OpenError, Options, SaveError, SegmentWrite, Source, Stamp, Storage, SubmitError, Wait,
};

/// The faults to inject, and operation counters.
#[derive(Default)]
pub struct Faults {
    /// The number of the write that fails; 0 for none.
    pub write_fails_at: AtomicU64,
    /// Writes find no space, as on a copy-on-write file system.
    is_full: AtomicBool,
    save_fails: AtomicBool,
    sync_fails: AtomicBool,
    writes: AtomicU64,
    /// Segment files created or removed.
    made_or_removed: AtomicU64,
    /// The number of the operation, of any kind, that fails; 0 for none.
    fails_at: AtomicU64,
    operations: AtomicU64,
    initial_segment_bytes: Option<u64>,
}

impl Faults {
    /// No faults yet, and segments that grow from two blocks.
    pub fn growing() -> Faults {
        Faults { initial_segment_bytes: Some(8 << 10), ..Faults::default() }
    }

    /// Counts an operation, and fails if it is the selected one.
    fn operation(&self) -> io::Result<()> {
        let number = self.operations.fetch_add(1, Ordering::Relaxed) + 1;
        if number == self.fails_at.load(Ordering::Relaxed) { Err(broken()) } else { Ok(()) }
    }
}

/// A storage that injects faults.
pub struct Faulty {
    under: MemoryStorage,
    faults: Arc<Faults>,
    finished: Vec<Finished>,
    is_writing: bool,
}

impl Faulty {
    pub fn boxed(under: &MemoryStorage, faults: &Arc<Faults>) -> Box<dyn Storage> {
        Box::new(Faulty { under: under.clone(), faults: Arc::clone(faults), finished: Vec::new(), is_writing: false })
    }
}

impl Files for Faulty {
    fn display(&self, file: FileName) -> String {
        self.under.display(file)
    }

    fn directory(&self) -> String {
        self.under.directory()
    }

    fn list(&mut self) -> io::Result<Listing> {
        self.faults.operation()?;
        self.under.list()
    }

    fn load(&mut self, file: FileName, bytes_max: u64) -> io::Result<FileBytes> {
        self.faults.operation()?;
        self.under.load(file, bytes_max)
    }

    fn head(&mut self, file: FileName, bytes: usize) -> io::Result<Vec<u8>> {
        self.faults.operation()?;
        self.under.head(file, bytes)
    }

    fn sync(&mut self, file: FileName) -> io::Result<()> {
        self.faults.operation()?;
        if self.faults.sync_fails.load(Ordering::Relaxed) { Err(broken()) } else { self.under.sync(file) }
    }
}

impl Storage for Faulty {
    fn lock(&mut self) -> Result<(), LockError> {
        let failed = |source| LockError::Io { action: "lock", path: "memory".into(), source };
        self.faults.operation().map_err(failed)?;
        self.under.lock()
    }

    fn create(&mut self, file: FileName, content: &[u8]) -> io::Result<()> {
        self.faults.operation()?;
        self.under.create(file, content)
    }

    fn random(&mut self) -> u64 {
        self.under.random()
    }

    fn open_writer(&mut self, count: usize, bytes: usize) -> io::Result<Vec<Buffer>> {
        self.faults.operation()?;
        self.under.open_writer(count, bytes)
    }

    fn is_durable(&self) -> bool {
        self.under.is_durable()
    }

    fn has_page_cache(&self) -> bool {
        self.under.has_page_cache()
    }

    fn retry_write(&mut self) -> bool {
        true
    }

    fn initial_segment_bytes(&self) -> Option<u64> {
        self.faults.initial_segment_bytes
    }

    fn write_path(&self) -> String {
        self.under.write_path()
    }

    fn write(&mut self, write: SegmentWrite) {
        self.is_writing = true;
        self.under.write(write);
    }

    fn written(&mut self, wait: Wait) -> Option<io::Result<Buffer>> {
        if self.is_writing && self.faults.is_full.load(Ordering::Relaxed) {
            return Some(Err(io::ErrorKind::StorageFull.into()));
        }
        // A failed write may or may not reach the file.
        let lands = !self.faults.fails_at.load(Ordering::Relaxed).is_multiple_of(2);
        let fails = self.is_writing && self.faults.operation().is_err();
        self.is_writing = false;
        if fails && !lands {
            return Some(Err(broken()));
        }
        let written = self.under.written(wait)?;
        if fails {
            return Some(Err(broken()));
        }
        let number = self.faults.writes.fetch_add(1, Ordering::Relaxed) + 1;
        Some(if number == self.faults.write_fails_at.load(Ordering::Relaxed) { Err(broken()) } else { written })
    }

    fn start(&mut self, job: Job) {
        if matches!(job, Job::Prepare { source: Source::New, .. } | Job::Remove(FileName::Segment(_))) {
            self.faults.made_or_removed.fetch_add(1, Ordering::Relaxed);
        }
        match job {
            Job::Save { file, .. } if self.faults.save_fails.load(Ordering::Relaxed) => {
                self.finished.push(Finished::Saved { file, result: Err(io::ErrorKind::StorageFull.into()) });
            }
            Job::Prepare { segment, .. } if self.faults.operation().is_err() => {
                self.finished.push(Finished::Prepared { segment, result: Err(broken()) });
            }
            Job::Save { file, .. } if self.faults.operation().is_err() => {
                self.finished.push(Finished::Saved { file, result: Err(broken()) });
            }
            Job::Seal { segment, .. } if self.faults.operation().is_err() => {
                self.finished.push(Finished::Untidy { file: FileName::Segment(segment), error: Arc::new(broken()) });
            }
            Job::Remove(file) if self.faults.operation().is_err() => {
                self.finished.push(Finished::Untidy { file, error: Arc::new(broken()) });
            }
            job => self.under.start(job),
        }
    }

    fn finished(&mut self, wait: Wait) -> Option<Finished> {
        self.finished.pop().or_else(|| self.under.finished(wait))
    }

    fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        self.under.wake_fd()
    }

    fn clear_wake(&mut self) {
        self.under.clear_wake();
    }
}

fn broken() -> io::Error {
    io::Error::from_raw_os_error(5)
}

/// Writes two-block groups until an append fails, and returns the error.
fn fill_up(writer: &mut Writer) -> AppendError {
    loop {
        if let Err(error) = writer.append(1, &payload(writer.taken.len() as u64, 7000)) {
            return error;
        }
        writer.flush();
    }
}

#[test]
fn full_disk_refuses_appends_until_space_is_freed() {
    let storage = MemoryStorage::new();
    storage.set_capacity_bytes(5 * (64 << 10) + 64);
    let (mut writer, _) = Writer::open(storage.clone(), small());
    let answer = fill_up(&mut writer);
    assert!(matches!(answer, AppendError::DiskFull(_)), "{answer}");
    assert!(writer.log.stats().segment_shortage);
    // Five segments of seven groups; the last block of each is too small for another.
    assert_eq!(writer.taken.len(), 35);
    // A record that fits the current segment is still accepted.
    writer.commit(2, b"small");
    let full = writer.append(2, b"small").unwrap_err();
    assert!(matches!(full, AppendError::DiskFull(_)), "{full}");
    storage.set_capacity_bytes(u64::MAX);
    assert_eq!(writer.log.poll().unwrap().map(|group| *group.header()), None);
    writer.commit(2, b"room again");
    assert!(!writer.log.stats().segment_shortage);
    writer.restart(storage, small());
}

#[test]
fn full_copy_on_write_disk_does_not_poison_the_log() {
    let (storage, faults) = (MemoryStorage::new(), Arc::new(Faults::default()));
    let mut writer = Writer::reopen(Faulty::boxed(&storage, &faults), small(), &[]);
    faults.is_full.store(true, Ordering::Relaxed);
    writer.append(1, b"waits").unwrap();
    writer.log.submit(&writer.stamp()).unwrap().unwrap();
    for _ in 0..100 {
        assert!(writer.log.poll().unwrap().is_none() && writer.log.wait_unless_full().unwrap().is_none());
        assert!(writer.log.shortage().is_some() && writer.log.segment_failure().is_none());
    }
    faults.is_full.store(false, Ordering::Relaxed);
    writer.flush();
    assert!(writer.log.shortage().is_none());
    // A blocking caller, such as startup, does not wait forever.
    faults.is_full.store(true, Ordering::Relaxed);
    writer.log.close_group(&writer.stamp()).unwrap().unwrap();
    assert_eq!(writer.log.wait().unwrap_err().error.kind(), io::ErrorKind::StorageFull);
    writer.restart(storage, small());
}

#[test]
fn image_frees_space_on_a_full_disk() {
    let storage = MemoryStorage::new();
    storage.set_capacity_bytes(5 * (64 << 10) + 1024);
    let (mut writer, recovered) = Writer::open(storage.clone(), Options { images_kept: 1, ..small() });
    // `Recovered` prevents recycling.
    drop(recovered);
    for image in 0..10u8 {
        let answer = fill_up(&mut writer);
        assert!(matches!(answer, AppendError::DiskFull(_)), "{answer}");
        writer.save_image(vec![image; 100]);
        writer.settle();
    }
    assert!(writer.taken.len() > 10 * 20);
    writer.restart(storage, small());
}

#[test]
fn steady_load_only_recycles_segments() {
    let (storage, faults) = (MemoryStorage::new(), Arc::new(Faults::default()));
    let (mut writer, _) = Writer::open(Faulty::boxed(&storage, &faults), small());
    // Each image frees four segments.
    let mut grow = || {
        writer.fill(28, 7000);
        writer.save_image(b"state".to_vec());
    };
    (0..5).for_each(|_| grow());
    let before = faults.made_or_removed.load(Ordering::Relaxed);
    (0..20).for_each(|_| grow());
    assert_eq!(faults.made_or_removed.load(Ordering::Relaxed), before);
}

/// After a long time without an image, the log keeps only the spare segments that it needs.
#[test]
fn surplus_spare_segments_are_removed_after_a_burst() {
    let storage = MemoryStorage::new();
    let (mut writer, _) = Writer::open(storage.clone(), small());
    let segments = || {
        let files = storage.clone().list().unwrap().files;
        files.iter().filter(|(file, _)| matches!(file, FileName::Segment(_))).count()
    };
    writer.fill(700, 7000);
    assert!(segments() > 90, "{} segments", segments());
    for _ in 0..small().images_kept {
        writer.save_image(b"state".to_vec());
        writer.commit(1, b"next");
    }
    assert!(segments() < 8, "{} segments", segments());
}

/// An obsolete segment is the only record of the log's end until the next segment's first group is durable. It must
/// stay until then.
#[test]
fn log_opens_after_losing_the_first_group_after_an_image() {
    let options = Options { images_kept: 1, segments_ahead: 1, ..small() };
    let storage = MemoryStorage::new();
    let (mut writer, _) = Writer::open(storage.clone(), options.clone());
    writer.commit(1, b"a");
    writer.save_image(b"all of it".to_vec());
    let closed = Stamp { token: 1, sequencer_time_ms: 77, ..writer.stamp() };
    writer.log.close_group(&closed).unwrap().expect("a group to close");
    writer.settle();
    drop(writer);
    for _ in 0..3 {
        let (mut writer, recovered) = Writer::open(storage.clone(), options.clone());
        assert_eq!((recovered.image.as_ref().unwrap().covers, recovered.durable), (Lsn(1), Lsn(1)));
        assert_eq!(recovered.last_stamp, Some(closed), "the stamp of a closing group is not lost");
        drop(recovered);
        writer.log.append(1, b"b").unwrap();
        writer.log.submit(&closed).unwrap().expect("a group in flight");
        // The write is never polled and is lost, but the background jobs have run.
    }
    let (_, recovered) = Writer::open(storage, options);
    assert_eq!(recovered.durable, Lsn(1));
}

#[test]
fn a_full_disk_can_be_opened_and_read() {
    let storage = MemoryStorage::new();
    storage.set_capacity_bytes(5 * (64 << 10) + 64);
    let (mut writer, _) = Writer::open(storage.clone(), small());
    fill_up(&mut writer);
    let taken = writer.end();
    storage.set_capacity_bytes(storage.used_bytes());
    let mut writer = Writer::reopen(storage.clone(), small(), &taken);
    let answer = writer.append(1, b"x").unwrap_err();
    assert!(matches!(answer, AppendError::DiskFull(_)), "{answer}");
    storage.set_capacity_bytes(u64::MAX);
    writer.log.poll().unwrap();
    writer.commit(1, b"x");
}

#[test]
fn current_segment_stays_writable_on_a_full_disk() {
    let storage = MemoryStorage::new();
    storage.set_capacity_bytes(64 + (64 << 10));
    let options = Options { segments_ahead: 1, ..small() };
    let (mut writer, _) = Writer::open(storage.clone(), options.clone());
    writer.fill(7, 7000);
    assert!(writer.append(1, &payload(7, 7000)).is_err());
    writer.append(1, b"fits").unwrap();
    let answer = writer.append(1, &payload(8, 7000)).unwrap_err();
    assert!(matches!(answer, AppendError::DiskFull(_)), "{answer}");
    writer.flush();
    writer.restart(storage, options);
}

#[test]
fn prepare_io_error_is_not_reported_as_disk_full() {
    let storage = MemoryStorage::new();
    let (mut writer, _) = Writer::open(storage.clone(), small());
    storage.set_prepare_error(Some(5));
    let answer = fill_up(&mut writer);
    assert!(matches!(answer, AppendError::NoSegment(_)), "{answer}");
    assert_eq!(writer.log.segment_failure().unwrap().raw_os_error(), Some(5));
    storage.set_prepare_error(None);
    writer.settle();
    writer.settle();
    writer.commit(1, b"again");
}

#[test]
fn failed_write_poisons_the_log_permanently() {
    for fails_at in 1..6 {
        let (storage, faults) = (MemoryStorage::new(), Arc::new(Faults::default()));
        faults.write_fails_at.store(fails_at, Ordering::Relaxed);
        let (mut writer, _) = Writer::open(Faulty::boxed(&storage, &faults), small());
        let stamp = writer.stamp();
        let poisoned = loop {
            writer.append(1, b"record").unwrap();
            writer.log.submit(&stamp).unwrap().unwrap();
            match writer.log.poll() {
                Ok(group) => assert!(group.is_some()),
                Err(poisoned) => break poisoned,
            }
        };
        assert_eq!((poisoned.segment, poisoned.offset), (1, fails_at * 4096));
        assert_eq!(poisoned.error.raw_os_error(), Some(5));
        assert!(poisoned.to_string().contains("poisoned"), "{poisoned}");
        let cause = std::error::Error::source(&poisoned).unwrap().to_string();
        assert!(cause.ends_with("(os error 5)") && !poisoned.to_string().contains(&cause), "{poisoned}");
        let durable = writer.log.durable();
        assert_eq!(durable.0, fails_at - 1);
        // Every later call fails, and nothing is written.
        let writes = faults.writes.load(Ordering::Relaxed);
        for _ in 0..3 {
            assert!(matches!(writer.log.append(1, b"x"), Err(AppendError::Poisoned(_))));
            assert!(matches!(writer.log.submit(&stamp), Err(SubmitError::Poisoned(_))));
            assert!(matches!(writer.log.close_group(&stamp), Err(SubmitError::Poisoned(_))));
            assert!(writer.log.poll().is_err());
            assert!(writer.log.wait().is_err());
            let saved = writer.log.save_image(durable, Box::new(|_| Ok(())));
            assert!(matches!(saved, Err(SaveError::Poisoned(_))));
            assert_eq!(writer.log.durable(), durable);
        }
        assert_eq!(faults.writes.load(Ordering::Relaxed), writes);
        let taken = writer.end();
        // Recovery finds all durable records, and possibly the failed group.
        let (_, recovered) = Writer::open(storage, small());
        let found = records(&recovered);
        assert!(found.len() >= durable.0 as usize && found[..] == taken[..found.len()]);
    }
}

/// Writes records and images, and returns whether the log was poisoned. Adds every record to `appended`, and counts the
/// acknowledged ones in `durable`.
fn live(log: &mut Log<Box<dyn Storage>>, appended: &mut Records, durable: &mut usize) -> bool {
    for number in 0..14 {
        let record = (1, payload(number, 7000));
        let mut attempts = 0;
        while let Err(error) = log.append(record.0, &record.1) {
            attempts += 1;
            match error {
                AppendError::Poisoned(_) => return true,
                // The log retries the preparation.
                AppendError::NoSegment(_) if attempts < 10 => drop(log.wait()),
                other => panic!("{other}"),
            }
        }
        appended.push(record);
        let stamp = crate::common::stamp(1, appended.len() as u64);
        while log.open_len() > 0 || log.is_in_flight() {
            if log.submit(&stamp).is_err() || log.wait().is_err() {
                assert!(log.append(1, b"x").is_err() && log.poll().is_err(), "poisoned for good");
                return true;
            }
        }
        assert_eq!(log.durable(), log.appended());
        *durable = appended.len();
        if number % 4 == 3 {
            let image = payload(*durable as u64, 500);
            log.save_image(log.durable(), Box::new(move |out| out.write_all(&image))).unwrap();
            // If the image fails, the previous one remains.
            while log.image_saved().is_none() {}
        }
    }
    false
}

/// Fails each operation in turn. Either opening fails once, a segment or image is retried, or the log is poisoned. No
/// acknowledged record is lost.
#[test]
fn any_failed_operation_loses_no_durable_record() {
    fail_each_operation(Faults::default);
}

#[test]
fn any_failure_in_a_growing_log_loses_no_durable_record() {
    fail_each_operation(Faults::growing);
}

fn fail_each_operation(faults: fn() -> Faults) {
    let (mut refused, mut poisoned) = (0, 0);
    for fails_at in 1..=160 {
        let (storage, faults) = (MemoryStorage::new(), Arc::new(faults()));
        storage.assume_page_cache();
        faults.fails_at.store(fails_at, Ordering::Relaxed);
        let (mut appended, mut durable) = (Vec::new(), 0);
        for life in 0..8 {
            let (mut log, recovered) = match Log::open(Faulty::boxed(&storage, &faults), small()) {
                Ok(opened) => opened,
                Err(OpenError::Io { .. }) => {
                    refused += 1;
                    continue;
                }
                Err(other) => panic!("operation {fails_at}, life {life}: {other}"),
            };
            let covered = recovered.image.as_ref().map_or(0, |image| image.covers.0 as usize);
            let found = covered + records(&recovered).len();
            assert!((durable..=appended.len()).contains(&found), "operation {fails_at}, life {life}: {found} records");
            assert_eq!(records(&recovered), appended[covered..found], "operation {fails_at}, life {life}");
            if let Some(image) = &recovered.image {
                assert_eq!(image.bytes(), payload(covered as u64, 500), "operation {fails_at}, life {life}");
            }
            drop(recovered);
            appended.truncate(found);
            poisoned += usize::from(live(&mut log, &mut appended, &mut durable));
        }
        assert!(faults.operations.load(Ordering::Relaxed) > fails_at, "{fails_at} operations were not reached");
        assert!(durable > 30, "it went on after operation {fails_at}");
    }
    assert!(refused > 10 && poisoned > 30, "{refused} starts refused, {poisoned} logs poisoned");
}

#[test]
fn open_fails_if_the_last_segment_cannot_be_synced() {
    let (storage, faults) = (MemoryStorage::new(), Arc::new(Faults::default()));
    let (mut writer, _) = Writer::open(Faulty::boxed(&storage, &faults), small());
    writer.commit(1, b"x");
    drop(writer);
    faults.sync_fails.store(true, Ordering::Relaxed);
    let refused = Log::open(Faulty::boxed(&storage, &faults), small()).err().unwrap();
    assert!(matches!(refused, OpenError::Io { action: "sync", .. }), "{refused}");
}

#[test]
fn failed_image_keeps_the_previous_image_and_the_log() {
    let (storage, faults) = (MemoryStorage::new(), Arc::new(Faults::default()));
    let (mut writer, _) = Writer::open(Faulty::boxed(&storage, &faults), Options { images_kept: 1, ..small() });
    writer.commit(1, b"a");
    writer.save_image(b"first".to_vec());
    writer.commit(1, b"b");
    faults.save_fails.store(true, Ordering::Relaxed);
    let covers = writer.log.durable();
    writer.log.save_image(covers, Box::new(|_| Ok(()))).unwrap();
    let failed = writer.log.image_saved().unwrap().unwrap_err();
    assert_eq!((failed.covers, failed.source.kind()), (covers, io::ErrorKind::StorageFull));
    assert!(writer.log.image_saved().is_none());
    faults.save_fails.store(false, Ordering::Relaxed);
    // An error from the content writer also fails the image.
    writer.log.save_image(covers, Box::new(|_| Err(broken()))).unwrap();
    assert!(writer.log.image_saved().unwrap().is_err());
    let taken = writer.end();
    let (_, recovered) = Writer::open(storage, small());
    assert_eq!(recovered.image.as_ref().unwrap().bytes(), b"first");
    assert_eq!(records(&recovered), taken[1..]);
}

#[test]
fn image_of_unsynced_or_covered_records_is_refused() {
    let (mut writer, _) = Writer::open(MemoryStorage::new(), small());
    writer.append(1, b"a").unwrap();
    let appended = writer.log.appended();
    let refused = writer.log.save_image(appended, Box::new(|_| Ok(()))).unwrap_err();
    assert!(matches!(refused, SaveError::NotDurable { .. }), "{refused}");
    writer.flush();
    writer.log.save_image(appended, Box::new(|_| Ok(()))).unwrap();
    let refused = writer.log.save_image(appended, Box::new(|_| Ok(()))).unwrap_err();
    assert!(matches!(refused, SaveError::Busy), "{refused}");
    writer.log.image_saved().unwrap().unwrap();
    let refused = writer.log.save_image(appended, Box::new(|_| Ok(()))).unwrap_err();
    assert!(matches!(refused, SaveError::NotNewer { .. }), "{refused}");
}

/// The simulation depends on this.
#[test]
fn memory_storage_is_deterministic() {
    let run = || {
        let storage = MemoryStorage::with_seed(7);
        let (mut writer, _) = Writer::open(storage.clone(), Options { images_kept: 1, ..small() });
        for number in 0..40 {
            writer.commit(1, &payload(number, 7000));
            if number == 30 {
                writer.save_image(b"state".to_vec());
            }
        }
        drop(writer);
        let files = storage.clone().list().unwrap().files;
        let content: Vec<_> = files.iter().map(|(file, _)| storage.file(*file)).collect();
        (files, content)
    };
    assert!(run() == run());
}
