//! Fuzzes recovery: a corrupted data directory is rejected or read to its end. Nothing may panic.
//!
//! An input is a list of edits to a small log of three segments and an image, or a whole segment. The first byte
//! selects whether checksums are repaired afterwards, since random mutations would never pass them.
#![no_main]

use std::sync::OnceLock;

use libfuzzer_sys::fuzz_target;
use seriatim_wal::{FileName, Log, MemoryStorage, Options, Stamp, fuzzing};

/// The minimum segment size.
const SEGMENT_BYTES: u64 = 64 << 10;
/// Bytes of one edit: file, offset (3), operation, operand.
const EDIT_BYTES: usize = 6;

fn options() -> Options {
    Options { segment_bytes: SEGMENT_BYTES, group_bytes_max: 16 << 10, ..Options::default() }
}

fn stamp(commits: u64) -> Stamp {
    Stamp { token: 1, first_csn: commits + 1, commits, commit_time_ms: 1_000 + commits, sequencer_time_ms: commits }
}

/// The log that edits start from.
fn base() -> &'static [(FileName, Vec<u8>)] {
    static BASE: OnceLock<Vec<(FileName, Vec<u8>)>> = OnceLock::new();
    BASE.get_or_init(|| {
        let storage = MemoryStorage::with_seed(3);
        storage.assume_page_cache();
        for _ in 0..3 {
            let (mut log, recovered) = Log::open(storage.clone(), options()).expect("a log of its own");
            drop(recovered);
            for number in 0..4u8 {
                for record in 0..number {
                    log.append(record, &vec![number; 20 * usize::from(record)]).expect("the log has space");
                }
                let commits = log.appended().0;
                if log.submit(&stamp(commits)).expect("the log has space").is_some() {
                    log.wait().expect("memory");
                }
            }
            if log.save_image(log.durable(), Box::new(|out| out.write_all(b"the state"))).is_ok() {
                while log.image_saved().is_none() {}
            }
            log.close_group(&stamp(log.appended().0)).expect("the log has space");
            log.wait().expect("memory");
        }
        let trimmed = |mut file: Vec<u8>| {
            let used = file.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            file.truncate(used.next_multiple_of(4096) + 4096);
            file
        };
        let names = (1..=4).map(FileName::Segment).chain((1..40).map(FileName::Image)).chain([FileName::Identity]);
        let files = names.filter_map(|name| Some((name, storage.file(name)?)));
        files
            .map(|(name, file)| (name, if matches!(name, FileName::Segment(_)) { trimmed(file) } else { file }))
            .collect()
    })
}

fuzz_target!(|input: &[u8]| {
    let Some((&mode, edits)) = input.split_first() else { return };
    let mut files = base().to_vec();
    let segments: Vec<usize> =
        (0..files.len()).filter(|place| matches!(files[*place].0, FileName::Segment(_))).collect();
    if mode & 2 != 0 {
        // The last segment is the input.
        let last = segments[segments.len() - 1];
        files[last].1[4096..].fill(0);
        let bytes = edits.len().min(files[last].1.len());
        files[last].1[..bytes].copy_from_slice(&edits[..bytes]);
    } else {
        for edit in edits.chunks_exact(EDIT_BYTES) {
            let place = usize::from(edit[0]) % files.len();
            let file = &mut files[place].1;
            if file.is_empty() {
                continue;
            }
            let at = u32::from_le_bytes([edit[1], edit[2], edit[3], 0]) as usize % file.len();
            match edit[4] % 4 {
                0 => file[at] = edit[5],
                1 => file[at] ^= edit[5],
                2 => file.truncate(at),
                _ => file[at..].iter_mut().take(usize::from(edit[5]) * 16).for_each(|byte| *byte = 0),
            }
        }
    }
    if mode & 1 != 0 {
        segments.iter().for_each(|place| fuzzing::reseal(&mut files[*place].1));
    }
    let storage = MemoryStorage::with_seed(5);
    for (name, file) in files {
        storage.set_file(name, Some(file));
    }
    let Ok(recovered) = fuzzing::recover(storage.clone(), &options()) else { return };
    let read = |recovered: &seriatim_wal::Recovered| -> Vec<(u64, u8, Vec<u8>)> {
        let groups = recovered.groups().collect::<Vec<_>>();
        let records = groups.iter().flat_map(|group| group.records());
        records.map(|record| (record.lsn.0, record.kind, record.payload.to_vec())).collect()
    };
    let mut found = read(&recovered);
    drop(recovered);
    if mode & 4 == 0 {
        return;
    }
    // The recovered records must survive a reopen, which copies the last group, and one more append.
    storage.assume_page_cache();
    let Ok((mut log, recovered)) = Log::open(storage.clone(), options()) else { return };
    drop(recovered);
    if log.append(9, b"one more").is_err() || log.submit(&Stamp { token: u64::MAX, ..stamp(0) }).is_err() {
        return;
    }
    log.wait().expect("memory");
    found.push((log.durable().0, 9, b"one more".to_vec()));
    drop(log);
    let (_, recovered) = Log::open(storage, options()).expect("the log reopens after an append");
    assert!(read(&recovered) == found, "records changed after an append");
});
