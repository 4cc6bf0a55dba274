//! Records are replayed: each is refused, or applied to a state that can be saved and read again; never a panic.
//!
//! An input is a list of records: kind, length, payload. The first byte of each tells whether a group begins with it.
#![no_main]

use libfuzzer_sys::fuzz_target;
use seriatim_core::event::{Event, IdBytes, PointerContext};
use seriatim_core::{Published, SliceRecord};

/// Pointers that are handed out and not finished stand in memory one by one, so a record that is a lie about billions of them
/// takes its time. Checksums keep accidents from being such lies.
const POINTERS_MAX: u64 = 1 << 14;

/// The greatest pointer that an event speaks of.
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
        let event = match SliceRecord::decode(*kind % 20, payload) {
            Ok(record) => Ok(record.published_event()),
            Err(_) => Event::decode(*kind % 20, payload, &mut context).map(Some),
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
    let again = Published::load_image(&saved, 64).expect("what was saved just now");
    assert!(again.save_image() == saved, "an image that changes when it is read");
});
