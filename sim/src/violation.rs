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
pub(crate) type Judged = Result<(), Violation>;

/// Returns a violation of `law`.
pub(crate) fn broken(law: &'static str, text: impl Into<String>) -> Judged {
    Err(Violation { law, text: text.into() })
}

/// Returns a violation of `law` unless the condition holds.
pub(crate) fn hold(holds: bool, law: &'static str, text: impl FnOnce() -> String) -> Judged {
    if holds { Ok(()) } else { broken(law, text()) }
}

/// Converts a panic into a violation: assertions in production code are invariants too.
pub(crate) fn catch(judge: impl FnOnce() -> Judged) -> Judged {
    catch_unwind(AssertUnwindSafe(judge)).unwrap_or_else(|panic| broken(invariants::PANIC, said(panic.as_ref())))
}

fn said(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no panic message").to_owned()
}
