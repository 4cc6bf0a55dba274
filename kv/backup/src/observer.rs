//! Progress reports from the slow operations on a backup, such as copying and verifying.

/// Shows an operator the progress of a command. The calls come often, so the observer chooses which to show.
pub trait Observer {
    /// A step has handled `rows` rows so far. `share` is the work done and all of it, in any unit, if that is known.
    fn rows(&mut self, step: &str, rows: u64, share: Option<(u64, u64)>);

    /// A step has reached a commit on its way to the commit `last`.
    fn commits(&mut self, step: &str, commit: u64, last: u64);

    /// The work goes on, but the operator has to know of something.
    fn note(&mut self, text: &str);
}

/// The observer of background work, which shows no progress. Its notes go to the log.
pub struct Unwatched;

impl Observer for Unwatched {
    fn rows(&mut self, _: &str, _: u64, _: Option<(u64, u64)>) {}

    fn commits(&mut self, _: &str, _: u64, _: u64) {}

    fn note(&mut self, text: &str) {
        tracing::warn!("{text}");
    }
}
