//! A harness with two participants and a server behind a fault-injecting proxy.

use std::sync::Arc;

use seriatim_client::{Client, ClientOptions, StartOptions, TransactionContext, TransactionService};
use seriatim_kit::{Fault, Proxy};
use seriatim_kv::core::{Status, WritePointer};

use super::harness::{commit_of, context};
use super::table::TestTable;
use crate::support::serving::Serving;

/// A client behind the proxy, and an observer with a direct connection.
pub struct Remote {
    pub proxy: Proxy,
    pub service: Arc<dyn TransactionService>,
    pub observer: Client,
    pub left: Arc<TestTable>,
    pub right: Arc<TestTable>,
    _serving: Serving,
}

impl Remote {
    /// A call fails after `attempts_max` lost connections.
    pub fn new(attempts_max: u32) -> Remote {
        let serving = Serving::start();
        let proxy = Proxy::to(serving.address()).unwrap();
        let options = ClientOptions { attempts_max, ..ClientOptions::default() };
        let client = Client::connect(proxy.address(), options).unwrap();
        Remote {
            observer: serving.client(),
            proxy,
            service: Arc::new(client),
            left: TestTable::new("left"),
            right: TestTable::new("right"),
            _serving: serving,
        }
    }

    /// A context that has written to both participants. Its commit will meet `fault`.
    pub fn about_to_commit(&self, fault: Fault) -> (TransactionContext, WritePointer) {
        let mut context = context(&self.service, [&self.left, &self.right]);
        let tx = context.start(StartOptions::default()).unwrap().id();
        self.left.put("k", 1);
        self.right.put("k", 2);
        let proxy = self.proxy.clone();
        self.right.before_flush(move || proxy.fault(fault));
        (context, tx)
    }

    pub fn status(&self, tx: WritePointer) -> Status {
        self.observer.status(tx).unwrap()
    }

    pub fn now(&self) -> [Option<u64>; 2] {
        let snapshot = self.observer.snapshot().unwrap();
        [&self.left, &self.right].map(|table| table.at(snapshot.get().unwrap(), "k"))
    }

    /// The pointers of all open transactions.
    pub fn in_progress(&self) -> Vec<WritePointer> {
        // A snapshot lists only open transactions below the newest ended one.
        let observer: Arc<dyn TransactionService> = Arc::new(self.observer.clone());
        commit_of(&observer, &[], "onlooker");
        self.observer.snapshot().unwrap().get().unwrap().in_progress.iter().collect()
    }

    pub fn rollbacks(&self) -> [usize; 2] {
        [self.left.rollbacks(), self.right.rollbacks()]
    }
}
