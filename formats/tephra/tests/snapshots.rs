//! Snapshot files, and their conversion to and from the published state.

use seriatim_core::{Published, Status, WritePointer};
use seriatim_tephra::{InProgress, InProgressKind, SnapshotError, SnapshotFile};

use crate::unhex;

/// Written by Tephra's codec. The last 14 bytes are two change sets.
const GOLDEN: &str = "08d00f101804060e000414904e120002180018904e12040000021402046162000002160202630000";

fn pointers(numbers: &[u64]) -> Vec<WritePointer> {
    numbers.iter().copied().map(WritePointer).collect()
}

fn entry(pointer: u64, kind: InProgressKind, checkpoints: &[u64]) -> InProgress {
    InProgress {
        pointer: WritePointer(pointer),
        expires_ms: 5000,
        settled: 9,
        kind,
        checkpoints: pointers(checkpoints),
    }
}

fn golden() -> SnapshotFile {
    SnapshotFile {
        time_ms: 1000,
        read_pointer: WritePointer(8),
        write_pointer: WritePointer(12),
        invalid: pointers(&[3, 7]),
        in_progress: vec![entry(10, InProgressKind::Short, &[12]), entry(12, InProgressKind::Checkpoint, &[])],
    }
}

#[test]
fn golden_file_decodes_and_encodes_without_change_sets() {
    assert_eq!(SnapshotFile::decode(&unhex(GOLDEN)), Ok(golden()));
    assert_eq!(golden().encode(), unhex("08d00f101804060e000414904e120002180018904e120400000000"));
}

#[test]
fn older_versions_decode() {
    let only = |hex| SnapshotFile::decode(&unhex(hex)).unwrap().in_progress;
    assert_eq!(only("02d00f1018000214904e12000000"), [entry(10, InProgressKind::Short, &[])]);
    assert_eq!(only("02d00f10180002140112000000")[0].kind, InProgressKind::Long);
    for hex in ["04d00f1018000214904e1202000000", "06d00f1018000214904e1202000000"] {
        assert_eq!(only(hex), [entry(10, InProgressKind::Long, &[])]);
    }
}

#[test]
fn cut_extended_and_inconsistent_files_are_refused() {
    let whole = unhex(GOLDEN);
    for cut in 0..whole.len() {
        assert_eq!(SnapshotFile::decode(&whole[..cut]), Err(SnapshotError::Truncated), "{cut}");
    }
    assert_eq!(SnapshotFile::decode(b"\x0a"), Err(SnapshotError::Version(5)));
    let behind = SnapshotFile { write_pointer: WritePointer(11), ..golden() }.encode();
    for damaged in [[&whole[..], &[0]].concat(), behind, [vec![8], vec![0xff; 11]].concat(), unhex("080001")] {
        assert!(matches!(SnapshotFile::decode(&damaged), Err(SnapshotError::Damaged(_))), "{damaged:x?}");
    }
}

#[test]
fn imported_state_hides_every_uncommitted_pointer() {
    let mut state = Published::load_image(&golden().to_published().save_image(), 16).unwrap();
    let snapshot = state.next_snapshot();
    let visible: Vec<u64> = (1..20).filter(|version| snapshot.is_visible(WritePointer(*version))).collect();
    assert_eq!(visible, [1, 2, 4, 5, 6, 8, 9, 11]);
    assert_eq!(state.first_free(), WritePointer(13));
    assert!(matches!(state.status(WritePointer(10)), Status::Invalid(_)) && state.may_truncate(WritePointer(3)));
    let mut back = SnapshotFile { read_pointer: WritePointer(12), ..golden() };
    back.invalidate_in_progress();
    assert_eq!(SnapshotFile::of(&state, 1000), back);
}

#[test]
fn entry_is_added_only_below_a_version_that_readers_need() {
    let first_after = |bound| {
        let mut file = SnapshotFile { read_pointer: WritePointer(9_000_000), ..golden() };
        file.in_progress = vec![entry(7_000_005, InProgressKind::Short, &[])];
        file.keep_versions_above(WritePointer(bound));
        file.in_progress[0].pointer.0
    };
    assert_eq!([0, 5_000_003, 7_000_003, 7_000_004].map(first_after), [1, 4_999_999, 6_999_999, 7_000_005]);
    let mut settled = golden();
    settled.keep_versions_above(WritePointer(8));
    assert_eq!(settled, golden());
}
