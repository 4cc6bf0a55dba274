//! The steps on a `seriatim-kv` database, which reaches the stores of the table servers by itself.

use std::ops::Bound;

use serde_json::{Value, json};
use seriatim_client::Client;
use seriatim_kv::{Db, Durability, Error, RunOptions, Scan, Table, Tx, View};

use crate::driver::Driver;
use crate::failure::Failed;
use crate::step::{Step, bytes_text, values_fields};

pub fn open(step: &Step, sequencer: Client) -> Result<Db, Failed> {
    let file = step.stores.as_str().ok_or_else(|| Failed::invalid_argument("`stores` is the path of a stores file"))?;
    Ok(Db::from_stores_file(file, Durability::Sync, sequencer)?)
}

pub fn perform(db: Db, step: &Step, driver: &Driver) -> Result<Value, Failed> {
    let db = step.label.as_deref().map(|label| db.with_label(label)).unwrap_or(db);
    match step.op.as_str() {
        "table_run" => {
            let mut options = RunOptions { timeout_ms: step.lifetime_ms, ..RunOptions::default() };
            options.isolation = step.isolation().unwrap_or(options.isolation);
            options.retry.attempts_max = step.attempts.unwrap_or(options.retry.attempts_max);
            db.run_with(options, |tx| operate(Source::Tx(tx), step, driver))?;
        }
        "table_snapshot" => operate(Source::View(db.snapshot()?), step, driver)?,
        other => return Err(Failed::unknown(other)),
    }
    Ok(json!({}))
}

enum Source<'s, 't> {
    Tx(&'s mut Tx<'t>),
    View(View),
}

/// A scan would borrow the transaction, so only its table and its last key are kept.
type Cursor = (Table, Bound<Vec<u8>>);

fn operate(mut source: Source<'_, '_>, step: &Step, driver: &Driver) -> Result<(), Error> {
    let (mut cursor, mut last) = ((Table::new(""), Bound::Unbounded), None);
    let result =
        driver.operate(step, |op| source.act(&mut cursor, op).map_err(|error| Failed::from(&*last.insert(error))));
    // `run` needs the error itself to decide about a retry.
    result.map_err(|failed| last.filter(|_| failed.0["kind"] != "failed").unwrap_or_else(|| Error::abort(failed)))
}

impl Source<'_, '_> {
    fn act(&mut self, cursor: &mut Cursor, op: &Step) -> Result<Value, Error> {
        let table = Table::new(&op.table);
        let rest = (cursor.1.clone(), Bound::Unbounded);
        Ok(match (op.op.as_str(), self) {
            ("get", Source::Tx(tx)) => json!({"value": tx.get(&table, &op.key.0)?.map(bytes_text)}),
            ("get", Source::View(view)) => json!({"value": view.get(&table, &op.key.0)?.map(bytes_text)}),
            ("get_many", Source::Tx(tx)) => values_fields(&tx.get_many(&table, &op.keys)?),
            ("get_many", Source::View(view)) => values_fields(&view.get_many(&table, &op.keys)?),
            ("next", Source::Tx(tx)) => next(tx.scan(&cursor.0, rest)?, cursor, op)?,
            ("next", Source::View(view)) => next(view.scan(&cursor.0, rest)?, cursor, op)?,
            ("put", Source::Tx(tx)) => {
                op.keys.iter().try_for_each(|key| tx.put(&table, &key.0, &op.repeated_value()))?;
                json!({})
            }
            ("scan", _) => {
                *cursor = (table, Bound::Unbounded);
                json!({})
            }
            (other, _) => return Err(Error::abort(Failed::unknown(other))),
        })
    }
}

fn next(scan: Scan<'_>, cursor: &mut Cursor, op: &Step) -> Result<Value, Error> {
    let entries: Vec<_> = scan.take(op.count as usize).collect::<Result<_, _>>()?;
    entries.last().inspect(|last| cursor.1 = Bound::Excluded(last.key.clone()));
    Ok(json!({"entries": Vec::from_iter(entries.into_iter().map(|entry| [entry.key, entry.value].map(bytes_text)))}))
}
