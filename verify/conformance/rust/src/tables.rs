//! The steps on a table server's client.

use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use seriatim_client::tables::{
    AttemptOutcome, AttemptReport, ChangeKind, Committed, ConsumeOptions, FeedFilter, FollowOptions, Follower, Job,
    RunOptions, Tables, Tx, WorkOptions,
};
use seriatim_client::testing::TemporaryTables;
use seriatim_client::{ClientOptions, Error, StoreName};

use crate::driver::Driver;
use crate::failure::Failed;
use crate::step::{Key, Step, bytes_text, values_fields};
use crate::table_operations::{self, KeyForm, with_options};
use crate::tuples;

/// A client, and what the adapter keeps beside it.
#[derive(Clone)]
pub struct Opened {
    db: Tables,
    attempts: Arc<Mutex<Vec<Value>>>,
    temporary: Arc<Mutex<Option<TemporaryTables>>>,
}

pub fn open(step: &Step, options: ClientOptions) -> Result<Opened, Error> {
    let mut db = match step.timeout() {
        Some(timeout) => Tables::open_within(step.addresses.join(","), options, timeout),
        None => Tables::open(step.addresses.join(","), options),
    }?;
    step.reply_timeout_ms.inspect(|ms| db.set_reply_timeout(Duration::from_millis(*ms)));
    let attempts: Arc<Mutex<Vec<Value>>> = Arc::default();
    if step.trace {
        let attempts = Arc::clone(&attempts);
        db = db.on_attempt(move |report| attempts.lock().unwrap().push(attempt(report)));
    }
    Ok(Opened { db, attempts, temporary: Arc::default() })
}

/// Returns a client of a throw-away server, and that server's address.
pub fn open_temporary() -> Result<(Opened, String), Failed> {
    let temporary = TemporaryTables::start().map_err(Failed::other)?;
    let (db, address) = (Tables::clone(&temporary), temporary.address().to_owned());
    Ok((Opened { db, attempts: Arc::default(), temporary: Arc::new(Mutex::new(Some(temporary))) }, address))
}

fn attempt(report: &AttemptReport<'_>) -> Value {
    let error = match report.outcome {
        AttemptOutcome::Failed(error) => Failed::from(error.clone()).0["kind"].take(),
        AttemptOutcome::FunctionFailed => json!("failed"),
        _ => Value::Null,
    };
    let ms = |time: Duration| time.as_secs_f64() * 1000.0;
    json!({
        "label": report.label, "attempt": report.number, "pointer": report.tx.map(|tx| tx.to_string()),
        "start_ms": ms(report.started.duration_since(UNIX_EPOCH).unwrap_or_default()), "duration_ms": ms(report.duration),
        "error": error, "committed": matches!(report.outcome, AttemptOutcome::Committed), "will_retry": report.will_retry,
    })
}

/// `named` finds a client by its name.
pub fn perform(
    opened: &Opened,
    step: &Step,
    driver: &Arc<Driver>,
    named: &(dyn Fn(&str) -> Result<Opened, Failed> + Sync),
) -> Result<Value, Failed> {
    let db = with_options(&opened.db, step);
    let timeout = step.lifetime_ms.map(Duration::from_millis);
    let attempts_max = step.attempts.unwrap_or(RunOptions::default().attempts_max);
    let isolation = step.isolation().unwrap_or(RunOptions::default().isolation);
    let options = RunOptions { isolation, timeout, attempts_max };
    let holder = step.holder.as_deref().map(StoreName::new).transpose().map_err(Failed::invalid_argument)?;
    let operate = |tx: &Tx, first: Value| {
        let mut scan = None;
        driver.operate_with(step.number(), first, |op| match op.op.as_str() {
            "nested" if op.client.is_empty() => table_operations::nested(&opened.db, op),
            "nested" => table_operations::nested(&named(&op.client)?.db, op),
            _ => table_operations::in_transaction(tx, &mut scan, op),
        })
    };
    match step.op.as_str() {
        "close" => {
            db.close();
            drop(opened.temporary.lock().unwrap().take());
        }
        "table_run" if step.done => {
            let receipt = db.commit_with(options, |tx| operate(tx, json!({})))?;
            let (position, pointer) = (receipt.position.map(|it| it.to_string()), receipt.tx.map(|tx| tx.to_string()));
            return Ok(json!({"position": position, "pointer": pointer, "attempts": receipt.attempts}));
        }
        "table_run" => db.run_with(options, |tx| operate(tx, json!({})))?.value,
        "table_snapshot" => {
            let view = timeout.map_or_else(|| db.snapshot(), |timeout| db.snapshot_for(timeout))?;
            let mut scan = None;
            driver.operate(step, |op| table_operations::in_view(&view, &mut scan, op))?;
        }
        "table_call" => {
            let op = step.r#do.as_deref().ok_or_else(|| Failed::other("no operation"))?;
            return table_operations::on_client(&with_options(&db, op), op);
        }
        "table_follow" => {
            let after = step.after.as_deref().map(str::parse).transpose().map_err(Failed::invalid_argument)?;
            let mut follower = match filter(step)? {
                Some(filter) => db.follow_filtered(FollowOptions { holder, after }, &filter),
                None => db.follow(FollowOptions { holder, after }),
            }?;
            driver.operate(step, |op| follow(&mut follower, op))?;
        }
        "table_consume" => {
            let name = StoreName::new(&step.name).map_err(Failed::invalid_argument)?;
            let filter = filter(step)?.unwrap_or_else(FeedFilter::everything);
            db.consume(&name, &filter, consume_options(step).transactions(options), |tx, committed| {
                operate(tx, json!({"commit": commit(committed, KeyForm::of(step))?}))
            })?;
        }
        "table_work" => {
            let (driver, number) = (Arc::clone(driver), step.number());
            let perform = move |job: &Job| {
                let fields = json!({"id": job.id, "payload": bytes_text(&job.payload), "attempt": job.attempt});
                driver.operate_with(number, json!({"job": fields}), |op| Err(Failed::unknown(&op.op)))?;
                Ok(job.id.clone())
            };
            let save = |tx: &Tx, id: &String| match step.saves {
                Some(false) => Ok(()),
                _ => operate(tx, json!({"performed": id})),
            };
            // The step's `attempts` are those of a job.
            let run = RunOptions { attempts_max: RunOptions::default().attempts_max, ..options };
            let queue = String::from_utf8_lossy(step.queue.as_ref().map(Key::as_ref).unwrap_or_default());
            let options = work_options(step).transactions(run);
            if step.concurrency.is_some() || step.time_limit_ms.is_some() {
                db.work_on_threads(&queue, options, perform, save)?;
            } else {
                db.work(&queue, options, perform, save)?;
            }
        }
        "table_attempts" => return Ok(json!({"attempts": std::mem::take(&mut *opened.attempts.lock().unwrap())})),
        "table_get" => return Ok(values_fields(&db.get_many(&step.table, &step.keys)?)),
        "table_settle" => return Ok(json!({"committed": db.settle(step.pointer.0)?.is_some()})),
        "table_list" => {
            let tables = db.tables()?.into_iter().map(|table| {
                json!({"name": table.name, "counters": table.is_counters, "time_to_live_ms": table.time_to_live_ms})
            });
            return Ok(json!({"tables": Value::from_iter(tables)}));
        }
        "table_remove_holder" => db.remove_holder(&holder.ok_or_else(|| Failed::invalid_argument("no holder"))?)?,
        other => return Err(Failed::unknown(other)),
    }
    Ok(json!({}))
}

/// `None` if the step has none of the fields of a filter.
fn filter(step: &Step) -> Result<Option<FeedFilter>, Failed> {
    if step.tables.is_none() && step.topics.is_none() {
        return Ok(step.drops.then(|| FeedFilter::everything().with_drops()));
    }
    let mut filter = FeedFilter::new();
    for selected in step.tables.iter().flatten() {
        filter = match &selected.prefix {
            None => filter.table(&selected.table),
            Some(given @ Value::Array(_)) => {
                filter.tuple_prefix(&selected.table, tuples::from_json(given).map_err(Failed::invalid_argument)?)
            }
            Some(given) => filter.prefix(&selected.table, Key::try_from(given.clone()).map_err(Failed::other)?),
        };
    }
    for topic in step.topics.iter().flatten() {
        filter = filter.topic(topic);
    }
    Ok(Some(if step.drops { filter.with_drops() } else { filter }))
}

fn consume_options(step: &Step) -> ConsumeOptions {
    let options = ConsumeOptions::default().rebuilds(step.rebuilds.iter().flatten());
    let options = if step.copy == Some(false) { options.without_copy() } else { options };
    let options = if step.pieces { options.pieces() } else { options };
    let options = if let Some(batch) = step.batch { options.batch(batch) } else { options };
    match step.idle_ms {
        Some(ms) => options.until_idle(Duration::from_millis(ms)),
        None => options,
    }
}

fn work_options(step: &Step) -> WorkOptions {
    let options = WorkOptions::default();
    let options = if let Some(ms) = step.lease_ms { options.lease(Duration::from_millis(ms)) } else { options };
    let options = if let Some(attempts) = step.attempts { options.attempts(attempts) } else { options };
    let options = if let Some(concurrency) = step.concurrency { options.concurrency(concurrency) } else { options };
    let options =
        if let Some(ms) = step.time_limit_ms { options.time_limit(Duration::from_millis(ms)) } else { options };
    let options =
        if let Some(ms) = step.retry_pause_ms { options.retry_pause(Duration::from_millis(ms)) } else { options };
    if let Some(ms) = step.idle_ms { options.until_idle(Duration::from_millis(ms)) } else { options }
}

fn follow(follower: &mut Follower, op: &Step) -> Result<Value, Failed> {
    let form = KeyForm::of(op);
    let mut fields = match op.op.as_str() {
        "poll" => {
            let commits = follower.poll(Duration::from_millis(op.wait_ms))?;
            json!({"commits": commits.iter().map(|it| commit(it, form)).collect::<Result<Value, _>>()?})
        }
        "first_copy" => form.entries(follower.first_copy()?.scan(&op.table).collect::<Result<_, _>>()?)?,
        "acknowledge" => {
            follower.acknowledge(op.position.parse().map_err(Failed::invalid_argument)?)?;
            return Ok(json!({}));
        }
        other => return Err(Failed::unknown(other)),
    };
    fields["position"] = follower.position().to_string().into();
    Ok(fields)
}

fn commit(commit: &Committed, form: KeyForm) -> Result<Value, Error> {
    let changes = commit.changes.iter().map(|change| {
        let (table, key) = (&change.table, form.key(&change.key, || change.key_tuple())?);
        Ok(match &change.kind {
            ChangeKind::Put(value) => json!({"table": table, "key": key, "kind": "put", "value": bytes_text(value)}),
            ChangeKind::Delete => json!({"table": table, "key": key, "kind": "delete"}),
            ChangeKind::Add(amount) => json!({"table": table, "key": key, "kind": "add", "amount": amount.to_string()}),
        })
    });
    let messages = commit.messages.iter().map(|it| json!({"topic": it.topic, "payload": bytes_text(&it.payload)}));
    let cleared = commit.cleared.as_ref().map(|it| json!({"table": it.table, "dropped": it.is_dropped}));
    let piece = commit.piece.map(|it| json!({"number": it.number, "is_last": it.is_last}));
    Ok(json!({
        "position": commit.position.to_string(), "pointer": commit.tx.to_string(), "label": commit.label,
        "token_name": commit.token_name, "is_copy": commit.is_copy, "cleared": cleared, "piece": piece,
        "changes": changes.collect::<Result<Value, Error>>()?, "messages": Value::from_iter(messages),
    }))
}
