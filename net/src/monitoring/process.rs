//! The alarms of a table server's process.
//!
//! If a sequencer runs in the same process, the table server's alarms join the sequencer's set. `seriatim status` then
//! shows all of them, and the log gets each alarm once.

use std::sync::Arc;
use std::time::Duration;

use seriatim_engine::driver::alarms;
use seriatim_engine::{Clock, Count, Counts, Now, SystemClock};
use seriatim_wire::AlarmInfo;

use crate::server::ServerOptions;

/// The set of a table server's active alarms. Not a stable API.
pub struct ProcessAlarms {
    counts: Arc<Counts>,
    /// The expiry of the certificate of the table server's port, which a reload changes.
    certificate_until_s: Arc<Count>,
    /// Whether a sequencer derives the alarms about certificate and panic from `counts`.
    has_sequencer: bool,
}

impl ProcessAlarms {
    /// For a table server with these options. `sequencer` has the metrics of a sequencer in this process.
    pub fn new(options: &ServerOptions, sequencer: Option<Arc<Counts>>) -> ProcessAlarms {
        #[cfg(feature = "tls")]
        let certificate_until_s = options.identity.as_ref().map(|identity| identity.until_s()).unwrap_or_default();
        #[cfg(not(feature = "tls"))]
        let certificate_until_s = Arc::default();
        let has_sequencer = sequencer.is_some();
        let alarms = ProcessAlarms { counts: sequencer.unwrap_or_default(), certificate_until_s, has_sequencer };
        alarms.counts.panicked_ms.set(options.pipeline.panicked_ms.max(alarms.counts.panicked_ms.get()));
        alarms.update();
        alarms
    }

    /// The active alarms, the expiry of the certificate and the time of the last panic.
    pub fn counts(&self) -> &Arc<Counts> {
        &self.counts
    }

    /// Keeps the alarms about certificate and panic current. Call it about once a second.
    pub fn update(&self) {
        // A member may share the certificate with the tables' port. Writing the value back could then undo a reload.
        if !Arc::ptr_eq(&self.certificate_until_s, &self.counts.certificate_until_s) {
            self.counts.certificate_until_s.set(self.certificate_until_s.get());
        }
        if !self.has_sequencer {
            let wall_ms = SystemClock::default().wall_ms();
            alarms::update(&self.counts, Now { wall_ms, monotonic: Duration::ZERO, sequencer: Default::default() });
        }
    }

    /// Raises or clears an alarm, and logs a change.
    pub fn set(&self, alarm: AlarmInfo, is_active: bool) {
        alarms::set(&self.counts, alarm, is_active);
    }
}
