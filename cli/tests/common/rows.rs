//! Three tables of different kinds, and rounds of writes to them.

use std::collections::BTreeMap;
use std::time::Duration;

use seriatim_kv::{Db, Table};

pub fn tables() -> [Table; 3] {
    let day = Duration::from_secs(86_400);
    [Table::new("accounts"), Table::new("sessions").with_time_to_live(day), Table::new("visits").with_adds()]
}

/// Overwrites some keys, deletes some, and adds to every counter.
pub fn write(db: &Db, round: u8) {
    let [accounts, sessions, visits] = &tables();
    db.run(|tx| {
        (0..12).try_for_each(|key| {
            match (key + round) % 3 {
                0 => tx.delete(accounts, &[key])?,
                _ => tx.put(accounts, &[key], &[round])?,
            }
            tx.put(sessions, &[key % 2, round], &[key])?;
            tx.add(visits, &[key], round.into())
        })
    })
    .unwrap();
}

/// Every value, by table and key.
pub fn contents(db: &Db) -> BTreeMap<(String, Vec<u8>), Vec<u8>> {
    let read = db.run(|tx| {
        let mut all = BTreeMap::new();
        for table in tables() {
            for entry in tx.scan(&table, ..)? {
                let entry = entry?;
                all.insert((table.name().to_owned(), entry.key), entry.value);
            }
        }
        Ok(all)
    });
    read.unwrap()
}
