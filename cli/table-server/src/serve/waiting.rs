//! What a member is waiting for before it serves, for the log and for the admin port.

use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);
/// A reason that stays the same is logged this often.
const REPEAT_EVERY: Duration = Duration::from_secs(60);

/// The newest reason for waiting. Clones share it.
#[derive(Clone, Default)]
pub struct Waiting(Arc<Mutex<Option<Reason>>>);

struct Reason {
    text: String,
    logged_at: Instant,
}

impl Waiting {
    /// Repeats `attempt` until it succeeds. Each failure is the reason for waiting. A signal ends the whole process.
    pub fn until<T>(&self, mut attempt: impl FnMut() -> Result<T, String>) -> T {
        loop {
            match attempt() {
                Ok(done) => {
                    *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
                    return done;
                }
                Err(text) => self.note(text),
            }
            thread::sleep(PAUSE);
        }
    }

    fn note(&self, text: String) {
        let mut reason = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if reason.as_ref().is_none_or(|last| last.text != text || last.logged_at.elapsed() >= REPEAT_EVERY) {
            tracing::warn!("this member does not serve yet: {text}");
            *reason = Some(Reason { text, logged_at: Instant::now() });
        }
    }

    /// The answer to a readiness probe.
    pub fn obstacle(&self) -> String {
        match &*self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(reason) => format!("this member does not serve yet: {}", reason.text),
            None => "this member is starting".to_owned(),
        }
    }
}
