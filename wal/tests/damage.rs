//! Damage to durable data: opening fails with file and offset, and leaves the directory unchanged.

use crate::common::{self, Random, Records, Writer, payload, records, seed, small};
use seriatim_wal::{Fault, FileName, Files, ForeignReason, Log, Loss, Lsn, MemoryStorage, OpenError, Options, Storage};

const BLOCK: usize = 4096;

/// A log of `groups` groups of two blocks, seven to a segment, closed at the end.
fn closed_log(groups: u64) -> (MemoryStorage, Records) {
    let storage = MemoryStorage::with_seed(groups);
    let (mut writer, _) = Writer::open(storage.clone(), small());
    writer.fill(groups, 7000);
    writer.close();
    (storage, writer.end())
}

fn change(storage: &MemoryStorage, file: FileName, change: impl FnOnce(&mut Vec<u8>)) -> MemoryStorage {
    let changed = storage.fork();
    let mut bytes = changed.file(file).unwrap();
    change(&mut bytes);
    changed.set_file(file, Some(bytes));
    changed
}

/// A copy of the directory without one file.
fn without(storage: &MemoryStorage, file: FileName) -> MemoryStorage {
    let rest = storage.fork();
    rest.set_file(file, None);
    rest
}

fn refusal(storage: &MemoryStorage) -> OpenError {
    let files = |storage: &MemoryStorage| -> Vec<_> {
        let names = storage.clone().list().unwrap().files;
        names.iter().map(|(name, _)| (*name, storage.file(*name))).collect()
    };
    let before = files(storage);
    let refused = Log::open(storage.clone(), small()).err().expect("a directory that is refused");
    assert!(files(storage) == before, "a refused directory was changed");
    refused
}

/// The file, offset and fault of the expected corruption error.
fn corruption(storage: &MemoryStorage) -> (String, u64, Fault) {
    match refusal(storage) {
        OpenError::Corrupt { file, offset, fault, .. } => (file, offset, fault),
        other => panic!("{other}"),
    }
}

fn name(segment: u64) -> String {
    format!("memory/{}", FileName::Segment(segment))
}

#[test]
fn damage_before_the_last_group_reports_file_and_offset() {
    let seed = seed();
    let mut random = Random(seed);
    let (storage, taken) = closed_log(17);
    // Segments 1 and 2 hold seven groups each, segment 3 three and the closing one.
    for (segment, groups) in [(1, 7), (2, 7), (3, 3)] {
        for at in 0..BLOCK + groups * 2 * BLOCK {
            // Every byte of the headers, and some of the records and the padding.
            let in_group = (at + BLOCK) % (2 * BLOCK);
            let is_in_header = if at < BLOCK { at < 128 } else { in_group < 160 };
            if !is_in_header && random.below(16) > 0 {
                continue;
            }
            let bit = 1u8 << random.below(8);
            let changed = change(&storage, FileName::Segment(segment), |file| file[at] ^= bit);
            let what = format!("seed {seed}, segment {segment}, byte {at}, bit {bit}");
            let is_padding = if at < BLOCK { at >= 128 } else { in_group >= 152 + 3 + 7000 };
            if is_padding {
                Writer::reopen(changed.clone(), small(), &taken);
                continue;
            }
            let offset = if at < BLOCK { 0 } else { at - in_group };
            let (file, found_offset, _) = corruption(&changed);
            assert_eq!((file, found_offset), (name(segment), offset as u64), "{what}");
        }
    }
}

#[test]
fn damage_error_names_location_cause_proof_and_next_step() {
    let (storage, _) = closed_log(3);
    let changed = change(&storage, FileName::Segment(1), |file| file[3 * BLOCK + 1000] ^= 1);
    assert_eq!(
        refusal(&changed).to_string(),
        "memory/segment-00000000000000000001 is damaged at byte 12288: the group's records do not match their digest, yet \
         memory/segment-00000000000000000001 byte 20480 was written after it: in a cluster, move the directory aside \
         and let this member fetch the log again; for tables, use `seriatim tables salvage`; otherwise restore the \
         directory from a copy"
    );
}

fn loss(storage: &MemoryStorage) -> Loss {
    match refusal(storage) {
        OpenError::Cut { loss, .. } => loss,
        other => panic!("{other}"),
    }
}

#[test]
fn truncated_last_segment_is_refused() {
    let (storage, taken) = closed_log(17);
    // At the end of a group, in a header, in the records, after the first block and within that block.
    for bytes in [3 * BLOCK, 3 * BLOCK + 30, 4 * BLOCK, BLOCK, 100, 0] {
        let cut = change(&storage, FileName::Segment(3), |file| file.truncate(bytes));
        assert_eq!(loss(&cut), Loss::ShortSegment { file: name(3), bytes: bytes as u64 });
    }
    // A block after the closing group shows that the log ends there.
    let padded = change(&storage, FileName::Segment(3), |file| file.truncate(9 * BLOCK));
    Writer::reopen(padded, small(), &taken);
}

#[test]
fn filled_last_segment_is_no_loss_at_any_configured_length() {
    let storage = MemoryStorage::new();
    let (mut writer, _) = Writer::open(storage.clone(), Options { segment_bytes: 17 * BLOCK as u64, ..small() });
    writer.fill(16, 10);
    Writer::reopen(storage, Options { segment_bytes: 1 << 20, ..small() }, &writer.end());
}

#[test]
fn missing_newest_segment_is_refused_until_marked_complete() {
    // The newest segment follows a filled one, or begins a run.
    for is_restarted in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let open = |allows_loss| Log::open(common::disk(directory.path()), Options { allows_loss, ..small() });
        let (mut writer, _) = Writer::open(common::disk(directory.path()), small());
        writer.fill(5, 10);
        if is_restarted {
            writer = writer.restart(common::disk(directory.path()), small());
        }
        writer.fill(12, 10);
        drop(writer);
        std::fs::remove_file(directory.path().join(FileName::Segment(2).to_string())).unwrap();
        assert!(matches!(open(false), Err(OpenError::Cut { .. })), "restarted: {is_restarted}");

        assert!(open(true).unwrap().0.is_incomplete());
        assert!(matches!(open(false), Err(OpenError::Cut { loss: Loss::Unrepaired, .. })));
        open(true).unwrap().0.mark_complete().unwrap();
        assert!(!open(false).unwrap().0.is_incomplete());
    }
}

#[test]
fn log_with_a_gap_is_refused() {
    let (storage, _) = closed_log(17);
    let chain = Fault::SegmentChain { previous: 2, previous_end: 15 * BLOCK as u32 };
    assert_eq!(corruption(&without(&storage, FileName::Segment(2))), (name(3), 0, chain));
    let missing = refusal(&without(&storage, FileName::Segment(1)));
    assert!(matches!(missing, OpenError::Missing { first: Lsn(1), last: Lsn(7), .. }), "{missing}");
    // Zeros from the middle of a group to the end of its segment.
    let cut = change(&storage, FileName::Segment(2), |file| file[6 * BLOCK..].fill(0));
    assert_eq!(corruption(&cut), (name(2), 5 * BLOCK as u64, Fault::Digest));
    let cut = change(&storage, FileName::Segment(2), |file| file.truncate(6 * BLOCK));
    assert_eq!(corruption(&cut), (name(2), 5 * BLOCK as u64, Fault::Length { payload_bytes: 7003 }));
    let cut = change(&storage, FileName::Segment(3), |file| file[BLOCK..5 * BLOCK].fill(0));
    assert_eq!(corruption(&cut), (name(3), BLOCK as u64, Fault::NoHeader));
}

#[test]
fn zeroed_segment_header_is_detected() {
    let (storage, _) = closed_log(17);
    for (segment, found_in) in [(1, None), (2, Some(2)), (3, Some(3))] {
        let changed = change(&storage, FileName::Segment(segment), |file| file[..BLOCK].fill(0));
        match (refusal(&changed), found_in) {
            (OpenError::Missing { first: Lsn(1), last: Lsn(7), .. }, None) => {}
            (OpenError::Corrupt { file, offset: 0, .. }, Some(found_in)) => assert_eq!(file, name(found_in)),
            (other, _) => panic!("segment {segment}: {other}"),
        }
    }
}

/// The first write of a segment began when everything before was durable, so even a part of it proves that.
#[test]
fn first_write_of_next_segment_exposes_a_damaged_tail() {
    let (storage, _) = closed_log(8);
    let lost = change(&storage, FileName::Segment(1), |file| file[13 * BLOCK + 5] ^= 1);
    assert_eq!(corruption(&lost).0, name(1));
    let lost = change(&lost, FileName::Segment(2), |file| {
        file[..BLOCK].fill(0);
        file[3 * BLOCK..].fill(0);
    });
    match refusal(&lost) {
        OpenError::Corrupt { file, offset, fault: Fault::NoHeader | Fault::HeaderChecksum, successor } => {
            assert_eq!((file, offset), (name(1), 13 * BLOCK as u64));
            assert_eq!(successor.unwrap().file, name(2));
        }
        other => panic!("{other}"),
    }
}

#[test]
fn damaged_last_group_is_treated_as_torn() {
    let (storage, taken) = closed_log(3);
    // The closing group, and then the group before it with it.
    let changed = change(&storage, FileName::Segment(1), |file| file[7 * BLOCK + 50] ^= 1);
    Writer::reopen(changed.clone(), small(), &taken);
    let changed = change(&storage, FileName::Segment(1), |file| file[5 * BLOCK..].fill(0));
    Writer::reopen(changed.clone(), small(), &taken[..2]);
}

/// Damages each of the two groups before the last one, from every offset on. A successor proves that this is not a torn
/// write.
#[test]
fn partly_lost_group_with_a_successor_is_refused() {
    let seed = seed();
    let mut random = Random(seed);
    let storage = MemoryStorage::with_seed(7);
    let (mut writer, _) = Writer::open(storage.clone(), small());
    let bytes = 2_000;
    writer.fill(4, bytes);
    let taken = writer.end();
    let meaningful = 152 + 3 + bytes;
    for group in [2, 3] {
        let start = group * BLOCK;
        for with_garbage in [false, true] {
            for from in 0..BLOCK {
                let changed = change(&storage, FileName::Segment(1), |file| {
                    let lost = &mut file[start + from..start + BLOCK];
                    if with_garbage { lost.fill_with(|| random.next() as u8 | 1) } else { lost.fill(0) }
                });
                let what = format!("group {group} from byte {from}, garbage {with_garbage}, seed {seed}");
                // The garbage may happen to repeat the last bytes of the group, and then changes only the padding.
                let group_of = |storage: &MemoryStorage| {
                    storage.file(FileName::Segment(1)).unwrap()[start..][..meaningful].to_vec()
                };
                if group_of(&changed) == group_of(&storage) {
                    Writer::reopen(changed.clone(), small(), &taken);
                } else {
                    let (file, offset, _) = corruption(&changed);
                    assert_eq!((file, offset), (name(1), start as u64), "{what}");
                }
            }
        }
    }
}

/// Flips every 16th bit of a 64 KiB log and its images. Recovery must never return wrong data.
#[test]
fn a_flipped_bit_is_refused_or_changes_nothing() {
    let storage = MemoryStorage::with_seed(16);
    let options = Options { segments_ahead: 1, ..small() };
    let (mut writer, _) = Writer::open(storage.clone(), options.clone());
    for number in 0..12 {
        writer.commit(1, &payload(number, 3_500));
        if number == 3 || number == 8 {
            writer.save_image(payload(100 + number, 4_000));
        }
    }
    writer.close();
    let (taken, covers) = (writer.end(), [4, 9]);
    let (mut refused, mut recovered_all) = (0, 0);
    for file in [FileName::Segment(1), FileName::Image(covers[0]), FileName::Image(covers[1])] {
        let bits = storage.file(file).unwrap().len() * 8;
        for bit in (0..bits).step_by(16) {
            // Vary the bit's position within the byte.
            let bit = bit + bit / 16 % 16;
            let changed = change(&storage, file, |file| file[bit / 8] ^= 1 << (bit % 8));
            match Log::open(changed.clone(), options.clone()) {
                Ok((_, recovered)) => {
                    let image = recovered.image.as_ref();
                    let covered = image.map_or(0, |image| image.covers.0);
                    assert!(records(&recovered) == taken[covered as usize..], "{file} bit {bit}");
                    let saved = image.map(|image| image.bytes() == payload(100 + covered - 1, 4_000));
                    assert_ne!(saved, Some(false), "{file} bit {bit}: a wrong image");
                    recovered_all += 1;
                }
                Err(OpenError::Corrupt { file: named, .. }) => {
                    assert!(named.ends_with(&file.to_string()), "{file} bit {bit}: {named}");
                    refused += 1;
                }
                Err(other) => panic!("{file} bit {bit}: {other}"),
            }
        }
    }
    // Bits of padding and of what was never written change nothing; those of records do.
    assert!(refused > 15_000 && recovered_all > 5_000, "{refused} refused, {recovered_all} recovered");
}

#[test]
fn random_damage_refuses_or_recovers_all() {
    let seed = seed();
    let mut random = Random(seed);
    let (storage, taken) = closed_log(17);
    let end = [15, 15, 7];
    for trial in 0..2000 {
        let segment = 1 + random.below(3);
        let bytes = end[segment as usize - 1] * BLOCK;
        let changed = change(&storage, FileName::Segment(segment), |file| {
            let from = random.below(bytes as u64) as usize;
            let to = from + 1 + random.below((bytes - from).min(3 * BLOCK) as u64) as usize;
            match random.below(3) {
                0 => file[from..to].fill(0),
                1 => file[from..to].fill_with(|| random.next() as u8),
                // Misplaced: a copy of other blocks of the same file.
                _ => {
                    let blocks = file.len() as u64 / BLOCK as u64;
                    let (source, target) = (random.below(blocks), random.below(bytes as u64 / BLOCK as u64));
                    let copy = file[source as usize * BLOCK..][..BLOCK].to_vec();
                    file[target as usize * BLOCK..][..BLOCK].copy_from_slice(&copy);
                }
            }
        });
        match Log::open(changed.clone(), small()) {
            Ok((_, recovered)) => assert!(records(&recovered) == taken, "seed {seed}, trial {trial}"),
            Err(OpenError::Corrupt { .. } | OpenError::Missing { .. }) => {}
            Err(other) => panic!("seed {seed}, trial {trial}: {other}"),
        }
    }
}

/// Two copies of a directory diverge: same sequencer ID and segment numbers, different salts.
#[test]
fn groups_of_a_diverged_copy_are_ignored() {
    let (storage, taken) = closed_log(3);
    let histories = [storage.fork(), storage.fork()];
    histories[1].clone().random();
    let mut both = Vec::new();
    for (number, history) in histories.iter().enumerate() {
        let mut writer = Writer::reopen(history.clone(), small(), &taken);
        let groups = if number == 0 { 2 } else { 6 };
        for group in 0..groups {
            writer.commit(2, &payload(group + 100 * number as u64, 7000));
        }
        both.push(writer.taken.clone());
    }
    let (short, long) = (&histories[0], &histories[1]);
    let grafted = change(short, FileName::Segment(2), |file| {
        let other = long.file(FileName::Segment(2)).unwrap();
        assert!(file[..BLOCK] != other[..BLOCK], "the same salt twice");
        file[5 * BLOCK..].copy_from_slice(&other[5 * BLOCK..]);
    });
    Writer::reopen(grafted.clone(), small(), &both[0]);
}

/// The previous segment has the same length in both copies, but different records.
#[test]
fn segment_of_a_diverged_copy_is_refused() {
    let (storage, taken) = closed_log(3);
    let histories = [storage.fork(), storage.fork()];
    for (number, history) in histories.iter().enumerate() {
        let mut taken = taken.clone();
        for start in 0..2u64 {
            let mut writer = Writer::reopen(history.clone(), small(), &taken);
            writer.append(2, &payload(start + 10 * number as u64, 500)).unwrap();
            writer.close();
            taken.clone_from(&writer.taken);
        }
    }
    let grafted = change(&histories[0], FileName::Segment(3), |file| {
        *file = histories[1].file(FileName::Segment(3)).unwrap();
    });
    let chain = Fault::SegmentChain { previous: 2, previous_end: 3 * BLOCK as u32 };
    assert_eq!(corruption(&grafted), (name(3), 0, chain));
}

#[test]
fn newer_format_version_is_refused() {
    let (storage, _) = closed_log(3);
    let reversion = |file: &mut Vec<u8>, header_bytes: usize| {
        file[8] = 9;
        let sum = crc32c::crc32c(&file[..header_bytes - 4]);
        file[header_bytes - 4..header_bytes].copy_from_slice(&sum.to_le_bytes());
    };
    let (mut writer, _) = Writer::open(storage.clone(), small());
    writer.save_image(b"state".to_vec());
    drop(writer);
    for (file, header_bytes) in [(FileName::Identity, 64), (FileName::Segment(1), 128), (FileName::Image(3), 64)] {
        let newer = refusal(&change(&storage, file, |bytes| reversion(bytes, header_bytes)));
        assert!(matches!(newer, OpenError::Newer { found: 9, known: 1, .. }), "{newer}");
        assert!(newer.to_string().contains(&file.to_string()), "{newer}");
        // A flipped bit must not look like a newer version.
        if file == FileName::Segment(1) {
            let flipped = refusal(&change(&storage, file, |bytes| bytes[8] ^= 8));
            assert!(!matches!(flipped, OpenError::Newer { .. }), "{flipped}");
        }
    }
}

#[test]
fn files_of_another_sequencer_are_refused() {
    let (storage, _) = closed_log(3);
    let (other, _) = closed_log(4);
    for file in [FileName::Identity, FileName::Segment(1)] {
        let mixed = storage.fork();
        mixed.set_file(file, other.file(file));
        let refused = refusal(&mixed);
        assert!(refused.to_string().contains("keep its files"), "{refused}");
        let OpenError::Foreign { reason: ForeignReason::OtherStore { .. }, .. } = refused else { panic!("{refused}") };
    }
    let refused = refusal(&without(&storage, FileName::Identity));
    assert!(matches!(refused, OpenError::Foreign { reason: ForeignReason::NoIdentity, .. }), "{refused}");
}

#[test]
fn damaged_identity_is_written_again_from_the_segments() {
    let (storage, written) = closed_log(3);
    let intact = storage.file(FileName::Identity).unwrap();
    let flipped = (0..64 * 8).map(|bit| change(&storage, FileName::Identity, |file| file[bit / 8] ^= 1 << (bit % 8)));
    let wiped = [Vec::new(), vec![0; 64]].map(|bytes| change(&storage, FileName::Identity, |file| *file = bytes));
    for damaged in flipped.chain(wiped) {
        let (log, recovered) = Log::open(damaged.clone(), small()).unwrap();
        assert_eq!(records(&recovered), written);
        assert!(matches!(&recovered.notes()[..], [note] if note.contains("identity was damaged")));
        // The rest of the file has the time of creation, which no other file keeps.
        assert_eq!(damaged.file(FileName::Identity).unwrap()[..32], intact[..32]);
        drop((log, recovered));
        assert_eq!(Log::open(damaged, small()).unwrap().1.notes(), [""; 0]);
    }
}

#[test]
fn damaged_identity_is_refused_without_segments_that_agree() {
    let damaged = change(&closed_log(10).0, FileName::Identity, |file| file[20] ^= 1);
    let mixed = damaged.fork();
    mixed.set_file(FileName::Segment(1), closed_log(11).0.file(FileName::Segment(1)));
    assert!(matches!(refusal(&mixed), OpenError::Foreign { reason: ForeignReason::OtherStore { .. }, .. }));
    let alone = MemoryStorage::new();
    alone.set_file(FileName::Identity, damaged.file(FileName::Identity));
    assert!(matches!(refusal(&alone), OpenError::BadIdentity { .. }));
}

/// The last segment under another name would look like one that was never written.
#[test]
fn a_segment_under_another_name_is_refused() {
    let (storage, _) = closed_log(17);
    for (from, to) in [(3, 5), (2, 9), (1, 9)] {
        let renamed = without(&storage, FileName::Segment(from));
        renamed.set_file(FileName::Segment(to), storage.file(FileName::Segment(from)));
        let refused = refusal(&renamed);
        let OpenError::Foreign { file, reason: ForeignReason::Misnamed { segment } } = &refused else {
            panic!("{refused}")
        };
        assert_eq!((file, *segment), (&name(to), from));
    }
}

#[test]
fn a_log_that_ends_before_its_image_is_refused() {
    let storage = MemoryStorage::new();
    let (mut writer, _) = Writer::open(storage.clone(), small());
    writer.fill(3, 7000);
    writer.save_image(b"state".to_vec());
    drop(writer);
    let cut = change(&storage, FileName::Segment(1), |file| file[5 * BLOCK..].fill(0));
    let missing = refusal(&cut);
    assert!(matches!(missing, OpenError::Missing { first: Lsn(3), last: Lsn(3), .. }), "{missing}");
}

#[test]
fn damaged_images_fall_back_until_records_are_missing() {
    let storage = MemoryStorage::new();
    let (mut writer, _) = Writer::open(storage.clone(), Options { images_kept: 2, ..small() });
    for number in 0..60 {
        writer.commit(1, &payload(number, 7000));
        if number % 20 == 19 {
            writer.save_image(payload(number, 3000));
        }
    }
    let taken = writer.end();
    assert_eq!(storage.file(FileName::Image(20)), None, "two are kept");
    let newest = FileName::Image(60);
    for cut in (0..3000 + 64 + 40).step_by(256) {
        let torn = change(&storage, newest, |file| file.truncate(cut));
        let (_, recovered) = Writer::open(torn.clone(), small());
        assert_eq!((recovered.image.as_ref().unwrap().covers, recovered.bad_images.len()), (Lsn(40), 1));
        assert_eq!(recovered.bad_images[0].to_string(), format!("memory/{newest} is damaged and was skipped"));
        assert_eq!(records(&recovered), taken[40..]);
    }
    let none = change(&storage, newest, |file| file[100] ^= 1);
    let none = change(&none, FileName::Image(40), |file| file[100] ^= 1);
    let missing = refusal(&none);
    assert!(matches!(missing, OpenError::Missing { first: Lsn(1), .. }), "{missing}");
    // The image covers records past the end of the log.
    let beyond = storage.fork();
    for segment in 1..30 {
        beyond.set_file(FileName::Segment(segment), None);
    }
    let missing = refusal(&beyond);
    assert!(matches!(missing, OpenError::Missing { last: Lsn(60), .. }), "{missing}");
}

/// A damaged image of any age is no fallback, so the log stays until there are enough valid images.
#[test]
fn a_damaged_image_is_not_counted_among_those_kept() {
    let options = Options { images_kept: 2, segments_ahead: 1, ..small() };
    let storage = MemoryStorage::new();
    let (mut writer, _) = Writer::open(storage.clone(), options.clone());
    writer.fill(20, 7000);
    writer.save_image(b"first".to_vec());
    let mut taken = writer.end();
    let damage = |image: u64| {
        let name = FileName::Image(image);
        storage.set_file(name, Some(change(&storage, name, |file| file[70] ^= 1).file(name).unwrap()));
    };
    damage(20);
    for round in 0..2 {
        // The second round finds a valid image that is newer than the damaged one.
        let mut writer = Writer::reopen(storage.clone(), options.clone(), &taken);
        writer.fill(20, 7000);
        if round == 0 {
            writer.save_image(b"second".to_vec());
        }
        taken = writer.taken.clone();
    }
    damage(40);
    let (mut writer, recovered) = Writer::open(storage.clone(), options.clone());
    assert!(recovered.image.is_none());
    assert_eq!((recovered.bad_images.len(), records(&recovered)), (2, taken.clone()));
    drop(recovered);
    writer.taken = taken;
    for _ in 0..2 {
        writer.fill(20, 7000);
        writer.save_image(b"whole".to_vec());
    }
    assert_eq!(storage.file(FileName::Image(20)), None, "there are enough valid images");
    writer.restart(storage.clone(), options);
}
