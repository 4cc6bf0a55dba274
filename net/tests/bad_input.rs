//! Bad input gets a typed error and does not affect other clients.
//!
//! The tests use a real server over TCP. Most keep a bystander's transaction open, and check that it still commits.

use std::io::Write;

use crate::common::{BEGIN, Raw, Refused, Running, SHORT, change_set, expecting, in_memory, many_keys, small, timeout};
use seriatim_core::{BeginError, ChangeSet, CommitError, Status, WritePointer};
use seriatim_net::{Server, ServerOptions, StartError, StorageKind};
use seriatim_wal::OpenError;
use seriatim_wire::{
    BeginRequest, ErrorCode, FrameWriter, Hello, ImageRequest, MAGIC, Op, Reply, SequencerId, request,
};

/// Runs a case on a connection of its own beside a bystander.
fn beside_a_bystander(connect: impl Fn(&Running) -> Raw, case: impl Fn(&mut Raw)) {
    for server in Running::every_way() {
        let mut bystander = server.connect();
        let tx = bystander.begin();
        let mut raw = connect(&server);
        case(&mut raw);
        bystander.commit_changes(tx, &change_set(&["bystander"])).expect("the bystander is not hurt");
        drop(raw);
        server.stop().expect("nor is the server");
    }
}

fn silent(server: &Running) -> Raw {
    Raw::silent(server.address)
}

fn header(len: u32, op: u8, id: u64) -> Vec<u8> {
    let mut header = len.to_le_bytes().to_vec();
    header.extend_from_slice(&[op, 0, 0, 0]);
    header.extend_from_slice(&id.to_le_bytes());
    header
}

fn refusal(raw: &mut Raw, bytes: &[u8]) -> Refused {
    raw.stream.write_all(bytes).unwrap();
    raw.receive(0, |reply| panic!("{reply:?}")).unwrap_err()
}

#[test]
fn a_frame_of_four_gib_is_refused_by_its_header() {
    beside_a_bystander(Running::connect, |raw| {
        let refused = refusal(raw, &header(u32::MAX, Op::Commit as u8, 9));
        assert_eq!((refused.code, refused.closes), (ErrorCode::FrameTooLarge, true));
        assert!(refused.message.contains("4294967295") && refused.message.contains("16777216"), "{}", refused.message);
        assert!(raw.is_closed());
    });
}

#[test]
fn unsupported_version_error_names_the_supported_one() {
    beside_a_bystander(silent, |raw| {
        let refused = raw.refusal(|out, id| Hello { version_min: 7, version_max: 9, ..Hello::new(1) }.encode(out, id));
        assert_eq!((refused.code, refused.closes), (ErrorCode::BadVersion, true));
        assert_eq!((refused.asked, refused.limit), (9, 1));
        assert!(refused.message.contains("version 1") && refused.message.contains("7 to 9"), "{}", refused.message);
        assert!(raw.is_closed());
    });
}

#[test]
fn garbage_before_the_hello_is_refused_and_closed() {
    for garbage in [
        &b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"[..],
        &[0xff; 64],
        &[0; 64],
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03abcdef",
    ] {
        beside_a_bystander(silent, |raw| {
            let refused = refusal(raw, garbage);
            assert!(refused.closes, "{refused:?}");
            let codes = [ErrorCode::NotHello, ErrorCode::FrameTooLarge, ErrorCode::Malformed];
            assert!(codes.contains(&refused.code), "{refused:?}");
            assert!(raw.is_closed());
        });
    }
}

#[test]
fn a_request_before_the_hello_is_refused_and_closed() {
    beside_a_bystander(silent, |raw| {
        let refused = raw.refusal(request::state);
        assert_eq!((refused.code, refused.closes), (ErrorCode::NotHello, true));
        assert_eq!(refused.asked, Op::State as u64);
        assert!(raw.is_closed());
    });
}

#[test]
fn bad_magic_or_second_hello_is_refused() {
    beside_a_bystander(silent, |raw| {
        let mut bytes = Vec::new();
        Hello::new(1).encode(&mut bytes, 1);
        bytes[16..20].copy_from_slice(&(MAGIC ^ 1).to_le_bytes());
        let refused = refusal(raw, &bytes);
        assert_eq!((refused.code, refused.closes), (ErrorCode::NotHello, true));
    });
    beside_a_bystander(Running::connect, |raw| {
        let refused = raw.refusal(|out, id| Hello::new(1).encode(out, id));
        assert_eq!((refused.code, refused.closes), (ErrorCode::NotHello, true));
    });
}

#[test]
fn hello_with_another_sequencer_id_is_refused() {
    beside_a_bystander(silent, |raw| {
        let refused = raw.refusal(|out, id| Hello { store: Some(SequencerId(42)), ..Hello::new(1) }.encode(out, id));
        assert_eq!((refused.code, refused.closes), (ErrorCode::WrongStore, true));
    });
}

#[test]
fn truncated_frame_at_end_of_stream_closes() {
    beside_a_bystander(Running::connect, |raw| {
        let tx = raw.begin();
        let mut frame = Vec::new();
        request::commit(&mut frame, 99, [(tx, &change_set(&["a", "b"]))]);
        raw.stream.write_all(&frame[..frame.len() - 1]).unwrap();
        raw.stream.shutdown(std::net::Shutdown::Write).unwrap();
        assert!(raw.is_closed(), "end of stream within a frame closes the connection");
    });
}

#[test]
fn truncated_body_is_malformed_and_closes() {
    beside_a_bystander(Running::connect, |raw| {
        let tx = raw.begin();
        let mut frame = Vec::new();
        request::commit(&mut frame, 99, [(tx, &change_set(&["a"])), (tx, &change_set(&["b"]))]);
        let body = frame.len() - 16;
        frame.truncate(frame.len() - 3);
        frame[..4].copy_from_slice(&(body as u32 - 3).to_le_bytes());
        let refused = refusal(raw, &frame);
        assert_eq!((refused.code, refused.closes), (ErrorCode::Malformed, true));
        assert!(raw.is_closed());
    });
}

#[test]
fn an_unknown_op_is_refused_and_the_connection_goes_on() {
    beside_a_bystander(Running::connect, |raw| {
        let refused = refusal(raw, &header(0, 0x55, 77));
        assert_eq!((refused.code, refused.closes), (ErrorCode::UnknownOp, false));
        assert!(refused.message.contains("0x55"), "{}", refused.message);
        raw.begin_as(SHORT, 1).expect("goes on");
    });
}

#[test]
fn an_unknown_transaction_is_not_in_progress() {
    beside_a_bystander(Running::connect, |raw| {
        for tx in [WritePointer(0), WritePointer(1), WritePointer::MAX, WritePointer(u64::MAX)] {
            let ended = Status::Forgotten;
            let outcome = raw.commit_changes(tx, &change_set(&["k"]));
            assert_eq!(outcome, Err(CommitError::NotInProgress { tx, ended }));
            assert_eq!(raw.statuses(Op::Abort, tx), Status::Forgotten);
        }
    });
}

#[test]
fn oversized_change_set_leaves_the_transaction_open() {
    let mut pipeline = small();
    pipeline.limits.change_ids_max = 50;
    pipeline.limits.change_ids_warn = 40;
    let server = Running::start(ServerOptions { pipeline, ..ServerOptions::new(StorageKind::Memory) });
    let mut raw = server.connect();
    let tx = raw.begin();
    let too_many = many_keys("key", 51);
    assert_eq!(raw.commit_changes(tx, &too_many), Err(CommitError::ChangeSetTooLarge { len: 51, max: 50 }));
    assert_eq!(raw.statuses(Op::Status, tx), Status::Open);
    raw.commit_changes(tx, &many_keys("key", 50)).expect("fifty are allowed");
}

#[test]
fn timeouts_out_of_range_are_refused() {
    beside_a_bystander(Running::connect, |raw| {
        assert_eq!(raw.begin_as(timeout(0), 1).unwrap_err(), BeginError::TimeoutNotPositive);
        let max_ms = 24 * 3_600_000;
        // A negative number of a careless client arrives as an enormous one.
        for asked_ms in [max_ms + 1, -1i64 as u64] {
            assert_eq!(
                raw.begin_as(timeout(asked_ms), 1).unwrap_err(),
                BeginError::TimeoutTooLong { asked_ms, max_ms }
            );
        }
    });
}

#[test]
fn blocks_out_of_range_are_refused() {
    beside_a_bystander(Running::connect, |raw| {
        for count in [0, (1 << 20) + 1, u32::MAX] {
            let refused = raw.begin_as(SHORT, count).unwrap_err();
            assert_eq!(refused, BeginError::BlockSize { asked: u64::from(count), max: 1 << 20 });
        }
        let id = raw.send(|out, id| request::timestamps(out, id, u64::MAX));
        let refused = raw.receive(id, expecting!(Reply::Timestamps(Err(error)) => error));
        assert_eq!(refused.unwrap(), BeginError::BlockSize { asked: u64::MAX, max: 1 << 20 });
    });
}

#[test]
fn connection_over_the_limit_gets_an_error() {
    let mut options = in_memory();
    options.limits.connections_max = 2;
    let server = Running::start(options);
    let (mut first, _second) = (server.connect(), server.connect());
    let mut third = Raw::silent(server.address);
    let refused = third.receive(0, |reply| panic!("{reply:?}")).unwrap_err();
    assert_eq!((refused.code, refused.closes), (ErrorCode::TooManyConnections, true));
    assert_eq!((refused.asked, refused.limit), (2, 2));
    first.begin_as(SHORT, 1).expect("established connections stay");
}

#[test]
fn non_reading_client_blocks_no_other_and_loses_no_reply() {
    Running::every_way().iter().for_each(send_without_reading);
}

fn send_without_reading(server: &Running) {
    let (mut deaf, mut bystander) = (server.connect(), server.connect());
    // Requests 64 MiB of replies without reading any. The server stops reading once 4 MiB of output is buffered.
    let ping = vec![7u8; 1 << 20];
    deaf.stream.set_nonblocking(true).unwrap();
    let mut frame = Vec::new();
    request::ping(&mut frame, 1, &ping);
    let (mut sent, mut blocked) = (0, 0);
    while sent < 64 * frame.len() && blocked < 1_000 {
        match deaf.stream.write(&frame[sent % frame.len()..]) {
            Ok(count) => sent += count,
            Err(_) => {
                blocked += 1;
                let tx = bystander.begin();
                bystander.commit_changes(tx, &change_set(&["k"])).unwrap();
            }
        }
    }
    assert!(blocked > 0, "the server took in {sent} bytes from a client that reads nothing");
    deaf.stream.set_nonblocking(false).unwrap();
    let whole = sent / frame.len();
    for _ in 0..whole {
        let echoed = deaf.receive(1, expecting!(Reply::Ping(bytes) => bytes.len()));
        assert_eq!(echoed, Ok(1 << 20));
    }
}

#[test]
fn commits_in_one_frame_are_answered_in_order() {
    let server = Running::start(in_memory());
    let mut raw = server.connect();
    let first = raw.begin_as(SHORT, 64).unwrap();
    let sets: Vec<(WritePointer, ChangeSet)> =
        (0..64).map(|n| (WritePointer(first.0 + n), change_set(&[&(n / 2).to_string()]))).collect();
    let id = raw.send(|out, id| request::commit(out, id, sets.iter().map(|(tx, set)| (*tx, set))));
    let outcomes = raw.receive(id, expecting!(Reply::Commit(outcomes) => outcomes.collect::<Vec<_>>()));
    for (n, outcome) in outcomes.unwrap().into_iter().enumerate() {
        match n % 2 {
            0 => assert_eq!(outcome.unwrap().0, n as u64 / 2 + 1),
            _ => assert!(matches!(outcome, Err(CommitError::Conflict { .. })), "{n}: {outcome:?}"),
        }
    }
}

#[test]
fn reset_needs_the_sequencer_id_and_drops_all_state() {
    let server = Running::start(in_memory());
    let mut raw = server.connect();
    let open = raw.begin();
    let refused = raw.refusal(|out, id| request::reset(out, id, SequencerId(1)));
    assert_eq!((refused.code, refused.closes), (ErrorCode::WrongStore, false));
    assert_eq!(raw.statuses(Op::Status, open), Status::Open);
    let floor = raw.reset();
    assert!(floor > open);
    let outcome = raw.commit_changes(open, &change_set(&["k"]));
    assert_eq!(outcome, Err(CommitError::NotInProgress { tx: open, ended: Status::Forgotten }));
    let state = raw.state();
    assert_eq!((state.open, state.invalid, state.excluded), (0, 0, 0));
    let next = raw.begin();
    assert!(next >= floor, "ids never go back");
    raw.commit_changes(next, &change_set(&["k"])).unwrap();
}

fn start_on(directory: &std::path::Path) -> Result<Server, StartError> {
    Server::start(ServerOptions { pipeline: small(), ..ServerOptions::new(StorageKind::Disk(directory.to_owned())) })
}

fn refused_start(directory: &std::path::Path) -> OpenError {
    match start_on(directory).map(|server| server.address()) {
        Err(StartError::Open(error)) => error,
        other => panic!("{other:?}"),
    }
}

#[test]
fn foreign_directory_is_refused_and_untouched() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("holiday.jpg"), b"beach").unwrap();
    let error = refused_start(directory.path());
    assert!(matches!(error, OpenError::Foreign { .. }), "{error}");
    assert!(error.to_string().contains("holiday.jpg"), "{error}");
    let left: Vec<_> = std::fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert!(left.contains(&"holiday.jpg".into()), "{left:?}");
}

#[test]
fn a_directory_of_a_newer_version_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let server = start_on(directory.path()).unwrap();
    server.stop_handle().stop();
    server.run().unwrap();
    let identity = directory.path().join("identity");
    let mut bytes = std::fs::read(&identity).unwrap();
    // The version follows the eight bytes of magic; a checksum over all before it ends the file.
    bytes[8..10].copy_from_slice(&999u16.to_le_bytes());
    let end = bytes.len() - 4;
    let checksum = crc32c::crc32c(&bytes[..end]);
    bytes[end..].copy_from_slice(&checksum.to_le_bytes());
    std::fs::write(&identity, bytes).unwrap();
    let error = refused_start(directory.path());
    assert!(matches!(error, OpenError::Newer { found: 999, .. }), "{error}");
}

#[test]
fn a_second_server_on_the_same_directory_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let first = start_on(directory.path()).unwrap();
    let error = refused_start(directory.path());
    assert!(matches!(error, OpenError::Locked { .. }), "{error}");
    drop(first);
}

#[test]
fn non_loopback_address_is_refused_by_default() {
    let mut options = in_memory();
    options.listen = "0.0.0.0:0".parse().unwrap();
    match Server::start(options).map(|server| server.address()) {
        Err(StartError::NotLoopback { .. }) => {}
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_unsupported_frame_flag_is_malformed() {
    beside_a_bystander(Running::connect, |raw| {
        let mut frame = Vec::new();
        FrameWriter::request(&mut frame, Op::Ping, 1).finish();
        frame[5] = 0x80;
        let refused = refusal(raw, &frame);
        assert_eq!(refused.code, ErrorCode::Malformed);
    });
}

#[test]
fn begin_with_unknown_base_gets_a_full_snapshot() {
    beside_a_bystander(Running::connect, |raw| {
        let base = Some(seriatim_core::SnapshotId { boot: 1, number: 99 });
        let asked = BeginRequest { base, ..BEGIN };
        let whole = raw.ask(
            |out, id| request::begin(out, id, &asked),
            expecting!(Reply::Begin(Ok((_, snapshot))) => snapshot.is_whole()),
        );
        assert_eq!(whole, Ok(true));
    });
}

#[test]
fn fence_limit_is_enforced_and_freed_on_disconnect() {
    beside_a_bystander(Running::connect, |raw| {
        // The bystander's transaction is open, so all of them wait.
        let waiting: Vec<u64> = (0..64).map(|_| raw.send(|out, id| request::fence(out, id, 60_000))).collect();
        let refused = raw.refusal(|out, id| request::fence(out, id, 60_000));
        assert_eq!((refused.code, refused.closes), (ErrorCode::Overloaded, false), "{refused:?}");
        assert_eq!(waiting.len(), 64);
        let mut again = Raw::connect(raw.stream.peer_addr().unwrap());
        raw.stream.shutdown(std::net::Shutdown::Both).unwrap();
        let asks_again =
            |again: &mut Raw| again.ask(|out, id| request::fence(out, id, 0), |reply| format!("{reply:?}"));
        while asks_again(&mut again).is_err() {
            std::thread::yield_now();
        }
    });
}

#[test]
fn image_reader_limit_refuses_only_the_new_reader() {
    let page = |raw: &mut Raw, number, offset| {
        raw.ask(
            |out, id| request::image(out, id, ImageRequest { number, offset }),
            expecting!(Reply::Image(page) => (page.number, page.total, page.bytes.len() as u64)),
        )
    };
    let server = Running::start(in_memory());
    let mut filler = server.connect();
    // More than one page, so that readers are in the middle of it: an outcome takes a byte or two.
    for _ in 0..300 {
        let first = filler.begin_as(SHORT, 4_000).unwrap();
        let txs = (0..4_000).map(|index| WritePointer(first.0 + index));
        filler.ask(|out, id| request::pointers(out, Op::Invalidate, id, txs), |_| ()).unwrap();
    }
    let mut readers: Vec<Raw> = (0..4).map(|_| server.connect()).collect();
    let begun: Vec<(u64, u64, u64)> = readers.iter_mut().map(|raw| page(raw, 0, 0).unwrap()).collect();
    assert!(begun.iter().all(|(_, total, bytes)| bytes < total), "{begun:?}");
    let refused = page(&mut server.connect(), 0, 0).unwrap_err();
    assert_eq!((refused.code, refused.closes), (ErrorCode::Overloaded, false), "{refused:?}");
    for (raw, (number, total, first)) in readers.iter_mut().zip(begun) {
        let mut offset = first;
        while offset < total {
            let (same, _, bytes) = page(raw, number, offset).unwrap();
            assert_eq!(same, number);
            offset += bytes;
        }
        // An offset past the end of an image that is not kept any more begins another one.
        assert_ne!(page(raw, number, u64::MAX).unwrap().0, number);
    }
}

#[test]
fn label_with_invalid_utf8_is_malformed() {
    beside_a_bystander(Running::connect, |raw| {
        let mut bytes = Vec::new();
        let label = "a label";
        let asked = BeginRequest { label: Some(label), ..BEGIN };
        request::begin(&mut bytes, 9, &asked);
        let at = bytes.windows(label.len()).position(|window| window == label.as_bytes()).unwrap();
        bytes[at] = 0xff;
        raw.stream.write_all(&bytes).unwrap();
        let refused = raw.receive(9, |reply| panic!("{reply:?}")).unwrap_err();
        assert_eq!(refused.code, ErrorCode::Malformed);
    });
}

#[test]
fn count_beyond_32_bits_is_refused_on_a_live_connection() {
    beside_a_bystander(Running::connect, |raw| {
        for asked in [1 << 32, u64::MAX] {
            let with_count = |op, zeroes_before| {
                move |out: &mut Vec<u8>, id| {
                    let mut frame = FrameWriter::request(out, op, id);
                    frame.body().extend(vec![0; zeroes_before]);
                    seriatim_core::event::put_varint(frame.body(), asked);
                    frame.finish();
                }
            };
            let refusal = raw.ask(with_count(Op::Begin, 1), expecting!(Reply::Begin(Err(error)) => error));
            assert_eq!(refusal.unwrap(), BeginError::BlockSize { asked, max: small().limits.block_max.into() });
            for (op, zeroes_before) in [(Op::Checkpoint, 8), (Op::LeaseBatches, 0), (Op::ListBatches, 8)] {
                let refused = raw.refusal(with_count(op, zeroes_before));
                assert_eq!((refused.code, refused.closes, refused.asked), (ErrorCode::LimitExceeded, false, asked));
            }
        }
        raw.begin_as(SHORT, 1).expect("the connection lives");
    });
}
