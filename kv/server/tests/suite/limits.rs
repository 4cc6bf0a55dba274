//! Clients that send too much, read nothing or go away.

use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use seriatim_client::tables::{Job, Tables, WorkOptions};
use seriatim_client::{ClientOptions, Error};
use seriatim_core::{Status, WritePointer};
use seriatim_kit::{until, wait_until};
use seriatim_kv::{Db, MemoryStore};
use seriatim_net::Embedded;
use seriatim_tables::TableLimits;
use seriatim_wire::tables::Action::{self, Get, Scan};
use seriatim_wire::tables::Write::{Delete, Put};
use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{Begin, FailureKind, ITEMS_MAX, PAGE_BYTES, Part, Target};
use seriatim_wire::{ErrorCode, Hello, SequencerId};

use crate::support::{
    Peer, Served, ascending, bare, keys, logged, new, options, sequencer, values, whole, with_log_that_can_hang,
};

#[test]
fn bad_frames_get_typed_errors() {
    let served = Served::start();
    let header = |len: u32, op| [&len.to_le_bytes()[..], &[op, 0, 0, 0], &[1; 8]].concat();
    for (bytes, code) in [
        (header(u32::MAX, 36), ErrorCode::FrameTooLarge),
        (header(0, 36), ErrorCode::Malformed),
        (header(0, 10), ErrorCode::UnknownOp),
        (header(0, 1), ErrorCode::NotHello),
    ] {
        let mut peer = served.connect();
        peer.stream.write_all(&bytes).unwrap();
        assert_eq!(peer.receive(), Err(code));
    }
    let mut peer = served.connect();
    peer.send_step(new(), &vec![Delete("t", b""); ITEMS_MAX + 1], Action::Write);
    peer.send_step(new(), &[], Get(keys("t", &vec![""; ITEMS_MAX + 1])));
    peer.send_step(new(), &[], Action::Commit);
    assert_eq!(
        [(); 3].map(|()| peer.receive().unwrap_err()),
        [ErrorCode::LimitExceeded, ErrorCode::LimitExceeded, ErrorCode::Malformed]
    );
    assert_eq!(served.greet(Hello { store: Some(SequencerId(1)), ..Hello::new(1) }).err(), Some(ErrorCode::WrongStore));
}

/// Callers with short deadlines would otherwise fill every snapshot with invalid transactions.
#[test]
fn transaction_with_a_short_timeout_is_aborted_and_not_invalid() {
    let sequencer = sequencer();
    let served = Served::of(logged(MemoryStore::new(), sequencer.clone()));
    let mut peer = served.connect();
    let brief = Target::New(Begin { timeout_ms: 300, ..Begin::default() });
    let tx = until("a begin is answered in time", || peer.step(brief, &[], Action::Write).ok()).0;
    wait_until("it has ended", || !matches!(sequencer.status(tx), Status::Open | Status::Deciding));
    assert_eq!(sequencer.status(tx), Status::Aborted);
    assert_eq!(peer.commit(tx, &[Put("t", b"a", b"1")]).unwrap_err().kind, FailureKind::Lost);
}

/// The table server adds a margin to the timeout, which must not take it beyond the limit.
#[test]
fn timeout_may_be_as_long_as_the_sequencer_allows() {
    let mut options = options().pipeline;
    (options.limits.short_timeout_ms, options.limits.short_timeout_ms_max) = (20_000, 20_000);
    let served = Served::of(logged(MemoryStore::new(), Embedded::in_memory(&options).unwrap()));
    let mut peer = served.connect();
    let mut begin = |timeout_ms| peer.step(Target::New(Begin { timeout_ms, ..Begin::default() }), &[], Action::Write);
    begin(19_500).unwrap();
    begin(20_000).unwrap();
    let refusal = begin(20_001).unwrap_err();
    assert!(refusal.message.contains("20001"), "{refusal:?}");
}

#[test]
fn abandoned_transactions_are_aborted() {
    let sequencer = sequencer();
    let served = Served::of(logged(MemoryStore::new(), sequencer.clone()));
    let (mut stays, mut leaves) = (served.connect(), served.connect());
    let brief = stays.step(Target::New(Begin { timeout_ms: 1_000, ..Begin::default() }), &[], Action::Write).unwrap().0;
    let [left, at_stop] = [&mut leaves, &mut stays].map(|peer| peer.begin(&[Put("t", b"a", b"1")]));
    drop(leaves);
    wait_until("two have ended", || served.counts.abandoned.get() == 2 && sequencer.status(left) == Status::Aborted);
    assert_eq!(stays.step(Target::Open(brief), &[], Action::Write).unwrap_err().kind, FailureKind::Lost);
    drop(served);
    wait_until("the third has ended", || sequencer.status(at_stop) == Status::Aborted);
}

#[test]
fn one_connection_leaves_transactions_and_memory_to_others() {
    let served = Served::limited(|limits| (limits.open_max, limits.buffer_bytes_max) = (8, 1 << 20));
    let (mut greedy, mut other, value) = (served.connect(), served.connect(), vec![0; 500 << 10]);
    let [first, second, ..] = [(); 4].map(|()| Target::Open(greedy.begin(&[])));
    assert_eq!(greedy.step(new(), &[], Action::Write).unwrap_err().kind, FailureKind::Again);
    greedy.step(first, &[Put("t", b"a", &value)], Action::Write).unwrap();
    assert_eq!(
        greedy.step(second, &[Put("t", b"a", &value)], Action::Write).unwrap_err().kind,
        FailureKind::Unavailable
    );
    other.write(&[Put("t", b"b", b"1")]).unwrap();
    assert_eq!(greedy.step(first, &[Put("t", b"c", &value)], Action::Write).unwrap_err().kind, FailureKind::Invalid);
    wait_until("the memory is free", || (served.counts.buffered_bytes.get(), served.counts.open.get()) == (0, 2));
}

#[test]
fn job_that_is_larger_than_the_buffer_is_delivered() {
    let open = |served: &Served| Tables::open(served.address, ClientOptions::default()).unwrap();
    let large = Served::start();
    open(&large).enqueue("queue", vec![7; 2 << 20]).unwrap();
    open(&large).enqueue("queue", [7]).unwrap();
    let mut limits = TableLimits::default();
    limits.buffer_bytes_max = 1 << 20;
    let small = Served::with(large.db.clone(), &options(), limits);
    let mut sizes = Vec::new();
    let perform = |job: &Job| {
        sizes.push(job.payload.len());
        Ok::<_, Error>(())
    };
    open(&small).work("queue", WorkOptions::default().until_idle(Duration::ZERO), perform, |_, ()| Ok(())).unwrap();
    assert_eq!(sizes, [2 << 20, 1]);
}

#[test]
fn scans_of_large_values_take_few_threads() {
    const SCANS: usize = 64;
    let directory = tempfile::tempdir().unwrap();
    let mut limits = TableLimits::default();
    limits.buffer_bytes_max = 4 << 20;
    let served = Served::with(Db::open(directory.path()).unwrap(), &options(), limits);
    let mut peers = Vec::from_iter((0..SCANS).map(|_| served.connect()));
    for key in 0..8 {
        peers[0].write(&[Put("t", &[key], &[7; 1 << 20])]).unwrap();
    }
    let open = Vec::from_iter(peers.iter_mut().map(|peer| Target::Open(peer.begin(&[]))));
    let threads_before = served.counts.threads.get();
    for (peer, tx) in peers.iter_mut().zip(open) {
        let count = Action::Query(vec![Part::Size(ascending(whole("t"))); 3]);
        peer.send(&bare(tx, count));
    }
    for peer in &mut peers {
        peer.receive().unwrap();
    }
    // Two threads read, one waits for input, and up to eight may retry a read that has found the cache locked.
    let new_threads = served.counts.threads.get() - threads_before;
    assert!(new_threads <= 11, "{new_threads} new threads");
}

#[test]
fn begin_that_a_saturated_sequencer_refuses_is_to_be_sent_again() {
    let mut pipeline = options().pipeline;
    pipeline.limits.open_max = 128;
    let served = Served::of(logged(MemoryStore::new(), Embedded::in_memory(&pipeline).unwrap()));
    let mut peer = served.connect();
    let first = peer.begin(&[]);
    let refusal = (0..256).find_map(|_| peer.step(new(), &[], Action::Write).err()).unwrap();
    assert_eq!(refusal.kind, FailureKind::Again, "{refusal}");
    assert!(refusal.message.ends_with("too many transactions are open"), "{refusal}");
    peer.commit(first, &[Put("t", b"a", b"1")]).unwrap();
    wait_until("the begin is taken", || peer.step(new(), &[], Action::Write).is_ok());
}

/// More commits than the threads of their lane take.
const PILED_COMMITS: u64 = 3_000;

/// A server whose log hangs until the returned flag is cleared, and a connection whose commits wait for that.
fn with_piled_commits() -> (Served, Peer, Arc<AtomicBool>) {
    let (served, hangs) = with_log_that_can_hang();
    let mut busy = served.connect();
    busy.write(&[Put("t", b"a", b"1")]).unwrap();
    let open: Vec<_> = (0..PILED_COMMITS).map(|number| busy.begin(&[Put("t", &number.to_le_bytes(), b"1")])).collect();
    hangs.store(true, Ordering::SeqCst);
    busy.send_together(&Vec::from_iter(open.iter().map(|tx| bare(Target::Open(*tx), Action::Commit))));
    (served, busy, hangs)
}

#[test]
fn backlog_of_others_does_not_starve_a_connection() {
    const BEGINS: usize = 40;
    let (served, mut busy, hangs) = with_piled_commits();
    // Requests are read in order, so the answer to an abort shows that the commits have arrived.
    busy.step(Target::Open(WritePointer(1)), &[], Action::Abort).unwrap();
    let mut other = served.connect();
    other.send_together(&vec![bare(new(), Action::Write); BEGINS]);
    let begun = (0..BEGINS).filter(|_| other.answer(Action::Write).is_ok()).count();
    hangs.store(false, Ordering::SeqCst);
    assert_eq!(begun, BEGINS);
}

#[test]
fn busy_connection_begins_nothing_while_commits_pile_up() {
    // More than may wait.
    const BEGINS: usize = 4_097;
    let (served, mut busy, hangs) = with_piled_commits();
    let (begun, mut light) = (served.counts.begun.get(), served.connect());
    busy.send_together(&vec![bare(new(), Action::Write); BEGINS]);
    let first_answer = busy.answer(Action::Write);
    let begun_meanwhile = served.counts.begun.get() - begun;
    light.send_step(new(), &[], Action::Write);
    hangs.store(false, Ordering::SeqCst);

    let refusal = first_answer.unwrap_err();
    assert_eq!((refusal.kind, &*refusal.message), (FailureKind::Again, "the table server is saturated"));
    assert_eq!(begun_meanwhile, 0);
    light.answer(Action::Write).unwrap();
    (1..PILED_COMMITS as usize + BEGINS).for_each(|_| _ = busy.receive().unwrap());
    assert_eq!(served.counts.committed.get(), 1 + PILED_COMMITS);
    busy.write(&[Put("t", b"a", b"2")]).unwrap();
}

#[test]
fn unread_pages_are_not_made_and_delay_nobody() {
    let served = Served::start();
    let (mut deaf, mut other, value) = (served.connect(), served.connect(), vec![7; PAGE_BYTES]);
    other.write(&[Put("t", b"a", &value), Put("t", b"b", b"1")]).unwrap();
    assert!(other.read(Get(keys("t", &["a"; 500]))) == Found::Values(vec![Some(value.clone())]));
    (0..150).for_each(|_| deaf.send_step(new(), &[], Scan(whole("t"))));
    wait_until("the first pages", || served.counts.open.get() > 4);
    // This one is behind all others in its lane.
    assert_eq!(other.read(Get(keys("t", &["b"]))), values(&[Some("1")]));
    let made: u64 = served.counts.request_time[3].buckets().map(|(_, count)| count).sum();
    assert!(made < 100, "{made}");
    let page = Found::Page(vec![(b"a".to_vec(), value)], true);
    (0..150).for_each(|_| assert!(deaf.answer(Scan(whole("t"))).unwrap().1 == page));
}

#[test]
fn many_small_writes_count_with_their_real_memory() {
    let served = Served::limited(|limits| limits.buffer_bytes_max = 4 << 20);
    let (mut greedy, mut other, keys) = (served.connect(), served.connect(), Vec::from_iter(0..=u8::MAX));
    let (waiting, writes) =
        (other.begin(&[Put("t", b"a", b"1")]), Vec::from_iter(keys.chunks(1).map(|key| Delete("t", key))));
    (0..400).for_each(|_| greedy.send_step(new(), &writes, Action::Write));
    let taken = (0..400).filter(|_| greedy.answer(Action::Write).is_ok()).count();
    assert!((1..=100).contains(&taken), "{taken}");
    while greedy.step(new(), &writes[..8], Action::Write).is_ok() {}
    other.commit(waiting, &[]).and_then(|_| other.write(&writes)).unwrap();
}
