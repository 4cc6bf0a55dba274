//! Invariant violations, and helpers that report them.

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::invariants;

/// A violated invariant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The invariant, in a few words.
    pub law: &'static str,
    /// The details of the violation.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.law, self.text)
    }
}

/// The result of a check.
pub(crate) type CheckResult = Result<(), Violation>;

/// Returns a violation of `invariant`.
pub(crate) fn violation(invariant: &'static str, text: impl Into<String>) -> CheckResult {
    Err(Violation { law: invariant, text: text.into() })
}

/// Returns a violation of `invariant` unless the condition holds.
pub(crate) fn ensure(holds: bool, invariant: &'static str, text: impl FnOnce() -> String) -> CheckResult {
    if holds { Ok(()) } else { violation(invariant, text()) }
}

/// Converts a panic into a violation: assertions in production code are invariants too.
pub(crate) fn catch(check: impl FnOnce() -> CheckResult) -> CheckResult {
    catch_unwind(AssertUnwindSafe(check))
        .unwrap_or_else(|panic| violation(invariants::PANIC, panic_message(panic.as_ref())))
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no panic message").to_owned()
}
