//! Conformance tests of store registration, pruning and manual truncation, in process and over TCP.
//!
//! In Apache Tephra, a service in the manager polls plug-ins for bounds every few hours and takes the minimum. Here the
//! stores report their bounds, and the invalid set is pruned up to the minimum. Otherwise the cases follow Tephra's.

use crate::common::{OverTcp, System, cases, expecting, small, timeout};
use seriatim_core::{InvalidCause, Kind, RegisteredStore, STORES_MAX, Status, StoreName, WritePointer};
use seriatim_net::{Embedded, EmbeddedError, Options, StoreReportError};
use seriatim_wire::{
    CleanBound, CleanHolder, Op, PruneReport, Reply, StoreRefusal, StoreReply, StoreRequest, Truncated, request,
};

cases! {
    // No time is allowed for late writes after a transaction's deadline. `holds.rs` has the cases of unregistered writers.
    Options { write_delay_ms: 0, trusts_all_writers: true, ..small() }; given:
    store_registration_and_removal_are_idempotent
    store_over_the_limit_is_refused
    open_transaction_holds_the_clean_bound
    possible_late_writer_holds_the_clean_bound
    acknowledging_an_unissued_bound_is_refused
    an_acknowledged_bound_does_not_go_back
    invalid_set_is_pruned_to_the_lowest_store_bound
    transaction_is_pruned_only_with_all_its_pointers
    without_a_store_nothing_is_forgotten
    bookmark_only_rises_and_is_no_store
    removing_a_database_removes_its_bookmarks
    new_store_blocks_pruning_until_removed
    prune_report_counts_only_invalid_transactions
    truncation_by_id_removes_only_those_listed
    truncation_by_time_is_blocked_by_open_transactions;
    starting:
}

/// The operations of stores and operators.
trait AdminOperations: System {
    fn register(&self, name: &str) -> Result<bool, StoreRefusal>;
    fn remove(&self, name: &str) -> bool;
    fn clean_bound(&self) -> CleanBound;
    fn cleaned(&self, name: &str, bound: WritePointer) -> Result<(), StoreRefusal>;
    fn pruning(&self) -> PruneReport;
    fn registry(&self) -> Vec<(StoreName, RegisteredStore)>;
    fn truncate(&self, tx: WritePointer) -> bool;
    fn truncate_before(&self, bound: WritePointer) -> Truncated;

    /// The store with this name, as the report has it.
    fn registered(&self, name: &str) -> Option<RegisteredStore> {
        self.pruning().stores.into_iter().find(|(there, _)| there.as_str() == name).map(|(_, store)| store)
    }

    /// Creates an expired transaction, whose client can no longer write.
    fn one_invalid(&self) -> WritePointer {
        let tx = self.begin_with(&timeout(1)).unwrap().tx;
        while self.status(tx) != Status::Invalid(InvalidCause::Expired) {
            std::thread::yield_now();
        }
        tx
    }

    /// Waits until the clean bound reaches `tx`. Ends a newer transaction first, since the bound never exceeds the
    /// newest ended one.
    fn may_clean(&self, tx: WritePointer) -> CleanBound {
        let newer = self.begin().tx;
        self.abort(newer);
        loop {
            let bounds = self.clean_bound();
            if bounds.clean >= tx {
                return bounds;
            }
            std::thread::yield_now();
        }
    }

    fn invalid(&self) -> Vec<WritePointer> {
        self.snapshot().invalid.pointers.iter().collect()
    }
}

fn name(name: &str) -> StoreName {
    StoreName::new(name).unwrap()
}

fn or_refusal<T>(said: Result<T, EmbeddedError<StoreReportError>>) -> Result<T, StoreRefusal> {
    said.map_err(|error| match error {
        EmbeddedError::Refused(StoreReportError::Refused(refusal)) => refusal,
        other => panic!("{other}"),
    })
}

impl AdminOperations for Embedded {
    fn register(&self, store: &str) -> Result<bool, StoreRefusal> {
        or_refusal(self.register_store(&name(store)))
    }

    fn remove(&self, store: &str) -> bool {
        self.remove_store(&name(store)).unwrap()
    }

    fn clean_bound(&self) -> CleanBound {
        Embedded::clean_bound(self).unwrap()
    }

    fn cleaned(&self, store: &str, bound: WritePointer) -> Result<(), StoreRefusal> {
        or_refusal(self.store_cleaned(&name(store), bound))
    }

    fn pruning(&self) -> PruneReport {
        Embedded::pruning(self).unwrap()
    }

    fn registry(&self) -> Vec<(StoreName, RegisteredStore)> {
        Embedded::registry(self).unwrap()
    }

    fn truncate(&self, tx: WritePointer) -> bool {
        Embedded::truncate(self, tx).unwrap()
    }

    fn truncate_before(&self, bound: WritePointer) -> Truncated {
        Embedded::truncate_before(self, bound).unwrap()
    }
}

impl OverTcp {
    fn ask_store(&self, asked: StoreRequest<'_>) -> StoreReply {
        self.call(|out, id| request::store(out, id, asked), expecting!(Reply::Store(said) => said))
    }
}

impl AdminOperations for OverTcp {
    fn register(&self, name: &str) -> Result<bool, StoreRefusal> {
        let StoreReply::Registered(said) = self.ask_store(StoreRequest::Register { name }) else { panic!() };
        said
    }

    fn remove(&self, name: &str) -> bool {
        let StoreReply::Removed(was_there) = self.ask_store(StoreRequest::Remove { name }) else { panic!() };
        was_there
    }

    fn clean_bound(&self) -> CleanBound {
        let StoreReply::CleanBound(bounds) = self.ask_store(StoreRequest::CleanBound) else { panic!() };
        bounds
    }

    fn cleaned(&self, name: &str, bound: WritePointer) -> Result<(), StoreRefusal> {
        let StoreReply::Cleaned(said) = self.ask_store(StoreRequest::Cleaned { name, bound }) else { panic!() };
        said
    }

    fn pruning(&self) -> PruneReport {
        let StoreReply::Pruning(report) = self.ask_store(StoreRequest::Pruning) else { panic!() };
        *report
    }

    fn registry(&self) -> Vec<(StoreName, RegisteredStore)> {
        self.call(request::registry, expecting!(Reply::Store(StoreReply::Pruning(report)) => report.stores))
    }

    fn truncate(&self, tx: WritePointer) -> bool {
        self.call(
            |out, id| request::pointers(out, Op::Truncate, id, [tx]),
            expecting!(Reply::Truncate(forgotten) => forgotten.iter().next().expect("one answer")),
        )
    }

    fn truncate_before(&self, bound: WritePointer) -> Truncated {
        self.call(
            |out, id| request::truncate_before(out, id, bound),
            expecting!(Reply::TruncateBefore(truncated) => truncated),
        )
    }
}

fn store_registration_and_removal_are_idempotent(system: &impl AdminOperations) {
    assert_eq!([system.register("a"), system.register("a"), system.register("b")], [Ok(true), Ok(false), Ok(true)]);
    let report = system.pruning();
    assert_eq!(report.stores.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(), ["a", "b"]);
    let (_, store) = &report.stores[0];
    assert_eq!((store.bound, store.acknowledged_ms), (WritePointer(0), 0));
    assert!(store.registered_ms > 1_700_000_000_000, "a time of day");
    assert_eq!([system.remove("a"), system.remove("a"), system.remove("never")], [true, false, false]);
    assert_eq!(system.pruning().stores.len(), 1);
}

fn bookmark_only_rises_and_is_no_store(system: &impl AdminOperations) {
    let (tx, far) = (system.one_invalid(), WritePointer(WritePointer::MAX.0 - 1));
    assert_eq!([system.register("\0high"), system.register("\0high")], [Ok(true), Ok(false)]);
    assert_eq!([system.cleaned("\0high", far), system.cleaned("\0high", tx)], [Ok(()), Ok(())]);
    assert_eq!((system.invalid(), system.pruning().stores), (vec![tx], vec![]));
    assert_eq!([system.register("\0low"), system.register("a")], [Ok(true), Ok(true)]);
    let clean = system.may_clean(tx).clean;
    assert!(matches!(system.cleaned("a", far), Err(StoreRefusal::NotHandedOut { .. })));
    assert_eq!((system.cleaned("a", clean), system.invalid()), (Ok(()), vec![]));
    let listed: Vec<_> = system.registry().into_iter().map(|(name, entry)| (name, entry.bound)).collect();
    assert_eq!(listed, [(name("\0high"), far), (name("\0low"), WritePointer(0)), (name("a"), clean)]);
}

fn removing_a_database_removes_its_bookmarks(system: &impl AdminOperations) {
    for entry in ["\0tables/01/x", "\0tables/02/x", "tables/01/a", "tables/02/a"] {
        assert_eq!(system.register(entry), Ok(true));
    }
    assert!(system.remove("tables/01/a"));
    let left: Vec<_> = system.registry().into_iter().map(|(name, _)| name).collect();
    assert_eq!(left, [name("\0tables/02/x"), name("tables/02/a")]);
}

fn store_over_the_limit_is_refused(system: &impl AdminOperations) {
    for store in 0..STORES_MAX {
        assert_eq!(system.register(&format!("store {store}")), Ok(true));
    }
    assert_eq!(system.register("one more"), Err(StoreRefusal::TooMany { max: STORES_MAX as u64 }));
    assert_eq!(system.register("\0bookmark"), Ok(true), "bookmarks have a limit of their own");
    assert_eq!(system.register("store 7"), Ok(false), "it is there");
    assert!(system.remove("store 7"));
    assert_eq!(system.register("one more"), Ok(true));
}

fn open_transaction_holds_the_clean_bound(system: &impl AdminOperations) {
    let open = system.begin_labelled("nightly").tx;
    let newer = system.begin().tx;
    system.commit(newer, &[]).unwrap();
    assert_eq!(system.clean_bound().clean, WritePointer(open.0 - 1));
    let report = system.pruning();
    let CleanHolder::Open(listed) = &report.holder else { panic!("{report:?}") };
    assert_eq!((listed.tx, listed.kind, listed.label.as_deref()), (open, Kind::Short, Some("nightly")));
    assert_eq!(report.bounds.clean, WritePointer(open.0 - 1));
    system.commit(open, &[]).unwrap();
    assert_eq!(system.clean_bound().clean, newer);
    assert_eq!(system.pruning().holder, CleanHolder::Nothing);
}

fn possible_late_writer_holds_the_clean_bound(system: &impl AdminOperations) {
    let zombie = system.begin_with(&timeout(3_600_000)).unwrap().tx;
    assert!(system.invalidate(zombie));
    let newer = system.begin().tx;
    system.commit(newer, &[]).unwrap();
    assert_eq!(system.clean_bound().clean, WritePointer(zombie.0 - 1));
    match system.pruning().holder {
        CleanHolder::Writing { tx, kind: Kind::Short, cause: InvalidCause::Asked, remaining_ms } => {
            assert!(tx == zombie && (3_000_000..=3_600_000).contains(&remaining_ms), "{tx}: {remaining_ms} ms");
        }
        other => panic!("{other:?}"),
    }
    // An abort confirms that the client has rolled back and stopped writing.
    assert_eq!(system.abort(zombie), Status::Aborted);
    assert_eq!(system.clean_bound().clean, newer);
}

fn acknowledging_an_unissued_bound_is_refused(system: &impl AdminOperations) {
    let tx = system.begin().tx;
    system.commit(tx, &[]).unwrap();
    assert_eq!(system.cleaned("a", WritePointer(0)), Err(StoreRefusal::Unknown));
    system.register("a").unwrap();
    let refusal = StoreRefusal::NotHandedOut { bound: tx, greatest: WritePointer(0) };
    assert_eq!(system.cleaned("a", tx), Err(refusal), "no bound was issued yet");
    assert_eq!(system.clean_bound().clean, tx);
    let bound = WritePointer(tx.0 + 1);
    assert_eq!(system.cleaned("a", bound), Err(StoreRefusal::NotHandedOut { bound, greatest: tx }));
    assert_eq!(system.cleaned("a", tx), Ok(()));
    assert!(system.remove("a"));
    assert_eq!(system.cleaned("a", tx), Err(StoreRefusal::Unknown), "removed while it cleaned");
    system.register("a").unwrap();
    assert_eq!(system.registered("a").unwrap().bound, WritePointer(0), "it may have different data now");
}

fn an_acknowledged_bound_does_not_go_back(system: &impl AdminOperations) {
    system.register("a").unwrap();
    let tx = system.begin().tx;
    system.commit(tx, &[]).unwrap();
    assert_eq!(system.clean_bound().clean, tx);
    for bound in [tx, WritePointer(tx.0 - 5), WritePointer(0)] {
        assert_eq!(system.cleaned("a", bound), Ok(()));
        let store = system.registered("a").unwrap();
        assert_eq!(store.bound, tx);
        assert!(store.acknowledged_ms >= store.registered_ms);
    }
}

/// Two stores, three rounds: the lowest bound decides, and invalid transactions above it remain.
fn invalid_set_is_pruned_to_the_lowest_store_bound(system: &impl AdminOperations) {
    for store in ["a", "b"] {
        system.register(store).unwrap();
    }
    let first: Vec<WritePointer> = (0..4).map(|_| system.one_invalid()).collect();
    system.may_clean(first[3]);
    system.cleaned("a", first[2]).unwrap();
    assert_eq!(system.invalid(), first, "the other one has not cleaned");
    system.cleaned("b", first[3]).unwrap();
    assert_eq!(system.invalid(), first[3..]);
    assert_eq!(system.status(first[0]), Status::Aborted);
    assert_eq!(system.status(first[3]), Status::Invalid(InvalidCause::Expired));
    let second: Vec<WritePointer> = (0..3).map(|_| system.one_invalid()).collect();
    let bounds = system.may_clean(second[2]);
    system.cleaned("a", second[1]).unwrap();
    // A bound need not be a transaction's pointer.
    system.cleaned("b", WritePointer(second[1].0 - 1)).unwrap();
    assert_eq!(system.invalid(), second[1..]);
    // A store whose bound is below all invalid transactions blocks pruning.
    system.cleaned("a", bounds.clean).unwrap();
    assert_eq!(system.invalid(), second[1..]);
    assert_eq!(system.pruning().slowest().unwrap().0.as_str(), "b");
    system.cleaned("b", bounds.clean).unwrap();
    assert_eq!(system.invalid(), []);
    assert_eq!(system.pruning().invalid, 0);
}

fn transaction_is_pruned_only_with_all_its_pointers(system: &impl AdminOperations) {
    system.register("a").unwrap();
    let tx = system.begin_with(&timeout(300)).unwrap().tx;
    let between = system.begin().tx;
    let further = system.checkpoint(tx, 1).unwrap();
    system.commit(between, &[]).unwrap();
    while system.status(tx) != Status::Invalid(InvalidCause::Expired) {
        std::thread::yield_now();
    }
    system.may_clean(further);
    system.cleaned("a", between).unwrap();
    assert_eq!(system.invalid(), [tx, further], "a version under its checkpoint may remain");
    system.cleaned("a", further).unwrap();
    assert_eq!(system.invalid(), []);
}

fn without_a_store_nothing_is_forgotten(system: &impl AdminOperations) {
    let tx = system.one_invalid();
    let bounds = system.may_clean(tx);
    assert_eq!(system.cleaned("a", bounds.clean), Err(StoreRefusal::Unknown));
    assert!(system.register("a").unwrap() && system.remove("a"));
    assert_eq!(system.invalid(), [tx], "no store has reported a clean bound");
}

fn new_store_blocks_pruning_until_removed(system: &impl AdminOperations) {
    system.register("old").unwrap();
    let tx = system.one_invalid();
    let bounds = system.may_clean(tx);
    system.register("new").unwrap();
    system.cleaned("old", bounds.clean).unwrap();
    assert_eq!(system.invalid(), [tx]);
    assert_eq!(system.pruning().slowest().unwrap().0.as_str(), "new");
    assert!(system.remove("new"));
    assert_eq!(system.invalid(), []);
}

fn prune_report_counts_only_invalid_transactions(system: &impl AdminOperations) {
    let open = [system.begin_long().tx, system.begin().tx, system.begin_long().tx];
    assert_eq!(system.pruning().invalid, 0);
    for tx in open {
        assert!(system.invalidate(tx));
    }
    assert_eq!(system.pruning().invalid, 3);
}

fn truncation_by_id_removes_only_those_listed(system: &impl AdminOperations) {
    let [l1, s2, l3] = [system.begin_long().tx, system.begin().tx, system.begin_long().tx];
    assert!(!system.truncate(s2), "it is open");
    for tx in [l1, s2, l3] {
        assert!(system.invalidate(tx));
    }
    let read_pointer = system.snapshot().read_pointer;
    assert_eq!([s2, l3, l3, WritePointer(77)].map(|tx| system.truncate(tx)), [true, true, false, false]);
    assert_eq!(system.begin().snapshot.invalid.pointers.iter().collect::<Vec<_>>(), [l1]);
    assert_eq!(system.snapshot().read_pointer, read_pointer);
    assert_eq!(system.status(s2), Status::Forgotten);
}

fn truncation_by_time_is_blocked_by_open_transactions(system: &impl AdminOperations) {
    let [l1, s2] = [system.begin_long().tx, system.begin().tx];
    let l3 = system.begin_long().tx;
    assert_eq!(system.truncate_before(l3), Truncated::InProgress(l1));
    for tx in [l1, s2, l3] {
        assert!(system.invalidate(tx));
    }
    // The bound itself is not below the bound.
    assert_eq!(system.truncate_before(l3), Truncated::Done(2));
    assert_eq!(system.begin().snapshot.invalid.pointers.iter().collect::<Vec<_>>(), [l3]);
    assert_eq!(system.truncate_before(l3), Truncated::Done(0));
}
