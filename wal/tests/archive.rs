//! Backups of logs that are being written, torn, recycled or damaged.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::common::{Writer, disk, names, records, small};
use seriatim_wal::{ArchiveError, Archived, Fault, ForeignReason, Inspection, Lsn, OpenError, Options, archive};

/// A directory for a log and one for its archive.
struct Places {
    _parent: tempfile::TempDir,
    data: PathBuf,
    archive: PathBuf,
}

impl Places {
    /// Also returns a writer of the new log.
    fn new() -> (Places, Writer) {
        let parent = tempfile::tempdir().unwrap();
        let [data, archive] = ["data", "archive"].map(|name| parent.path().join(name));
        let (writer, _) = Writer::open(disk(&data), small());
        (Places { _parent: parent, data, archive }, writer)
    }

    fn copy(&self) -> Archived {
        archive(&self.data, &self.archive).unwrap_or_else(|error| panic!("{error}: {error:?}"))
    }

    /// Verifies the archive, and returns the first and last LSN of each range.
    fn stretches(&self) -> Vec<(u64, u64)> {
        let mut inspection = Inspection::open(&self.archive).unwrap();
        let stretches = inspection.stretches().unwrap();
        assert_eq!(inspection.faults(&stretches).unwrap(), []);
        assert!(inspection.images().unwrap().iter().all(|image| image.checked.is_ok()));
        stretches.iter().map(|stretch| (stretch.first.0, stretch.last.0)).collect()
    }
}

/// Writes some segments of records, and an image at their end.
fn write_segments(writer: &mut Writer) {
    writer.fill(40, 4_000);
    writer.save_image(b"state".to_vec());
}

/// Writes until `segment` has been recycled.
fn write_until_recycled(places: &Places, writer: &mut Writer, segment: u64) {
    let path = places.data.join(format!("segment-{segment:020}"));
    while path.exists() {
        write_segments(writer);
    }
}

#[test]
fn archive_keeps_recycled_segments() {
    let (places, mut writer) = Places::new();
    for _ in 0..6 {
        write_segments(&mut writer);
        places.copy();
    }
    assert!(!places.data.join("segment-00000000000000000001").exists(), "nothing was recycled");
    assert_eq!(places.copy(), Archived::default(), "it has everything");
    let last = writer.taken.len() as u64;
    assert_eq!(places.stretches(), [(1, last)]);

    let mut inspection = Inspection::open(&places.archive).unwrap();
    let stretch = &inspection.stretches().unwrap()[0];
    let all = inspection.read_stretch(stretch, None, |_, _| true).unwrap();
    assert!(records(&all) == writer.taken);
    let early = stretch.images[1].covers;
    let image = inspection.image(early).unwrap();
    let after = inspection.read_stretch(stretch, image, |_, _| true).unwrap();
    assert!(records(&after) == writer.taken[early.0 as usize..]);
    // It reads like any data directory too.
    assert_eq!(inspection.recover().unwrap().durable, Lsn(last));
}

#[test]
fn segments_recycled_before_backup_leave_a_gap() {
    let (places, mut writer) = Places::new();
    write_segments(&mut writer);
    places.copy();
    let before = writer.taken.len() as u64;
    write_until_recycled(&places, &mut writer, 6);
    places.copy();
    // Further ranges may lie between the two: segments copied just before their successors were recycled.
    let stretches = places.stretches();
    let (first, last) = (stretches[0], stretches[stretches.len() - 1]);
    assert_eq!(first, (1, before));
    assert!(last.0 > before + 1 && last.1 == writer.taken.len() as u64, "{stretches:?}");
    let mut inspection = Inspection::open(&places.archive).unwrap();
    assert!(!inspection.stretches().unwrap().last().unwrap().images.is_empty(), "the last range has an image");
}

#[test]
fn a_log_is_copied_while_it_is_written_and_recycled() {
    let (places, mut writer) = Places::new();
    write_segments(&mut writer);
    let has_ended = AtomicBool::new(false);
    let copies = std::thread::scope(|scope| {
        let copying = scope.spawn(|| {
            let mut copies = 0;
            while !has_ended.load(Ordering::Relaxed) {
                match archive(&places.data, &places.archive) {
                    Ok(_) => copies += 1,
                    // Segments this small are recycled quickly.
                    Err(ArchiveError::Outrun { .. }) => {}
                    Err(error) => panic!("{error}: {error:?}"),
                }
                places.stretches();
            }
            copies
        });
        for _ in 0..12 {
            write_segments(&mut writer);
        }
        has_ended.store(true, Ordering::Relaxed);
        copying.join().unwrap()
    });
    places.copy();
    println!("{copies} copies, {} stretches", places.stretches().len());
    assert_eq!(places.stretches().last().unwrap().1, writer.taken.len() as u64);
}

#[test]
fn backup_skips_a_torn_group_and_resumes_after_restart() {
    let (places, mut writer) = Places::new();
    writer.fill(3, 4_500);
    let taken = writer.end();
    let segment = places.data.join("segment-00000000000000000001");
    let whole = fs::read(&segment).unwrap();
    let mut torn = whole.clone();
    // The last group takes two blocks, and lost the second.
    let last = 4096 * 5;
    torn[last + 4096..last + 8192].fill(0);
    fs::write(&segment, &torn).unwrap();
    places.copy();
    assert_eq!(places.stretches(), [(1, 2)]);
    Writer::reopen(disk(&places.data), small(), &taken[..2]);
    let mut writer = Writer::reopen(disk(&places.data), small(), &taken[..2]);
    writer.commit(1, b"further");
    places.copy();
    assert_eq!(places.stretches(), [(1, 3)]);
}

#[test]
fn interrupted_backup_resumes() {
    let (places, mut writer) = Places::new();
    write_segments(&mut writer);
    places.copy();
    let all = names(&places.archive);
    // Images come last, and segments in order.
    let order = |name: &&String| (name.starts_with("image"), (*name).clone());
    let mut rest: Vec<&String> = all.iter().filter(|name| *name != "identity").collect();
    rest.sort_by_key(order);
    while let Some(name) = rest.pop() {
        fs::remove_file(places.archive.join(name)).unwrap();
        fs::write(places.archive.join(format!("{name}.tmp")), b"half").unwrap();
        assert!(places.stretches().len() <= 1, "without {name}");
    }
    places.copy();
    assert_eq!(names(&places.archive), all);
}

#[test]
fn archive_accepts_only_its_source_directory() {
    let [places, other] = [Places::new(), Places::new()].map(|(places, mut writer)| {
        writer.commit(1, b"x");
        places
    });
    places.copy();
    let refused = archive(&other.data, &places.archive).unwrap_err();
    let is_other =
        matches!(refused, ArchiveError::Open(OpenError::Foreign { reason: ForeignReason::OtherStore { .. }, .. }));
    assert!(is_other, "{refused}");
    assert!(matches!(archive(&places.data, &places.data), Err(ArchiveError::Itself { .. })));
    let refused = archive(&places.archive.join("nothing"), &other.archive).unwrap_err();
    assert!(matches!(refused, ArchiveError::Open(OpenError::Io { .. })), "{refused}");
    assert!(!other.archive.exists());

    // Both the archive and the source are used as data directories.
    let taken = vec![(1, b"x".to_vec())];
    for data in [&places.archive, &places.data] {
        Writer::reopen(disk(data), Options { allows_loss: true, ..small() }, &taken).commit(1, b"y");
    }
    let refused = archive(&places.data, &places.archive).unwrap_err();
    assert!(matches!(refused, ArchiveError::Served { .. }), "{refused}");
}

#[test]
fn backups_go_on_after_damage_to_either_identity() {
    let (places, mut writer) = Places::new();
    writer.commit(1, b"x");
    let [of_source, of_archive] = [&places.data, &places.archive].map(|directory| directory.join("identity"));
    let intact = fs::read(&of_source).unwrap();
    let mut damaged = intact.clone();
    damaged[20] ^= 1;
    for file in [&of_source, &of_archive, &of_source] {
        fs::write(file, &damaged).unwrap();
        places.copy();
        assert_eq!(fs::read(&of_archive).unwrap(), intact);
    }
    // The time of creation is lost too, so the operator has to copy the source's file.
    fs::write(&of_archive, [0xff; 64]).unwrap();
    let refused = archive(&places.data, &places.archive).unwrap_err();
    assert!(matches!(refused, ArchiveError::Open(OpenError::BadIdentity { .. })), "{refused}");
    fs::copy(&of_source, &of_archive).unwrap();
    places.copy();
}

#[test]
fn damage_is_reported_in_source_and_archive() {
    let (places, mut writer) = Places::new();
    write_segments(&mut writer);
    drop(writer);
    places.copy();
    let damage = |directory: &Path| {
        let path = directory.join("segment-00000000000000000001");
        let mut bytes = fs::read(&path).unwrap();
        bytes[3 * 4096 + 200] ^= 1;
        fs::write(&path, bytes).unwrap();
        path.display().to_string()
    };
    let file = damage(&places.archive);
    let mut inspection = Inspection::open(&places.archive).unwrap();
    let stretches = inspection.stretches().unwrap();
    let faults = inspection.faults(&stretches).unwrap();
    assert!(matches!(&faults[..], [(found, 12288, Fault::Digest)] if *found == file), "{faults:?}");
    // Damage after the requested point is ignored.
    let reached = inspection.read_stretch(&stretches[0], None, |_, commits| commits < 1).unwrap();
    assert_eq!(records(&reached).len(), 1);
    assert!(inspection.read_stretch(&stretches[0], None, |_, _| true).is_err());
    drop(inspection);

    let file = damage(&places.data);
    fs::remove_dir_all(&places.archive).unwrap();
    let refused = archive(&places.data, &places.archive).unwrap_err();
    let ArchiveError::Open(OpenError::Corrupt { file: found, offset: 12288, .. }) = &refused else {
        panic!("{refused}")
    };
    assert_eq!(*found, file);
}
