//! The harness with a fault-injecting proxy before its server.

use std::ops::Deref;
use std::sync::Arc;

use seriatim_client::{Client, ClientOptions, StartOptions, TransactionContext};
use seriatim_kit::{Fault, Proxy};
use seriatim_kv::core::WritePointer;

use super::harness::{Harness, commit_of};
use crate::support::serving::Serving;

/// The harness's service goes through the proxy. Its own questions and those of the observer do not.
pub struct Remote {
    pub proxy: Proxy,
    pub observer: Client,
    harness: Harness,
}

impl Deref for Remote {
    type Target = Harness;

    fn deref(&self) -> &Harness {
        &self.harness
    }
}

impl Remote {
    /// A call fails after `attempts_max` lost connections.
    pub fn new(attempts_max: u32) -> Remote {
        let serving = Serving::start();
        let proxy = Proxy::to(serving.address()).unwrap();
        let client = Client::connect(proxy.address(), ClientOptions { attempts_max, ..ClientOptions::default() });
        Remote { proxy, observer: serving.client(), harness: Harness::over(client.unwrap(), serving) }
    }

    /// A context that has written to both participants. Its commit will meet `fault`.
    pub fn about_to_commit(&self, fault: Fault) -> (TransactionContext, WritePointer) {
        let mut context = self.context();
        let tx = context.start(StartOptions::default()).unwrap().id();
        self.left.put("k", 1);
        self.right.put("k", 2);
        let proxy = self.proxy.clone();
        self.right.before_flush(move || proxy.fault(fault));
        (context, tx)
    }

    /// The pointers of all open transactions.
    pub fn in_progress(&self) -> Vec<WritePointer> {
        // A snapshot lists only open transactions below the newest ended one.
        commit_of(&(Arc::new(self.observer.clone()) as _), &[], "onlooker");
        self.snapshot().in_progress.iter().collect()
    }
}
