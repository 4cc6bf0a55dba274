//! Deliberate bugs of job queues. The simulator injects them to show that its checks would detect such a bug.
//!
//! The rest of the code names no bug, and only calls the hooks in this file. A table server never sets a bug, and every hook
//! then returns the value that makes its caller behave correctly.

use seriatim_wire::tables::jobs::JobId;

use super::{JobKey, Place};

/// A deliberate bug in the rules of job queues. `seriatim-sim --help` describes each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub enum JobBug {
    ReceiptTrusted,
    LateFinishRefused,
    GiveUpOnlyDeletes,
    RenewalIgnored,
    RenewalShortened,
    GraceIgnored,
    FailureChangesId,
    CancelSparesRunning,
    PauseConstant,
    LeaseDropsError,
    SuspectsTogether,
    LastAttemptShared,
    ReleaseCounts,
    SurplusForgotten,
    NewerJobForgotten,
    FailureKeepsKey,
    EmptyHeadScanned,
    DeleteUnnoted,
    SweepIgnoresFailed,
    SweepTakesRenewals,
}

/// The injected bug, if there is one, with a method for each place at which a bug can change the behaviour.
#[derive(Clone, Copy, Default)]
pub(super) struct Hooks(pub Option<JobBug>);

impl Hooks {
    fn has(self, bug: JobBug) -> bool {
        self.0 == Some(bug)
    }

    pub fn trusts_receipt(self) -> bool {
        self.has(JobBug::ReceiptTrusted)
    }

    pub fn refuses_late_finish(self) -> bool {
        self.has(JobBug::LateFinishRefused)
    }

    pub fn give_up_only_deletes(self) -> bool {
        self.has(JobBug::GiveUpOnlyDeletes)
    }

    /// Returns the end of a job's last renewal, normally `until_ms`.
    pub fn renewed_until_ms(self, until_ms: u64) -> u64 {
        if self.has(JobBug::RenewalIgnored) { 0 } else { until_ms }
    }

    pub fn shortens_renewal(self) -> bool {
        self.has(JobBug::RenewalShortened)
    }

    /// Returns the time before which no lease lapses, normally `until_ms`.
    pub fn grace_until_ms(self, until_ms: u64) -> u64 {
        if self.has(JobBug::GraceIgnored) { 0 } else { until_ms }
    }

    /// Returns the ID of a job after a failure, normally `id`.
    pub fn id_after_failure(self, id: JobId) -> JobId {
        if self.has(JobBug::FailureChangesId) { JobId { index: id.index.wrapping_add(1), ..id } } else { id }
    }

    pub fn cancel_spares_running(self) -> bool {
        self.has(JobBug::CancelSparesRunning)
    }

    /// Returns the key whose attempts decide the pause after a failure, normally `receipt`.
    pub fn key_of_pause(self, receipt: JobKey) -> JobKey {
        if self.has(JobBug::PauseConstant) { JobKey { attempts: 1, ..receipt } } else { receipt }
    }

    pub fn lease_drops_error(self) -> bool {
        self.has(JobBug::LeaseDropsError)
    }

    pub fn puts_suspects_together(self) -> bool {
        self.has(JobBug::SuspectsTogether)
    }

    pub fn shares_last_attempt(self) -> bool {
        self.has(JobBug::LastAttemptShared)
    }

    /// Returns the number of attempts that a release gives back, normally 1.
    pub fn attempts_released(self) -> u64 {
        u64::from(!self.has(JobBug::ReleaseCounts))
    }

    pub fn forgets_surplus(self) -> bool {
        self.has(JobBug::SurplusForgotten)
    }

    pub fn forgets_newer_job(self) -> bool {
        self.has(JobBug::NewerJobForgotten)
    }

    pub fn failure_keeps_key(self) -> bool {
        self.has(JobBug::FailureKeepsKey)
    }

    pub fn scans_empty_head(self) -> bool {
        self.has(JobBug::EmptyHeadScanned)
    }

    pub fn notes_deletes(self) -> bool {
        !self.has(JobBug::DeleteUnnoted)
    }

    /// Returns the table in which the sweep looks for the job of a record, normally `place`.
    pub fn place_for_sweep(self, place: Place) -> Place {
        if self.has(JobBug::SweepIgnoresFailed) { Place::Queue } else { place }
    }

    /// Returns the time up to which the sweep removes renewals, normally `now_ms`.
    pub fn time_for_sweep(self, now_ms: u64) -> u64 {
        if self.has(JobBug::SweepTakesRenewals) { u64::MAX } else { now_ms }
    }
}
