//! A store that calls a hook before each write, to observe, fail or panic. Background threads pass unseen.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use seriatim_kv::StoreError;
use seriatim_kv::testing::{Intercepted, Interceptor, PartitionCall};

/// A call that changes the store or makes it durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    Write,
    Confirm,
}

type Hook = Box<dyn FnMut(Op) -> Result<(), StoreError> + Send>;

pub type HookedStore<S> = Intercepted<S, Hooks>;

pub fn hooked<S>(store: S) -> HookedStore<S> {
    Intercepted::new(store, Hooks::default())
}

#[derive(Default)]
pub struct Hooks {
    hook: Mutex<Option<Hook>>,
    ops: Mutex<Vec<Op>>,
    fails_reads: AtomicBool,
}

impl Hooks {
    /// Calls `hook` before each write from now on. Writes that the hook itself causes are not hooked.
    pub fn before(&self, hook: impl FnMut(Op) -> Result<(), StoreError> + Send + 'static) {
        *self.hook.lock().unwrap() = Some(Box::new(hook));
    }

    /// Fails the `nth` (from 1) call of one kind, and all calls of that kind behind it.
    pub fn fail_from(&self, op: Op, nth: usize, definite: bool) {
        let mut calls = 0;
        self.before(move |called| {
            calls += usize::from(called == op);
            match (called == op && calls >= nth, definite) {
                (false, _) => Ok(()),
                (true, true) => Err(StoreError::refused("write", "injected")),
                (true, false) => Err(StoreError::doubtful("write", "injected")),
            }
        });
    }

    /// Makes reads fail, or work again.
    pub fn fail_reads(&self, fails: bool) {
        self.fails_reads.store(fails, Ordering::SeqCst);
    }

    pub fn unhook(&self) {
        *self.hook.lock().unwrap() = None;
    }

    /// Returns and clears the recorded operations.
    pub fn take_ops(&self) -> Vec<Op> {
        std::mem::take(&mut self.ops.lock().unwrap())
    }

    fn run(&self, op: Op) -> Result<(), StoreError> {
        self.ops.lock().unwrap().push(op);
        let Some(mut hook) = self.hook.lock().unwrap().take() else { return Ok(()) };
        let result = hook(op);
        *self.hook.lock().unwrap() = Some(hook);
        result
    }
}

impl Interceptor for Hooks {
    fn intercept_partitions<T>(
        &self,
        call: PartitionCall<'_>,
        forward: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        match call {
            _ if super::is_applier() => {}
            PartitionCall::Read(_) | PartitionCall::Scan(_) if self.fails_reads.load(Ordering::SeqCst) => {
                return Err(StoreError::refused("read", "injected"));
            }
            PartitionCall::Read(_) | PartitionCall::Scan(_) => {}
            PartitionCall::Confirm(_) => self.run(Op::Confirm)?,
            PartitionCall::Apply(_) | PartitionCall::ReplaceHeader(_) => self.run(Op::Write)?,
        }
        forward()
    }
}
