//! A harness with two participants and an embedded or remote sequencer.

use std::sync::Arc;

use seriatim_client::{Client, Participant, TransactionContext, TransactionExecutor, TransactionService};
use seriatim_kv::EmbeddedService;
use seriatim_kv::core::{ChangeSet, Snapshot, Status, WritePointer};

use super::table::TestTable;
use crate::support::serving::{Serving, embedded};

pub struct Harness {
    pub service: Arc<dyn TransactionService>,
    pub left: Arc<TestTable>,
    pub right: Arc<TestTable>,
    asked: Asked,
    _serving: Option<Serving>,
}

/// Access to the sequencer for calls that `TransactionService` lacks.
enum Asked {
    InProcess(EmbeddedService),
    OverTcp(Client),
}

impl Harness {
    pub fn in_process() -> Harness {
        let service = EmbeddedService::new(embedded());
        Harness::new(Arc::new(service.clone()), Asked::InProcess(service), None)
    }

    pub fn over_tcp() -> Harness {
        let serving = Serving::start();
        Harness::over(serving.client(), serving)
    }

    /// A harness whose service is this client of the server.
    pub fn over(client: Client, serving: Serving) -> Harness {
        Harness::new(Arc::new(client), Asked::OverTcp(serving.client()), Some(serving))
    }

    fn new(service: Arc<dyn TransactionService>, asked: Asked, serving: Option<Serving>) -> Harness {
        Harness { service, left: TestTable::new("left"), right: TestTable::new("right"), asked, _serving: serving }
    }

    pub fn context(&self) -> TransactionContext {
        context(&self.service, [&self.left, &self.right])
    }

    pub fn executor(&self) -> TransactionExecutor {
        let participants: [Arc<dyn Participant>; 2] = [self.left.clone(), self.right.clone()];
        TransactionExecutor::new(Arc::clone(&self.service), participants)
    }

    pub fn status(&self, tx: WritePointer) -> Status {
        match &self.asked {
            Asked::InProcess(service) => service.sequencer().status(tx),
            Asked::OverTcp(client) => client.status(tx).unwrap(),
        }
    }

    pub fn snapshot(&self) -> Arc<Snapshot> {
        match &self.asked {
            Asked::InProcess(service) => service.sequencer().snapshot(),
            Asked::OverTcp(client) => client.snapshot().unwrap().get().unwrap().clone(),
        }
    }

    /// The key's value in both stores, at a new snapshot.
    pub fn now(&self, key: &str) -> [Option<u64>; 2] {
        let snapshot = self.snapshot();
        [self.left.at(&snapshot, key), self.right.at(&snapshot, key)]
    }

    pub fn rollbacks(&self) -> [usize; 2] {
        [self.left.rollbacks(), self.right.rollbacks()]
    }

    /// The number of versions in both stores, visible or not.
    pub fn versions(&self) -> [usize; 2] {
        [self.left.store.version_count(), self.right.store.version_count()]
    }
}

/// A context over these participants.
pub fn context<const N: usize>(
    service: &Arc<dyn TransactionService>,
    tables: [&Arc<TestTable>; N],
) -> TransactionContext {
    TransactionContext::new(Arc::clone(service), tables.map(|table| Arc::clone(table) as Arc<dyn Participant>))
}

/// Commits these keys without participants.
pub fn commit_of(service: &Arc<dyn TransactionService>, keys: &[&str], label: &str) -> WritePointer {
    let tx = service.begin(Default::default(), Some(label)).unwrap().id();
    service.commit(tx, &writes(keys), 0).unwrap();
    tx
}

pub fn writes(keys: &[&str]) -> ChangeSet {
    ChangeSet::of_writes(keys.iter().map(|key| key.as_bytes()))
}

/// Runs every case over both sequencers, as `in_process::case` and `over_tcp::case`.
#[macro_export]
macro_rules! on_every_service {
    ($($case:ident),* $(,)?) => {
        mod in_process {
            $(#[test] fn $case() { super::$case(&super::Harness::in_process()); })*
        }
        mod over_tcp {
            $(#[test] fn $case() { super::$case(&super::Harness::over_tcp()); })*
        }
    };
}
