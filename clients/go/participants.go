package seriatim

import (
	"context"
	"errors"
	"reflect"
	"runtime/debug"
	"slices"

	"seriatim.example/seriatim/internal/goroutine"
)

var errFlushPanicked error = &failure{message: "a participant panicked in its flush"}

var errDeferredFlush error = errorf(ErrCommitRefused, "a deferred transaction must not write in a flush: omit Deferred, or do not read its pointer")

// A Participant is a store that takes part in a transaction. See [Tx.Enlist].
type Participant interface {
	// Flush makes the buffered writes durable. It runs before each checkpoint and before the commit or record, in the order of
	// enlisting, and may still declare keys. None begins after the transaction's [Lifetime]. After an error or a panic
	// the transaction becomes invalid, because the writes may still arrive.
	Flush(ctx context.Context, tx *Tx) error
	// Rollback durably removes all writes of the transaction. It must fail if a write made outside Flush may still
	// arrive. It runs once, in reverse order, and only when the transaction is known not to commit. Its context has the client's
	// timeout, and is not cancelled with the caller's.
	Rollback(ctx context.Context, tx *Tx) error
}

// A CommitObserver is a [Participant] that learns of a successful commit. It is not told of a [Tx.Record], whose writes are not
// visible yet.
type CommitObserver interface {
	// Committed has no result, because nothing can undo the commit. For the same reason, a panic is only logged.
	Committed(ctx context.Context, tx *Tx)
}

// A StoreNamer is a [Participant] that names its store, as [Client.RegisterStore] and [Client.StoreCleaned] do.
type StoreNamer interface {
	StoreName() string
}

// Enlist adds a store to the transaction. Call it before the store's first write, and do not write if it fails. Enlisting the same
// pointer, or another value that is equal by ==, again has no effect.
//
// Enlist registers a [StoreNamer]'s store and waits for that, unless the client has just done so. For any other participant, the client
// registers a placeholder before the flush, unless [Client.RegisterStore] was called. That keeps every invalid transaction.
// In a [Client.Run], the wait ends with its context.
func (tx *Tx) Enlist(p Participant) error {
	if p == nil {
		return errorf(ErrInvalidArgument, "the participant is nil")
	}
	if err := tx.enlist(p); err != nil {
		return err
	}
	switch p.(type) {
	case StoreNamer, undoFunc: // They may write at once.
		if tx.run != nil {
			return tx.client.ensureStore(tx.run, p)
		}
		return tx.client.ensureStore(context.Background(), p)
	}
	return nil
}

func (tx *Tx) enlist(p Participant) error {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if err := tx.takesChanges(); err != nil {
		return err
	}
	if !reflect.ValueOf(p).Comparable() || !slices.Contains(tx.extras().participants, p) {
		tx.ownExtras().participants = append(tx.extras().participants, p)
	}
	tx.noteCaller()
	return nil
}

// OnRollback enlists a function that undoes a write, as a [Participant] with nothing to flush.
// It registers the placeholder of [Tx.Enlist] at once.
func (tx *Tx) OnRollback(undo func(ctx context.Context) error) error {
	if undo == nil {
		return errorf(ErrInvalidArgument, "the function is nil")
	}
	return tx.Enlist(undoFunc(undo))
}

type undoFunc func(context.Context) error

func (undoFunc) Flush(context.Context, *Tx) error            { return nil }
func (f undoFunc) Rollback(ctx context.Context, _ *Tx) error { return f(ctx) }

// flush runs the participants from the first unflushed one on, and returns their number. It fails unless the transaction is open.
// A participant may enlist another.
func (tx *Tx) flush(ctx context.Context, flushed int, forRecord bool) (int, error) {
	for ; ; flushed++ {
		tx.mu.Lock()
		all, err := tx.extras().participants, tx.notOpen()
		tx.mu.Unlock()
		if err != nil || flushed == len(all) {
			return flushed, err
		}
		if err := tx.flushOne(ctx, all[flushed], forRecord); err != nil {
			return flushed, err
		}
	}
}

func (tx *Tx) flushOne(ctx context.Context, p Participant, forRecord bool) (failed error) {
	if _, nothingToFlush := p.(undoFunc); nothingToFlush {
		return tx.client.ensureStore(ctx, p)
	}
	if err := tx.mayFlush(forRecord); err != nil {
		return err
	}
	if err := tx.client.ensureStore(ctx, p); err != nil {
		return err
	}
	if err := tx.mayFlush(forRecord); err != nil { // The registration has taken time.
		return err
	}
	failed = errFlushPanicked // unless it returns
	tx.setFlushing(true)
	defer func() {
		tx.setFlushing(false)
		if failed != nil {
			tx.ruleOutCommit(failed)
			tx.mu.Lock()
			defer tx.mu.Unlock()
			tx.inFlight = true
		}
	}()
	if err := p.Flush(ctx, tx); err != nil {
		e := callerFailure("a participant failed to flush", err)
		e.mayRetry = IsRetryable(err)
		return e
	}
	return nil
}

func (tx *Tx) mayFlush(forRecord bool) error {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	// If this process died, the server would abort, and a flushed write would be visible.
	if tx.options.deferred && tx.handedOut && !forRecord && tx.phase == phaseOpen {
		tx.phase, tx.ownExtras().why = phaseFailed, errDeferredFlush
	}
	return tx.mayWrite()
}

func (tx *Tx) setFlushing(flushing bool) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.flushing = flushing
}

func (tx *Tx) setTeller(teller uint64) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.ownExtras().teller = teller
}

func (tx *Tx) committed(ctx context.Context, csn uint64) {
	tx.mu.Lock()
	tx.phase, tx.csn = phaseCommitted, csn
	tx.release()
	all := tx.extras().participants
	tx.mu.Unlock()
	if tx.chain != nil {
		tx.chain.sawCommit(csn)
	}
	for _, p := range all {
		if observer, ok := p.(CommitObserver); ok && !tx.recording {
			tx.tell(ctx, observer)
		}
	}
}

func (tx *Tx) tell(ctx context.Context, observer CommitObserver) {
	tx.setTeller(goroutine.Number())
	defer tx.setTeller(0)
	defer func() {
		if value := recover(); value != nil {
			tx.warn(ctx, "a participant panicked after the commit", "panic", value, "stack", string(debug.Stack()))
		}
	}()
	observer.Committed(ctx, tx)
}

// warn logs a failure that no call can return.
func (tx *Tx) warn(ctx context.Context, message string, details ...any) {
	tx.client.settings.log().With("transaction", tx.pointer).WarnContext(ctx, "seriatim: "+message, details...)
}

// Rollback ends a transaction that has not committed. Defer it after the begin: after a commit it only returns [ErrTxDone], and
// while the outcome is unknown it only returns that error.
//
// It rolls the participants back. It then aborts the transaction if there was one and all succeeded, or if nothing can have been
// written: the transaction is [Deferred] without participants, or its pointer was never read. Otherwise, and whenever a write may
// still arrive, the transaction becomes invalid: its writes stay in the store, invisible, until that is cleaned.
//
// [ErrSnapshotTooOld] means that what the transaction has read may be wrong.
//
// Rollback also works with a context that has ended. It then does not wait for the server.
func (tx *Tx) Rollback(ctx context.Context) error { return tx.leaveAs(ctx, 0) }

func (tx *Tx) leaveAs(ctx context.Context, op opcode) error {
	undo, end := tx.leave(ctx, ctx, op)
	if end == nil && ctx.Err() == nil {
		end = tx.staleReads()
	}
	if undo == nil {
		return end
	}
	return errors.Join(undo, end)
}

// Abort is another name for [Tx.Rollback].
func (tx *Tx) Abort(ctx context.Context) error { return tx.Rollback(ctx) }

// AbortAfterRollback is [Tx.Rollback] for a caller who has removed the writes that no participant covers. It aborts the transaction
// unless a flush or a rollback has failed. A write that remains in a store becomes visible.
func (tx *Tx) AbortAfterRollback(ctx context.Context) error { return tx.leaveAs(ctx, opAbort) }

// Invalidate is [Tx.Rollback] for a caller who cannot be sure that all writes are removed. It always makes the transaction invalid.
func (tx *Tx) Invalidate(ctx context.Context) error { return tx.leaveAs(ctx, opInvalidate) }

// leave rolls back and ends the transaction with op or, if that is 0, as Rollback does. It waits for the server while patience lasts.
func (tx *Tx) leave(ctx, patience context.Context, op opcode) (undoErr, endErr error) {
	if err := tx.acquire(); err != nil {
		return nil, err
	}
	defer tx.busy.Unlock()
	tx.mu.Lock()
	if tx.phase != phaseOpen && tx.phase != phaseFailed {
		defer tx.mu.Unlock()
		return nil, tx.notOpen()
	}
	if tx.run != nil && tx.writing {
		tx.noteCaller()
	}
	all, shared := tx.extras().participants, tx.shared
	if tx.phase = phaseEnded; len(all) > 0 {
		tx.ownExtras().teller = goroutine.Number()
	}
	tx.mu.Unlock()
	if shared || op == 0 && ctx.Err() != nil {
		tx.noteCutOff()
	}

	undone := false
	defer func() { // also if a participant panics
		clean := tx.noWriteRemains(undone, op == opAbort)
		tx.checkReads(patience)
		if clean && op != opInvalidate {
			endErr = tx.end(patience, opAbort)
		} else {
			endErr = tx.end(patience, opInvalidate)
		}
	}()
	undoErr = tx.undo(ctx, all)
	undone = undoErr == nil
	return undoErr, nil
}

// noWriteRemains ends the rollback. With vouched, the caller has removed the writes that no participant covers.
func (tx *Tx) noWriteRemains(undone, vouched bool) bool {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.ownExtras().teller = 0
	switch {
	case tx.inFlight:
		return false
	case !tx.pointerRead:
		return true
	case len(tx.extras().participants) > 0:
		return undone && (tx.options.deferred || !tx.hidden)
	}
	return tx.options.deferred || vouched && !tx.hidden
}

func (tx *Tx) undo(ctx context.Context, all []Participant) error {
	var failures []error
	for _, each := range slices.Backward(all) {
		failures = append(failures, tx.undoOne(ctx, each))
	}
	if err := errors.Join(failures...); err != nil {
		return callerFailure("a participant failed to roll back", err)
	}
	return nil
}

func (tx *Tx) undoOne(ctx context.Context, p Participant) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), tx.client.settings.timeout)
	defer cancel()
	return p.Rollback(ctx, tx)
}

func (tx *Tx) end(ctx context.Context, op opcode) error {
	call, background := tx.client.newCall(ctx), ctx.Err() != nil
	d, err := call.end(op, tx.pointer, tx.life)
	tx.mu.Lock()
	tx.release()
	tx.mu.Unlock()
	switch {
	case background:
		return nil
	case err != nil:
		return err
	case op == opInvalidate:
		d.flag()
		return d.end()
	}
	status, err := statusIn(d, nil)
	if status.Outcome() == Committed {
		err = &NotInProgressError{Status: status}
		tx.refuse(err)
	}
	return err
}
