//! Judges the payments by the history checker, and compares the tables with those that have committed.

use std::collections::BTreeMap;

use seriatim_client::Error;
use seriatim_client::tables::{Selection, Tables};
use seriatim_history::{Append, Condition, CounterUse, Interval, Outcome, Row, SnapshotPoint};

use super::callers::{BALANCES, BOUNDS, ENTRIES, End, Entry, HOT, IDS, OTHER, Order, Payment, follow};
use crate::clients::record::HistoryFile;
use crate::error::CheckError;
use crate::harness::Harness;

/// Adds what is wrong to the violations, and returns the number of entries. No payment may be under way.
pub fn run(harness: &Harness, db: &Tables, payments: &[Payment], mut followed: Vec<Entry>) -> Result<u64, CheckError> {
    let (mut entries, violations) = (Vec::new(), &harness.violations);
    follow(db, &mut entries)?;
    follow(db, &mut followed)?;
    let numbers = BTreeMap::from_iter(entries.iter().map(|(number, serial)| (*serial, *number)));

    let history = HistoryFile::create(&harness.directory.join("history.jsonl"))?;
    let rows =
        Vec::from_iter(payments.iter().filter_map(|payment| row_of(payment, numbers.get(&payment.order.serial))));
    let snapshot = SnapshotPoint { csn: rows.iter().filter_map(|row| row.csn).max(), read_pointer: None };
    let balances = [HOT, OTHER].into_iter().zip(db.counters(BALANCES, &[HOT, OTHER])?);
    let counters = balances.map(|(key, value)| CounterUse { read: Some(value), ..unused(key) }).collect();
    let last_read = Row { counters, snapshot: Some(snapshot), outcome: Outcome::Committed, ..Row::default() };
    rows.into_iter().chain([last_read]).for_each(|row| history.add(row));
    history.check()?.anomalies.iter().for_each(|anomaly| violations.add(anomaly));

    let (mut expected_ids, mut appends) = (BTreeMap::new(), 0);
    for Payment { order, end, .. } in payments {
        let End::Committed { number, .. } = end else { continue };
        expected_ids.insert(order.id, order.serial);
        appends += usize::from(order.appends);
        let stored = numbers.get(&order.serial);
        if stored.is_some() != order.appends || number.is_some() && number.as_ref() != stored {
            violations
                .add(format!("payment {} was told the number {number:?}, and has the entry {stored:?}", order.serial));
        }
    }
    if entries.len() != appends {
        violations.add(format!("{appends} payments have appended, and the table has {} entries", entries.len()));
    }
    if followed != entries {
        violations.add(format!(
            "a reader that went on after its last key has met {} of {} entries",
            followed.len(),
            entries.len()
        ));
    }
    let ids = db.scan(&Selection::table(IDS))?.into_iter().map(|entry| Ok((entry.key_as()?, entry.value_as()?)));
    if ids.collect::<Result<BTreeMap<u64, u64>, Error>>()? != expected_ids {
        violations.add("the table of IDs differs from the payments that have committed");
    }
    Ok(entries.len() as u64)
}

fn unused(counter: &str) -> CounterUse {
    CounterUse { key: counter.to_owned(), ..CounterUse::default() }
}

/// `None` for a payment that has neither committed nor been refused. `number` is that of its entry.
fn row_of(payment: &Payment, number: Option<&i64>) -> Option<Row> {
    let Order { serial, id, amount, is_bounded, .. } = payment.order;
    let id = format!("id {id}");
    let insert = Condition { key: id.clone(), absent: Some(true), ..Condition::default() };
    let (floor, ceiling) = (Some(*BOUNDS.start()), Some(*BOUNDS.end()));
    let bound = |total| Condition { key: HOT.to_owned(), floor, ceiling, total, ..Condition::default() };
    let row = Row {
        label: Some(format!("payment {serial}")),
        counters: [(HOT, amount), (OTHER, -amount)]
            .map(|(key, add)| CounterUse { add: Some(add), ..unused(key) })
            .into(),
        end: Some(Interval { sent: payment.sent, answered: payment.answered }),
        outcome: Outcome::Refused,
        ..Row::default()
    };
    let refused_for = |condition| vec![Condition { failed: true, ..condition }];
    Some(match payment.end {
        End::Failed => return None,
        End::UsedId => Row { conditions: refused_for(insert), ..row },
        End::OutOfBounds { found } => Row { conditions: refused_for(bound(Some(found + amount))), ..row },
        End::Committed { tx, csn, total, .. } => Row {
            tx: Some(tx.0),
            csn: Some(csn.0),
            outcome: Outcome::Committed,
            writes: vec![id],
            conditions: [insert].into_iter().chain(is_bounded.then(|| bound(total))).collect(),
            appends: Vec::from_iter(
                number.map(|it| Append { sequence: ENTRIES.to_owned(), number: it.cast_unsigned() }),
            ),
            ..row
        },
    })
}
