//! The steps on a table server's client.

use std::time::Duration;

use serde_json::{Value, json};
use seriatim_client::tables::{
    ChangeKind, Committed, Entry, FollowOptions, Follower, RunOptions, Scan, Tables, Tx, View,
};
use seriatim_client::{ClientOptions, Error, StoreName};

use crate::driver::Driver;
use crate::failure::Failed;
use crate::step::{Step, bytes_text, values_fields};

pub fn open(step: &Step, options: ClientOptions) -> Result<Tables, Error> {
    let db = match step.timeout() {
        Some(timeout) => Tables::open_within(step.addresses.join(","), options, timeout),
        None => Tables::open(step.addresses.join(","), options),
    }?;
    step.reply_timeout_ms.inspect(|ms| db.set_reply_timeout(Duration::from_millis(*ms)));
    Ok(db)
}

pub fn perform(db: &Tables, step: &Step, driver: &Driver) -> Result<Value, Failed> {
    let db = db.with_label(step.label.as_deref().unwrap_or_default());
    let db = step.timeout().map(|timeout| db.with_request_timeout(timeout)).unwrap_or(db);
    let timeout = step.lifetime_ms.map(Duration::from_millis);
    let holder = step.holder.as_deref().map(StoreName::new).transpose().map_err(Failed::invalid_argument)?;
    match step.op.as_str() {
        "close" => db.close(),
        "table_run" => {
            let attempts_max = step.attempts.unwrap_or(RunOptions::default().attempts_max);
            db.run_with(RunOptions { isolation: step.isolation(), timeout, attempts_max }, |tx| {
                let mut scan = None;
                driver.operate(step, |op| read_or_write(tx, &mut scan, op))
            })?;
        }
        "table_snapshot" => {
            let view = timeout.map_or_else(|| db.snapshot(), |timeout| db.snapshot_for(timeout))?;
            let mut scan = None;
            driver.operate(step, |op| read(&view, &mut scan, op))?;
        }
        "table_follow" => {
            let after = step.after.as_deref().map(str::parse).transpose().map_err(Failed::invalid_argument)?;
            let mut follower = db.follow(FollowOptions { holder, after })?;
            driver.operate(step, |op| follow(&mut follower, op))?;
        }
        "table_get" => return Ok(values_fields(&db.get_many(&step.table, &step.keys)?)),
        "table_settle" => return Ok(json!({"committed": db.settle(step.pointer.0)?.is_some()})),
        "table_list" => {
            let tables = db.tables()?.into_iter().map(|it| json!({"name": it.name, "counters": it.is_counters}));
            return Ok(json!({"tables": Value::from_iter(tables)}));
        }
        "table_remove_holder" => db.remove_holder(&holder.ok_or_else(|| Failed::invalid_argument("no holder"))?)?,
        other => return Err(Failed::unknown(other)),
    }
    Ok(json!({}))
}

fn read_or_write<'t>(tx: &'t Tx, scan: &mut Option<Scan<'t>>, op: &Step) -> Result<Value, Failed> {
    let amount = || op.amount.parse().map_err(Failed::invalid_argument);
    match op.op.as_str() {
        "put" => op.keys.iter().try_for_each(|key| tx.put(&op.table, key, op.repeated_value())),
        "delete" => tx.delete(&op.table, &op.key),
        "add" => tx.add(&op.table, &op.key, amount()?),
        "set_counter" => tx.set_counter(&op.table, &op.key, amount()?),
        "emit" => tx.emit(&op.topic, &op.payload),
        _ => return read(tx, scan, op),
    }?;
    Ok(json!({}))
}

fn read<'v>(view: &'v View, scan: &mut Option<Scan<'v>>, op: &Step) -> Result<Value, Failed> {
    Ok(match op.op.as_str() {
        "get" => json!({"value": view.get(&op.table, &op.key)?.map(bytes_text)}),
        "get_many" => values_fields(&view.get_many(&op.table, &op.keys)?),
        "counter" => json!({"value": view.counter(&op.table, &op.key)?.to_string()}),
        "scan" => {
            let new = view.scan(&op.table).prefix(&op.prefix).start(&op.start).limit(op.limit.unwrap_or(usize::MAX));
            *scan = Some(if let Some(end) = &op.end { new.end(end) } else { new });
            json!({})
        }
        "next" => json!({"entries": entries(scan.iter_mut().flatten().take(op.count as usize))?}),
        other => return Err(Failed::unknown(other)),
    })
}

fn entries(scan: impl Iterator<Item = Result<Entry, Error>>) -> Result<Vec<[String; 2]>, Error> {
    scan.map(|entry| entry.map(|entry| [entry.key, entry.value].map(bytes_text))).collect()
}

fn follow(follower: &mut Follower, op: &Step) -> Result<Value, Failed> {
    let mut fields = match op.op.as_str() {
        "poll" => {
            json!({"commits": Value::from_iter(follower.poll(Duration::from_millis(op.wait_ms))?.iter().map(commit))})
        }
        "first_copy" => json!({"entries": entries(follower.first_copy()?.scan(&op.table))?}),
        "acknowledge" => {
            follower.acknowledge(op.position.parse().map_err(Failed::invalid_argument)?)?;
            return Ok(json!({}));
        }
        other => return Err(Failed::unknown(other)),
    };
    fields["position"] = follower.position().to_string().into();
    Ok(fields)
}

fn commit(commit: &Committed) -> Value {
    let changes = commit.changes.iter().map(|change| {
        let (table, key) = (&change.table, bytes_text(&change.key));
        match &change.kind {
            ChangeKind::Put(value) => json!({"table": table, "key": key, "kind": "put", "value": bytes_text(value)}),
            ChangeKind::Delete => json!({"table": table, "key": key, "kind": "delete"}),
            ChangeKind::Add(amount) => json!({"table": table, "key": key, "kind": "add", "amount": amount.to_string()}),
        }
    });
    let messages = commit.messages.iter().map(|it| json!({"topic": it.topic, "payload": bytes_text(&it.payload)}));
    json!({
        "position": commit.position.to_string(), "pointer": commit.tx.to_string(), "label": commit.label,
        "token_name": commit.token_name,
        "changes": Value::from_iter(changes), "messages": Value::from_iter(messages),
    })
}
