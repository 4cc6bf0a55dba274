//! Planted bugs, so that a simulation can show that it would find them. A member that ships has none.

/// What a member does wrong on purpose.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RaftBug {
    /// It says that it has a group, or has voted, before that is on its disk.
    AnswerBeforeSync,
    /// It does not write down for whom it voted.
    VoteForgotten,
    /// It serves as soon as it is chosen, whether or not it has published what was agreed before.
    ServeWhenChosen,
    /// It helps others to the lead at once after a start, whatever it had promised.
    NoPromiseAfterStart,
    /// It helps others to the lead though it has promised not to.
    PromiseBroken,
    /// It relies on promises for longer than they hold.
    LeaseTooLong,
    /// Its lease runs from the moment at which it hears an answer.
    LeaseFromAnswer,
    /// It keeps its lease when it hands the lead over.
    LeaseKeptOnTransfer,
    /// One answer is enough for its lease, however many members there are.
    LeaseByOne,
    /// It takes what another member sends as its state and does not wait until it is on disk.
    StateNotSaved,
    /// After a start it has forgotten the last entry that it had said to have.
    LastEntryForgotten,
    /// It counts learners when it looks for a majority for its lease.
    LearnersCount,
}
