//! The rows of the tests of rebuilds, and a rebuild that runs to its end.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use seriatim_kv::rebuild::{self, Rebuilt, Request};
use seriatim_kv::{Db, Error, Table};

pub fn tables() -> [Table; 3] {
    let day = Duration::from_secs(86_400);
    [Table::new("plain"), Table::new("sessions").with_time_to_live(day), Table::new("visits").with_adds()]
}

/// Puts and deletes some keys of each table, and adds to each counter.
pub fn write(db: &Db, round: u8) {
    let [plain, sessions, visits] = &tables();
    let written = db.run(|tx| {
        for key in 0..40 {
            match (key + round) % 4 {
                0 => tx.delete(plain, &[key])?,
                1 => tx.put(plain, &[key], &[round])?,
                2 => tx.put(sessions, &[key], &[round])?,
                _ => {}
            }
            if key == round { tx.delete(visits, &[key])? } else { tx.add(visits, &[key], round.into())? }
        }
        Ok(())
    });
    written.unwrap();
}

/// Values by table and key.
pub type Contents = BTreeMap<(String, Vec<u8>), Vec<u8>>;

/// Every value, as the stores have it.
pub fn contents(db: &Db) -> Result<Contents, Error> {
    db.set_cache_bytes(0);
    db.run(|tx| {
        let mut all = BTreeMap::new();
        for table in tables() {
            for entry in tx.scan(&table, ..)? {
                let entry = entry?;
                all.insert((table.name().to_owned(), entry.key), entry.value);
            }
        }
        Ok(all)
    })
}

pub fn run(db: &Db, request: Request<'_>) -> Rebuilt {
    rebuild::run(db, request, &mut |_| ControlFlow::Continue(())).unwrap()
}
