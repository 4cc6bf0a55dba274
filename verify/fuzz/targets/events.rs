//! Fuzzes replay: each record is rejected, or leads to a state whose image round-trips. Nothing may panic.
//!
//! An input is a list of records: kind, length, payload. The first byte of each tells whether a group begins with it.
#![no_main]

use std::error::Error;

use libfuzzer_sys::fuzz_target;
use seriatim_core::event::{Event, IdBytes, PointerContext};
use seriatim_core::{FeedRecord, Published, SliceRecord};

/// Limit on pointers. Each pointer in progress takes memory, so a record that claims billions would be slow. In a real
/// log, checksums keep corruption from producing such records.
const POINTERS_MAX: u64 = 1 << 14;

/// The kinds of records are below this number.
const KINDS: u8 = 28;

/// The greatest pointer that an event refers to.
fn reach(event: &Event<IdBytes<'_>>) -> u64 {
    match event {
        Event::Begin(begin) => begin.first.0.saturating_add(u64::from(begin.count)),
        Event::Commit { tx, .. }
        | Event::Refused { tx }
        | Event::Aborted { tx }
        | Event::Invalidated { tx, .. }
        | Event::Truncate { tx } => tx.0,
        Event::Finished { first, count } => first.0.saturating_add(*count),
        Event::Tick { old_end, new_start } => old_end.0.max(new_start.0),
        Event::Checkpoint { tx, pointer } => tx.0.max(pointer.0),
        Event::Window { end: pointer }
        | Event::TruncateBefore { bound: pointer }
        | Event::Reset { floor: pointer }
        | Event::Start { first: pointer, .. }
        | Event::Stop { next: pointer }
        | Event::StoreCleaned { bound: pointer, .. } => pointer.0,
        Event::BatchRecorded { version: pointer, .. }
        | Event::BatchApplied { tx: pointer, .. }
        | Event::BatchAside { tx: pointer, .. } => pointer.0,
        Event::StoreRegistered { .. } | Event::StoreRemoved { .. } => 0,
    }
}

fuzz_target!(|input: &[u8]| {
    let mut published = Published::new(64);
    let mut context = PointerContext::default();
    let mut rest = input;
    while let [flags, kind, length, after @ ..] = rest {
        let (payload, after) = after.split_at(usize::from(*length).min(after.len()));
        rest = after;
        if flags & 1 == 0 {
            context = PointerContext::default();
        }
        let kind = *kind % KINDS;
        if FeedRecord::has_kind(kind) {
            match published.apply_record::<Box<dyn Error>>(kind, payload, &mut context) {
                Ok(_) => continue,
                Err(_) => return,
            }
        }
        let event = match SliceRecord::decode(kind, payload) {
            Ok(record) => Ok(record.published_event()),
            Err(_) => Event::decode(kind, payload, &mut context).map(Some),
        };
        let Ok(event) = event else { return };
        let Some(event) = event else { continue };
        if reach(&event) > POINTERS_MAX || published.apply(&event).is_err() {
            return;
        }
        if flags & 2 != 0 {
            published.next_snapshot();
        }
    }
    let saved = published.save_image();
    let again = Published::load_image(&saved, 64).expect("a saved image loads");
    assert!(again.save_image() == saved, "an image that changes when it is read");
});
