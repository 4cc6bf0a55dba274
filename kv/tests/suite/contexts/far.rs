//! A harness with two participants and a server behind a fault-injecting proxy.

use std::sync::Arc;

use seriatim_client::{Client, ClientOptions, StartOptions, TransactionContext, TransactionService};
use seriatim_kv::core::{Status, WritePointer};

use super::line::{Fault, Line};
use super::rig::{commit_of, context};
use super::shelf::Shelf;
use crate::support::serving::Serving;

/// A client behind the proxy, and an observer with a direct connection.
pub struct Far {
    pub line: Line,
    pub service: Arc<dyn TransactionService>,
    pub onlooker: Client,
    pub left: Arc<Shelf>,
    pub right: Arc<Shelf>,
    _serving: Serving,
}

impl Far {
    /// A call fails after `attempts_max` lost connections.
    pub fn new(attempts_max: u32) -> Far {
        let serving = Serving::start();
        let line = Line::to(serving.address());
        let options = ClientOptions { attempts_max, ..ClientOptions::default() };
        let client = Client::connect(line.address().to_string().as_str(), options).unwrap();
        Far {
            onlooker: serving.client(),
            line,
            service: Arc::new(client),
            left: Shelf::new("left"),
            right: Shelf::new("right"),
            _serving: serving,
        }
    }

    /// A context that has written to both participants. Its commit will meet `fault`.
    pub fn about_to_commit(&self, fault: Fault) -> (TransactionContext, WritePointer) {
        let mut context = context(&self.service, [&self.left, &self.right]);
        let tx = context.start(StartOptions::default()).unwrap().id();
        self.left.put("k", 1);
        self.right.put("k", 2);
        let line = self.line.clone();
        self.right.before_flush(move || line.fault(fault));
        (context, tx)
    }

    pub fn status(&self, tx: WritePointer) -> Status {
        self.onlooker.status(tx).unwrap()
    }

    pub fn now(&self) -> [Option<u64>; 2] {
        let snapshot = self.onlooker.snapshot().unwrap();
        [&self.left, &self.right].map(|shelf| shelf.at(snapshot.get().unwrap(), "k"))
    }

    /// The pointers of all open transactions.
    pub fn in_progress(&self) -> Vec<WritePointer> {
        // A snapshot lists only open transactions below the newest ended one.
        let onlooker: Arc<dyn TransactionService> = Arc::new(self.onlooker.clone());
        commit_of(&onlooker, &[], "onlooker");
        self.onlooker.snapshot().unwrap().get().unwrap().in_progress.iter().collect()
    }

    pub fn rollbacks(&self) -> [usize; 2] {
        [self.left.rollbacks(), self.right.rollbacks()]
    }
}
