//! The numbers of appends to a table that has rows from another database.

use std::io::Write;

use seriatim_client::tables::Tables;
use seriatim_client::{ClientOptions, tuple};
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
