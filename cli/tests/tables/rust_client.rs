//! The habits of the Rust client of tables that the conformance suite cannot express, against a throw-away server.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;
use std::time::Duration;

use seriatim_client::tables::{
    AttemptOutcome, Committed, ConsumeOptions, FailureKind, FeedFilter, Read, RunLimit, RunOptions, Selection, Tables,
    Tx,
};
use seriatim_client::testing::TemporaryTables;
use seriatim_client::{ClientOptions, Error, StoreName, tuple};

use crate::common::BINARY;

fn start() -> TemporaryTables {
    TemporaryTables::start_program(BINARY).unwrap()
}

#[test]
fn dropping_temporary_tables_stops_their_server() {
    let db = start();
    let other = Tables::open(db.address(), ClientOptions { attempts_max: 1, ..ClientOptions::default() }).unwrap();
    db.put("t", "k", "v").unwrap();
    assert!(other.get("t", "k").unwrap().is_some());
    drop(db);
    assert!(other.get("t", "k").is_err());
}

#[test]
fn missing_binary_names_the_variable() {
    let directory = tempfile::tempdir().unwrap();
    let error = TemporaryTables::start_program(directory.path().join("seriatim")).unwrap_err();
    assert!(error.to_string().contains("SERIATIM_BIN"), "{error}");
}

#[test]
fn nested_reads_keep_their_shapes_and_types() {
    let db = start();
    for number in [9, 10] {
        db.put("t", tuple::pack(("a", number)), "v").unwrap();
    }
    db.add("counters", "c", 7).unwrap();
    let all = Selection::table("t").tuple_prefix(("a",));
    let counts = Vec::from_iter((0..3).map(|limit| Read::count(&all.clone().limit(limit))));
    let (counts, (entries, counter)) = db.read((counts, (Read::scan(&all), Read::counter("counters", "c")))).unwrap();
    assert_eq!((counts, counter), (vec![0, 1, 2], 7));
    assert_eq!(entries[1].key_tuple::<(String, u8)>().unwrap(), ("a".to_owned(), 10));
    assert!(matches!(entries[1].key_tuple::<(u8, u8)>(), Err(Error::Tuple(_))));

    assert!(matches!(db.page(&all, None), Err(Error::InvalidCall(_))));
    assert_eq!(db.page(&all.limit(5), None).unwrap().entries, entries);
}

#[test]
fn error_of_the_callers_type_has_the_limit() {
    #[derive(Debug)]
    enum Own {
        Client(Error),
        Wrapped(Error),
    }
    impl From<Error> for Own {
        fn from(error: Error) -> Own {
            Own::Client(error)
        }
    }
    let db = start();
    let once = RunOptions { attempts_max: 1, ..RunOptions::default() };
    let lost = db.run_with(once, |tx| {
        tx.get("t", "k")?;
        db.independent().put("t", "k", "first")?;
        Ok(tx.put("t", "k", "second")?)
    });
    assert!(matches!(&lost, Err(Own::Client(error)) if error.run_limit() == Some(RunLimit::Attempts)), "{lost:?}");
    let late = db.with_deadline(Duration::ZERO).run(|tx| tx.get("t", "k").map_err(Own::Wrapped));
    assert!(matches!(&late, Err(Own::Wrapped(error)) if error.run_limit() == Some(RunLimit::Deadline)), "{late:?}");
}

#[test]
fn panics_of_a_function_or_a_callback_are_contained() {
    let (db, (report, reports)) = (start(), mpsc::channel());
    let traced = db.on_attempt(move |attempt| {
        report.send(matches!(attempt.outcome, AttemptOutcome::FunctionFailed)).unwrap();
        panic!("a bug in the callback");
    });
    catch_unwind(AssertUnwindSafe(|| traced.run(|_| -> Result<(), Error> { panic!("a bug") }))).unwrap_err();
    // The thread has left the transaction, so this write is not nested.
    traced.put("t", "k", "v").unwrap();
    assert_eq!(Vec::from_iter(reports.try_iter()), [true, false]);
}

#[test]
fn consumer_refuses_options_that_it_would_ignore() {
    let (db, name) = (start(), StoreName::new("consumer").unwrap());
    let options = || ConsumeOptions::default().until_idle(Duration::ZERO);
    let consume = |db: &Tables, options| {
        db.consume(&name, &FeedFilter::new().table("t"), options, |_: &Tx, _: &Committed| Ok::<(), Error>(()))
    };
    for refused in [
        consume(&db.with_deadline(Duration::MAX), options()),
        consume(&db.with_idempotency_key("key"), options()),
        consume(&db.with_fingerprint("body"), options()),
        consume(&db, options().batch(0)),
        db.run(|_| consume(&db, options())),
    ] {
        assert!(matches!(refused, Err(Error::InvalidCall(_))), "{refused:?}");
    }
    db.run(|_| consume(&db.independent(), options())).unwrap();
}

#[test]
fn scan_that_reaches_a_later_write_prevents_the_commit() {
    let db = start();
    db.run(|tx| ["a", "c"].iter().try_for_each(|key| tx.put("t", key, ""))).unwrap();
    let moved = db.run(|tx| {
        // `flatten` drops the scan's error.
        for entry in tx.scan("t").flatten() {
            tx.delete("t", &entry.key)?;
            tx.put("t", [&entry.key[..], b"+"].concat(), "")?;
        }
        Ok(())
    });
    assert!(matches!(&moved, Err(Error::Table(failure)) if failure.message.contains("into a list")), "{moved:?}");
    db.run(|tx| tx.scan("t").try_for_each(|entry| tx.put("t", entry?.key, "in place"))).unwrap();
    assert_eq!(db.keys(&Selection::table("t")).unwrap(), [b"a", b"c"]);
}

#[test]
fn idempotency_key_answers_only_its_own_request() {
    type Request = fn(&Tables, u8) -> Result<(), Error>;
    let db = start();
    let requests: [Request; 5] = [
        |db, number| db.with_fingerprint([number]).run(|tx| tx.set_result("done")),
        |db, number| db.put("t", "k", [number]),
        |db, number| db.put_expiring("t", "k", "v", Duration::from_secs(number.into())),
        |db, number| db.enqueue("queue", [number]),
        |db, number| db.cancel_job("queue", &format!("1000000000-{number}")).map(drop),
    ];
    for (index, request) in requests.iter().enumerate() {
        let db = db.with_idempotency_key(index.to_string());
        request(&db, 1).unwrap();
        assert!(request(&db, 1).unwrap_err().already_committed().is_some(), "{index}");
        let other = request(&db, 2);
        assert!(matches!(&other, Err(Error::Table(failure)) if failure.kind == FailureKind::KeyReused), "{other:?}");
    }
}

#[test]
fn tuple_prefix_may_have_the_greatest_length_of_a_key() {
    let db = start();
    // The encoding of a text takes two more bytes.
    let text = "k".repeat((16 << 10) - 2);
    assert_eq!(db.count(&Selection::table("t").tuple_prefix((text.as_str(),))).unwrap(), 0);
}

#[test]
fn server_that_is_gone_ends_a_run_at_the_clients_timeout() {
    let db = start();
    let options = ClientOptions { request_timeout: Duration::from_millis(50), ..ClientOptions::default() };
    let other = seriatim_kit::until("it connects in time", || Tables::open(db.address(), options.clone()).ok());
    drop(db);
    assert_eq!(other.get("t", "k").unwrap_err().run_limit(), Some(RunLimit::ClientTimeout));
}
