//! The clients, chains and transactions by name, and the dispatch of steps to them.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use seriatim_client::{
    AsyncClient, Client, ClientOptions, CommitForm, Retries, SETTLE_FOR_DEFAULT, StartOptions, Tls, Token,
    TransactionContext, TransactionExecutor,
};
use seriatim_core::{BeginOptions, ChangeId, Isolation, Status, StoreName};
use seriatim_kv::Db;
use tokio::runtime::Runtime;

use crate::driver::Driver;
use crate::failure::Failed;
use crate::fork::commit_in_child;
use crate::participants::participants;
use crate::step::{Step, status_fields};
use crate::tasks::{Stop, Tasks};
use crate::transaction::{Form, Next, Transaction};
use crate::{kv, table_operations, tables};

pub struct Adapter {
    pub driver: Arc<Driver>,
    runtime: Runtime,
    clients: Named<Connected>,
    tables: Named<tables::Opened>,
    databases: Named<Db>,
    chains: Named<(Client, Next)>,
    transactions: Named<Transaction>,
}

#[derive(Clone)]
struct Connected {
    blocking: Client,
    futures: Option<AsyncClient>,
    /// For how long a context goes on settling. The driver's deadlines include that time.
    settle_for: Duration,
}

/// Objects by the driver's names for them.
struct Named<T>(Mutex<HashMap<String, T>>);

impl<T> Named<T> {
    fn new() -> Named<T> {
        Named(Mutex::default())
    }

    fn put(&self, name: &str, object: T) {
        self.0.lock().unwrap().insert(name.to_owned(), object);
    }

    fn take(&self, name: &str) -> Result<T, Failed> {
        self.0.lock().unwrap().remove(name).ok_or_else(|| Failed::unknown(name))
    }

    fn get(&self, name: &str) -> Result<T, Failed>
    where
        T: Clone,
    {
        self.0.lock().unwrap().get(name).cloned().ok_or_else(|| Failed::unknown(name))
    }

    /// Lends the object without holding the lock, because `work` may block.
    fn with<R>(&self, name: &str, work: impl FnOnce(&mut T) -> R) -> Result<R, Failed> {
        let mut object = self.take(name)?;
        let result = work(&mut object);
        self.put(name, object);
        Ok(result)
    }
}

impl Adapter {
    pub fn new() -> std::io::Result<Adapter> {
        Ok(Adapter {
            driver: Arc::default(),
            runtime: tokio::runtime::Builder::new_current_thread().enable_time().build()?,
            clients: Named::new(),
            tables: Named::new(),
            databases: Named::new(),
            chains: Named::new(),
            transactions: Named::new(),
        })
    }

    pub fn perform(&self, step: &Step, stop: Option<Stop>) -> Result<Value, Failed> {
        let (tasks, name) = (Tasks { runtime: &self.runtime, stop }, &step.tx);
        let chain = step.chain.as_deref().unwrap_or_default();
        match step.op.as_str() {
            "connect" => self.clients.put(&step.client, connect(step, tasks)?),
            "open_tables" => self.tables.put(&step.client, tables::open(step, client_options(step)?)?),
            "open_temporary" => {
                let (opened, address) = tables::open_temporary()?;
                self.tables.put(&step.client, opened);
                return Ok(json!({"address": address}));
            }
            "tuple_pack" | "tuple_unpack" => return table_operations::pack_or_unpack(step),
            "open_kv" => self.databases.put(&step.client, kv::open(step, connect(step, tasks)?.blocking)?),
            "close" if self.databases.take(&step.client).is_ok() => {}
            _ if let Ok(db) = self.databases.get(&step.client) => return kv::perform(db, step, &self.driver),
            _ if let Ok(db) = self.tables.get(&step.client) => {
                return tables::perform(&db, step, &self.driver, &|name| self.tables.get(name));
            }
            "chain" => self.chains.put(chain, (self.client(step)?.blocking, Next::default())),
            "end_chain" => drop(self.chains.take(chain)?),
            "begin" if step.chain.is_some() => return self.begin_in(chain, step),
            "begin" if !step.participants.is_empty() => return self.start_context(step),
            "begin" => return self.begin(step, tasks),
            "snapshot" => self.transactions.put(name, Form::Snapshot(self.client(step)?.blocking.snapshot()?).into()),
            "change" => self.transactions.with(name, |tx| tx.keys.declare(step))?,
            "visible" => {
                let each =
                    |tx: &mut Transaction| step.versions.iter().map(|version| tx.is_visible(version.0)).collect();
                let visible: Result<Vec<bool>, Failed> = self.transactions.with(name, each)?;
                return Ok(json!({"visible": visible?}));
            }
            "checkpoint" => {
                let pointer = self.transactions.with(name, |tx| tx.checkpoint(tasks))??;
                return Ok(json!({"pointer": pointer.to_string()}));
            }
            "pointer" => {
                return Ok(json!({"pointer": self.transactions.with(name, |tx| tx.write_pointer())??.to_string()}));
            }
            "invalid" => {
                return Ok(json!({"invalid": self.transactions.with(name, |tx| tx.is_invalid(step.pointer.0))??}));
            }
            "commit" => return self.last(step, |tx| tx.commit(step, tasks)),
            "record" => self.last(step, |tx| tx.record(step))?,
            "abort" => self.last(step, |tx| tx.abort(tasks))?,
            "abort_after_rollback" => self.last(step, |tx| tx.abort_after_rollback(tasks))?,
            "invalidate" => self.last(step, |tx| tx.invalidate(tasks))?,
            "end" => self.last(step, Transaction::end)?,
            "run" => self.run(step)?,
            _ => return call(&self.client(step)?, step, tasks),
        }
        Ok(json!({}))
    }

    /// The last step in a transaction's scope. It drops the transaction, unless the driver keeps it.
    fn last<R>(&self, step: &Step, work: impl FnOnce(&mut Transaction) -> Result<R, Failed>) -> Result<R, Failed> {
        if step.keep { self.transactions.with(&step.tx, work)? } else { work(&mut self.transactions.take(&step.tx)?) }
    }

    /// The step's client, with the step's deadline.
    fn client(&self, step: &Step) -> Result<Connected, Failed> {
        let client = self.clients.get(&step.client)?;
        let Some(timeout) = step.timeout() else { return Ok(client) };
        Ok(Connected {
            blocking: client.blocking.with_request_timeout(timeout),
            futures: client.futures.map(|client| client.with_request_timeout(timeout)),
            ..client
        })
    }

    fn begin(&self, step: &Step, tasks: Tasks<'_>) -> Result<Value, Failed> {
        let (client, options, label) = (self.client(step)?, step.begin_options(), step.label.as_deref());
        let queue = step.queue.as_ref().map(|key| ChangeId::of(&key.0));
        let (pointer, form) = if let Some(client) = client.futures {
            let tx = match (queue, label) {
                (Some(id), _) => tasks.run(client.begin_queued(options, label, id)),
                (None, Some(label)) => tasks.run(client.begin_as(options, label)),
                (None, None) => tasks.run(client.begin(options)),
            }??;
            tx.write_pointer(); // The driver may write.
            (tx.id(), Form::Async(tx))
        } else {
            let tx = match (queue, label) {
                (Some(id), _) => client.blocking.begin_queued(options, label, id),
                (None, Some(label)) => client.blocking.begin_as(options, label),
                (None, None) => client.blocking.begin(options),
            }?;
            tx.write_pointer(); // The driver may write.
            (tx.id(), Form::Blocking(tx))
        };
        self.transactions.put(&step.tx, form.into());
        Ok(json!({"pointer": pointer.to_string()}))
    }

    fn begin_in(&self, chain: &str, step: &Step) -> Result<Value, Failed> {
        let (client, next) = self.chains.get(chain)?;
        let begun = next.lock().unwrap().take();
        let tx = begun.map_or_else(|| client.begin(BeginOptions { deferred: true, ..BeginOptions::default() }), Ok)?;
        let pointer = tx.write_pointer();
        self.transactions.put(&step.tx, Form::Chained(tx, next).into());
        Ok(json!({"pointer": pointer.to_string()}))
    }

    fn start_context(&self, step: &Step) -> Result<Value, Failed> {
        if step.deferred {
            return Err(Failed::other("a transaction with participants cannot be deferred"));
        }
        let Connected { blocking, settle_for, .. } = self.client(step)?;
        let (client, keys) = (Arc::new(blocking), Arc::default());
        let mut context = TransactionContext::new(client.clone(), participants(step, &keys, &self.driver))
            .with_settle_for(settle_for);
        let view = match &step.queue {
            Some(key) => context.start_queued(start_options(step), ChangeId::of(&key.0))?,
            None => context.start(start_options(step))?,
        };
        let pointer = view.write_pointer();
        self.transactions.put(&step.tx, Transaction { form: Form::Context(context.into(), client), keys });
        Ok(json!({"pointer": pointer.to_string()}))
    }

    fn run(&self, step: &Step) -> Result<(), Failed> {
        let Connected { blocking, settle_for, .. } = self.client(step)?;
        let (client, keys) = (Arc::new(blocking), Arc::default());
        let retries = Retries::default().on_retryable();
        let mut executor = TransactionExecutor::new(client, participants(step, &keys, &self.driver))
            .with_settle_for(settle_for)
            .with_options(start_options(step))
            .with_retries(Retries { retries_max: step.retries.unwrap_or(retries.retries_max), ..retries });
        let mut attempts = 0;
        let executed = executor.execute(|context| {
            attempts += 1;
            let view = context.current().expect("the executor has begun a transaction").clone();
            let (name, pointer) = (format!("run-{}-{attempts}", step.number()), view.write_pointer().to_string());
            self.transactions.put(&name, Transaction { form: Form::Attempt(view), keys: Arc::clone(&keys) });
            let answer =
                self.driver.call(json!({"method": "attempt", "step": step.number(), "tx": name, "pointer": pointer}));
            drop(self.transactions.take(&name));
            answer
        });
        executed.map(drop).map_err(|error| error.last.into())
    }
}

fn client_options(step: &Step) -> Result<ClientOptions, Failed> {
    let mut options = ClientOptions::default();
    if let Some(timeout) = step.timeout() {
        (options.request_timeout, options.connect_timeout) = (timeout, options.connect_timeout.min(timeout));
        options.attempts_max = u32::MAX;
    }
    options.label = step.label.clone().unwrap_or_default();
    options.token = step.token.as_deref().map(Token::from);
    options.trust_network = step.trust_network;
    if let Some(path) = &step.ca_file {
        let certificates = std::fs::read(path).map_err(Failed::invalid_argument)?;
        options.tls = Some(Tls::trusting(&certificates).map_err(Failed::invalid_argument)?);
    }
    Ok(options)
}

fn connect(step: &Step, tasks: Tasks<'_>) -> Result<Connected, Failed> {
    let (addresses, options) = (step.addresses.join(","), client_options(step)?);
    let settle_for = step.timeout().map_or(SETTLE_FOR_DEFAULT, |_| Duration::ZERO);
    let connected = if step.r#async {
        let client = match step.timeout() {
            Some(timeout) => tasks.run(AsyncClient::connect_within(addresses, options, timeout)),
            None => tasks.run(AsyncClient::connect(addresses, options)),
        }??;
        Connected { blocking: client.blocking().clone(), futures: Some(client), settle_for }
    } else {
        let blocking = match step.timeout() {
            Some(timeout) => Client::connect_within(addresses, options, timeout),
            None => Client::connect(addresses, options),
        }?;
        Connected { blocking, futures: None, settle_for }
    };
    // The defaults of the other clients.
    connected.blocking.set_reply_timeout(Some(Duration::from_millis(step.reply_timeout_ms.unwrap_or(5_000))));
    connected.blocking.set_retry_overloads(true);
    Ok(connected)
}

/// The steps that need only a client.
fn call(connected: &Connected, step: &Step, tasks: Tasks<'_>) -> Result<Value, Failed> {
    let (client, pointer) = (&connected.blocking, step.pointer.0);
    let store = || StoreName::new(&step.store).map_err(Failed::invalid_argument);
    Ok(match (step.op.as_str(), &connected.futures) {
        ("close", Some(client)) => tasks.run(client.close()).map(|()| json!({}))?,
        ("close", None) => {
            client.close();
            json!({})
        }
        ("status", Some(client)) => status_fields(tasks.run(client.status(pointer))??),
        ("status", None) => status_fields(client.status(pointer)?),
        ("settle", Some(client)) => status_fields(tasks.run(client.settle(pointer))??),
        ("settle", None) => status_fields(client.settle(pointer)?),
        ("timestamps", _) => json!({"first": client.timestamps(step.count)?.first.to_string()}),
        ("lease_batches", _) => json!({"batches": lease_batches(client, step)?}),
        ("batch_applied", _) => {
            status_fields(client.batch_applied(pointer, u64::MAX)?.map_or(Status::Recorded, Status::Committed))
        }
        ("register_store", _) => json!({"new": client.register_store(&store()?)?}),
        ("clean_bound", _) => {
            let bound = client.clean_bound()?;
            json!({"clean": bound.clean.to_string(), "visibility": bound.visible.to_string()})
        }
        ("store_cleaned", _) => client.store_cleaned(&store()?, step.bound.0).map(|()| json!({}))?,
        ("fork", _) => commit_in_child(client, &step.key.0)?,
        (op, _) => return Err(Failed::unknown(op)),
    })
}

fn lease_batches(client: &Client, step: &Step) -> Result<Vec<Value>, Failed> {
    let stores: Vec<&str> = step.stores.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let batches = client.lease_batches(&stores, 100, 30_000)?.into_iter().map(|batch| {
        let parts = batch.parts.iter().map(|part| (part.store.as_str(), part.writes.as_deref().map(String::from_utf8_lossy)));
        json!({"pointer": batch.tx.to_string(), "version": batch.version.to_string(), "parts": parts.collect::<Value>()})
    });
    Ok(batches.collect())
}

/// Every declared key counts, and the commit takes one step, as in the other clients.
fn start_options(step: &Step) -> StartOptions {
    let BeginOptions { kind, timeout_ms, detached, .. } = step.begin_options();
    let (label, isolation, form) = (step.label.as_deref().map(Arc::from), Isolation::Serializable, CommitForm::OneStep);
    StartOptions { kind, timeout_ms, detached, label, isolation, form, ..StartOptions::default() }
}
