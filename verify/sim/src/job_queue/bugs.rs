//! The bugs that only the runs of a job queue can find. All are in the production rules.

pub use seriatim_kv::jobs::JobBug;

/// The bugs of job queues, each with its command-line name and description.
pub const JOB_BUGS: &[(&str, JobBug, &str)] = &[
    ("receipt-trusted", JobBug::ReceiptTrusted, "a finish does not check that its job still has the receipt's key"),
    ("late-finish-refused", JobBug::LateFinishRefused, "a worker cannot save a job that was taken over"),
    ("give-up-only-deletes", JobBug::GiveUpOnlyDeletes, "a job that is given up reaches no other table"),
    ("renewal-ignored", JobBug::RenewalIgnored, "a take overlooks that a lease was renewed"),
    ("renewal-shortened", JobBug::RenewalShortened, "a job's former worker shortens the lease of its present worker"),
    ("grace-ignored", JobBug::GraceIgnored, "leases lapse right after an outage"),
    ("failure-changes-id", JobBug::FailureChangesId, "a job that has failed runs again under another ID"),
    ("cancel-spares-running", JobBug::CancelSparesRunning, "a cancel leaves a running job to its worker"),
    ("pause-constant", JobBug::PauseConstant, "every pause is as long as the first"),
    ("lease-drops-error", JobBug::LeaseDropsError, "a job that is leased and released forgets its last error"),
    ("suspects-together", JobBug::SuspectsTogether, "a process gets several suspects at a time"),
    ("last-attempt-shared", JobBug::LastAttemptShared, "a process gets other jobs beside a suspect's last attempt"),
    ("release-counts", JobBug::ReleaseCounts, "a released attempt counts"),
    ("surplus-forgotten", JobBug::SurplusForgotten, "a full head drops a job without opening a gap"),
    ("newer-job-forgotten", JobBug::NewerJobForgotten, "a head drops a job that an older snapshot lacks"),
    ("failure-keeps-key", JobBug::FailureKeepsKey, "a pause that ends with the lease leaves the job's key as it is"),
    ("empty-head-scanned", JobBug::EmptyHeadScanned, "a take scans the table whenever the head is empty"),
    ("delete-unnoted", JobBug::DeleteUnnoted, "a head keeps the jobs that the feed has deleted"),
    ("sweep-ignores-failed", JobBug::SweepIgnoresFailed, "the sweep removes the records of jobs that are given up"),
    ("sweep-takes-renewals", JobBug::SweepTakesRenewals, "the sweep removes renewals that have not run out"),
];
