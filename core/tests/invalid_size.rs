//! Size of an invalid transaction in memory and in an image, for a million consecutive pointers and for a million that
//! are a millisecond apart.

use std::process::Command;
use std::time::Instant;

use crate::harness::{apply, begin_record, started};
use seriatim_core::event::{Begin, Event};
use seriatim_core::*;

const TRANSACTIONS: u64 = 1_000_000;

/// A state with invalid transactions `distance` pointers apart, which began in order and expired nearly in order.
fn state(distance: u64) -> Published {
    let first = 1_790_000_000_000 * POINTERS_PER_MS;
    let mut state = started(16, SequencerTime(0), first, first + TRANSACTIONS * distance + 1);
    for group in 0..TRANSACTIONS / 100 {
        let pointers: Vec<u64> = (0..100).map(|n| first + (100 * group + n) * distance).collect();
        for pointer in &pointers {
            let ms = (pointer - first) / POINTERS_PER_MS;
            let deadline = SequencerTime(30_000 + ms);
            apply(&mut state, Event::Begin(Begin { deadline, ..begin_record(*pointer, 1) }));
            if distance > 1 {
                let (old_end, new_start) = (WritePointer(pointer + 1), WritePointer(pointer + distance));
                apply(&mut state, Event::Tick { old_end, new_start });
            }
        }
        // Every seventh first, so that most come late.
        let (early, late): (Vec<_>, Vec<_>) = pointers.iter().enumerate().partition(|(place, _)| place % 7 == 0);
        for (_, pointer) in early.into_iter().chain(late) {
            apply(&mut state, Event::Invalidated { tx: WritePointer(*pointer), cause: InvalidCause::Expired });
        }
    }
    assert_eq!(state.invalid_len(), TRANSACTIONS);
    state
}

/// Resident memory of this process, in bytes.
fn resident() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().strip_suffix(" kB").unwrap().parse::<u64>().unwrap() * 1024
}

/// Each measurement runs in its own process, because reuse of freed memory would hide the cost.
const DISTANCE: &str = "SERIATIM_TEST_DISTANCE";

#[test]
fn an_invalid_transaction_costs_few_bytes() {
    if let Ok(distance) = std::env::var(DISTANCE) {
        return measure(distance.parse().unwrap());
    }
    for distance in [1, POINTERS_PER_MS] {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--nocapture", "--exact", "invalid_size::an_invalid_transaction_costs_few_bytes"]);
        let output = child.env(DISTANCE, distance.to_string()).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        println!("{printed}");
        assert!(output.status.success(), "{distance} apart: {}", String::from_utf8_lossy(&output.stderr));
        assert!(printed.contains("bytes in memory"), "the child has run no test");
    }
}

fn measure(distance: u64) {
    let before = resident();
    let mut state = state(distance);
    let memory = (resident() - before) as f64 / TRANSACTIONS as f64;
    let image = state.save_image();
    let in_image = image.len() as f64 / TRANSACTIONS as f64;
    let snapshot = state.next_snapshot();
    assert_eq!(Published::load_image(&image, 16).unwrap().invalid_len(), TRANSACTIONS);
    let last = snapshot.invalid.last().unwrap();
    // A reader holds the set, so the next change copies a part of it.
    let began = Instant::now();
    apply(&mut state, Event::Truncate { tx: last });
    let copied = began.elapsed();
    let began = Instant::now();
    for n in 0..TRANSACTIONS {
        let pointer = WritePointer(last.0 - (n * 7919 % TRANSACTIONS) * distance);
        assert!(snapshot.invalid.contains(pointer));
    }
    let looked_up = began.elapsed() / TRANSACTIONS as u32;
    println!(
        "{distance} apart: {memory:.1} bytes in memory, {in_image:.1} in the image; {copied:?} for a change, {looked_up:?} to find one"
    );
    assert!(memory < 40.0, "{memory} bytes in memory");
    assert!(in_image < 6.0, "{in_image} bytes in the image");
}
