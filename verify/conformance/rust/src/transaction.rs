//! The steps on one transaction or snapshot, in each of the client's forms.

use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use seriatim_client::{AsyncTx, Client, Error, KeyedChanges, ReadSnapshot, TransactionContext, Tx, Writes};
use seriatim_core::{ChangeId, CommitError, Isolation, TransactionView, WritePointer};

use crate::failure::Failed;
use crate::participants::Keys;
use crate::step::{Step, key_text};
use crate::tasks::Tasks;

/// The transaction that the last commit of a chain began.
pub type Next = Arc<Mutex<Option<Tx>>>;

/// What the driver knows by the name `tx`.
pub struct Transaction {
    pub form: Form,
    pub keys: Arc<Keys>,
}

pub enum Form {
    Blocking(Tx),
    Chained(Tx, Next),
    Async(AsyncTx),
    Context(Box<TransactionContext>, Arc<Client>),
    /// The executor holds the transaction.
    Attempt(TransactionView),
    Snapshot(ReadSnapshot),
}

impl From<Form> for Transaction {
    fn from(form: Form) -> Transaction {
        Transaction { form, keys: Arc::default() }
    }
}

impl Transaction {
    pub fn is_visible(&self, version: WritePointer) -> Result<bool, Failed> {
        Ok(match &self.form {
            Form::Blocking(tx) | Form::Chained(tx, _) => tx.sees(version)?,
            Form::Async(tx) => tx.sees(version)?,
            Form::Context(context, _) => {
                context.current().ok_or_else(|| Failed::other("it has ended"))?.is_visible(version)
            }
            Form::Attempt(view) => view.is_visible(version),
            Form::Snapshot(snapshot) => snapshot.is_visible(version)?,
        })
    }

    pub fn is_invalid(&self, version: WritePointer) -> Result<bool, Failed> {
        let Form::Snapshot(snapshot) = &self.form else { return Err(unsupported()) };
        Ok(snapshot.is_invalid(version)?)
    }

    pub fn write_pointer(&self) -> Result<WritePointer, Failed> {
        match &self.form {
            Form::Blocking(tx) | Form::Chained(tx, _) => Ok(tx.write_pointer()),
            Form::Async(tx) => Ok(tx.write_pointer()),
            Form::Context(context, _) => {
                Ok(context.current().ok_or_else(|| Failed::other("it has ended"))?.write_pointer())
            }
            Form::Attempt(_) | Form::Snapshot(_) => Err(unsupported()),
        }
    }

    pub fn checkpoint(&mut self, tasks: Tasks<'_>) -> Result<WritePointer, Failed> {
        match &mut self.form {
            Form::Blocking(tx) | Form::Chained(tx, _) => Ok(tx.checkpoint()?),
            Form::Async(tx) => Ok(tasks.run(tx.checkpoint())??),
            Form::Context(context, _) => Ok(context.checkpoint()?.write_pointer()),
            Form::Attempt(_) | Form::Snapshot(_) => Err(unsupported()),
        }
    }

    pub fn commit(&mut self, step: &Step, tasks: Tasks<'_>) -> Result<Value, Failed> {
        let keyed = self.keyed_changes();
        let changes = keyed.to_change_set();
        match (&self.form, step.timeout()) {
            (Form::Blocking(tx) | Form::Chained(tx, _), Some(timeout)) => tx.set_request_timeout(timeout),
            (Form::Async(tx), Some(timeout)) => tx.set_request_timeout(timeout),
            (Form::Context(_, client), Some(timeout)) => client.set_request_timeout(timeout),
            _ => {}
        }
        let committed = match &mut self.form {
            Form::Blocking(tx) => tx.commit(&changes?),
            Form::Chained(tx, next) => tx.commit_and_begin(&changes?).map(|chained| {
                // After a failed begin, the chain's next transaction begins as its first did.
                *next.lock().unwrap() = chained.next.ok();
                chained.csn
            }),
            Form::Async(tx) => tasks.run(tx.commit(&changes?))?,
            Form::Context(context, _) => Ok(context.finish()?.csn),
            Form::Attempt(_) | Form::Snapshot(_) => return Err(unsupported()),
        };
        Ok(json!({"csn": committed.map_err(|error| with_key(error, &keyed))?.to_string()}))
    }

    pub fn record(&self, step: &Step) -> Result<(), Failed> {
        let (Form::Blocking(tx) | Form::Chained(tx, _)) = &self.form else { return Err(unsupported()) };
        let (keyed, mut writes) = (self.keyed_changes(), Writes::new());
        *writes.changes_mut() = keyed.to_change_set()?;
        for (store, text) in step.parts.as_object().into_iter().flatten() {
            writes.append_encoded(store, text.as_str().unwrap_or_default().as_bytes());
        }
        tx.commit_with(&writes).map(drop).map_err(|error| with_key(error, &keyed))
    }

    pub fn abort(&mut self, tasks: Tasks<'_>) -> Result<(), Failed> {
        match &mut self.form {
            Form::Blocking(tx) | Form::Chained(tx, _) => _ = tx.abort()?,
            Form::Async(tx) => _ = tasks.run(tx.abort())??,
            Form::Context(context, _) => _ = context.abort()?,
            Form::Attempt(_) | Form::Snapshot(_) => return Err(unsupported()),
        }
        Ok(())
    }

    pub fn abort_after_rollback(&mut self, tasks: Tasks<'_>) -> Result<(), Failed> {
        match &self.form {
            Form::Blocking(tx) | Form::Chained(tx, _) => _ = tx.abort_after_rollback()?,
            Form::Async(tx) => _ = tasks.run(tx.abort_after_rollback())??,
            // A context has only the rollbacks of its participants.
            Form::Context(..) | Form::Attempt(_) | Form::Snapshot(_) => self.abort(tasks)?,
        }
        Ok(())
    }

    pub fn invalidate(&mut self, tasks: Tasks<'_>) -> Result<(), Failed> {
        match &mut self.form {
            Form::Blocking(tx) | Form::Chained(tx, _) => _ = tx.invalidate()?,
            Form::Async(tx) => _ = tasks.run(tx.invalidate())??,
            // Dropping a context invalidates its transaction, without a rollback.
            Form::Context(context, client) => **context = TransactionContext::new(client.clone(), []),
            Form::Attempt(_) | Form::Snapshot(_) => return Err(unsupported()),
        }
        Ok(())
    }

    /// A drop never calls participants, so a program ends the scope of a context with `abort`.
    pub fn end(&mut self) -> Result<(), Failed> {
        if let Form::Context(context, _) = &mut self.form {
            context.abort()?;
        }
        Ok(())
    }

    fn keyed_changes(&self) -> KeyedChanges {
        let mut keyed = KeyedChanges::new(Isolation::Serializable);
        self.keys.report(&mut keyed);
        keyed
    }
}

fn with_key(error: Error, keyed: &KeyedChanges) -> Failed {
    let Error::Commit(CommitError::Conflict { change_id, .. }) = error else { return error.into() };
    Failed::from(error).with("key", keyed.key_of(ChangeId(change_id)).map(key_text))
}

fn unsupported() -> Failed {
    Failed::other("this form of transaction has no such call")
}
