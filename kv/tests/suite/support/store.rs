//! A store that calls a hook before each write, to observe, fail or panic.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use seriatim_kv::StoreError;
use seriatim_kv::testing::{Intercepted, Interceptor, StoreCall};

/// A call that changes the store or makes it durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    Put,
    Remove,
    Flush,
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
                (true, true) => Err(StoreError::Refused { action: "write", source: "injected".into() }),
                (true, false) => Err(StoreError::Doubtful { action: "write", source: "injected".into() }),
            }
        });
    }

    /// Makes a transaction leave versions behind: removals fail, and puts are doubtful from the `nth` (counted from 1).
    pub fn leave_versions_from(&self, nth: usize) {
        let mut puts = 0;
        self.before(move |called| {
            puts += usize::from(called == Op::Put);
            match called {
                Op::Put if puts >= nth => Err(StoreError::Doubtful { action: "write", source: "injected".into() }),
                Op::Remove => Err(StoreError::Refused { action: "write", source: "injected".into() }),
                _ => Ok(()),
            }
        });
    }

    /// Makes point reads fail, or work again.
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
    fn intercept<T>(&self, call: StoreCall, forward: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        match call {
            StoreCall::Put(_) => self.run(Op::Put)?,
            StoreCall::Remove => self.run(Op::Remove)?,
            StoreCall::Flush => self.run(Op::Flush)?,
            StoreCall::Versions if self.fails_reads.load(Ordering::SeqCst) => {
                return Err(StoreError::Refused { action: "read", source: "injected".into() });
            }
            StoreCall::Versions | StoreCall::Scan => {}
        }
        forward()
    }
}
