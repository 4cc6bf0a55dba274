//! The numbers of appends to a table that also has imported rows, or rows that a program has put.

use std::io::Write;

use seriatim_client::tables::{Tables, Tx};
use seriatim_client::{ClientOptions, Error, tuple};
use seriatim_values::bytes::hex;

use crate::common::{Served, command};

/// The pointers of one year.
const YEAR: i64 = 365 * 24 * 3600 * 1_000_000_000;

fn import(server: &Served, table: &str, keys: &[Vec<u8>]) {
    let mut file = tempfile::Builder::new().suffix(".jsonl").tempfile().unwrap();
    for key in keys {
        writeln!(file, r#"{{"table":"{table}","key_hex":"{}","value":"imported"}}"#, hex(key)).unwrap();
    }
    server.ask(&["tables", "import", file.path().to_str().unwrap()]).prints(0, "imported");
}

#[test]
fn appends_go_on_above_imported_numbers() {
    let server = Served::tables(&mut command("tables serve --dev --conflict-index-mb 4"));
    let db = Tables::open(server.address.as_str(), ClientOptions::default()).unwrap();
    let append = |table| db.append(table, ("alice",), "appended").unwrap();
    let now = append("entries");

    // The source's clock was a year ahead.
    let ahead = now + YEAR;
    import(&server, "entries", &[tuple::pack(("alice", ahead)), tuple::pack(("bob", ahead - 1))]);
    assert_eq!([append("entries"), append("entries")], [ahead + 1, ahead + 2]);
    assert_eq!(db.get("entries", tuple::pack(("alice", ahead))).unwrap().unwrap(), b"imported");

    // Smaller numbers do not take the table back, although they are ahead of the clock too.
    import(&server, "entries", &[tuple::pack(("carol", ahead - 2))]);
    assert_eq!(append("entries"), ahead + 3);

    // Neither a mark for "last" nor bytes that only end like a number use up the numbers of a table.
    let no_tuple = [&b"\xfe"[..], &tuple::pack((ahead,))].concat();
    import(&server, "others", &[tuple::pack(("alice", now)), tuple::pack(("end", i64::MAX)), no_tuple]);
    assert!((now + 1..ahead).contains(&append("others")));
}

#[test]
fn appends_pass_over_the_keys_of_puts() {
    let server = Served::tables(&mut command("tables serve --dev --conflict-index-mb 4"));
    let db = Tables::open(server.address.as_str(), ClientOptions::default()).unwrap();
    // After this import, each append takes the next number, so that the test can put a key there first.
    let mut last = db.append("entries", ("alice",), "appended").unwrap() + YEAR;
    import(&server, "entries", &[tuple::pack(("alice", last))]);
    let value_at = |number| db.get("entries", tuple::pack(("alice", number))).unwrap().unwrap();

    // A small transaction is decided in a round, and a large one alone.
    for value in ["appended".to_owned(), "appended".repeat(100_000)] {
        for is_own_put in [false, true] {
            let taken = last + 1..=last + 100;
            let put_all =
                |tx: &Tx| taken.clone().try_for_each(|number| tx.put("entries", tuple::pack(("alice", number)), "put"));
            if !is_own_put {
                db.run(put_all).unwrap();
            }
            let numbers = db.run(|tx| {
                if is_own_put {
                    put_all(tx)?;
                }
                Ok::<_, Error>([tx.append("entries", ("alice",), &value)?, tx.append("entries", ("alice",), "second")?])
            });
            let [first, second] = numbers.unwrap().map(|number| number.get().unwrap());
            assert!(taken.clone().all(|number| value_at(number) == b"put"));
            assert!(first > *taken.end() && second == first + 1, "{taken:?} {first} {second}");
            assert!(value_at(first) == value.as_bytes() && value_at(second) == b"second");
            last = db.append("entries", ("alice",), "next").unwrap();
            assert_eq!(last, second + 1);
        }
    }
}

#[test]
fn concurrent_appends_between_put_keys_lose_nothing() {
    let server = Served::tables(&mut command("tables serve --dev --conflict-index-mb 4"));
    let db = Tables::open(server.address.as_str(), ClientOptions::default()).unwrap();
    let ahead = db.append("others", ("alice",), "appended").unwrap() + YEAR;
    import(&server, "entries", &[tuple::pack(("alice", ahead))]);
    let key = |number| tuple::pack(("alice", number));
    let taken = (ahead + 1..ahead + 400).step_by(3);
    db.run(|tx| taken.clone().try_for_each(|number| tx.put("entries", key(number), "put"))).unwrap();

    std::thread::scope(|scope| {
        for caller in 0..8 {
            let db = &db;
            scope.spawn(move || {
                let value = format!("caller {caller}");
                let numbers = Vec::from_iter((0..20).map(|_| db.append("entries", ("alice",), &value).unwrap()));
                assert!(numbers.is_sorted());
                assert!(numbers.iter().all(|it| db.get("entries", key(*it)).unwrap().unwrap() == value.as_bytes()));
            });
        }
    });
    assert!(taken.clone().all(|number| db.get("entries", key(number)).unwrap().unwrap() == b"put"));
}
