//! Catches panics in user code, so that a transaction can be ended before they resume.

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Mutex, PoisonError};

/// A caught panic, as an error. It can be resumed.
pub struct Panic {
    message: String,
    /// The mutex only makes the error `Sync`.
    payload: Mutex<Box<dyn Any + Send>>,
}

impl Panic {
    /// The panic message, if the payload was a string.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Resumes the panic.
    pub fn resume(self) -> ! {
        resume_unwind(self.payload.into_inner().unwrap_or_else(PoisonError::into_inner))
    }
}

impl fmt::Display for Panic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "it panicked: {}", self.message)
    }
}

impl fmt::Debug for Panic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Panic").field(&self.message).finish()
    }
}

impl std::error::Error for Panic {}

/// Makes a call and catches its panic.
///
/// The call may leave inconsistent state. A participant is then asked to roll back, and must decide whether it can.
/// Poisoned locks show it that there was a panic.
pub(crate) fn caught<T>(call: impl FnOnce() -> T) -> Result<T, Panic> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|payload| {
        let text = payload.downcast_ref::<&str>().map(|text| text.to_string());
        let message = text.or_else(|| payload.downcast_ref::<String>().cloned());
        Panic { message: message.unwrap_or_else(|| "no message".to_owned()), payload: Mutex::new(payload) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caught_panic_keeps_its_message_and_resumes() {
        assert_eq!(caught(|| 7).unwrap(), 7);
        assert_eq!(caught(|| panic!("plain")).unwrap_err().message(), "plain");
        assert_eq!(caught(|| std::panic::panic_any(7)).unwrap_err().message(), "no message");
        let first = caught(|| panic!("number {}", 1)).unwrap_err();
        assert_eq!(first.to_string(), "it panicked: number 1");
        assert_eq!(caught(|| first.resume()).unwrap_err().message(), "number 1");
    }
}
