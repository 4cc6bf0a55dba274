//! The ten anomalies of Kleppmann's Hermitage, under the default isolation level, on every store.
//!
//! Each case starts with the rows `1` = 10 and `2` = 20. A transaction that runs inside the closure of another overlaps it,
//! and commits first.

use seriatim_kv::store::partitions::Store;
use seriatim_kv::{Db, Error, Table, Tx};

use crate::support::{Harness, once};

crate::on_every_store!(default_options_prevent_the_anomalies_of_hermitage);

/// The table of one case.
struct Case<'a> {
    db: &'a Db,
    table: Table,
}

impl Case<'_> {
    /// Makes one attempt, and returns whether it has committed or has lost a conflict.
    fn commits(&self, closure: impl FnMut(&mut Tx<'_>) -> Result<(), Error>) -> bool {
        match self.db.run_with(once(), closure) {
            Ok(_) => true,
            Err(error) if error.is_conflict() => false,
            Err(error) => panic!("{}: {error}", self.table.name()),
        }
    }

    fn put(&self, tx: &mut Tx<'_>, rows: &[(u8, u8)]) -> Result<(), Error> {
        rows.iter().try_for_each(|(key, value)| tx.put(&self.table, &[*key], &[*value]))
    }

    fn commit(&self, rows: &[(u8, u8)]) {
        assert!(self.commits(|tx| self.put(tx, rows)), "{}", self.table.name());
    }

    fn get(&self, tx: &Tx<'_>, key: u8) -> u8 {
        tx.get(&self.table, &[key]).unwrap().unwrap()[0]
    }

    fn values(&self, tx: &Tx<'_>) -> Vec<u8> {
        tx.scan(&self.table, ..).unwrap().map(|entry| entry.unwrap().value[0]).collect()
    }

    fn committed_values(&self) -> Vec<u8> {
        self.db.run(|tx| Ok(self.values(tx))).unwrap()
    }
}

/// Runs an anomaly's transactions, and asserts what they read and which of them commit.
type Interleaving = fn(&Case<'_>);

fn default_options_prevent_the_anomalies_of_hermitage(store: impl Store) {
    let harness = Harness::new(store);
    let cases: [(&str, Interleaving, &[u8]); 10] = [
        ("G0", write_cycle, &[12, 22]),
        ("G1a", aborted_read, &[10, 20]),
        ("G1b", intermediate_read, &[11, 20]),
        ("G1c", circular_information_flow, &[10, 22]),
        ("OTV", observed_transaction_vanishes, &[11, 19]),
        ("PMP", predicate_many_preceders, &[10, 20, 30]),
        ("P4", lost_update, &[12, 20]),
        ("G-single", read_skew, &[12, 18]),
        ("G2-item", write_skew, &[10, 21]),
        ("G2", anti_dependency_cycle, &[10, 20, 42]),
    ];
    for (name, run, values_after) in cases {
        let case = Case { db: &harness.db, table: Table::new(name) };
        case.commit(&[(1, 10), (2, 20)]);
        run(&case);
        assert_eq!(case.committed_values(), values_after, "{name}");
    }
}

fn write_cycle(case: &Case<'_>) {
    assert!(!case.commits(|tx| {
        case.put(tx, &[(1, 11)])?;
        case.commit(&[(1, 12), (2, 22)]);
        case.put(tx, &[(2, 21)])
    }));
}

fn aborted_read(case: &Case<'_>) {
    let aborted = case.db.run(|tx| {
        case.put(tx, &[(1, 101)])?;
        assert_eq!(case.committed_values(), [10, 20]);
        Err::<(), _>(Error::abort("the program changes its mind"))
    });
    aborted.unwrap_err();
}

fn intermediate_read(case: &Case<'_>) {
    assert!(case.commits(|tx| {
        case.put(tx, &[(1, 101)])?;
        assert_eq!(case.committed_values(), [10, 20]);
        case.put(tx, &[(1, 11)])
    }));
}

fn circular_information_flow(case: &Case<'_>) {
    assert!(!case.commits(|tx| {
        case.put(tx, &[(1, 11)])?;
        assert!(case.commits(|other| {
            assert_eq!(case.get(other, 1), 10);
            case.put(other, &[(2, 22)])
        }));
        assert_eq!(case.get(tx, 2), 20);
        Ok(())
    }));
}

fn observed_transaction_vanishes(case: &Case<'_>) {
    assert!(!case.commits(|tx| {
        case.put(tx, &[(1, 12)])?;
        case.commit(&[(1, 11), (2, 19)]);
        assert!(case.commits(|observer| {
            assert_eq!(case.get(observer, 1), 11);
            case.put(tx, &[(2, 18)])?;
            assert_eq!(case.get(observer, 2), 19);
            Ok(())
        }));
        Ok(())
    }));
}

fn predicate_many_preceders(case: &Case<'_>) {
    assert!(case.commits(|tx| {
        assert_eq!(case.values(tx), [10, 20]);
        case.commit(&[(3, 30)]);
        assert_eq!(case.values(tx), [10, 20]);
        Ok(())
    }));
}

fn lost_update(case: &Case<'_>) {
    assert!(!case.commits(|tx| {
        let read = case.get(tx, 1);
        assert!(case.commits(|other| case.put(other, &[(1, case.get(other, 1) + 2)])));
        case.put(tx, &[(1, read + 1)])
    }));
}

fn read_skew(case: &Case<'_>) {
    assert!(case.commits(|tx| {
        assert_eq!(case.get(tx, 1), 10);
        case.commit(&[(1, 12), (2, 18)]);
        assert_eq!(case.get(tx, 2), 20);
        Ok(())
    }));
}

fn write_skew(case: &Case<'_>) {
    let read_both_and_put = |tx: &mut Tx<'_>, row| {
        assert_eq!([1, 2].map(|key| case.get(tx, key)), [10, 20]);
        case.put(tx, &[row])
    };
    assert!(!case.commits(|tx| {
        assert!(case.commits(|other| read_both_and_put(other, (2, 21))));
        read_both_and_put(tx, (1, 11))
    }));
}

fn anti_dependency_cycle(case: &Case<'_>) {
    let scan_and_insert = |tx: &mut Tx<'_>, row| {
        assert_eq!(case.values(tx), [10, 20]);
        case.put(tx, &[row])
    };
    assert!(!case.commits(|tx| {
        assert!(case.commits(|other| scan_and_insert(other, (4, 42))));
        scan_and_insert(tx, (3, 30))
    }));
}
