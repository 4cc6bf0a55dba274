package seriatim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"testing"
	"time"
)

func TestACancelledCommitIsRolledBackOnlyAfterItIsSettled(t *testing.T) {
	for _, test := range []struct {
		status  []byte
		outcome Outcome
		call    string
	}{{[]byte{byte(StateCommitted), 9}, Committed, "committed"}, {[]byte{byte(StateInvalid), 4}, NotCommitted, "rollback"}} {
		f, client := fakeAndClient(t)
		tx, store := f.begin(client), new(journal)
		check(t, errors.Join(tx.Enlist(store), tx.Enlist(store)))
		stoppable, stop := context.WithCancel(ctx)
		result := inBackground(func() error { return tx.Commit(stoppable) })
		f.next(opCommit)
		is(t, tx.Rollback(ctx), ErrUnknownOutcome)
		stop()
		is(t, <-result, ErrUnknownOutcome, context.Canceled)
		for _, err := range []error{tx.Rollback(ctx), tx.Abort(ctx), tx.Commit(ctx), tx.Write("a"), errOf(tx.Record(ctx, nil))} {
			equal(t, OutcomeOf(err), Unknown)
		}
		f.quiet(client)

		result = inBackground(func() error { return errOf(tx.Settle(ctx)) })
		f.next(opSettle).reply(test.status...)
		check(t, <-result)
		equal(t, tx.Outcome(), test.outcome)
		result = inBackground(func() error { return tx.Rollback(ctx) })
		if test.outcome == NotCommitted {
			f.next(opAbort).reply(byte(StateAborted))
			check(t, <-result)
		} else {
			is(t, <-result, ErrTxDone)
		}
		equal(t, store.calls, []string{"flush", test.call})
	}
}

func TestAnUnknownOutcomeDoesNotLookRetryable(t *testing.T) {
	cause := errorf(ErrUnavailable, "no reply").causedBy(interruptionOf(ctx))
	err := fmt.Errorf("paying: %w", &UnknownOutcomeError{ID: 1, cause: cause})
	is(t, err, ErrUnknownOutcome, context.DeadlineExceeded)
	equal(t, errors.Is(err, ErrUnavailable) || IsRetryable(err) || IsRetryable(errors.Join(ErrConflict, err)), false)
}

func TestACommitFirstRepeatsAnUnansweredCheckpoint(t *testing.T) {
	f, client := fakeAndClient(t)
	tx, late := f.begin(client), new(journal)
	stoppable, stop := context.WithCancel(ctx)
	result := inBackground(func() error { return errOf(tx.Checkpoint(stoppable)) })
	first := f.next(opCheckpoint)
	stop()
	is(t, <-result, context.Canceled)
	result = inBackground(func() error { return tx.Commit(ctx) })
	again := f.next(opCheckpoint)
	equal(t, again.body, first.body)
	check(t, tx.Enlist(late)) // The commit is between its flush and its request, and must flush again.
	again.reply(appendU64([]byte{0}, 2000)...)
	commit := f.next(opCommit)
	equal(t, commit.body[8:], []byte{4, 1, 0})
	commit.reply(0, 2)
	check(t, <-result)
	equal(t, tx.checkpoints, []uint64{2000})
	equal(t, late.calls, []string{"flush", "committed"})
}

func TestAChainDiscardsASpareThatLacksItsCommit(t *testing.T) {
	f, client := fakeAndClient(t)
	chain, write := must(client.NewChain()), func(tx *Tx) error { return tx.Write("a") }
	result := inBackground(func() error { return chain.Run(ctx, write) })
	f.next(opBegin).reply(f.begun(1, 0)...)
	commit, spare := f.next(opCommit), f.next(opBegin)
	equal(t, spare.flags, flagChained)
	spare.reply(f.begun(1, 0)...)
	commit.reply(0, 2)
	check(t, <-result)
	result = inBackground(func() error { return errOf(chain.Begin(ctx)) })
	equal(t, f.next(opAbort).body, appendU64(nil, 1001))
	f.next(opBegin).reply(f.begun(1, 1)...)
	check(t, <-result)
	chain.Close(ctx)
	is(t, chain.Run(ctx, write), ErrClosed)
}

func recovered(f func()) (value any) {
	defer func() { value = recover() }()
	f()
	return nil
}

func TestWithAServer(t *testing.T) {
	client := connect(t, realServer(t))
	stateOf := func(tx *Tx) State { return must(client.Status(ctx, tx.ID())).State }

	t.Run("a panic rolls back and goes on", func(t *testing.T) {
		var tx *Tx
		store := new(journal)
		equal(t, recovered(func() { client.Run(ctx, func(own *Tx) error { tx = own; own.Enlist(store); panic("boom") }) }), "boom")
		equal(t, []any{store.calls, stateOf(tx)}, []any{[]string{"rollback"}, StateAborted})
	})
	t.Run("a panic in a rollback invalidates", func(t *testing.T) {
		tx := must(client.Begin(ctx))
		tx.WritePointer()
		check(t, tx.OnRollback(func(context.Context) error { panic("boom") }))
		equal(t, recovered(func() { tx.Rollback(ctx) }), "boom")
		equal(t, stateOf(tx), StateInvalid)
	})
	t.Run("a failed rollback is returned", func(t *testing.T) {
		tx, full := must(client.Begin(ctx)), errors.New("full")
		tx.WritePointer()
		check(t, tx.OnRollback(func(context.Context) error { return full }))
		is(t, tx.Abort(ctx), full)
		equal(t, stateOf(tx), StateInvalid)
		is(t, tx.Write("a"), ErrTxDone)
	})
	t.Run("an unread pointer allows an abort", func(t *testing.T) {
		var tx *Tx
		own := errors.New("no funds")
		equal(t, client.Run(ctx, func(begun *Tx) error { tx = begun; return own }) == own, true)
		equal(t, stateOf(tx), StateAborted)
	})
	t.Run("a failure after the commit is not retried", func(t *testing.T) {
		err := client.Run(ctx, func(tx *Tx) error { return errors.Join(tx.Commit(ctx), ErrConflict) })
		equal(t, []any{OutcomeOf(err), IsRetryable(err)}, []any{Committed, false})
	})
	t.Run("a record is applied in parts", func(t *testing.T) {
		tx, store := must(client.Begin(ctx, Deferred())), new(journal)
		check(t, tx.Enlist(store))
		batch := must(tx.Record(ctx, map[string][]byte{"rome": []byte("r"), "bern": []byte("b")}))
		equal(t, []any{store.calls, tx.Outcome(), batch.PartSet()}, []any{[]string{"flush"}, Committed, PartSet(3)})
		must(client.BatchApplied(ctx, batch.ID, 0))
		leased := must(client.LeaseBatches(ctx, []string{"rome"}, 10, time.Minute))[0]
		equal(t, []any{leased.Parts, leased.Version}, []any{batch.Parts[1:], batch.Version})
		is(t, errOf(client.BatchApplied(ctx, batch.ID, AllParts)), ErrInvalidArgument)
		equal(t, must(client.BatchApplied(ctx, batch.ID, leased.PartSet())).State, StateRecorded)
		equal(t, must(client.BatchFailed(ctx, batch.ID, false)).State, StateRecorded)
		equal(t, must(client.BatchApplied(ctx, batch.ID, 1)).State, StateCommitted)
	})
	t.Run("a lease of the last unapplied part allows AllParts", func(t *testing.T) {
		batch := must(must(client.Begin(ctx, Deferred())).Record(ctx, map[string][]byte{"oslo": []byte("o"), "riga": []byte("r")}))
		must(client.BatchApplied(ctx, batch.ID, 1))
		must(client.BatchApplied(ctx, batch.ID, 0))
		equal(t, must(client.LeaseBatches(ctx, []string{"riga"}, 10, time.Minute))[0].Parts, batch.Parts[1:])
		equal(t, must(client.BatchApplied(ctx, batch.ID, AllParts)).State, StateCommitted)
	})
	t.Run("the state names the sequencer", func(t *testing.T) {
		state := must(client.State(ctx))
		equal(t, state.Durable && state.Connections == 1, true)
		connect(t, client.route.given[0].text, WithSequencerID(state.SequencerID))
		is(t, errOf(Connect(ctx, client.route.given[0].text, WithSequencerID(SequencerID{1}))), ErrWrongStore)
	})
	t.Run("a function that keeps its hot key queues at once", func(t *testing.T) {
		var queued []bool
		for _, key := range []string{"hot", "hot", "hot", "cold", "cold"} {
			check(t, client.Run(ctx, func(tx *Tx) error {
				if queued = append(queued, tx.options.hasQueue); len(queued) == 1 {
					check(t, client.Run(ctx, func(winner *Tx) error { return winner.Write(key) }))
				}
				return tx.Write(key)
			}))
		}
		equal(t, queued, []bool{false, true, false, true, true, false})
	})
}

// Deadlines and lost connections strike at every stage of a request.
func TestOutcomesAreRightInRaces(t *testing.T) {
	client := connect(t, realServer(t))
	once := func(chain *Chain, random *rand.Rand) error {
		tx, err := chain.Begin(ctx)
		if err != nil {
			return err
		}
		brief, cancel := context.WithTimeout(ctx, time.Duration(random.IntN(1<<random.IntN(24))))
		defer cancel()
		if random.IntN(40) == 0 {
			client.conn.Load().socket.Close()
		}
		said := OutcomeOf(errors.Join(tx.Write(fmt.Sprint(random.IntN(20))), tx.Commit(brief)))
		tx.Rollback(brief)
		status, err := client.Settle(ctx, tx.ID())
		if err == nil && (said != tx.Outcome() || said != Unknown && said != status.Outcome()) {
			return fmt.Errorf("the error says %v, the transaction %v, and the server %v", said, tx.Outcome(), status)
		}
		return err
	}
	var callers []<-chan error
	for seed := range uint64(16) {
		chain, random := must(client.NewChain()), rand.New(rand.NewPCG(seed, 0))
		callers = append(callers, inBackground(func() (err error) {
			defer chain.Close(ctx)
			for i := 0; i < 50 && err == nil; i++ {
				err = once(chain, random)
			}
			return err
		}))
	}
	for _, result := range callers {
		check(t, <-result)
	}
}

func TestAFailedRunAbortsOnlyIfNoWriteCanFollow(t *testing.T) {
	client, own := connect(t, realServer(t)), errors.New("no funds")
	stateAfter := func(failure error, work func(*Tx) error) State {
		var id uint64
		is(t, client.Run(ctx, func(tx *Tx) error { id = tx.ID(); check(t, work(tx)); return failure }), failure)
		return must(client.Status(ctx, id)).State
	}
	write := func(tx *Tx) error { tx.WritePointer(); return tx.Enlist(new(journal)) }
	equal(t, stateAfter(own, write), StateAborted)
	reset := &net.OpError{Op: "read", Err: errors.New("reset")}
	for _, cutOff := range []error{context.DeadlineExceeded, errors.New("pool: Timeout"), io.ErrUnexpectedEOF, reset} {
		equal(t, stateAfter(cutOff, write), StateInvalid)
	}

	inGoroutine := func(tx *Tx) error { return <-inBackground(func() error { tx.WritePointer(); return nil }) }
	equal(t, stateAfter(own, func(tx *Tx) error { return errors.Join(tx.Enlist(new(journal)), inGoroutine(tx)) }), StateInvalid)
	equal(t, stateAfter(own, func(tx *Tx) error { return tx.OnRollback(func(context.Context) error { return inGoroutine(tx) }) }), StateInvalid)
}

func TestIsVisiblePanicsWhereSeesFails(t *testing.T) {
	client := connect(t, realServer(t))
	tx := must(client.Begin(ctx))
	tx.life.snapshotAge = 0
	equal(t, tx.IsVisible(tx.ID()), true)
	check(t, tx.Commit(ctx))
	err, _ := recovered(func() { tx.IsVisible(1) }).(error)
	is(t, err, ErrSnapshotTooOld)

	is(t, client.Run(ctx, func(own *Tx) error {
		tx, own.life.snapshotAge, own.life.length = own, 0, 0
		must(client.Invalidate(ctx, own.ID()))
		own.IsVisible(1) // Run reports it.
		return errors.New("no such account")
	}, Retries(0)), ErrSnapshotTooOld)
	err, _ = recovered(func() { tx.IsVisible(1) }).(error)
	is(t, err, ErrSnapshotTooOld)
}

func TestAWithheldPointerAllowsNeitherCommitNorAbort(t *testing.T) {
	client := connect(t, realServer(t))
	withheld := func(stores ...*journal) *Tx {
		tx := must(client.Begin(ctx))
		for _, store := range stores {
			check(t, tx.Enlist(store))
		}
		tx.WritePointer()
		tx.life.length = 0 // The client's deadline comes before the server's.
		equal(t, tx.WritePointer(), neverVisible)
		return tx
	}
	refused, byID, byParticipants := withheld(), withheld(new(journal)), withheld(new(journal))
	is(t, refused.Commit(ctx), ErrExpired)
	check(t, errors.Join(refused.AbortAfterRollback(ctx), byParticipants.AbortAfterRollback(ctx)))
	must(client.AbortAfterRollback(ctx, byID.ID()))
	for _, tx := range []*Tx{refused, byID, byParticipants} {
		equal(t, must(client.Status(ctx, tx.ID())).State, StateInvalid)
	}
}

func TestOnlyAPromisedRollbackAbortsAWriter(t *testing.T) {
	client := connect(t, realServer(t))
	stateAfter := func(end func(*Tx) error) State {
		tx := must(client.Begin(ctx))
		tx.WritePointer()
		check(t, end(tx))
		return must(client.Status(ctx, tx.ID())).State
	}
	equal(t, stateAfter(func(tx *Tx) error { return tx.Abort(ctx) }), StateInvalid)
	equal(t, stateAfter(func(tx *Tx) error { return errOf(client.Abort(ctx, tx.ID())) }), StateInvalid)
	equal(t, stateAfter(func(tx *Tx) error { return tx.AbortAfterRollback(ctx) }), StateAborted)
	equal(t, stateAfter(func(tx *Tx) error { return errOf(client.AbortAfterRollback(ctx, tx.ID())) }), StateAborted)
}

func TestARollbackReportsStaleReads(t *testing.T) {
	client := connect(t, realServer(t))
	tx := must(client.Begin(ctx))
	must(client.Invalidate(ctx, tx.pointer))
	tx.life.snapshotAge = 0
	is(t, tx.Rollback(ctx), ErrSnapshotTooOld)
}

func TestFailuresAndParticipantsStayInTheirTransaction(t *testing.T) {
	f, client := fakeAndClient(t)
	failing, other := f.begin(client), f.begin(client)
	check(t, failing.Enlist(&journal{flush: func() error { return errors.New("the store is down") }}))
	failing.WritePointer()
	mentions(t, failing.Commit(ctx), "the store is down")
	is(t, errOf(f.begin(client).Record(ctx, nil)), ErrCommitRefused)
	check(t, other.Write("a"))
	equal(t, *other.extras(), txExtras{})
}
