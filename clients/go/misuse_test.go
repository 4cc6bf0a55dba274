package seriatim

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
)

func TestMisuse(t *testing.T) {
	var log strings.Builder
	client := connect(t, realServer(t), WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
	own := errors.New("no funds")

	t.Run("a write after the abort is invisible", func(t *testing.T) {
		var late *Tx
		is(t, client.Run(ctx, func(tx *Tx) error { late = tx; return own }), own)
		for _, version := range append(late.WritePointers(), late.WritePointer()) {
			check(t, client.Run(ctx, func(*Tx) error { return nil }))
			equal(t, must(client.Begin(ctx)).IsVisible(version), false)
		}
	})
	t.Run("a pointer that is read during a failed rollback prevents the abort", func(t *testing.T) {
		tx := must(client.Begin(ctx))
		check(t, tx.OnRollback(func(context.Context) error { tx.WritePointer(); return own }))
		is(t, tx.Rollback(ctx), own)
		equal(t, must(client.Status(ctx, tx.ID())).State, StateInvalid)
	})
	t.Run("an ignored failure to record does not become a commit", func(t *testing.T) {
		is(t, client.Run(ctx, func(tx *Tx) error { tx.Record(ctx, nil); return nil }), ErrCommitRefused)
		is(t, client.Run(ctx, func(tx *Tx) error { tx.Record(cancelled, map[string][]byte{"a": nil}); return nil }), context.Canceled)
	})
	t.Run("an ignored failure to add does not become a commit", func(t *testing.T) {
		is(t, client.Run(ctx, func(tx *Tx) error { tx.Add("a"); return nil }, Long()), ErrCommitRefused)
	})
	t.Run("there is no commit after a flush has panicked", func(t *testing.T) {
		tx, store := must(client.Begin(ctx)), new(journal)
		store.flush = func() error { store.flush = nil; panic("boom") }
		check(t, tx.Enlist(store))
		equal(t, recovered(func() { tx.Checkpoint(ctx) }), "boom")
		equal(t, OutcomeOf(tx.Commit(ctx)), NotCommitted)
	})
	t.Run("a panic after the commit does not hide it", func(t *testing.T) {
		tx, second := must(client.Begin(ctx)), new(journal)
		check(t, errors.Join(tx.Enlist(&journal{committed: func() { panic("boom") }}), tx.Enlist(second)))
		equal(t, recovered(func() { check(t, tx.Commit(ctx)) }), nil)
		equal(t, []any{second.calls, strings.Contains(log.String(), "boom")}, []any{[]string{"flush", "committed"}, true})
	})
	t.Run("an observer is told the outcome", func(t *testing.T) {
		tx := must(client.Begin(ctx))
		var told []any
		check(t, tx.Enlist(&journal{committed: func() {
			outcome, err := tx.Settle(ctx)
			told = []any{outcome, err, OutcomeOf(tx.Rollback(ctx))}
		}}))
		check(t, tx.Commit(ctx))
		equal(t, told, []any{Committed, nil, Committed})
	})
	t.Run("another transaction's outcome does not pass for this one's", func(t *testing.T) {
		other := must(client.Begin(ctx))
		check(t, other.Commit(ctx))
		for _, foreign := range []error{other.Write("a"), &UnknownOutcomeError{ID: other.ID()}} {
			fail := func() error { return errors.Join(own, foreign) }
			for _, test := range []struct {
				fn      func(*Tx) error
				outcome Outcome
			}{
				{func(*Tx) error { return fail() }, NotCommitted},
				{func(tx *Tx) error { return tx.Enlist(&journal{flush: fail}) }, NotCommitted},
				{func(tx *Tx) error { return errors.Join(tx.Commit(ctx), fail()) }, Committed},
			} {
				err := client.Run(ctx, test.fn)
				is(t, err, own)
				equal(t, []any{OutcomeOf(err), IsRetryable(err), errors.As(err, new(*UnknownOutcomeError))}, []any{test.outcome, false, false})
			}
		}
	})
	t.Run("a goroutine cannot commit after its run has failed", func(t *testing.T) {
		flushing, resume := make(chan struct{}), make(chan struct{})
		var late <-chan error
		err := client.Run(ctx, func(tx *Tx) error {
			check(t, tx.Enlist(&journal{flush: func() error { close(flushing); <-resume; return nil }}))
			late = inBackground(func() error { return tx.Commit(ctx) })
			<-flushing
			return own
		})
		close(resume)
		equal(t, []Outcome{OutcomeOf(err), OutcomeOf(<-late)}, []Outcome{NotCommitted, NotCommitted})
	})
	t.Run("a settled outcome is final", func(t *testing.T) {
		tx := must(client.Begin(ctx))
		is(t, tx.Commit(cancelled), context.Canceled)
		equal(t, must(tx.Settle(ctx)), NotCommitted)
		is(t, tx.Commit(ctx), ErrTxDone)
		check(t, tx.Rollback(ctx))
	})
}

func TestAChainSeesTheCommitsOfOverlappingTransactions(t *testing.T) {
	f, client := fakeAndClient(t)
	chain := must(client.NewChain())
	var both [2]*Tx
	for i := range both {
		result := inBackground(func() (err error) { both[i], err = chain.Begin(ctx); return err })
		f.next(opBegin).reply(f.begun(1, 0)...)
		check(t, <-result)
	}
	earlier := inBackground(func() error { return both[0].Commit(ctx) })
	earlierCommit := f.next(opCommit)
	f.next(opBegin).reply(f.begun(1, 1)...)
	later := inBackground(func() error { return both[1].Commit(ctx) })
	f.next(opCommit).reply(0, 2<<1)
	f.next(opBegin).reply(4, 2) // overloaded
	check(t, <-later)
	earlierCommit.reply(0, 1<<1)
	check(t, <-earlier)

	next := make(chan uint64, 1)
	go func() { next <- must(chain.Begin(ctx)).Snapshot().CSN() }()
	f.next(opAbort)
	f.next(opBegin).reply(f.begun(1, 2)...)
	equal(t, <-next, 2)
}
