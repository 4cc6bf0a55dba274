//! An ordinary transaction: each shard is a participant, which stores its writes before the commit is decided.

use std::borrow::Cow;
use std::sync::{Arc, Mutex, MutexGuard};

use seriatim_client::{BoxError, KeyedChanges, Participant, Rollback, StoreName, TransactionView};

use crate::shard::{Changes, Shard, Version};
use crate::{Store, Transaction, place_of};

/// Reads and writes for whichever transaction its [participants](Self::participants) take part in. It supports no checkpoints.
pub struct ParticipantTransaction(Vec<Arc<ShardParticipant>>);

struct ShardParticipant {
    shard: Arc<Shard>,
    active: Mutex<Option<Active>>,
}

struct Active {
    view: TransactionView,
    changes: Changes,
    is_flushed: bool,
}

impl Store {
    /// A handle for one transaction at a time. Give its participants to a `TransactionContext` or a `TransactionExecutor`.
    pub fn transaction(&self) -> ParticipantTransaction {
        let participant = |shard: &Arc<Shard>| ShardParticipant { shard: shard.clone(), active: Mutex::default() };
        ParticipantTransaction(self.shards.iter().map(participant).map(Arc::new).collect())
    }
}

impl ParticipantTransaction {
    /// One participant for each shard. A context may have those of other stores too.
    pub fn participants(&self) -> Vec<Arc<dyn Participant>> {
        self.0.iter().map(|participant| participant.clone() as _).collect()
    }

    fn participant_of(&self, key: &str) -> &ShardParticipant {
        &self.0[place_of(key, self.0.len())]
    }
}

impl Transaction for ParticipantTransaction {
    fn get(&self, key: &str) -> Result<Option<String>, BoxError> {
        let participant = self.participant_of(key);
        participant.with_active(|active| match active.changes.get(key) {
            Some(own) => Ok(own.clone()),
            None => participant.shard.get(key, |version| Ok(active.view.is_visible(version))),
        })
    }

    fn set(&self, key: &str, value: Option<String>) {
        self.participant_of(key).with_active(|active| active.changes.insert(key.into(), value));
    }
}

impl ShardParticipant {
    fn lock(&self) -> MutexGuard<'_, Option<Active>> {
        self.active.lock().expect("no holder panics")
    }

    fn with_active<T>(&self, work: impl FnOnce(&mut Active) -> T) -> T {
        work(self.lock().as_mut().expect("a context has started the participant"))
    }
}

impl Participant for ShardParticipant {
    fn name(&self) -> Cow<'_, str> {
        self.shard.name.as_str().into()
    }

    fn store_name(&self) -> Option<StoreName> {
        Some(self.shard.name.clone())
    }

    fn start(&self, view: &TransactionView) -> Result<(), BoxError> {
        *self.lock() = Some(Active { view: view.clone(), changes: Changes::new(), is_flushed: false });
        Ok(())
    }

    fn update(&self, _: &TransactionView) -> Result<(), BoxError> {
        Err("this store supports neither checkpoints nor other levels of visibility".into())
    }

    fn changes(&self, declared: &mut KeyedChanges) -> Result<(), BoxError> {
        self.with_active(|active| active.changes.keys().for_each(|key| declared.write(key.as_bytes())));
        Ok(())
    }

    /// If this fails, the write may still arrive. The context then makes the transaction invalid, whatever `rollback` says.
    fn flush(&self) -> Result<(), BoxError> {
        self.with_active(|active| {
            active.is_flushed = true;
            self.shard.write(active.view.write_pointer(), &active.changes)
        })
    }

    fn rollback(&self) -> Result<Rollback, BoxError> {
        self.with_active(|active| {
            if active.is_flushed {
                let pointer = active.view.id();
                let versions = active.changes.clone().into_iter().map(|(key, value)| Version { key, pointer, value });
                self.shard.remove(&Vec::from_iter(versions))?;
            }
            Ok(Rollback::Clean)
        })
    }
}
