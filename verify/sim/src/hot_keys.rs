//! Queues and adds: the bugs that only runs with hot keys can find.

use std::cell::Cell;

/// A bug of queues or adds that the simulation can inject; see [`Campaign::run_with`](crate::Campaign::run_with).
/// [`Bug`](crate::Bug) is exhaustive, and so has no variants for them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum HotKeyBug {
    /// An add does not conflict with a plain write that committed before it.
    AddOverlooksWrite,
    /// A fold leaves out one of the adds that it removes.
    FoldDropsAdd,
    /// A queue is not passed on when its holder ends or dies.
    LeaseOutlivesHolder,
    /// A transaction that asks for a reservation begins without one.
    ReservationIgnored,
}

/// The bugs of queues and adds, each with its command-line name and description.
pub const HOT_KEY_BUGS: &[(&str, HotKeyBug, &str)] = &[
    ("add-overlooks-write", HotKeyBug::AddOverlooksWrite, "an add commits over a concurrent write of its counter"),
    ("fold-drops-add", HotKeyBug::FoldDropsAdd, "a fold leaves out one of the adds that it removes"),
    ("lease-outlives-holder", HotKeyBug::LeaseOutlivesHolder, "a queue is not passed on when its holder ends or dies"),
    ("reservation-ignored", HotKeyBug::ReservationIgnored, "a transaction begins without the reservation it asked for"),
];

thread_local! {
    static INJECTED: Cell<Option<HotKeyBug>> = const { Cell::new(None) };
}

impl HotKeyBug {
    /// Whether cluster runs must find it too. They must find them all.
    pub fn also_breaks_cluster(self) -> bool {
        true
    }

    /// Selects the bug for all runs on this thread.
    pub(crate) fn inject(bug: Option<HotKeyBug>) {
        INJECTED.set(bug);
    }

    pub(crate) fn is_injected(self) -> bool {
        INJECTED.get() == Some(self)
    }

    pub(crate) fn any_is_injected() -> bool {
        INJECTED.get().is_some()
    }
}
