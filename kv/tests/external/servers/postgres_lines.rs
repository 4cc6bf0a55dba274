//! The lines of the table in PostgreSQL: their costs and their flags.

use seriatim_kit::wait_until;
use seriatim_kv::core::WritePointer;
use seriatim_kv::store::partitions::{Order, Partition, Put, Query, Read, Step, StoreScan};
use seriatim_kv::{PageLimits, StoreError};

use crate::shared::partitions::{create, entry, put, step};
use crate::support::postgres::Server;

const PARTITIONS: [Partition; 3] = [0, 1, Partition::MAX];

/// The step that takes partition 0 to the position `csn`, and only overwrites.
fn overwrite<'a>(csn: u64, overwrites: &[Put<'a>]) -> [Step<'a>; 1] {
    [Step { overwrites: overwrites.into(), ..step(csn - 1, csn, &[], &[]) }]
}

fn read_of(row: &[u8], at_most: u64) -> Read {
    Read { partition: 0, query: Query::Row { row: row.into(), at_most: WritePointer(at_most), limit: 4 } }
}

fn scan_up_to(at_most: u64) -> StoreScan<'static> {
    let limits = PageLimits { rows: 50, versions: 4 };
    let at_most = WritePointer(at_most);
    StoreScan {
        partitions: &PARTITIONS,
        start: b"",
        end: &[0xff],
        order: Order::Ascending,
        at_most,
        limits,
        bytes: 1 << 20,
    }
}

#[test]
fn newest_versions_are_read_with_one_statement() {
    let server = Server::start();
    server.set("log_statement", "all");
    let store = server.store("tester");
    let partitions = create(&store);
    let rows = Vec::from_iter((0..128_u8).map(|number| [number]));
    for csn in 1..=2 {
        let puts = Vec::from_iter(rows.iter().map(|row| put(row, csn, Some(b"value"))));
        partitions.apply(&[step(csn - 1, csn, &puts, &[])]).unwrap();
    }
    // A version that is too new takes a second statement, which serves all rows of the call.
    for (at_most, statements) in [(2, 1), (1, 2)] {
        let before = server.log().len();
        let answers = partitions.read(&Vec::from_iter(rows.iter().map(|row| read_of(row, at_most)))).unwrap();
        let page = partitions.scan_partitions(&scan_up_to(at_most)).unwrap().page;
        assert_eq!(server.log()[before..].matches(" LOG: ").count(), 2 * statements);
        let found = answers.iter().flat_map(|answer| &answer.page.rows).chain(&page.rows);
        assert_eq!(Vec::from_iter(found.map(|found| found.versions.newest[0].pointer.0)), [at_most; 128 + 50]);
    }
}

#[test]
fn scans_together_answer_as_each_would_alone() {
    let server = Server::shared();
    let store = server.store(&server.new_role());
    let partitions = create(&store);
    let rows = Vec::from_iter((0..100_u8).map(|number| [number]));
    partitions.apply(&overwrite(1, &Vec::from_iter(rows.iter().map(|row| put(row, 1, Some(b"value")))))).unwrap();
    partitions.apply(&[step(1, 2, &[put(&[90], 2, None)], &[])]).unwrap();
    let full_page = scan_up_to(1);
    let empty_range = StoreScan { start: &[200], ..full_page };
    let last_page = StoreScan { start: &[80], ..scan_up_to(2) };
    let other_partition = StoreScan { partitions: &[1], ..full_page };
    let too_new = StoreScan { start: &[80], ..full_page };
    let too_large = StoreScan { bytes: 100, ..full_page };
    let missing_partition = StoreScan { partitions: &[0, 7], ..full_page };

    let scans = [too_new, full_page, empty_range, too_large, last_page, missing_partition, other_partition];
    let alone = |scan: StoreScan<'_>| Some(partitions.scan_partitions(&scan).unwrap());
    let expected = [
        None,
        alone(full_page),
        alone(empty_range),
        None,
        alone(last_page),
        alone(missing_partition),
        alone(other_partition),
    ];
    assert!(partitions.shares_scans());
    assert_eq!(partitions.scan_together(&scans).unwrap(), expected);
    let reverse = StoreScan { order: Order::Descending, ..scan_up_to(2) };
    let mixed = [reverse, full_page, StoreScan { end: &[20], ..reverse }, last_page];
    assert_eq!(partitions.scan_together(&mixed).unwrap(), mixed.map(alone));
}

#[test]
fn overwrite_spares_the_index_and_delete_leaves_no_line() {
    let server = Server::shared();
    let role = server.new_role();
    let store = server.store(&role);
    let partitions = create(&store);
    let count_lines = || server.run(&format!("SELECT count(*) FROM {role}.seriatim_versions"));
    let lines_when_empty = count_lines();
    let rows = Vec::from_iter((0..1_000_u16).map(u16::to_be_bytes));
    let value = [7; 100];
    partitions.apply(&overwrite(1, &Vec::from_iter(rows.iter().map(|row| put(row, 1, Some(&value)))))).unwrap();
    let every_tenth = Vec::from_iter(rows.iter().step_by(10).map(|row| put(row, 2, Some(&value))));
    partitions.apply(&overwrite(2, &every_tenth)).unwrap();
    partitions.apply(&[step(2, 3, &[put(&rows[0], 3, None)], &[])]).unwrap();
    partitions.apply(&overwrite(4, &Vec::from_iter(rows.iter().map(|row| put(row, 4, None))))).unwrap();
    assert_eq!(count_lines(), lines_when_empty);
    // A backend reports its counts when it ends.
    drop(store);
    let count = |columns| server.run(&format!("SELECT {columns} FROM pg_stat_user_tables WHERE schemaname = '{role}'"));
    wait_until("the counts are reported", || count("n_tup_del") == "1001");
    assert_eq!(count("n_tup_upd - n_tup_hot_upd"), "0");
}

#[test]
fn version_with_an_unknown_flag_is_corrupt() {
    let server = Server::shared();
    let role = server.new_role();
    let store = server.store(&role);
    let partitions = create(&store);
    partitions.apply(&[entry(1), entry(2)].concat()).unwrap();
    for (key, at_most) in [(r"'o\000\000nrow'", 1), ("'nrow'", 2)] {
        let table = format!("{role}.seriatim_versions");
        server.run(&format!("UPDATE {table} SET value = set_byte(value, 0, 1) WHERE logged_key = {key}"));
        let read = partitions.read(&[read_of(b"row", at_most)]).unwrap_err();
        let scan = partitions.scan_partitions(&scan_up_to(at_most)).unwrap_err();
        assert!(matches!((&read, &scan), (StoreError::Corrupt { .. }, StoreError::Corrupt { .. })), "{read}, {scan}");
    }
}
