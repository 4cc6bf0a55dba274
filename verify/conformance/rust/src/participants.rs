//! The participants of a context: the driver's stores, and one that reports the keys of `change`.

use std::borrow::Cow;
use std::sync::{Arc, Mutex};

use serde_json::json;
use seriatim_client::{BoxError, KeyedChanges, Participant, Rollback};
use seriatim_core::{CommitNumber, StoreName, TransactionView, WritePointer};

use crate::driver::Driver;
use crate::step::{Key, Step};

/// The method that reports a key.
type Report = fn(&mut KeyedChanges, &[u8]);

/// The keys of one transaction.
#[derive(Default)]
pub struct Keys(Mutex<Vec<(Report, Key)>>);

impl Keys {
    pub fn declare(&self, step: &Step) {
        let lists: [(Report, _); 5] = [
            (KeyedChanges::write, &step.writes),
            (KeyedChanges::read, &step.reads),
            (KeyedChanges::mark, &step.marks),
            (KeyedChanges::add, &step.adds),
            (KeyedChanges::check_adds, &step.check_adds),
        ];
        for (report, keys) in lists {
            self.0.lock().unwrap().extend(keys.iter().map(|key| (report, key.clone())));
        }
    }

    pub fn report(&self, changes: &mut KeyedChanges) {
        self.0.lock().unwrap().iter().for_each(|(report, key)| report(changes, &key.0));
    }
}

/// Reports the keys. Without stores, it stands for writes that nothing undoes.
struct Reporter {
    keys: Arc<Keys>,
    rollback: Rollback,
    store: Option<StoreName>,
}

/// A store whose work the driver does.
struct Store {
    name: String,
    store: Option<StoreName>,
    driver: Arc<Driver>,
    tx: Mutex<WritePointer>,
}

pub fn participants(step: &Step, keys: &Arc<Keys>, driver: &Arc<Driver>) -> Vec<Arc<dyn Participant>> {
    let (names, store) = (&step.participants, StoreName::new(&step.store).ok());
    let rollback = if names.is_empty() { Rollback::Dirty } else { Rollback::Clean };
    let mut all: Vec<Arc<dyn Participant>> =
        vec![Arc::new(Reporter { keys: Arc::clone(keys), rollback, store: store.clone() })];
    for name in names {
        all.push(Arc::new(Store {
            name: name.clone(),
            store: store.clone(),
            driver: Arc::clone(driver),
            tx: Mutex::default(),
        }));
    }
    all
}

impl Participant for Reporter {
    fn name(&self) -> Cow<'_, str> {
        "keys".into()
    }

    fn store_name(&self) -> Option<StoreName> {
        self.store.clone()
    }

    fn start(&self, _: &TransactionView) -> Result<(), BoxError> {
        self.keys.0.lock().unwrap().clear();
        Ok(())
    }

    fn update(&self, _: &TransactionView) -> Result<(), BoxError> {
        Ok(())
    }

    fn changes(&self, changes: &mut KeyedChanges) -> Result<(), BoxError> {
        self.keys.report(changes);
        Ok(())
    }

    fn flush(&self) -> Result<(), BoxError> {
        Ok(())
    }

    fn rollback(&self) -> Result<Rollback, BoxError> {
        Ok(self.rollback)
    }
}

impl Store {
    fn call(&self, method: &str) -> Result<(), BoxError> {
        let pointer = self.tx.lock().unwrap().to_string();
        self.driver.call(json!({"method": method, "participant": self.name, "pointer": pointer}))
    }
}

impl Participant for Store {
    fn name(&self) -> Cow<'_, str> {
        Cow::from(&self.name)
    }

    fn store_name(&self) -> Option<StoreName> {
        self.store.clone()
    }

    fn start(&self, view: &TransactionView) -> Result<(), BoxError> {
        *self.tx.lock().unwrap() = view.id();
        Ok(())
    }

    fn update(&self, _: &TransactionView) -> Result<(), BoxError> {
        Ok(())
    }

    fn changes(&self, _: &mut KeyedChanges) -> Result<(), BoxError> {
        Ok(())
    }

    fn flush(&self) -> Result<(), BoxError> {
        self.call("flush")
    }

    fn rollback(&self) -> Result<Rollback, BoxError> {
        self.call("rollback").map(|()| Rollback::Clean)
    }

    fn after_commit(&self, _: CommitNumber) -> Result<(), BoxError> {
        self.call("committed")
    }
}
