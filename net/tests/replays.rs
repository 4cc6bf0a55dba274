//! Idempotence of log replay and of duplicate requests.

use crate::common::harness::{Harness, Machine};
use crate::common::{change_set, expecting, small};
use seriatim_core::{BeginOptions, CommitError, CommitNumber, Kind, Status, WritePointer};
use seriatim_net::{ConnectionId, SavedState};
use seriatim_wal::Log;
use seriatim_wire::{ImageRequest, Op, Reply, StoreRequest, request};

/// Numbers of repetitions.
const TIMES: [usize; 2] = [2, 5];

/// A request's name and encoder.
type Named<'r> = (&'static str, &'r dyn Fn(&mut Vec<u8>));

/// The published state as the server would save it: equal states have equal bytes.
fn image(harness: &mut Harness, client: ConnectionId) -> SavedState {
    let id = harness.send(client, |out, id| request::image(out, id, ImageRequest { number: 0, offset: 0 }));
    harness.turn();
    let file = harness.reply(
        client,
        id,
        expecting!(Reply::Image(page) if page.total == page.bytes.len() as u64 => page.bytes.to_vec()),
    );
    SavedState::read(&file.expect("an image waits for nothing")).expect("an image")
}

/// Transactions in different states.
struct Transactions {
    committed: WritePointer,
    refused: WritePointer,
    aborted: WritePointer,
    invalid: WritePointer,
    open: WritePointer,
    long: WritePointer,
}

fn run_some(harness: &mut Harness, client: ConnectionId) -> Transactions {
    let detached = BeginOptions { detached: true, ..BeginOptions::default() };
    let mut begin = |options| harness.begin_as(client, options).0;
    let [committed, refused, aborted, invalid, open] = [(); 5].map(|()| begin(detached));
    let long = begin(BeginOptions { kind: Kind::Long, ..detached });
    harness.commit(client, committed, &["k"]).unwrap();
    assert!(matches!(harness.commit(client, refused, &["k"]), Err(CommitError::Conflict { .. })));
    harness.status_by(client, Op::Abort, aborted);
    harness.status_by(client, Op::Settle, invalid);
    Transactions { committed, refused, aborted, invalid, open, long }
}

#[test]
fn repeated_replay_gives_the_same_state() {
    let machine = Machine::new();
    let (mut harness, client) = machine.start_connected();
    run_some(&mut harness, client);
    let served = image(&mut harness, client).published.save_image();
    drop(harness);
    for _ in 0..TIMES[1] {
        let (_log, recovered) = Log::open(machine.disk.fork(), small().log).unwrap();
        let replayed = SavedState::replay(&recovered, |_| ()).unwrap();
        assert!(replayed.published.save_image() == served, "another state than the one that was served");
    }
}

/// Each start logs a record and excludes the pointers that the previous run may have issued. It has no other effect.
#[test]
fn repeated_restarts_keep_the_same_transactions() {
    let machine = Machine::new();
    let (mut harness, client) = machine.start_connected();
    let known = run_some(&mut harness, client);
    drop(harness);
    let known = [known.committed, known.refused, known.aborted, known.invalid, known.open, known.long];
    let mut starts = (0..=TIMES[1]).map(|_| {
        let (mut harness, client) = machine.start_connected();
        let state = image(&mut harness, client).published;
        let mut open: Vec<_> = state.open().copied().collect();
        open.sort_by_key(|open| open.tx);
        let invalid: Vec<_> = state.invalid_after(WritePointer(0)).collect();
        (known.map(|tx| state.status(tx)), open, invalid, state.csn(), state.outcomes_len())
    });
    let first = starts.next().expect("there are some");
    assert_eq!((first.0[0], first.0[4], first.1.len()), (Status::Committed(CommitNumber(1)), Status::Open, 3));
    starts.for_each(|again| assert_eq!(again, first));
}

/// Covers every request that names its target. A duplicate begin is not idempotent: it starts more transactions, which
/// expire unused. Nor is a reset, which drops whatever exists.
#[test]
fn duplicate_requests_change_nothing() {
    for times in TIMES {
        let (mut harness, client) = Machine::new().start_connected();
        let Transactions { committed, refused, aborted, invalid, open, long } = run_some(&mut harness, client);
        let (more, changes) = (harness.begin(client).0, change_set(&["j"]));
        let (bound, name) = (WritePointer(committed.0 + 1), "orders");
        let requests: [Named<'_>; 15] = [
            ("can commit", &|out| request::can_commit(out, 900, [(open, &changes)])),
            ("checkpoint", &|out| request::checkpoint(out, 900, [(long, 1)])),
            ("commit", &|out| request::commit(out, 900, [(open, &changes)])),
            ("refused commit", &|out| request::commit(out, 900, [(refused, &changes)])),
            ("status", &|out| request::pointers(out, Op::Status, 900, [committed, refused, long])),
            ("settle", &|out| request::pointers(out, Op::Settle, 900, [more, refused, committed])),
            ("abort", &|out| request::pointers(out, Op::Abort, 900, [refused, aborted, open])),
            ("abort of a LONG", &|out| request::pointers(out, Op::Abort, 900, [long])),
            ("invalidate", &|out| request::pointers(out, Op::Invalidate, 900, [more, invalid])),
            ("register a store", &|out| request::store(out, 900, StoreRequest::Register { name })),
            ("cleaned", &|out| request::store(out, 900, StoreRequest::Cleaned { name, bound })),
            ("remove a store", &|out| request::store(out, 900, StoreRequest::Remove { name })),
            ("truncate", &|out| request::pointers(out, Op::Truncate, 900, [invalid])),
            ("truncate before", &|out| request::truncate_before(out, 900, more)),
            ("fence", &|out| request::fence(out, 900, 0)),
        ];
        for (name, request) in requests {
            let mut send = |times: usize| {
                for _ in 0..times {
                    harness.send(client, |out, _| request(out));
                }
                // Time stands still, so nothing else happens meanwhile.
                harness.turns(6);
                assert!(harness.has_reply(client, 900), "{name}");
                image(&mut harness, client).published.save_image()
            };
            let once = send(1);
            assert!(send(times - 1) == once, "{name}, {times} times");
        }
    }
}
