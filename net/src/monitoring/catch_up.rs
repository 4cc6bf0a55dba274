//! The event loop's answer to the probe `/caughtupz`.

use std::sync::{Arc, Mutex};

use crate::mutex::lock;

/// Why this server has not caught up; `None` if it has. Written with each maintenance run, and shared by all clones.
#[derive(Clone)]
pub(crate) struct CatchUpReport(Arc<Mutex<Option<String>>>);

impl Default for CatchUpReport {
    fn default() -> CatchUpReport {
        CatchUpReport(Arc::new(Mutex::new(Some("this server is starting".to_owned()))))
    }
}

impl CatchUpReport {
    pub(crate) fn set(&self, obstacle: Option<String>) {
        *lock(&self.0) = obstacle;
    }

    #[cfg(feature = "admin")]
    pub(crate) fn obstacle(&self) -> Option<String> {
        lock(&self.0).clone()
    }
}
