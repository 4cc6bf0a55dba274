//! The operations that a transaction, a snapshot and the client of a table server take.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Mutex;
use std::time::Duration;

use serde_json::{Value, json};
use seriatim_client::Error;
use seriatim_client::tables::{
    Entry, Expected, Page, PendingNumber, Read, Scan, Selection, TableKind, Tables, Tx, View,
};
use seriatim_client::tuple::{self, Tuple};

use crate::failure::Failed;
use crate::step::{Key, Step, bytes_text, values_fields};
use crate::tuples::{self, from_hex, hex_digits};

/// How the keys in a result are written.
#[derive(Clone, Copy)]
pub enum KeyForm {
    Bytes,
    Tuples,
}

impl KeyForm {
    pub fn of(op: &Step) -> KeyForm {
        if op.tuples == true { KeyForm::Tuples } else { KeyForm::Bytes }
    }

    pub fn key(self, bytes: &[u8], unpack: impl FnOnce() -> Result<Tuple, Error>) -> Result<Value, Error> {
        match self {
            KeyForm::Bytes => Ok(bytes_text(bytes).into()),
            KeyForm::Tuples => unpack().map(|tuple| tuples::to_json(&tuple)),
        }
    }

    fn keys(self, keys: Vec<Vec<u8>>) -> Result<Value, Error> {
        let keys = keys.iter().map(|key| self.key(key, || Ok(tuple::unpack(key)?)));
        Ok(json!({"keys": keys.collect::<Result<Value, _>>()?}))
    }

    pub fn entries(self, entries: Vec<Entry>) -> Result<Value, Error> {
        let pair = |entry: &Entry| Ok(json!([self.key(&entry.key, || entry.key_tuple())?, bytes_text(&entry.value)]));
        Ok(json!({"entries": entries.iter().map(pair).collect::<Result<Value, Error>>()?}))
    }

    fn page(self, page: Page) -> Result<Value, Error> {
        let mut fields = self.entries(page.entries)?;
        fields["cursor"] = page.cursor.into();
        Ok(fields)
    }
}

fn value_field(value: Option<Vec<u8>>) -> Value {
    json!({"value": value.map(bytes_text)})
}

fn counter_field(number: i64) -> Value {
    json!({"value": number.to_string()})
}

fn counters_field(numbers: Vec<i64>) -> Value {
    json!({"values": Value::from_iter(numbers.iter().map(i64::to_string))})
}

/// Applies the fields of an operation's selection to a [`Scan`] or a [`Selection`], which have the same methods.
macro_rules! narrow {
    ($all:expr, $op:expr) => {{
        let narrowed = match &$op.prefix {
            None => $all,
            Some(given @ Value::Array(_)) => {
                $all.tuple_prefix(tuples::from_json(given).map_err(Failed::invalid_argument)?)
            }
            Some(given) => $all.prefix(Key::try_from(given.clone()).map_err(Failed::other)?),
        };
        let narrowed = if let Some(start) = &$op.start { narrowed.start(start) } else { narrowed };
        let narrowed = if let Some(end) = &$op.end { narrowed.end(end) } else { narrowed };
        let narrowed = if let Some(limit) = $op.limit { narrowed.limit(limit) } else { narrowed };
        if $op.reverse { narrowed.reverse() } else { narrowed }
    }};
}

fn selection(op: &Step) -> Result<Selection, Failed> {
    Ok(narrow!(Selection::table(&op.table), op))
}

/// Does a read that a [`View`] and [`Tables`] have under the same name.
macro_rules! shared_read {
    ($source:expr, $op:expr) => {
        Ok(match $op.op.as_str() {
            "get" => value_field($source.get(&$op.table, &$op.key)?),
            "get_many" => values_fields(&$source.get_many(&$op.table, &$op.keys)?),
            "counter" => counter_field($source.counter(&$op.table, &$op.key)?),
            "counters" => counters_field($source.counters(&$op.table, &$op.keys)?),
            "keys" => KeyForm::of($op).keys($source.keys(&selection($op)?)?)?,
            "page" => KeyForm::of($op).page($source.page(&selection($op)?, $op.cursor.as_deref())?)?,
            "count" => json!({"count": $source.count(&selection($op)?)?}),
            "read" => json!({"results": $source.read(parts($op)?)?.into_iter().collect::<Result<Value, _>>()?}),
            other => return Err(Failed::unknown(other)),
        })
    };
}

fn parts(op: &Step) -> Result<Vec<Read<Result<Value, Error>>>, Failed> {
    let parts: Vec<Step> = serde_json::from_value(op.parts.clone()).map_err(Failed::other)?;
    let read = |part: &Step| {
        let form = KeyForm::of(part);
        Ok(match part.op.as_str() {
            "get" => Read::get(&part.table, &part.key).map(value_field).map(Ok),
            "get_many" => Read::get_many(&part.table, &part.keys).map(|values| Ok(values_fields(&values))),
            "counter" => Read::counter(&part.table, &part.key).map(counter_field).map(Ok),
            "counters" => Read::counters(&part.table, &part.keys).map(counters_field).map(Ok),
            "scan" => Read::scan(&selection(part)?).map(move |entries| form.entries(entries)),
            "keys" => Read::keys(&selection(part)?).map(move |keys| form.keys(keys)),
            "page" => Read::page(&selection(part)?, part.cursor.as_deref()).map(move |page| form.page(page)),
            "count" => Read::count(&selection(part)?).map(|count| Ok(json!({"count": count}))),
            other => return Err(Failed::unknown(other)),
        })
    };
    parts.iter().map(read).collect()
}

pub fn in_view<'v>(view: &'v View, scan: &mut Option<Scan<'v>>, op: &Step) -> Result<Value, Failed> {
    match op.op.as_str() {
        "scan" => {
            *scan = Some(narrow!(view.scan(&op.table), op));
            Ok(json!({}))
        }
        "next" => {
            let entries = scan.iter_mut().flatten().take(op.count as usize).collect::<Result<_, _>>()?;
            Ok(KeyForm::of(op).entries(entries)?)
        }
        _ => shared_read!(view, op),
    }
}

pub fn in_transaction<'t>(tx: &'t Tx, scan: &mut Option<Scan<'t>>, op: &Step) -> Result<Value, Failed> {
    let amount = || op.amount.parse().map_err(Failed::invalid_argument);
    match op.op.as_str() {
        "put" if let Some(time) = time_to_live(op)? => {
            op.keys.iter().try_for_each(|key| tx.put_expiring(&op.table, key, op.repeated_value(), time))
        }
        "put" => op.keys.iter().try_for_each(|key| tx.put(&op.table, key, op.repeated_value())),
        "delete" => tx.delete(&op.table, &op.key),
        "insert" => tx.insert(&op.table, &op.key, op.repeated_value()),
        "expect" => tx.expect(&op.table, &op.key, Expected::Value(&op.repeated_value())),
        "expect_absent" => tx.expect(&op.table, &op.key, Expected::Absent),
        "expect_present" => tx.expect(&op.table, &op.key, Expected::Present),
        "add" if let Some(totals) = totals(op)? => tx.add_within(&op.table, &op.key, amount()?, totals),
        "add" => tx.add(&op.table, &op.key, amount()?),
        "add_and_get" => {
            let totals = totals(op)?.unwrap_or(i64::MIN..=i64::MAX);
            tx.add_and_get(&op.table, &op.key, amount()?, totals).map(|total| keep_pending(op, total))
        }
        "append" => tx.append(&op.table, (&op.topic[..],), op.repeated_value()).map(|number| keep_pending(op, number)),
        "set_counter" => tx.set_counter(&op.table, &op.key, amount()?),
        "emit" => tx.emit(&op.topic, &op.payload),
        "enqueue" => return Ok(json!({"id": tx.enqueue_job(&op.table, &op.payload, op.delay())?})),
        "cancel_job" => return Ok(json!({"found": tx.cancel_job(&op.table, op.job_id())?})),
        "retry_job" => return Ok(json!({"found": tx.retry_job(&op.table, op.job_id())?})),
        "set_result" => tx.set_result(&op.value),
        "delete_range" => return Ok(json!({"count": tx.delete_range(&selection(op)?)?})),
        _ => return in_view(tx, scan, op),
    }?;
    Ok(json!({}))
}

/// Makes a call of the client inside the function of a transaction.
pub fn nested(db: &Tables, op: &Step) -> Result<Value, Failed> {
    let db = with_options(db, op);
    match op.call.as_str() {
        "put" => db.put(&op.table, &op.key, &op.value),
        "get" => db.get(&op.table, &op.key).map(drop),
        "count" => db.count(&Selection::table(&op.table)).map(drop),
        "create_table" => db.create_table(&op.table, TableKind::Plain).map(drop),
        "run" => db.run(|inner| inner.put(&op.table, &op.key, &op.value)),
        "snapshot" => db.snapshot().map(drop),
        "wait_for_change" => db.wait_for_change(&op.table, &op.key, None, Duration::MAX).map(drop),
        other => return Err(Failed::unknown(other)),
    }?;
    Ok(json!({}))
}

pub fn on_client(db: &Tables, op: &Step) -> Result<Value, Failed> {
    let changed = |has_changed: bool| json!({"changed": has_changed});
    let amount = || op.amount.parse().map_err(Failed::invalid_argument);
    match op.op.as_str() {
        "put" if let Some(time) = time_to_live(op)? => {
            db.put_expiring(&op.table, &op.keys[0], op.repeated_value(), time)
        }
        "put" => db.put(&op.table, &op.keys[0], op.repeated_value()),
        "enqueue" => return Ok(json!({"id": db.enqueue_job(&op.table, &op.payload, op.delay())?})),
        "cancel_job" => return Ok(json!({"found": db.cancel_job(&op.table, op.job_id())?})),
        "retry_job" => return Ok(json!({"found": db.retry_job(&op.table, op.job_id())?})),
        "failed_jobs" => {
            let jobs = db.failed_jobs(&op.table, op.limit.unwrap_or(usize::MAX))?.into_iter().map(|job| {
                json!({"id": job.id, "payload": bytes_text(job.payload), "attempts": job.attempts, "error": job.error})
            });
            return Ok(json!({"jobs": Value::from_iter(jobs)}));
        }
        "stop_workers" => {
            db.stop_workers();
            Ok(())
        }
        "delete" => db.delete(&op.table, &op.key),
        "insert" => db.insert(&op.table, &op.key, op.repeated_value()),
        "add" if let Some(totals) = totals(op)? => db.add_within(&op.table, &op.key, amount()?, totals),
        "add" => db.add(&op.table, &op.key, amount()?),
        "add_and_get" => {
            let totals = totals(op)?.unwrap_or(i64::MIN..=i64::MAX);
            return Ok(number_field(Some(db.add_and_get(&op.table, &op.key, amount()?, totals)?)));
        }
        "append" => return Ok(number_field(Some(db.append(&op.table, (&op.topic[..],), op.repeated_value())?))),
        "pending_number" => return Ok(number_field(PENDING_NUMBERS.lock().unwrap()[&op.count].get())),
        "scan" => return Ok(KeyForm::of(op).entries(db.scan(&selection(op)?)?)?),
        "create_table" => return Ok(changed(db.create_table(&op.table, table_kind(op)?)?)),
        "empty_table" => return Ok(changed(db.empty_table(&op.table)?)),
        "drop_table" => return Ok(changed(db.drop_table(&op.table)?)),
        "wait_for_change" => {
            let (seen, wait) = (op.seen.as_ref().map(Key::as_ref), Duration::from_millis(op.wait_ms));
            return Ok(value_field(db.wait_for_change(&op.table, &op.key, seen, wait)?));
        }
        _ => return shared_read!(db, op),
    }?;
    Ok(json!({}))
}

static PENDING_NUMBERS: Mutex<BTreeMap<u64, PendingNumber>> = Mutex::new(BTreeMap::new());

fn keep_pending(op: &Step, number: PendingNumber) {
    PENDING_NUMBERS.lock().unwrap().insert(op.count, number);
}

fn number_field(number: Option<i64>) -> Value {
    json!({"value": number.map(|number| number.to_string())})
}

/// The totals that an add may leave, or `None` if it has no bounds.
fn totals(op: &Step) -> Result<Option<RangeInclusive<i64>>, Failed> {
    let number =
        |given: &Option<String>| given.as_deref().map(str::parse).transpose().map_err(Failed::invalid_argument);
    let (floor, ceiling) = (number(&op.at_least)?, number(&op.at_most)?);
    Ok(floor.or(ceiling).map(|_| floor.unwrap_or(i64::MIN)..=ceiling.unwrap_or(i64::MAX)))
}

fn table_kind(op: &Step) -> Result<TableKind, Failed> {
    match (op.counters, time_to_live(op)?) {
        (false, None) => Ok(TableKind::Plain),
        (true, None) => Ok(TableKind::Counters),
        (false, Some(time)) => Ok(TableKind::Expiring(time)),
        (true, Some(_)) => Err(Failed::invalid_argument("no TableKind has both counters and a time to live")),
    }
}

fn time_to_live(op: &Step) -> Result<Option<Duration>, Failed> {
    let time = op.time_to_live_ms.map(|ms| Duration::try_from_secs_f64(ms / 1000.0));
    time.transpose().map_err(Failed::invalid_argument)
}

/// The client with the options of a step or an operation.
pub fn with_options(db: &Tables, step: &Step) -> Tables {
    let db = step.label.as_ref().map_or_else(|| db.clone(), |label| db.with_label(label));
    let db = step.timeout().map(|timeout| db.with_request_timeout(timeout)).unwrap_or(db);
    let db = step.deadline_ms.map(|ms| db.with_deadline(Duration::from_millis(ms))).unwrap_or(db);
    let db = step.idempotency_key.as_ref().map(|key| db.with_idempotency_key(key)).unwrap_or(db);
    let db = step.fingerprint.as_ref().map(|request| db.with_fingerprint(request)).unwrap_or(db);
    if step.independent { db.independent() } else { db }
}

/// Does the step `tuple_pack` or `tuple_unpack`.
pub fn pack_or_unpack(step: &Step) -> Result<Value, Failed> {
    if step.op == "tuple_pack" {
        let pack = |given: &Value| tuples::from_json(given).map(|tuple| hex_digits(&tuple::pack(tuple)));
        let packed: Result<Value, String> = step.tuples.as_array().into_iter().flatten().map(pack).collect();
        return Ok(json!({"packed": packed.map_err(Failed::invalid_argument)?}));
    }
    let unpack = |digits: &String| {
        let bytes = from_hex(digits).map_err(Failed::other)?;
        tuple::unpack(bytes).map(|tuple| tuples::to_json(&tuple)).map_err(Failed::invalid_argument)
    };
    Ok(json!({"tuples": step.packed.iter().map(unpack).collect::<Result<Value, _>>()?}))
}
